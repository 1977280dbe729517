//! Public keys, and the signatures with which requests prove that they hold the private ones.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::alg_id;

use super::der::{Element, INTEGER, Reader, SEQUENCE};

/// The starts of the identifiers 1.2.840.113549.1.1.x and 1.2.840.10045.4.x.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Rsa { bits: usize },
    P256,
    P384,
    P521,
    Ed25519,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    pub kind: KeyType,
    /// The key is in the algorithm's own format.
    pub bytes: Vec<u8>,
}

impl PublicKey {
    /// Reads a `SubjectPublicKeyInfo`. `None` also for a type that we do not support.
    pub(crate) fn parse(info: Element<'_>) -> Option<Self> {
        let mut fields = Reader(info.content);
        let algorithm = fields.content(SEQUENCE)?;
        let bytes = fields.whole_bytes()?;
        fields.end()?;

        // AWS-LC would also take compressed points, which Go refuses.
        let is_point = |size: usize| bytes.len() == 1 + 2 * size && bytes[0] == 0x04;
        let kind = if *algorithm == *alg_id::RSA_ENCRYPTION {
            KeyType::Rsa {
                bits: modulus_bits(bytes)?,
            }
        } else if *algorithm == *alg_id::ECDSA_P256 && is_point(32) {
            KeyType::P256
        } else if *algorithm == *alg_id::ECDSA_P384 && is_point(48) {
            KeyType::P384
        } else if *algorithm == *alg_id::ECDSA_P521 && is_point(66) {
            KeyType::P521
        } else if *algorithm == *alg_id::ED25519 && bytes.len() == 32 {
            KeyType::Ed25519
        } else {
            return None;
        };

        Some(Self {
            kind,
            bytes: bytes.to_vec(),
        })
    }

    /// Whether the signature is valid. `None` if we do not support its algorithm for this key.
    pub(super) fn has_signed(&self, signed: &Signed<'_>) -> Option<bool> {
        let key = UnparsedPublicKey::new(self.algorithm(signed.algorithm.content)?, &self.bytes);
        Some(key.verify(signed.body.der, signed.signature).is_ok())
    }

    /// As in Go, a request may be signed with SHA-1, unlike a certificate.
    fn algorithm(&self, identifier: &[u8]) -> Option<&'static dyn VerificationAlgorithm> {
        use KeyType::{Ed25519, P256, P384, P521, Rsa};

        let oid = Reader(identifier).oid()?;
        let pkcs1 = oid.strip_prefix(PKCS1).unwrap_or_default();
        let ecdsa = oid.strip_prefix(ECDSA).unwrap_or_default();
        let is = |known: &[u8]| identifier == known;

        // The numbers are the last arcs of the algorithm's OID.
        Some(match (self.kind, pkcs1, ecdsa) {
            (Rsa { .. }, [5], _) => &signature::RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY,
            (Rsa { .. }, [11], _) => &signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
            (Rsa { .. }, [12], _) => &signature::RSA_PKCS1_2048_8192_SHA384,
            (Rsa { .. }, [13], _) => &signature::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
            (Rsa { .. }, ..) if is(&alg_id::RSA_PSS_SHA256) => &signature::RSA_PSS_2048_8192_SHA256,
            (Rsa { .. }, ..) if is(&alg_id::RSA_PSS_SHA384) => &signature::RSA_PSS_2048_8192_SHA384,
            (Rsa { .. }, ..) if is(&alg_id::RSA_PSS_SHA512) => &signature::RSA_PSS_2048_8192_SHA512,
            (P256, _, [1]) => &signature::ECDSA_P256_SHA1_ASN1,
            (P256, _, [3, 2]) => &signature::ECDSA_P256_SHA256_ASN1,
            (P256, _, [3, 3]) => &signature::ECDSA_P256_SHA384_ASN1,
            (P256, _, [3, 4]) => &signature::ECDSA_P256_SHA512_ASN1,
            (P384, _, [3, 2]) => &signature::ECDSA_P384_SHA256_ASN1,
            (P384, _, [3, 3]) => &signature::ECDSA_P384_SHA384_ASN1,
            (P384, _, [3, 4]) => &signature::ECDSA_P384_SHA512_ASN1,
            (P521, _, [1]) => &signature::ECDSA_P521_SHA1_ASN1,
            (P521, _, [3, 2]) => &signature::ECDSA_P521_SHA256_ASN1,
            (P521, _, [3, 3]) => &signature::ECDSA_P521_SHA384_ASN1,
            (P521, _, [3, 4]) => &signature::ECDSA_P521_SHA512_ASN1,
            (Ed25519, ..) if is(&alg_id::ED25519) => &signature::ED25519,
            _ => return None,
        })
    }
}

fn modulus_bits(key: &[u8]) -> Option<usize> {
    let mut fields = Reader::inside(key, SEQUENCE)?;
    let modulus = fields.integer(INTEGER).filter(|digits| digits[0] < 0x80)?;
    let _exponent = fields.count(INTEGER)?;
    fields.end()?;

    Some(modulus.len() * 8 - modulus[0].leading_zeros() as usize)
}

/// The envelope of a certificate or a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signed<'a> {
    pub body: Element<'a>,
    pub algorithm: Element<'a>,
    pub signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut fields = Reader::inside(der, SEQUENCE)?;
        let signed = Self {
            body: fields.element(SEQUENCE)?,
            algorithm: algorithm_identifier(&mut fields)?,
            signature: fields.whole_bytes()?,
        };
        fields.end()?;
        Some(signed)
    }
}

/// An object identifier, and optional parameters.
pub(super) fn algorithm_identifier<'a>(reader: &mut Reader<'a>) -> Option<Element<'a>> {
    let identifier = reader.element(SEQUENCE)?;
    let mut fields = Reader(identifier.content);
    fields.oid()?;

    (fields.each(Reader::any)?.len() <= 1).then_some(identifier)
}
