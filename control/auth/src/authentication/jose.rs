//! Views of JSON Web Tokens and JSON Web Keys, like those of [`kontiki_schema::typed`].

use kontiki_schema::typed::Items;
use kontiki_schema::views;
use serde_json::Value;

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
