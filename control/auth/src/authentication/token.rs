//! ServiceAccount tokens: JWTs signed with ES256, carrying the claims of Kubernetes' bound tokens.
//!
//! Uses AWS-LC directly, because a general JWT library accepts algorithms that would have to be
//! disabled again.

use std::fmt;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_encodings::jwt;
use kontiki_schema::status::ApiError;
use parking_lot::RwLock;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::verified::Verified;
use crate::limits;

/// Issuer of all tokens, and the API server's own audience.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// The discovery document through which other programs find the keys that verify tokens.
pub fn openid_configuration() -> Value {
    json!({
        "issuer": ISSUER,
        "jwks_uri": format!("{ISSUER}/openid/v1/jwks"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

/// DER prefix of an uncompressed P-256 point in a SubjectPublicKeyInfo.
const SPKI_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// The key is not an ECDSA P-256 key in PKCS #8.
#[derive(Debug, thiserror::Error)]
#[error("the ServiceAccount signing key is not a P-256 key in PKCS #8 PEM")]
pub struct KeyError;

/// The key pair that signs and verifies ServiceAccount tokens. Around a rotation, further ones only
/// verify.
pub struct SigningKey {
    /// Never empty.
    pairs: RwLock<Vec<Pair>>,
    random: SystemRandom,
}

struct Pair {
    key: EcdsaKeyPair,
    id: String,
    verified: Verified,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey")
            .field("id", &self.pairs.read()[0].id)
            .finish_non_exhaustive()
    }
}

/// An object whose deletion invalidates the token. `kind` is lower-case: `pod`, `secret` or `node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundObject {
    pub kind: String,
    pub name: String,
    pub uid: String,
}

/// The contents of a token to be minted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRequest {
    pub namespace: String,
    pub service_account: String,
    pub service_account_uid: String,
    /// Empty: the API server.
    pub audiences: Vec<String>,
    pub expiration_s: u64,
    pub bound: Option<BoundObject>,
    /// The node of a bound pod. Its deletion does not invalidate the token.
    pub node: Option<BoundObject>,
}

impl TokenRequest {
    /// Whether it is the token that every pod gets. Some programs read that only once, so it stays
    /// valid after the agent has replaced it. Only this server notices that a pod has ended, so a
    /// token for any other audience is never extended.
    fn is_extended(&self) -> bool {
        self.expiration_s == limits::POD_TOKEN_EXPIRATION_S
            && self.bound.as_ref().is_some_and(|bound| bound.kind == "pod")
            && self.audiences.iter().all(|audience| audience == ISSUER)
    }
}

/// The audit annotation for a verified token that is only valid because it was extended.
pub fn staleness(token: &str, now_s: u64) -> Option<String> {
    let claims = jwt::unverified_claims(token)?;
    let late_s = now_s.checked_sub(claims["kubernetes.io"]["warnafter"].as_u64()?)?;
    let subject = claims["sub"].as_str()?;
    Some(format!(
        "subject: {subject}, seconds after warning threshold: {late_s}"
    ))
}

/// A verified token. The caller checks that its ServiceAccount and bound object still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    pub namespace: String,
    pub service_account: String,
    pub service_account_uid: String,
    pub audiences: Vec<String>,
    pub expires_s: u64,
    pub bound: Option<BoundObject>,
    /// The `jti`.
    pub id: String,
    /// Of the bound node, or of the bound pod's; empty if unknown.
    pub node_uid: String,
}

/// An object that must exist for a token to be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredObject<'a> {
    pub resource: &'static str,
    /// Empty for cluster scope.
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

impl Claims {
    /// The account and the bound object.
    pub fn objects(&self) -> impl Iterator<Item = RequiredObject<'_>> {
        let namespace = self.namespace.as_str();
        let account = RequiredObject {
            resource: "serviceaccounts",
            namespace,
            name: &self.service_account,
            uid: &self.service_account_uid,
        };

        let bound = self
            .bound
            .iter()
            .map(move |BoundObject { kind, name, uid }| {
                let (resource, namespace) = match kind.as_str() {
                    "pod" => ("pods", namespace),
                    "secret" => ("secrets", namespace),
                    _ => ("nodes", ""),
                };
                RequiredObject {
                    resource,
                    namespace,
                    name,
                    uid,
                }
            });

        std::iter::once(account).chain(bound)
    }
}

#[derive(Deserialize, Serialize)]
struct Payload {
    aud: Vec<String>,
    exp: u64,
    iat: u64,
    iss: String,
    jti: String,
    #[serde(rename = "kubernetes.io")]
    kubernetes: Value,
    nbf: u64,
    sub: String,
}

