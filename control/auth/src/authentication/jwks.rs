//! Public keys of token issuers, as JSON Web Key Sets.

use std::fmt;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED,
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512,
    RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_encodings::jwt;
use serde_json::Value;

use super::jose::{ClaimsSet, WebKey, WebKeySet};
use super::verified::Verified;

#[derive(Default)]
pub struct Keys {
    keys: Vec<Key>,
    verified: Verified,
}

struct Key {
    id: String,
    material: Material,
}

enum Material {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point.
    P256(Vec<u8>),
    P384(Vec<u8>),
    P521(Vec<u8>),
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.keys.iter().map(|key| &key.id))
            .finish()
    }
}

impl Keys {
    /// Leaves out keys that do not verify signatures, or of an unknown kind.
    pub fn new(set: &Value) -> Self {
        let signing = WebKeySet(set)
            .keys()
            .iter()
            .filter(|key| is_for_signatures(*key));
        Self {
            keys: signing.filter_map(Key::read).collect(),
            verified: Verified::default(),
        }
    }

    /// The claims of a token that one of the keys has signed.
    #[must_use]
    pub fn verify(&self, token: &str) -> Option<Value> {
        jwt::verify(token, |proof| {
            let mut candidates = self
                .keys
                .iter()
                .filter(|key| proof.key_id.is_none_or(|id| key.id == id));
            let verifies = |key: &Key| {
                key.material
                    .verifies(proof.algorithm, proof.message, proof.signature)
            };
            self.verified.is_genuine(token, || candidates.any(verifies))
        })
    }
}

/// The issuer that a token claims to have. Nothing is verified.
pub fn claimed_issuer(token: &str) -> Option<String> {
    let claims = jwt::unverified_claims(token)?;
    ClaimsSet(&claims).issuer().map(str::to_owned)
}

/// A key without `use` may do anything. A `use` of null does not count as absent.
fn is_for_signatures(key: WebKey<'_>) -> bool {
    key.0.get("use").is_none_or(|purpose| purpose == "sig")
}

impl Key {
    fn read(key: WebKey<'_>) -> Option<Self> {
        let material = match (key.key_type(), key.curve()) {
            ("RSA", _) => Material::Rsa {
                modulus: unsigned(key.modulus()?)?,
                exponent: unsigned(key.exponent()?)?,
            },
            ("EC", "P-256") => Material::P256(point(key)?),
            ("EC", "P-384") => Material::P384(point(key)?),
            ("EC", "P-521") => Material::P521(point(key)?),
            _ => return None,
        };

        Some(Self {
            id: key.id().to_owned(),
            material,
        })
    }
}

fn number(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Java's `BigInteger` adds a zero for the sign.
fn unsigned(text: &str) -> Option<Vec<u8>> {
    let bytes = number(text)?.into_iter();
    Some(bytes.skip_while(|byte| *byte == 0).collect())
}

fn point(key: WebKey<'_>) -> Option<Vec<u8>> {
    // 4 is SEC 1's tag for an uncompressed point.
    Some([vec![4], number(key.x()?)?, number(key.y()?)?].concat())
}

impl Material {
    fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let verified = match (self, algorithm) {
            (Self::P256(point), "ES256") => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            (Self::P384(point), "ES384") => {
                UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(message, signature)
            }
            (Self::P521(point), "ES512") => {
                UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point).verify(message, signature)
            }
            (Self::Rsa { modulus, exponent }, _) => match rsa(algorithm) {
                Some(parameters) => RsaPublicKeyComponents {
                    n: modulus,
                    e: exponent,
                }
                .verify(parameters, message, signature),
                None => return false,
            },
            // The token names its own algorithm, so one that does not fit the key is refused, as is
            // `none`.
            _ => return false,
        };
        verified.is_ok()
    }
}

fn rsa(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &RSA_PSS_2048_8192_SHA256,
        "PS384" => &RSA_PSS_2048_8192_SHA384,
        "PS512" => &RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::authentication::token::{ISSUER, SigningKey, TokenRequest};

    #[test]
    fn tokens_are_verified_by_the_key_that_signed_them() {
        let key = || {
            SigningKey::from_pem(
                &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                    .unwrap()
                    .serialize_pem(),
            )
            .unwrap()
        };
        let (ours, theirs) = (key(), key());
        let (token, _) = ours.mint(&TokenRequest::default(), 1_000, "id").unwrap();
        assert_eq!(claimed_issuer(&token).as_deref(), Some(ISSUER));
        assert_eq!(
            Keys::new(&ours.key_set()).verify(&token).unwrap()["iss"],
            ISSUER
        );
        assert!(Keys::new(&theirs.key_set()).verify(&token).is_none());

        let (signed, signature) = token.rsplit_once('.').unwrap();
        let payload = URL_SAFE_NO_PAD.encode(json!({"iss": ISSUER}).to_string());
        let header = signed.split('.').next().unwrap();
        let none = URL_SAFE_NO_PAD.encode(json!({"alg": "none"}).to_string());
        for forged in [
            format!("{header}.{payload}.{signature}"),
            format!("{none}.{payload}."),
            String::new(),
        ] {
            assert!(
                Keys::new(&ours.key_set()).verify(&forged).is_none(),
                "{forged}"
            );
        }
    }

    /// The example in RFC 7515, appendix A.2.
    #[test]
    fn rsa_signatures_are_verified() {
        let modulus = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yR\
             T-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXB\
             dQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9ia\
             GNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";
        let token = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19\
             yb290Ijp0cnVlfQ.cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt\
             _O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb\
             1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI\
             8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
        let keys = Keys::new(&json!({"keys": [{"kty": "RSA", "n": modulus, "e": "AQAB"}]}));
        assert_eq!(keys.verify(token).unwrap()["iss"], "joe");
        assert!(keys.verify(&token.replacen("eyJ", "eyK", 2)).is_none());

        let signed = [vec![0], URL_SAFE_NO_PAD.decode(modulus).unwrap()].concat();
        let key = json!({"kty": "RSA", "n": URL_SAFE_NO_PAD.encode(signed), "e": "AQAB"});
        assert!(Keys::new(&json!({"keys": [key]})).verify(token).is_some());
    }
}
