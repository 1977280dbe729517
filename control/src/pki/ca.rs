//! A certificate authority, which signs certificates and signing requests.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use super::signer::CertificateOrder;
use super::{Identity, PkiError, requested};
use crate::limits::{CA_LIFETIME, CERTIFICATE_BACKDATING_MAX};

/// The CA certificate and its key, both PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CaKeyPair {
    pub(super) cert: String,
    pub(super) key: String,
}

impl CaKeyPair {
    pub(super) fn create(name: &str) -> Result<Self, PkiError> {
        let key = KeyPair::generate()?;
        let mut params = params(name, &[], CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }
}

/// Issues certificates with the given lifetime.
#[derive(Debug)]
pub(super) struct CertificateAuthority {
    pub(super) cert_pem: String,
    issuer: Issuer<'static, KeyPair>,
    lifetime: Duration,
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
    pub(super) fn new(keys: &CaKeyPair, lifetime: Duration) -> Result<Self, PkiError> {
        let issuer = Issuer::from_ca_cert_pem(&keys.cert, KeyPair::from_pem(&keys.key)?)?;
        Ok(Self { cert_pem: keys.cert.clone(), issuer, lifetime })
    }

    /// Generates a key and issues its certificate.
    pub(super) fn issue(&self, subject: &Subject<'_>) -> Result<Identity, PkiError> {
        self.certify(subject, &KeyPair::generate()?)
    }

    pub(super) fn certify(&self, subject: &Subject<'_>, key: &KeyPair) -> Result<Identity, PkiError> {
        Ok(Identity { cert_pem: self.sign(subject, key)?, key_pem: key.serialize_pem() })
    }

    /// Signs the public key of a signing request, and ignores the rest of the request.
    pub(super) fn grant(&self, subject: &Subject<'_>, request_pem: &str) -> Result<String, PkiError> {
        let request = CertificateSigningRequestParams::from_pem(request_pem)?;
        self.sign(subject, &request.public_key)
    }

    /// Signs a request with the subject that it names.
    pub(super) fn fill(&self, order: &CertificateOrder) -> Result<String, PkiError> {
        requested::sign(order, &self.cert_pem, &self.issuer, SystemTime::now())
    }

    /// Appends the CA certificate to the chain, because joining machines know only its fingerprint.
    fn sign(&self, subject: &Subject<'_>, key: &impl PublicKeyData) -> Result<String, PkiError> {
        let mut params = params(subject.name, subject.groups, self.lifetime);
        // Host names that cannot appear in a certificate are skipped. Such hosts are reached by address.
        let dns_names = subject.dns_names.iter();
        params.subject_alt_names =
            dns_names.filter_map(|name| name.as_str().try_into().ok().map(SanType::DnsName)).collect();
        params.subject_alt_names.extend(subject.addresses.iter().copied().map(SanType::IpAddress));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = subject.usages.to_vec();
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem() + &self.cert_pem)
    }
}

/// Generates a key and its signing request, both PEM. The signer chooses the subject.
///
/// # Errors
/// When key generation fails.
pub fn request() -> Result<(String, String), PkiError> {
    let key = KeyPair::generate()?;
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

/// Whether the first certificate in a PEM text is valid for this address.
#[must_use]
pub fn names_address(cert_pem: &str, address: IpAddr) -> bool {
    let Ok((_, pem)) = parse_x509_pem(cert_pem.as_bytes()) else { return false };
    let Ok(certificate) = pem.parse_x509() else { return false };
    let names = certificate.subject_alternative_name().ok().flatten();
    let octets = kontiki_rules::network::octets(address);
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::IPAddress(&octets)))
}

fn validity(cert_pem: &str) -> Result<(SystemTime, SystemTime), PkiError> {
    let (_, pem) = parse_x509_pem(cert_pem.as_bytes()).map_err(|_| PkiError::Unreadable)?;
    let certificate = pem.parse_x509().map_err(|_| PkiError::Unreadable)?;
    let time = |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    let validity = certificate.validity();
    Ok((time(validity.not_before.timestamp()), time(validity.not_after.timestamp())))
}

/// Certificates are backdated to allow for clock skew, but never by more than their lifetime, on which [`renewal_time`]
/// is based.
fn params(name: &str, groups: &[&str], lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for group in groups {
        params.distinguished_name.push(DnType::OrganizationName, *group);
    }
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    params.not_before = (now - lifetime.min(CERTIFICATE_BACKDATING_MAX)).into();
    params.not_after = (now + lifetime).into();
    params
}