impl Pair {
    fn all_in(pem: &str) -> Result<Vec<Self>, KeyError> {
        let keys = PrivatePkcs8KeyDer::pem_slice_iter(pem.as_bytes());
        let pairs: Option<Vec<Self>> = keys
            .map(|der| Self::new(der.ok()?.secret_pkcs8_der()))
            .collect();
        pairs.filter(|pairs| !pairs.is_empty()).ok_or(KeyError)
    }

    fn new(der: &[u8]) -> Option<Self> {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der).ok()?;
        let mut spki = Sha256::new_with_prefix(SPKI_PREFIX);
        spki.update(key.public_key().as_ref());
        Some(Self {
            key,
            id: URL_SAFE_NO_PAD.encode(spki.finalize()),
            verified: Verified::default(),
        })
    }

    fn web_key(&self) -> Value {
        // 0x04, followed by two 32-byte coordinates.
        let [x, y] = [1, 33].map(|start| {
            URL_SAFE_NO_PAD.encode(&self.key.public_key().as_ref()[start..start + 32])
        });
        json!({"use": "sig", "kty": "EC", "kid": self.id, "crv": "P-256", "alg": "ES256", "x": x, "y": y})
    }

    fn verified_payload(&self, token: &str) -> Option<Payload> {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.key.public_key().as_ref());
        jwt::verify(token, |proof| {
            proof.algorithm == "ES256"
                && self
                    .verified
                    .is_genuine(token, || key.verify(proof.message, proof.signature).is_ok())
        })
    }
}

