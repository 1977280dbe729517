//! The TLS settings of registries: whom the agent trusts, and which certificate it presents.
//!
//! `openssl req -x509` makes a certificate that is its own authority. Go accepts one that is among
//! its roots; webpki refuses every authority at the end of a chain. So a certificate that is itself
//! trusted is checked here.

use std::sync::{Arc, LazyLock};

use kontiki_connections::verifier::Trust;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Without any, imported images and registries with their own authority still work.
static SYSTEM: LazyLock<Authorities> = LazyLock::new(|| {
    let certificates = rustls_native_certs::load_native_certs().certs;
    if certificates.is_empty() {
        tracing::warn!(
            "this machine has no certificate authorities: install the package ca-certificates"
        );
    }
    Authorities::new(certificates)
});

#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    /// Trusted besides the system's.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) skips_verification: bool,
    pub(super) identity: Option<Arc<CertifiedKey>>,
}

impl Tls {
    pub(super) fn without_identity(&self) -> Self {
        Self {
            identity: None,
            ..self.clone()
        }
    }

    pub(super) fn client_config(&self) -> Arc<ClientConfig> {
        let provider = Arc::new(default_provider());
        let verifier: Arc<dyn ServerCertVerifier> = if self.skips_verification {
            kontiki_connections::unverified_tls::verifier(provider.clone())
        } else {
            let own = Authorities::new(self.authorities.clone());
            let algorithms = provider.signature_verification_algorithms;
            kontiki_connections::verifier::verifier(Verifier { own, algorithms }, algorithms)
        };
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("invariant: ring supports TLS 1.2 and 1.3");
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        Arc::new(match self.identity.clone() {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        })
    }
}

/// A client certificate with its key. rustls' own check refuses X.509 version 1, which
/// `openssl x509 -req` writes.
pub(super) fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, String> {
    let key = default_provider()
        .key_provider
        .load_private_key(key)
        .map_err(|error| error.to_string())?;
    let is_its_key = chain.first().is_some_and(|first| {
        let Ok((_, certificate)) = X509Certificate::from_der(first) else {
            return false;
        };
        key.public_key()
            .is_none_or(|public| public.as_ref() == certificate.public_key().raw)
    });
    if !is_its_key {
        return Err("the key does not belong to the first certificate of certFile".to_owned());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

#[derive(Debug)]
struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl Authorities {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self {
            certificates,
            roots,
        }
    }
}

#[derive(Debug)]
struct Verifier {
    own: Authorities,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust for Verifier {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        if [&self.own, &*SYSTEM]
            .iter()
            .any(|authorities| authorities.certificates.contains(end_entity))
        {
            return check_trusted(end_entity, name, now);
        }
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let signed_by = |roots| {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )
        };
        match signed_by(&self.own.roots) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                signed_by(&SYSTEM.roots)?
            }
            result => result?,
        }
        verify_server_name(&parsed, name)
    }
}

/// Checks the dates, purpose and name of a certificate that needs no signature.
fn check_trusted(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let usage = certificate
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    if usage.is_some_and(|usage| !usage.value.any && !usage.value.server_auth) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    // Without `-addext`, openssl puts the host only into the common name.
    let mut common_names = certificate
        .subject()
        .iter_common_name()
        .filter_map(|common| common.as_str().ok());
    if matches!(certificate.subject_alternative_name(), Ok(None))
        && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str()))
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_trusted_certificate_still_needs_its_name_dates_and_purpose() {
        let is_valid = |alternative: &[&str],
                        usages: &[ExtendedKeyUsagePurpose],
                        name: &'static str,
                        year: u64| {
            let mut params =
                CertificateParams::new(Vec::from_iter(alternative.iter().map(|n| n.to_string())))
                    .unwrap();
            params.distinguished_name.push(DnType::CommonName, "common");
            params.extended_key_usages = usages.to_vec();
            (params.not_before, params.not_after) =
                (date_time_ymd(2000, 1, 1), date_time_ymd(2010, 1, 1));
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            check_trusted(certificate.der(), &name.try_into().unwrap(), now).is_ok()
        };
        assert!(is_valid(&["host"], &[], "host", 2005) && is_valid(&[], &[], "common", 2005));
        assert!(!is_valid(&["host"], &[], "common", 2005) && !is_valid(&[], &[], "host", 2005));
        assert!(!is_valid(&["host"], &[], "host", 1995) && !is_valid(&["host"], &[], "host", 2015));
        assert!(!is_valid(
            &["host"],
            &[ExtendedKeyUsagePurpose::ClientAuth],
            "host",
            2005
        ));
    }
}
