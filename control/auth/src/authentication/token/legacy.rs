//! The tokens that kube-controller-manager puts into Secrets. An imported cluster has them.
//!
//! Such a token never expires, and names its Secret without the uid. So it is valid only while the
//! Secret holds this very token, and the token's digest stands in for the uid.

use kontiki_encodings::{bytes, jwt};
use kontiki_kinds::catalog::json_fields::text;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{BoundKind, BoundObject, Claims, Issuer};
use crate::authentication::jose::ClaimsSet;
use crate::authentication::lineage::Lineage;

const ISSUER: &str = "kubernetes/serviceaccount";
const CLAIM_PREFIX: &str = "kubernetes.io/serviceaccount/";
/// Upstream's cleaner sets this label on the Secrets of tokens that nobody has used for a year.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// An annotation with the digest of the token that a rotation has replaced.
const FORMER_TOKEN: &str = "kontiki/former-token";
/// Tells a digest from a uid, which never starts like this.
const DIGEST_PREFIX: &str = "sha256:";

pub(super) fn is_legacy(payload: &Value) -> bool {
    ClaimsSet(payload).issuer() == Some(ISSUER)
}

/// Translates the verified `payload` of a legacy token. Returns `None` if a claim is missing or
/// contradicts another.
pub(super) fn claims(payload: &Value, token: &str, issuer: &Issuer) -> Option<Claims> {
    let claim = |name: &str| {
        let value = payload[format!("{CLAIM_PREFIX}{name}")].as_str()?;
        (!value.is_empty()).then(|| value.to_owned())
    };

    let namespace = claim("namespace")?;
    let service_account = claim("service-account.name")?;
    let subject = format!("system:serviceaccount:{namespace}:{service_account}");
    if ClaimsSet(payload).subject() != Some(&subject) {
        return None;
    }

    Some(Claims {
        namespace,
        service_account,
        service_account_uid: claim("service-account.uid")?,
        audiences: issuer.audiences.clone(),
        expires_s: u64::MAX,
        bound: Some(BoundObject::new(
            BoundKind::Secret,
            &claim("secret.name")?,
            &digest(token.as_bytes()),
        )),
        id: String::new(),
        node_uid: String::new(),
        lineage: Lineage::NONE,
    })
}

/// Whether a token that is bound to `uid` is bound to `object`. For a legacy token, `uid` is a digest,
/// and the object is a Secret that must hold the token.
pub(crate) fn identifies(uid: &str, object: &Value) -> bool {
    let metadata = typed::metadata(object);
    if !uid.starts_with(DIGEST_PREFIX) {
        return metadata.uid() == uid;
    }

    let token = bytes::decode(text(object, "/data/token"));
    let is_held = token.is_ok_and(|token| digest(&token) == uid)
        || metadata.annotations().get(FORMER_TOKEN) == Some(uid);
    let invalid_since = metadata.labels().get(INVALID_SINCE);
    is_held && invalid_since.is_none_or(str::is_empty)
}

/// Keeps the old `token` of a Secret valid when a rotation replaces it. Like any other token, it is
/// valid until its key is retired.
pub fn keep_valid(secret: &mut Value, token: &str) {
    if jwt::unverified_claims(token).is_some_and(|payload| is_legacy(&payload)) {
        let mut secret = core_v1::Secret::edit(secret).create();
        let mut metadata = secret.metadata().create();
        let mut annotations = metadata.annotations().create();
        annotations
            .entry(FORMER_TOKEN)
            .set(digest(token.as_bytes()));
    }
}

fn digest(token: &[u8]) -> String {
    format!("{DIGEST_PREFIX}{}", bytes::encode(&Sha256::digest(token)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::authentication::Authenticator;
    use crate::authentication::token::SigningKey;

    fn payload() -> Value {
        json!({
            "iss": ISSUER,
            "sub": "system:serviceaccount:team:robot",
            "kubernetes.io/serviceaccount/namespace": "team",
            "kubernetes.io/serviceaccount/secret.name": "token",
            "kubernetes.io/serviceaccount/service-account.name": "robot",
            "kubernetes.io/serviceaccount/service-account.uid": "robot-1",
        })
    }

    fn key() -> Arc<SigningKey> {
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        Arc::new(SigningKey::from_pem(&pem).unwrap())
    }

    fn secret(token: &str) -> Value {
        json!({"metadata": {"uid": "secret-1"}, "data": {"token": bytes::encode(token.as_bytes())}})
    }

    #[test]
    fn a_token_is_valid_only_while_its_secret_holds_it() {
        let key = key();
        // ECDSA gives the same claims another signature each time.
        let [token, successor] = [(); 2].map(|()| key.sign(&payload()).unwrap());
        let credentials = Authenticator::new(key).read_token(&token, 0).unwrap();
        let user = |account: &str, secret: Option<&Value>| {
            credentials.user(0, |resource, _, _| match resource {
                "secrets" => secret.cloned(),
                _ => Some(json!({"metadata": {"uid": account}})),
            })
        };

        let valid = user("robot-1", Some(&secret(&token))).unwrap();
        assert_eq!(valid.name, "system:serviceaccount:team:robot");
        assert!(valid.extra.is_empty());

        assert_eq!(user("robot-1", None), None);
        assert_eq!(user("robot-2", Some(&secret(&token))), None);
        assert_eq!(user("robot-1", Some(&secret(&successor))), None);

        let mut unused = secret(&token);
        unused["metadata"]["labels"] = json!({INVALID_SINCE: "2026-01-01"});
        assert_eq!(user("robot-1", Some(&unused)), None);

        let mut rotated = secret(&successor);
        keep_valid(&mut rotated, &token);
        assert_eq!(user("robot-1", Some(&rotated)), Some(valid));
    }

    #[test]
    fn a_token_needs_each_of_its_claims() {
        let key = key();
        for name in payload().as_object().unwrap().keys() {
            let mut payload = payload();
            payload[name] = "".into();
            let token = key.sign(&payload).unwrap();
            assert!(key.verify(&token, 0).is_err(), "{name}");
        }
    }
}
