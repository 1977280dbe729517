//! Reads certificates, keys and revocation lists from PEM files.

use std::path::Path;
use std::sync::Arc;

use kontiki_encodings::text;
use rustls::RootCertStore;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::TlsError;

/// A certificate with its intermediates, and its key.
pub(super) struct Pair {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

pub(super) fn pair(cert: &Path, key: &Path) -> Result<Pair, TlsError> {
    let chain = certificates(cert)?;
    Ok(Pair {
        chain,
        key: PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|error| TlsError::file(key, error))?,
    })
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let certificates = parsed.map_err(|error| TlsError::file(path, error))?;
    if certificates.is_empty() {
        return Err(TlsError::file(path, "contains no certificate"));
    }
    Ok(certificates)
}

pub(super) fn roots(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::file(path, error))?;
    }
    Ok(Arc::new(roots))
}

/// Accepts PEM and, like etcd, DER.
pub(super) fn revocations(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = read(path)?;
    if !bytes.starts_with(b"-----BEGIN") {
        return Ok(vec![CertificateRevocationListDer::from(bytes)]);
    }
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    lists.map_err(|error| TlsError::file(path, error))
}

/// After a byte order mark, the parser would skip the first section without a word.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path)
        .map(text::unmarked)
        .map_err(|error| TlsError::file(path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_does_not_hide_the_first_certificate() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let section = "-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n";
        std::fs::write(&file, format!("\u{feff}{section}{section}")).unwrap();
        assert_eq!(certificates(file.path()).unwrap().len(), 2);
    }
}
