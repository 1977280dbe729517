//! Loads the certificate that a client or a server presents, with its key.
//!
//! rustls' own loader refuses X.509 version 1, which `openssl x509 -req` writes.

use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::provider;
use crate::x509::Certificate;

#[derive(Debug, thiserror::Error)]
pub enum KeyPairError {
    #[error("no certificate")]
    NoCertificate,
    #[error("invalid certificate: {0}")]
    Certificate(String),
    #[error("invalid private key: {0}")]
    Key(pem::Error),
    #[error(
        "the private key is not P-256, P-384, P-521, Ed25519, or RSA of 2048 bits to 8192 bits"
    )]
    Algorithm,
    #[error("the private key does not belong to the first certificate")]
    Mismatch,
}

/// `chain` starts with the key's certificate.
pub fn key_pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, KeyPairError> {
    let first = chain.first().ok_or(KeyPairError::NoCertificate)?;
    let certificate =
        Certificate::parse(first).map_err(|error| KeyPairError::Certificate(error.to_string()))?;

    let loaded = provider().key_provider.load_private_key(key);
    let key = loaded.or(Err(KeyPairError::Algorithm))?;
    if key
        .public_key()
        .is_some_and(|public| public.as_ref() != certificate.key_info())
    {
        return Err(KeyPairError::Mismatch);
    }

    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

pub fn key_pair_from_pem(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, KeyPairError> {
    let chain = CertificateDer::pem_slice_iter(chain)
        .collect::<Result<_, _>>()
        .map_err(|error| KeyPairError::Certificate(error.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(KeyPairError::Key)?;

    key_pair(chain, key)
}
