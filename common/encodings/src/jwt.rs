//! The compact form of signed JSON Web Tokens (RFC 7515, section 7.1): header, claims and
//! signature.
//!
//! Keys, algorithms and the meaning of claims are the caller's, because etcd, ServiceAccounts and
//! OIDC issuers each allow different ones.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// What a token offers as proof. None of it is verified yet.
#[derive(Debug)]
pub struct Proof<'a> {
    /// `alg`, which the sender chooses: compare it with those that the key is meant for.
    pub algorithm: &'a str,
    /// `kid`
    pub key_id: Option<&'a str>,
    pub message: &'a [u8],
    pub signature: &'a [u8],
}

/// The claims of a well-formed token whose proof `is_genuine`. They are not parsed before that.
pub fn verify<T: DeserializeOwned>(
    token: &str,
    is_genuine: impl FnOnce(Proof<'_>) -> bool,
) -> Option<T> {
    let (message, signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let header: Value = decode(header)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;

    let algorithm = header["alg"].as_str()?;
    let key_id = header["kid"].as_str();
    if !is_genuine(Proof {
        algorithm,
        key_id,
        message: message.as_bytes(),
        signature: &signature,
    }) {
        return None;
    }

    decode(claims)
}

/// What a token claims. Anyone can have written it, so it serves only to choose the keys.
pub fn unverified_claims(token: &str) -> Option<Value> {
    decode(token.split('.').nth(1)?)
}

/// A token, or `None` if `signature_of` the message fails.
pub fn sign<S: AsRef<[u8]>>(
    header: &Value,
    claims: &impl Serialize,
    signature_of: impl FnOnce(&[u8]) -> Option<S>,
) -> Option<String> {
    let message = format!("{}.{}", encode(header), encode(claims));
    let signature = signature_of(message.as_bytes())?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn encode(part: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(part).expect("claims serialize to JSON"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Makes a token whose signature is the message itself.
    fn token(header: &Value) -> String {
        sign(header, &json!({"sub": "a"}), |message| {
            Some(message.to_vec())
        })
        .unwrap()
    }

    #[test]
    fn only_a_genuine_proof_yields_the_claims() {
        let token = token(&json!({"alg": "A", "kid": "k"}));
        let is_genuine = |proof: Proof<'_>| {
            (proof.algorithm, proof.key_id, proof.message) == ("A", Some("k"), proof.signature)
        };
        assert_eq!(verify(&token, is_genuine), Some(json!({"sub": "a"})));
        assert_eq!(verify::<Value>(&token, |_| false), None);
    }

    #[test]
    fn malformed_tokens_are_refused_whatever_their_signature() {
        let good = token(&json!({"alg": "A"}));
        let two_parts = good.rsplit_once('.').unwrap().0.to_owned();
        for token in [
            two_parts,
            format!("{good}.AA"),
            format!("{good}="),
            token(&json!({})),
            token(&json!([])),
        ] {
            assert_eq!(verify::<Value>(&token, |_| true), None, "{token}");
        }
    }
}
