//! A key for ServiceAccount tokens, of any kind that kube-apiserver signs with.
//!
//! Each key has one algorithm, whatever a token names. AWS-LC is used directly, because a general
//! JWT library accepts algorithms that would have to be disabled again.

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm, KeyPair as _,
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, RsaKeyPair, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_encodings::jwt;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::KeyError;
use crate::authentication::verified::Verified;

struct Curve {
    /// The `crv` of a JSON Web Key.
    name: &'static str,
    /// The `alg` of a token.
    algorithm: &'static str,
    signing: &'static EcdsaSigningAlgorithm,
    verifying: &'static EcdsaVerificationAlgorithm,
}

static CURVES: [Curve; 3] = [
    Curve {
        name: "P-256",
        algorithm: "ES256",
        signing: &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        verifying: &signature::ECDSA_P256_SHA256_FIXED,
    },
    Curve {
        name: "P-384",
        algorithm: "ES384",
        signing: &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
        verifying: &signature::ECDSA_P384_SHA384_FIXED,
    },
    Curve {
        name: "P-521",
        algorithm: "ES512",
        signing: &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
        verifying: &signature::ECDSA_P521_SHA512_FIXED,
    },
];

enum Key {
    Ecdsa(EcdsaKeyPair, &'static Curve),
    Rsa(RsaKeyPair),
}

/// A private key, and what is derived from it.
pub(super) struct Pair {
    key: Key,
    /// The SubjectPublicKeyInfo.
    public: PublicKeyX509Der<'static>,
    /// The `kid`, derived as upstream does.
    pub(super) id: String,
    verified: Verified,
}

impl Pair {
    /// Reads all private keys of `pem`. Fails if it has none, or if any key is unusable.
    pub(super) fn all_in(pem: &str) -> Result<Vec<Self>, KeyError> {
        let keys = PrivateKeyDer::pem_slice_iter(pem.as_bytes());
        let pairs: Option<Vec<Self>> = keys.map(|der| Self::new(der.ok()?.secret_der())).collect();
        pairs.filter(|pairs| !pairs.is_empty()).ok_or(KeyError)
    }

    /// Reads a key in PKCS #8, PKCS #1 or SEC 1.
    fn new(der: &[u8]) -> Option<Self> {
        let ecdsa = CURVES.iter().find_map(|curve| {
            let key = EcdsaKeyPair::from_private_key_der(curve.signing, der).ok()?;
            Some(Key::Ecdsa(key, curve))
        });
        let rsa = || RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
        let key = ecdsa.or_else(|| rsa().ok().map(Key::Rsa))?;

        let public: PublicKeyX509Der<'static> = match &key {
            Key::Ecdsa(key, _) => key.public_key().as_der().ok()?,
            Key::Rsa(key) => key.public_key().as_der().ok()?,
        };
        Some(Self {
            key,
            id: URL_SAFE_NO_PAD.encode(Sha256::digest(public.as_ref())),
            public,
            verified: Verified::default(),
        })
    }

    pub(super) fn algorithm(&self) -> &'static str {
        match &self.key {
            Key::Ecdsa(_, curve) => curve.algorithm,
            Key::Rsa(_) => "RS256",
        }
    }

    pub(super) fn public_der(&self) -> Vec<u8> {
        self.public.as_ref().to_vec()
    }

    /// Returns the public key as a JSON Web Key.
    pub(super) fn web_key(&self) -> Value {
        let text = |number: &[u8]| URL_SAFE_NO_PAD.encode(number);
        let algorithm = self.algorithm();

        match &self.key {
            Key::Ecdsa(key, curve) => {
                // The coordinates follow SEC 1's tag for an uncompressed point.
                let point = &key.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                json!({
                    "use": "sig", "kty": "EC", "kid": self.id, "crv": curve.name, "alg": algorithm,
                    "x": text(x), "y": text(y),
                })
            }
            Key::Rsa(key) => {
                let RsaNumbers { modulus, exponent } = RsaNumbers::of(key);
                json!({
                    "use": "sig", "kty": "RSA", "kid": self.id, "alg": algorithm,
                    "n": text(&modulus), "e": text(&exponent),
                })
            }
        }
    }

    pub(super) fn sign(&self, payload: &impl Serialize) -> Option<String> {
        let header = json!({"alg": self.algorithm(), "kid": self.id, "typ": "JWT"});
        let random = SystemRandom::new();

        jwt::sign(&header, payload, |message| match &self.key {
            Key::Ecdsa(key, _) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            Key::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                let signed = key.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature);
                signed.ok().map(|()| signature)
            }
        })
    }

    /// Returns the claims of a token that this key has signed. The claims are not checked.
    pub(super) fn verified_payload(&self, token: &str) -> Option<Value> {
        let key = match &self.key {
            Key::Ecdsa(key, curve) => {
                UnparsedPublicKey::new(curve.verifying, key.public_key().as_ref())
            }
            Key::Rsa(key) => {
                UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public_key().as_ref())
            }
        };

        jwt::verify(token, |proof| {
            let verifies = || key.verify(proof.message, proof.signature).is_ok();
            proof.algorithm == self.algorithm() && self.verified.is_genuine(token, verifies)
        })
    }
}

/// The numbers of an `RSAPublicKey`, big-endian and without the zero that DER adds for the sign.
struct RsaNumbers {
    modulus: Vec<u8>,
    exponent: Vec<u8>,
}

impl RsaNumbers {
    fn of(key: &RsaKeyPair) -> Self {
        let unsigned = |number: Vec<u8>| number.into_iter().skip_while(|byte| *byte == 0).collect();

        let parsed = yasna::parse_der(key.public_key().as_ref(), |reader| {
            reader.read_sequence(|numbers| {
                let modulus = unsigned(numbers.next().read_bigint_bytes()?.0);
                let exponent = unsigned(numbers.next().read_bigint_bytes()?.0);
                Ok(Self { modulus, exponent })
            })
        });
        parsed.expect("invariant: AWS-LC encodes a public key as an RSAPublicKey")
    }
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;
    use crate::authentication::jwks::Keys;

    fn pair(algorithm: &'static rcgen::SignatureAlgorithm) -> Result<Pair, KeyError> {
        let pem = KeyPair::generate_for(algorithm).unwrap().serialize_pem();
        Pair::all_in(&pem).map(|mut pairs| pairs.remove(0))
    }

    #[test]
    fn a_token_verifies_only_with_its_own_key_and_that_keys_published_form() {
        let pairs = [
            &rcgen::PKCS_RSA_SHA256,
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ECDSA_P521_SHA512,
        ]
        .map(|algorithm| pair(algorithm).unwrap());
        assert_eq!(
            pairs.each_ref().map(Pair::algorithm),
            ["RS256", "ES256", "ES384", "ES512"]
        );

        for signer in &pairs {
            let token = signer.sign(&json!({"sub": "a"})).unwrap();
            for verifier in &pairs {
                let published = Keys::new(&json!({"keys": [verifier.web_key()]}));
                let is_own = signer.id == verifier.id;
                assert_eq!(verifier.verified_payload(&token).is_some(), is_own);
                assert_eq!(published.verify(&token).is_some(), is_own);
            }
        }
    }

    #[test]
    fn a_key_that_kube_apiserver_refuses_is_refused() {
        assert!(pair(&rcgen::PKCS_ED25519).is_err());
    }
}
