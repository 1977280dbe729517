//! Verifies the certificates of clients and members: the chain, revocation, and the allowed common
//! names and host names.
//!
//! The names are checked during the handshake too, so that refused callers get a TLS alert.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use kontiki_tls::verifier::{ClientAuth, ClientTrust, Trust, of_clients};
use kontiki_tls::x509::Certificate;
use kontiki_tls::{Owner, Roots};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error};
use x509_parser::num_bigint::BigUint;

use super::settings::TlsSettings;
use super::{TlsError, files};

/// The verifier for client certificates; `None` if clients need none.
pub(super) fn client_verifier(
    settings: &TlsSettings,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    match &settings.trusted_ca_file {
        Some(ca) => Ok(Some(of_clients(
            Allowed::new(ca, settings)?,
            ClientAuth::Required,
        ))),
        None if settings.client_cert_auth => Err(TlsError::new(
            "client certificates are required, but there is no --trusted-ca-file to verify them",
        )),
        None => Ok(None),
    }
}

/// Between members, the allowed names apply to both ends of a connection.
#[derive(Debug)]
pub(super) struct Allowed {
    roots: Roots,
    /// Serial numbers.
    revoked: HashSet<BigUint>,
    /// Empty allows any.
    common_names: Vec<String>,
    host_names: Vec<String>,
}

impl Allowed {
    pub(super) fn new(ca: &Path, settings: &TlsSettings) -> Result<Self, TlsError> {
        let revoked = settings.crl_file.as_deref().map(files::revoked);

        Ok(Self {
            roots: Roots::new(files::certificates(ca)?)
                .map_err(|error| TlsError::file(ca, error))?,
            revoked: revoked.transpose()?.unwrap_or_default(),
            common_names: settings.allowed_cn.clone(),
            host_names: settings.allowed_hostname.clone(),
        })
    }

    fn check_names(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.common_names.is_empty() && self.host_names.is_empty() {
            return Ok(());
        }

        let owner = Owner::of(certificate).ok_or(CertificateError::BadEncoding)?;
        let is_allowed = self.common_names.contains(&owner.common_name)
            || self.host_names.iter().any(|host| owner.is_for(host));
        if is_allowed {
            Ok(())
        } else {
            Err(Error::General(
                "client certificate authentication failed".to_owned(),
            ))
        }
    }

    /// Judges by the serial number alone, as etcd does.
    fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        !self.revoked.is_empty()
            && Certificate::parse(certificate)
                .is_ok_and(|it| self.revoked.contains(&BigUint::from_bytes_be(it.serial)))
    }
}

impl Trust for Allowed {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.check_names(leaf)?;
        self.roots.check(leaf, intermediates, name, now)
    }
}

impl ClientTrust for Allowed {
    fn check_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.roots.check_client(leaf, intermediates, now)?;

        let mut chain = intermediates.iter().chain([leaf]);
        if chain.any(|certificate| self.is_revoked(certificate)) {
            return Err(CertificateError::Revoked.into());
        }
        self.check_names(leaf)
    }

    fn issuers(&self) -> Vec<DistinguishedName> {
        self.roots.issuers()
    }
}
