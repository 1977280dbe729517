//! Reads certificates, keys and revocation lists from PEM files.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use kontiki_encodings::text;
use kontiki_tls::{KeyPairError, key_pair};
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::num_bigint::BigUint;
use x509_parser::parse_x509_crl;

use super::TlsError;

/// A certificate with its intermediates, and its key.
pub(super) fn pair(cert: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(cert)?;
    let private =
        PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| TlsError::file(key, error))?;

    match key_pair(chain, private) {
        Ok(pair) => Ok(Arc::new(pair.into())),
        Err(error @ KeyPairError::Algorithm) => Err(TlsError::file(key, error)),
        Err(error) => Err(TlsError::file(cert, error)),
    }
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let certificates = parsed.map_err(|error| TlsError::file(path, error))?;
    if certificates.is_empty() {
        return Err(TlsError::file(path, "contains no certificate"));
    }
    Ok(certificates)
}

/// The serial numbers in a file of revocation lists.
pub(super) fn revoked(path: &Path) -> Result<HashSet<BigUint>, TlsError> {
    let mut serials = HashSet::new();
    for list in revocations(path)? {
        let (_, list) = parse_x509_crl(&list).map_err(|error| TlsError::file(path, error))?;
        let revoked = list.iter_revoked_certificates();
        serials.extend(revoked.map(|certificate| certificate.serial().clone()));
    }
    Ok(serials)
}

/// Accepts PEM and, like etcd, DER.
fn revocations(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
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
