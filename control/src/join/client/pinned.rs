//! TLS verification by the fingerprint of a CA certificate, for machines that have only a join
//! token.

use kontiki_auth::pki::pem::{Fingerprint, fingerprint};
use kontiki_tls::Roots;
use kontiki_tls::verifier::{Trust, of_servers};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, Error};

/// Trusts only API servers whose CA certificate has this fingerprint.
pub(super) fn tls(ca: Fingerprint) -> ClientConfig {
    kontiki_tls::client(of_servers(Pinned { ca }), None)
}

#[derive(Debug)]
struct Pinned {
    ca: Fingerprint,
}

impl Trust for Pinned {
    /// Finds the pinned CA certificate in the presented chain, then verifies the chain against it
    /// as the only root.
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let ca = intermediates
            .iter()
            .find(|certificate| fingerprint(certificate) == self.ca);
        let ca = ca.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;

        Roots::new([ca.clone().into_owned()])?.check(end_entity, intermediates, name, now)
    }
}