impl SigningKey {
    /// Reads PKCS #8 PEM. The first key signs.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        Ok(Self {
            pairs: RwLock::new(Pair::all_in(pem)?),
            random: SystemRandom::new(),
        })
    }

    pub fn replace(&self, pem: &str) -> Result<(), KeyError> {
        *self.pairs.write() = Pair::all_in(pem)?;
        Ok(())
    }

    /// The public keys as a JSON Web Key Set.
    pub fn key_set(&self) -> Value {
        let keys: Vec<Value> = self.pairs.read().iter().map(Pair::web_key).collect();
        json!({"keys": keys})
    }

    /// Returns a signed JWT and its expiry as Unix time. `id` becomes the `jti`, a fresh UUID.
    /// For an extended token, it is the expiry that was asked for, by which agents renew it.
    pub fn mint(
        &self,
        request: &TokenRequest,
        now_s: u64,
        id: &str,
    ) -> Result<(String, u64), ApiError> {
        let TokenRequest {
            namespace,
            service_account,
            service_account_uid,
            audiences,
            expiration_s,
            bound,
            node,
        } = request;

        let mut kubernetes = json!({
            "namespace": namespace,
            "serviceaccount": {"name": service_account, "uid": service_account_uid},
        });
        for BoundObject { kind, name, uid } in bound.iter().chain(node) {
            kubernetes[kind.as_str()] = json!({"name": name, "uid": uid});
        }

        let expires_s = now_s.saturating_add((*expiration_s).min(limits::TOKEN_EXPIRATION_S_MAX));
        let valid_until_s = if request.is_extended() {
            kubernetes["warnafter"] = expires_s.into();
            now_s.saturating_add(limits::POD_TOKEN_EXTENDED_S)
        } else {
            expires_s
        };

        let payload = Payload {
            aud: if audiences.is_empty() {
                vec![ISSUER.to_owned()]
            } else {
                audiences.clone()
            },
            exp: valid_until_s,
            iat: now_s,
            iss: ISSUER.to_owned(),
            jti: id.to_owned(),
            kubernetes,
            nbf: now_s,
            sub: format!("system:serviceaccount:{namespace}:{service_account}"),
        };

        let token = self
            .sign(&payload)
            .ok_or_else(|| ApiError::internal("cannot sign a token"))?;
        Ok((token, expires_s))
    }

    fn sign(&self, payload: &Payload) -> Option<String> {
        let Pair { key, id, .. } = &self.pairs.read()[0];
        let header = json!({"alg": "ES256", "kid": id, "typ": "JWT"});
        jwt::sign(&header, payload, |message| {
            key.sign(&self.random, message).ok()
        })
    }

    /// The same claims under the signing key, for a token of a key that only verifies. `None` for
    /// any other.
    pub fn reissue(&self, token: &str) -> Option<String> {
        let payload = self.pairs.read()[1..]
            .iter()
            .find_map(|pair| pair.verified_payload(token))?;
        self.sign(&payload)
    }

    /// Verifies signature, issuer and validity at `now_s`. 401 otherwise.
    pub fn verify(&self, token: &str, now_s: u64) -> Result<Claims, ApiError> {
        let payload = self
            .verified_payload(token)
            .ok_or_else(ApiError::unauthorized)?;
        // The server that minted the token may have a clock that is ahead of ours.
        let is_current = payload.nbf <= now_s + limits::TOKEN_CLOCK_SKEW_S && now_s < payload.exp;
        if payload.iss != ISSUER || !is_current {
            return Err(ApiError::unauthorized());
        }

        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let about = &payload.kubernetes;
        // The order matters: a pod's token also names its node, but is not bound to it.
        let bound = ["pod", "secret", "node"].iter().find_map(|kind| {
            let object = about.get(kind)?;
            Some(BoundObject {
                kind: (*kind).to_owned(),
                name: text(&object["name"]),
                uid: text(&object["uid"]),
            })
        });
        let claims = Claims {
            namespace: text(&about["namespace"]),
            service_account: text(&about["serviceaccount"]["name"]),
            service_account_uid: text(&about["serviceaccount"]["uid"]),
            audiences: payload.aud,
            expires_s: payload.exp,
            bound,
            id: payload.jti,
            node_uid: text(&about["node"]["uid"]),
        };

        let names_account = !claims.namespace.is_empty() && !claims.service_account.is_empty();
        if names_account {
            Ok(claims)
        } else {
            Err(ApiError::unauthorized())
        }
    }

    fn verified_payload(&self, token: &str) -> Option<Payload> {
        self.pairs
            .read()
            .iter()
            .find_map(|pair| pair.verified_payload(token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> SigningKey {
        SigningKey::from_pem(&rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap()
    }

    fn request() -> TokenRequest {
        TokenRequest {
            namespace: "team".to_owned(),
            service_account: "robot".to_owned(),
            service_account_uid: "sa-uid".to_owned(),
            audiences: Vec::new(),
            expiration_s: 3600,
            bound: Some(BoundObject {
                kind: "pod".to_owned(),
                name: "p".to_owned(),
                uid: "p-uid".to_owned(),
            }),
            node: Some(BoundObject {
                kind: "node".to_owned(),
                name: "n".to_owned(),
                uid: "n-uid".to_owned(),
            }),
        }
    }

    #[test]
    fn minted_tokens_verify_until_they_expire() {
        let key = key();
        let (token, expires_s) = key.mint(&request(), 1_000, "id-1").unwrap();
        assert_eq!(expires_s, 4_600);
        let claims = key.verify(&token, 4_599).unwrap();
        assert_eq!(
            (claims.namespace.as_str(), claims.service_account.as_str()),
            ("team", "robot")
        );
        assert_eq!(
            (claims.service_account_uid.as_str(), claims.bound),
            ("sa-uid", request().bound)
        );
        assert_eq!(claims.audiences, [ISSUER]);
        assert_eq!(
            (claims.id.as_str(), claims.node_uid.as_str()),
            ("id-1", "n-uid")
        );
        assert_eq!(key.verify(&token, 4_600).unwrap_err().code, 401);
        assert_eq!(
            key.verify(&token, 500).unwrap_err().code,
            401,
            "not yet valid"
        );
    }

    #[test]
    fn the_payload_has_the_claims_of_kubernetes() {
        let (token, _) = key().mint(&request(), 1_000, "id-1").unwrap();
        let payload = URL_SAFE_NO_PAD
            .decode(token.split('.').nth(1).unwrap())
            .unwrap();
        let payload: Value = serde_json::from_slice(&payload).unwrap();
        let expected = json!({"aud": [ISSUER], "exp": 4600, "iat": 1000, "iss": ISSUER, "jti": "id-1", "nbf": 1000,
            "sub": "system:serviceaccount:team:robot", "kubernetes.io": {"namespace": "team",
            "serviceaccount": {"name": "robot", "uid": "sa-uid"}, "pod": {"name": "p", "uid": "p-uid"},
            "node": {"name": "n", "uid": "n-uid"}}});
        assert_eq!(payload, expected);
    }

    #[test]
    fn tokens_of_others_and_changed_tokens_are_refused() {
        let (ours, (theirs, _)) = (key(), key().mint(&request(), 1_000, "id").unwrap());
        assert_eq!(ours.verify(&theirs, 1_001).unwrap_err().code, 401);
        let (token, _) = ours.mint(&request(), 1_000, "id").unwrap();
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let header = signed.split_once('.').unwrap().0;
        let (other, _) = ours
            .mint(
                &TokenRequest {
                    service_account: "root".to_owned(),
                    ..request()
                },
                1_000,
                "id",
            )
            .unwrap();
        let other_payload = other.split('.').nth(1).unwrap();
        let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        for forged in [
            format!("{header}.{other_payload}.{signature}"),
            format!("{signed}."),
            format!("{none}.{other_payload}."),
            signed.to_owned(),
        ] {
            assert_eq!(
                ours.verify(&forged, 1_001).unwrap_err().code,
                401,
                "{forged}"
            );
        }
    }
}
