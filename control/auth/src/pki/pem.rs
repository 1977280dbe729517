//! Texts with several PEM blocks. During a rotation, a file has the old and the new key or
//! certificate.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_tls::x509;
use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};

use super::ca::CaKeyPair;
use crate::authentication::token::{KeyError, SigningKey};

/// The blocks of a text, each with its line end.
pub fn blocks(text: &str) -> Vec<String> {
    const BEGIN: &str = "-----BEGIN ";
    text.split(BEGIN)
        .skip(1)
        .map(|block| format!("{BEGIN}{}\n", block.trim_end()))
        .collect()
}

pub(super) fn block(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<_> = text
        .as_bytes()
        .chunks(64)
        .map(String::from_utf8_lossy)
        .collect();
    format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        lines.join("\n")
    )
}

/// The public halves of token keys, as kube-apiserver's `--service-account-key-file` has them.
///
/// # Errors
/// When `private` has no such key.
pub fn public_token_keys(private: &str) -> Result<String, KeyError> {
    let keys = SigningKey::from_pem(private)?.public_keys();
    Ok(keys.iter().map(|der| block("PUBLIC KEY", der)).collect())
}

/// The fingerprints of all certificates in a text.
pub fn fingerprints(text: &str) -> Vec<Fingerprint> {
    blocks(text)
        .iter()
        .filter_map(|block| fingerprint_of_pem(block))
        .collect()
}

/// The fingerprint of the first certificate, in hexadecimal.
pub fn id(text: &str) -> String {
    fingerprint_of_pem(text)
        .iter()
        .flatten()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The first key, and its certificate. Matched by key, because a crash can come between the writes
/// of the two files.
pub(super) fn issuing(keys: &CaKeyPair) -> Option<CaKeyPair> {
    let key = blocks(&keys.key).into_iter().next()?;
    let public = KeyPair::from_pem(&key).ok()?.der_bytes().to_vec();
    let certifies = |block: &String| {
        let key = x509::read_first(block.as_bytes(), |certificate| certificate.key());
        key.flatten().is_some_and(|key| key.bytes == public)
    };

    Some(CaKeyPair {
        cert: blocks(&keys.cert).into_iter().find(certifies)?,
        key,
    })
}

/// SHA-256 of a DER certificate.
pub type Fingerprint = [u8; 32];

pub fn fingerprint(certificate: &[u8]) -> Fingerprint {
    Sha256::digest(certificate).into()
}

/// Fingerprint of the first certificate in a PEM text.
pub fn fingerprint_of_pem(pem: &str) -> Option<Fingerprint> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .ok()
        .map(|certificate| fingerprint(&certificate))
}
