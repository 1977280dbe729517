//! A certificate authority, which signs certificates and signing requests.

#![allow(clippy::disallowed_methods)]

mod holders;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kontiki_tls::x509;
use parking_lot::RwLock;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use serde::{Deserialize, Serialize};

use super::requested::RequestedKey;
use super::signer::CertificateOrder;
use super::{Identity, PkiError, pem, requested};
use crate::limits::{CA_LIFETIME, CERTIFICATE_BACKDATING_MAX};

/// 1 January 2026 in Unix time. A clock that shows less has not been set.
const PLAUSIBLE_SINCE: Duration = Duration::from_secs(1_767_225_600);

/// The CA certificate and its key, both PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CaKeyPair {
    pub(super) cert: String,
    pub(super) key: String,
}

impl CaKeyPair {
    pub(super) fn create(name: &str) -> Result<Self, PkiError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Self {
            cert: ca_params(name).self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Creates the successor of a CA. Also returns a certificate of the old CA for the new one.
    pub(super) fn succeed(name: &str, old: &Self) -> Result<(Self, String), PkiError> {
        // Verifiers look for an issuer by its name, so each CA has its own.
        let mut params = ca_params(&format!("{name}-{}", &pem::id(&old.cert)[..8]));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let new = Self {
            cert: params.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        };

        params.use_authority_key_identifier_extension = true;
        Ok((new, params.signed_by(&key, &old.issuer()?)?.pem()))
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, PkiError> {
        Ok(Issuer::from_ca_cert_pem(
            &self.cert,
            KeyPair::from_pem(&self.key)?,
        )?)
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = params(name, &[], CA_LIFETIME);
    let validity = ca_validity(SystemTime::now());
    params.not_before = validity.start.into();
    params.not_after = validity.end.into();

    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    params
}

/// A CA is not issued again, so it has to stay valid when its founder's clock is corrected.
fn ca_validity(now: SystemTime) -> Range<SystemTime> {
    SystemTime::UNIX_EPOCH..now.max(SystemTime::UNIX_EPOCH + PLAUSIBLE_SINCE) + CA_LIFETIME
}

/// Issues certificates with the given lifetime.
#[derive(Debug)]
pub(super) struct CertificateAuthority {
    current: RwLock<Arc<Issuing>>,
    lifetime: Duration,
}

#[derive(Debug)]
struct Issuing {
    cert_pem: String,
    /// Certificates that lead to former CAs.
    chain_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Issuing {
    fn new(keys: &CaKeyPair, chain_pem: &str) -> Result<Arc<Self>, PkiError> {
        let pair = pem::issuing(keys).ok_or(PkiError::Unreadable)?;
        Ok(Arc::new(Self {
            issuer: pair.issuer()?,
            cert_pem: pair.cert,
            chain_pem: chain_pem.to_owned(),
        }))
    }
}

/// The subject and the permitted uses of a certificate.
#[derive(Default)]
pub(super) struct Subject<'a> {
    pub(super) name: &'a str,
    pub(super) groups: &'a [&'a str],
    pub(super) dns_names: &'a [String],
    pub(super) addresses: &'a [IpAddr],
    pub(super) usages: &'a [ExtendedKeyUsagePurpose],
}

impl CertificateAuthority {
    pub(super) fn new(
        keys: &CaKeyPair,
        chain_pem: &str,
        lifetime: Duration,
    ) -> Result<Self, PkiError> {
        Ok(Self {
            current: RwLock::new(Issuing::new(keys, chain_pem)?),
            lifetime,
        })
    }

    pub(super) fn replace(&self, keys: &CaKeyPair, chain_pem: &str) -> Result<(), PkiError> {
        *self.current.write() = Issuing::new(keys, chain_pem)?;
        Ok(())
    }

    /// Generates a key and issues its certificate.
    pub(super) fn issue(&self, subject: &Subject<'_>) -> Result<Identity, PkiError> {
        self.certify(
            subject,
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        )
    }

    pub(super) fn certify(
        &self,
        subject: &Subject<'_>,
        key: &KeyPair,
    ) -> Result<Identity, PkiError> {
        Ok(Identity {
            cert_pem: self.sign(subject, key)?,
            key_pem: key.serialize_pem(),
        })
    }

    /// Signs the public key of a signing request, and ignores the rest of the request.
    pub(super) fn grant(
        &self,
        subject: &Subject<'_>,
        request_pem: &str,
    ) -> Result<String, PkiError> {
        self.sign(subject, &RequestedKey::of(request_pem)?)
    }

    /// Signs a request with the subject that it names.
    pub(super) fn fill(
        &self,
        order: &CertificateOrder,
        extensions: Vec<CustomExtension>,
    ) -> Result<String, PkiError> {
        let current = self.current.read().clone();
        requested::sign(
            order,
            extensions,
            &current.cert_pem,
            &current.issuer,
            SystemTime::now(),
        )
    }

    /// Ends the chain with the CA certificate, because joining machines know only its fingerprint.
    fn sign(&self, subject: &Subject<'_>, key: &impl PublicKeyData) -> Result<String, PkiError> {
        let params = leaf_params(subject, self.lifetime);
        let current = self.current.read().clone();
        Ok(params.signed_by(key, &current.issuer)?.pem() + &current.chain_pem + &current.cert_pem)
    }
}

fn leaf_params(subject: &Subject<'_>, lifetime: Duration) -> CertificateParams {
    let mut params = params(subject.name, subject.groups, lifetime);
    // Host names that cannot appear in a certificate are skipped. Such hosts are reached by
    // address.
    let dns_names = subject.dns_names.iter();
    params.subject_alt_names = dns_names
        .filter_map(|name| name.as_str().try_into().ok().map(SanType::DnsName))
        .collect();
    params
        .subject_alt_names
        .extend(subject.addresses.iter().copied().map(SanType::IpAddress));

    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    params.extended_key_usages = subject.usages.to_vec();
    params.use_authority_key_identifier_extension = true;
    params
}

/// Checks that a CA's key belongs to one of its certificates, and can sign. Both are PEM.
///
/// # Errors
/// When it does not.
pub fn check_authority(cert: &str, key: &str) -> Result<(), PkiError> {
    let keys = CaKeyPair {
        cert: cert.to_owned(),
        key: key.to_owned(),
    };
    let authority = CertificateAuthority::new(&keys, "", CERTIFICATE_BACKDATING_MAX)?;
    authority.issue(&Subject::default()).map(drop)
}

/// Generates a key and its signing request, both PEM. The signer chooses the subject.
///
/// # Errors
/// When key generation fails.
pub fn request() -> Result<(String, String), PkiError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok((key.serialize_pem(), params.serialize_request(&key)?.pem()?))
}

/// When to renew the first certificate in a PEM text: after two thirds of its lifetime.
///
/// # Errors
/// When the text is not a certificate.
pub fn renewal_time(cert_pem: &str) -> Result<SystemTime, PkiError> {
    let (begins, ends) = validity(cert_pem)?;
    Ok(ends - ends.duration_since(begins).unwrap_or_default() / 3)
}

/// When the first certificate in a PEM text expires.
///
/// # Errors
/// When the text is not a certificate.
pub fn expiry(cert_pem: &str) -> Result<SystemTime, PkiError> {
    Ok(validity(cert_pem)?.1)
}

/// Whether the first certificate in a PEM text is valid at this time.
pub fn is_valid_at(cert_pem: &str, time: SystemTime) -> bool {
    validity(cert_pem).is_ok_and(|(begins, ends)| (begins..ends).contains(&time))
}

/// Whether the first certificate in a PEM text is valid for this address.
pub fn names_address(cert_pem: &str, address: IpAddr) -> bool {
    let addresses = x509::read_first(cert_pem.as_bytes(), |it| it.names.addresses);
    addresses.is_some_and(|addresses| addresses.contains(&address))
}

fn validity(cert_pem: &str) -> Result<(SystemTime, SystemTime), PkiError> {
    let time = |seconds: i64| {
        SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    };

    x509::read_first(cert_pem.as_bytes(), |certificate| {
        (
            time(certificate.not_before_s),
            time(certificate.not_after_s),
        )
    })
    .ok_or(PkiError::Unreadable)
}

/// Certificates are backdated to allow for clock skew, but never by more than their lifetime, on
/// which [`renewal_time`] is based.
fn params(name: &str, groups: &[&str], lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for group in groups {
        params
            .distinguished_name
            .push(DnType::OrganizationName, *group);
    }
    params.distinguished_name.push(DnType::CommonName, name);

    let now = SystemTime::now();
    params.not_before = (now - lifetime.min(CERTIFICATE_BACKDATING_MAX)).into();
    params.not_after = (now + lifetime).into();
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_outlasts_the_correction_of_its_founders_clock() {
        let corrected = SystemTime::UNIX_EPOCH + PLAUSIBLE_SINCE + CA_LIFETIME / 2;
        for founded in [SystemTime::UNIX_EPOCH, corrected + CA_LIFETIME] {
            assert!(ca_validity(founded).contains(&corrected));
        }

        let ca = CaKeyPair::create("ca").unwrap();
        assert!(is_valid_at(&ca.cert, SystemTime::UNIX_EPOCH));
    }
}
