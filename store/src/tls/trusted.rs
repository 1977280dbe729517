//! Accepts certificates that are themselves in the CA file, such as a self-signed certificate used
//! as its own CA.
//!
//! Go, and so etcd, trusts them; webpki refuses every CA certificate at the end of a chain. They
//! are therefore checked here first: dates, purpose and revocation. The handshake proves possession
//! of the key, as for any certificate.

use std::path::Path;
use std::sync::Arc;

use kontiki_connections::verifier::Trust;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::identity::Owner;
use super::settings::TlsSettings;
use super::verify::Allowed;
use super::{TlsError, files};

/// The side that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// The certificates in the CA file.
#[derive(Debug)]
pub(super) struct TrustedCertificates {
    certificates: Vec<CertificateDer<'static>>,
    revocations: Vec<CertificateRevocationListDer<'static>>,
}

impl TrustedCertificates {
    pub(super) fn new(ca: &Path, crl: Option<&Path>) -> Result<Self, TlsError> {
        let revocations = crl.map(files::revocations).transpose()?.unwrap_or_default();
        Ok(Self {
            certificates: files::certificates(ca)?,
            revocations,
        })
    }

    /// Whether `certificate` is in the CA file. An error if it is, but is not valid.
    pub(super) fn accepts(
        &self,
        certificate: &CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<bool, Error> {
        if !self.certificates.contains(certificate) {
            return Ok(false);
        }
        let refuse = |reason| Err(Error::InvalidCertificate(reason));
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return refuse(CertificateError::BadEncoding);
        };
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            return refuse(CertificateError::NotValidYet);
        }
        if now > parsed.validity().not_after.timestamp() {
            return refuse(CertificateError::Expired);
        }
        let is_revoked = self.revocations.iter().any(|list| {
            CertificateRevocationList::from_der(list).is_ok_and(|(_, list)| {
                list.iter_revoked_certificates()
                    .any(|revoked| revoked.user_certificate == parsed.serial)
            })
        });
        if is_revoked {
            return refuse(CertificateError::Revoked);
        }
        let is_for_it = match parsed.extended_key_usage() {
            Ok(None) => true,
            Ok(Some(usage)) => {
                let named = if purpose == Purpose::Client {
                    usage.value.client_auth
                } else {
                    usage.value.server_auth
                };
                usage.value.any || named
            }
            Err(_) => return refuse(CertificateError::BadEncoding),
        };
        if is_for_it {
            Ok(true)
        } else {
            refuse(CertificateError::InvalidPurpose)
        }
    }
}

/// Verifies the certificates of servers that this member connects to.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    trusted: TrustedCertificates,
    chain: Arc<WebPkiServerVerifier>,
    allowed: Allowed,
}

impl ServerVerifier {
    pub(super) fn new(
        ca: &Path,
        settings: &TlsSettings,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let chain =
            WebPkiServerVerifier::builder_with_provider(files::roots(ca)?, provider).build();
        let chain = chain.map_err(|error| TlsError::file(ca, error))?;
        Ok(Self {
            trusted: TrustedCertificates::new(ca, None)?,
            chain,
            allowed: Allowed::new(settings),
        })
    }
}

impl Trust for ServerVerifier {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.allowed.check(end_entity)?;
        if !self.trusted.accepts(end_entity, Purpose::Server, now)? {
            return self
                .chain
                .verify_server_cert(end_entity, intermediates, name, &[], now)
                .map(drop);
        }
        match Owner::of(end_entity).is_some_and(|owner| owner.is_for(&name.to_str())) {
            true => Ok(()),
            false => Err(Error::InvalidCertificate(CertificateError::NotValidForName)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair};

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    fn authority(usages: &[ExtendedKeyUsagePurpose]) -> rcgen::Certificate {
        let mut params = CertificateParams::new(["h".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = usages.to_vec();
        (params.not_before, params.not_after) = (
            (SystemTime::now() - DAY).into(),
            (SystemTime::now() + DAY).into(),
        );
        params.self_signed(&KeyPair::generate().unwrap()).unwrap()
    }

    #[test]
    fn a_certificate_in_the_ca_file_is_accepted_if_valid() {
        let (any, server) = (
            authority(&[]),
            authority(&[ExtendedKeyUsagePurpose::ServerAuth]),
        );
        let certificates = vec![any.der().clone(), server.der().clone()];
        let trusted = TrustedCertificates {
            certificates,
            revocations: Vec::new(),
        };
        let day = |day: i64| {
            let now = SystemTime::now()
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap()
                .as_secs();
            UnixTime::since_unix_epoch(Duration::from_secs(
                now.checked_add_signed(day * 86_400).unwrap(),
            ))
        };
        let check = |certificate: &rcgen::Certificate, purpose, now| {
            trusted.accepts(certificate.der(), purpose, now)
        };
        assert_eq!(check(&any, Purpose::Client, day(0)), Ok(true));
        assert_eq!(check(&server, Purpose::Server, day(0)), Ok(true));
        assert_eq!(check(&authority(&[]), Purpose::Client, day(0)), Ok(false));
        for (certificate, now, reason) in [
            (&any, day(-2), CertificateError::NotValidYet),
            (&any, day(2), CertificateError::Expired),
            (&server, day(0), CertificateError::InvalidPurpose),
        ] {
            assert_eq!(
                check(certificate, Purpose::Client, now),
                Err(Error::InvalidCertificate(reason))
            );
        }
    }
}
