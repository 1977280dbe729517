//! Verifies client certificates: the chain, and the allowed common names and host names.
//!
//! Chain, dates and revocation are checked by webpki. The names are checked during the handshake
//! too, so that refused callers get a TLS alert.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::identity::Owner;
use super::settings::TlsSettings;
use super::trusted::{Purpose, TrustedCertificates};
use super::{TlsError, files, suites};

/// The verifier for client certificates; `None` if clients need none.
pub(super) fn client_verifier(
    settings: &TlsSettings,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    let Some(ca) = &settings.trusted_ca_file else {
        if settings.client_cert_auth {
            return Err(TlsError::new(
                "client certificates are required, but there is no --trusted-ca-file to verify them",
            ));
        }
        return Ok(None);
    };
    let provider = suites::provider(settings)?;
    let mut builder = WebPkiClientVerifier::builder_with_provider(files::roots(ca)?, provider);
    if let Some(path) = &settings.crl_file {
        builder = builder
            .with_crls(files::revocations(path)?)
            .only_check_end_entity_revocation()
            .allow_unknown_revocation_status();
    }
    let chain = builder.build().map_err(|error| TlsError::file(ca, error))?;
    let trusted = TrustedCertificates::new(ca, settings.crl_file.as_deref())?;
    Ok(Some(Arc::new(ClientVerifier {
        chain,
        trusted,
        allowed: Allowed::new(settings),
    })))
}

#[derive(Debug)]
struct ClientVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    trusted: TrustedCertificates,
    allowed: Allowed,
}

/// The allowed names. Between members, they apply to both ends of a connection.
#[derive(Debug)]
pub(super) struct Allowed {
    /// Empty allows any.
    common_names: Vec<String>,
    host_names: Vec<String>,
}

impl Allowed {
    pub(super) fn new(settings: &TlsSettings) -> Self {
        Self {
            common_names: settings.allowed_cn.clone(),
            host_names: settings.allowed_hostname.clone(),
        }
    }

    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.common_names.is_empty() && self.host_names.is_empty() {
            return Ok(());
        }
        let owner = Owner::of(certificate)
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let is_allowed = self.common_names.contains(&owner.common_name)
            || self.host_names.iter().any(|host| owner.is_for(host));
        match is_allowed {
            true => Ok(()),
            false => Err(Error::General(
                "client certificate authentication failed".to_owned(),
            )),
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.trusted.accepts(end_entity, Purpose::Client, now)? {
            true => ClientCertVerified::assertion(),
            false => self
                .chain
                .verify_client_cert(end_entity, intermediates, now)?,
        };
        self.allowed.check(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
