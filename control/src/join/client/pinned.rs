//! TLS verification by the fingerprint of a CA certificate, for machines that have only a join
//! token.

use std::sync::Arc;

use kontiki_auth::pki::pem::{Fingerprint, fingerprint};
use kontiki_connections::verifier::{Trust, verifier};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};

/// Trusts only API servers whose CA certificate has this fingerprint.
pub(super) fn tls(ca: Fingerprint) -> Result<ClientConfig, Error> {
    let provider = Arc::new(default_provider());
    let verifier = verifier(
        Pinned {
            ca,
            provider: provider.clone(),
        },
        provider.signature_verification_algorithms,
    );
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

#[derive(Debug)]
struct Pinned {
    ca: Fingerprint,
    provider: Arc<CryptoProvider>,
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
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
                .build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier
            .verify_server_cert(end_entity, intermediates, name, &[], now)
            .map(drop)
    }
}
