//! Certificates for CertificateSigningRequests, which keep the requested subject and alternative
//! names.

use std::time::{Duration, SystemTime};

use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
    SigningKey as _, SubjectPublicKeyInfo,
};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer as _;

use super::PkiError;
use super::ca::expiry;
use super::signer::{CertificateOrder, Usage};
use crate::authentication::certificate::Mark;

/// For clocks that are behind.
const BACKDATING: Duration = Duration::from_secs(5 * 60);
/// Certificates with a shorter lifetime do not end earlier for having been backdated.
const SHORT_LIFETIME: Duration = Duration::from_secs(8 * 60 * 60);

/// Signs a certificate, without the CA's own in the chain.
pub(super) fn sign(
    order: &CertificateOrder,
    mark: Option<Mark>,
    ca_pem: &str,
    issuer: &Issuer<'_, KeyPair>,
    now: SystemTime,
) -> Result<String, PkiError> {
    let (_, block) =
        x509_parser::pem::parse_x509_pem(&order.request_pem).map_err(|_| unreadable())?;
    let (_, request) =
        X509CertificationRequest::from_der(&block.contents).map_err(|_| unreadable())?;
    request
        .verify_signature()
        .map_err(|_| rcgen::Error::InvalidCertificationRequestSignature)?;
    let info = &request.certification_request_info;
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
    params.custom_extensions.extend(mark.map(Mark::extension));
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
    for extension in request.requested_extensions().into_iter().flatten() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            for name in &names.general_names {
                params.subject_alt_names.extend(alternative_name(name)?);
            }
        }
    }
    let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?;
    let certificate = params.signed_by(&key, issuer)?;
    let der = with_subject(certificate.der(), info.subject.as_raw(), issuer.key())?;
    Ok(pem(&der))
}

pub(super) fn pem(certificate: &[u8]) -> String {
    super::pem::block("CERTIFICATE", certificate)
}

fn unreadable() -> PkiError {
    rcgen::Error::CouldNotParseCertificationRequest.into()
}

fn alternative_name(name: &GeneralName<'_>) -> Result<Option<SanType>, PkiError> {
    Ok(match name {
        GeneralName::DNSName(name) => Some(SanType::DnsName((*name).try_into()?)),
        GeneralName::RFC822Name(name) => Some(SanType::Rfc822Name((*name).try_into()?)),
        GeneralName::URI(uri) => Some(SanType::URI((*uri).try_into()?)),
        GeneralName::IPAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(*octets).map(Into::into);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*octets).map(Into::into));
            Some(SanType::IpAddress(address.map_err(|_| unreadable())?))
        }
        _ => None,
    })
}

/// Number of the subject among the fields of a certificate, see RFC 5280, section 4.1.
const SUBJECT: usize = 5;
const SIGNATURE_ALGORITHM: usize = 2;

/// Replaces the subject of a certificate and signs it again. `rcgen` keeps one attribute of each
/// type, but a user is in as many groups as the subject has organizations.
pub(super) fn with_subject(
    certificate: &[u8],
    subject: &[u8],
    key: &KeyPair,
) -> Result<Vec<u8>, PkiError> {
    let mut fields = elements(&elements(certificate)?[0])?;
    subject.clone_into(&mut fields[SUBJECT]);
    let content = sequence(&fields);
    let signature = key.sign(&content)?;
    let signature =
        yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
    Ok(sequence(&[
        content,
        fields[SIGNATURE_ALGORITHM].clone(),
        signature,
    ]))
}

pub(super) fn elements(sequence: &[u8]) -> Result<Vec<Vec<u8>>, PkiError> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|reader| reader.read_der())
    })
    .map_err(|_| PkiError::Unreadable)
}

pub(super) fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            elements
                .iter()
                .for_each(|element| writer.next().write_der(element))
        });
    })
}
