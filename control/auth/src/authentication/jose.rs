//! Views of JSON Web Tokens and JSON Web Keys, like those of [`kontiki_schema::typed`].
//!
//! Other programs write these documents. A view copies nothing, and reads a field that is absent,
//! null or of another type as its zero value, where a struct would fail as a whole.

use kontiki_schema::typed::Items;
use serde_json::Value;

macro_rules! views {
    ($($(#[$doc:meta])* $name:ident { $($method:ident $pointer:literal: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub(crate) struct $name<'a>(pub &'a serde_json::Value);

        impl<'a> kontiki_schema::typed::FromJson<'a> for $name<'a> {
            fn from_json(json: &'a serde_json::Value) -> Self {
                Self(json)
            }
        }

        impl<'a> $name<'a> {
            $(pub(crate) fn $method(self) -> $type {
                let field = kontiki_schema::json::pointer(self.0, $pointer);
                let field = field.unwrap_or(&serde_json::Value::Null);
                kontiki_schema::typed::FromJson::from_json(field)
            })*
        }
    )*};
}

views! {
    /// The claims of a token. RFC 7519 registers all but Kubernetes' own.
    ClaimsSet {
        issuer "/iss": Option<&'a str>,
        subject "/sub": Option<&'a str>,
        audience "/aud": &'a Value,
        expiration "/exp": &'a Value,
        not_before "/nbf": &'a Value,
        id "/jti": &'a str,
        kubernetes "/kubernetes.io": KubernetesClaim<'a>,
    }

    /// What a ServiceAccount token says about its account, and where it is used.
    KubernetesClaim {
        namespace "/namespace": &'a str,
        service_account "/serviceaccount": ObjectClaim<'a>,
        node "/node": ObjectClaim<'a>,
        warn_after "/warnafter": &'a Value,
    }

    ObjectClaim {
        name "/name": &'a str,
        uid "/uid": &'a str,
    }

    /// RFC 7517, section 5.
    WebKeySet {
        keys "/keys": Items<'a, WebKey<'a>>,
    }

    /// A public key, with the parameters of RFC 7518, section 6.
    WebKey {
        id "/kid": &'a str,
        key_type "/kty": &'a str,
        modulus "/n": Option<&'a str>,
        exponent "/e": Option<&'a str>,
        curve "/crv": &'a str,
        x "/x": Option<&'a str>,
        y "/y": Option<&'a str>,
    }
}
