//! Certificates for signing requests. They are built from the values that [`Request`] has read, and
//! so say nothing that the guards before the signer have not seen.

use std::time::{Duration, SystemTime};

use kontiki_tls::x509::{AlternativeNames, Certificate, KeyType, PublicKey, Request, Subject};
use rcgen::{
    CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm, SigningKey as _,
};

use super::PkiError;
use super::ca::expiry;
use super::signer::{CertificateOrder, Usage};

/// A certificate is backdated by this much, for clocks that are behind.
const BACKDATING: Duration = Duration::from_secs(5 * 60);
/// Certificates with a shorter lifetime do not end earlier for having been backdated.
const SHORT_LIFETIME: Duration = Duration::from_secs(8 * 60 * 60);

/// Signs a certificate, without the CA's own in the chain.
pub(super) fn sign(
    order: &CertificateOrder,
    extensions: Vec<CustomExtension>,
    ca_pem: &str,
    issuer: &Issuer<'_, KeyPair>,
    now: SystemTime,
) -> Result<String, PkiError> {
    let request = read(&order.request_pem)?;
    // As upstream, backdating counts against the lifetime, unless that is short.
    let ends = if order.lifetime < SHORT_LIFETIME {
        now + order.lifetime
    } else {
        now + order.lifetime - BACKDATING
    };

    let mut params = CertificateParams::default();
    params.not_before = (now - BACKDATING).into();
    params.not_after = ends.min(expiry(ca_pem)?).into();
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.custom_extensions = extensions;
    params.subject_alt_names = alternative_names(request.names)?;

    for usage in &order.usages {
        match usage {
            Usage::DigitalSignature => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
            Usage::KeyEncipherment => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
            Usage::ClientAuth => params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth),
            Usage::ServerAuth => params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth),
        }
    }

    sign_as(
        &request.subject,
        &params,
        &RequestedKey(request.key),
        issuer,
    )
}

/// Signs with this subject, as PEM. That of `params` would not do: `rcgen` keeps one attribute of
/// each type, but a user is in as many groups as the subject has organizations.
pub(super) fn sign_as(
    subject: &Subject,
    params: &CertificateParams,
    key: &impl PublicKeyData,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<String, PkiError> {
    let draft = params.signed_by(key, issuer)?;
    let draft = Certificate::parse(draft.der()).or(Err(PkiError::Unreadable))?;

    let der = draft.with_subject(subject, |body| issuer.key().sign(body))?;
    Ok(super::pem::block("CERTIFICATE", &der))
}

/// The key of a request, for a signer that chooses all the rest.
pub(super) struct RequestedKey(PublicKey);

impl RequestedKey {
    pub(super) fn of(request_pem: &str) -> Result<Self, PkiError> {
        Ok(Self(read(request_pem.as_bytes())?.key))
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// `rcgen` takes only the type of the key from it.
    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.0.kind {
            KeyType::Rsa { .. } => &rcgen::PKCS_RSA_SHA256,
            KeyType::P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            KeyType::P384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            KeyType::P521 => &rcgen::PKCS_ECDSA_P521_SHA512,
            KeyType::Ed25519 => &rcgen::PKCS_ED25519,
        }
    }
}

pub(super) fn read(request_pem: &[u8]) -> Result<Request, rcgen::Error> {
    Request::from_pem(request_pem).map_err(|error| rcgen::Error::X509(error.to_string()))
}

fn alternative_names(names: AlternativeNames) -> Result<Vec<SanType>, rcgen::Error> {
    let AlternativeNames {
        dns_names,
        addresses,
        emails,
        uris,
    } = names;

    let dns_names = dns_names
        .into_iter()
        .map(|it| it.try_into().map(SanType::DnsName));
    let emails = emails
        .into_iter()
        .map(|it| it.try_into().map(SanType::Rfc822Name));
    let addresses = addresses
        .into_iter()
        .map(|it| Ok(SanType::IpAddress(it.to_canonical())));
    let uris = uris.into_iter().map(|it| it.try_into().map(SanType::URI));

    dns_names
        .chain(emails)
        .chain(addresses)
        .chain(uris)
        .collect()
}
