//! Certificates (RFC 5280, section 4.1): whom they name, for which key, and for how long.
//!
//! What only matters in a chain is read by [`Constraints`], so a server can present a certificate
//! that its clients accept although Go would not.

use jiff::civil::DateTime;
use rustls::CertificateError;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;

use super::constraints::Constraints;
use super::der::{
    self, BIT_STRING, Element, GENERALIZED_TIME, INTEGER, Reader, SEQUENCE, UTC_TIME, constructed,
    primitive,
};
use super::extensions::Extensions;
use super::key::{Signed, algorithm_identifier};
use super::{AlternativeNames, Malformed, PublicKey, Subject};

#[derive(Debug)]
pub struct Certificate<'a> {
    pub subject: Subject,
    pub issuer: Subject,
    pub names: AlternativeNames,
    /// Unix time.
    pub not_before_s: i64,
    pub not_after_s: i64,
    /// The serial number is in two's complement, with the most significant byte first.
    pub serial: &'a [u8],
    /// The version is from 1 to 3.
    pub(crate) version: usize,
    pub(crate) signed: Signed<'a>,
    pub(crate) raw_subject: Element<'a>,
    pub(crate) raw_issuer: Element<'a>,
    pub(crate) raw_key: Element<'a>,
    pub(super) extensions: Extensions<'a>,
}

impl<'a> Certificate<'a> {
    /// # Errors
    /// The part that cannot be read.
    pub fn parse(der: &'a [u8]) -> Result<Self, Malformed> {
        let signed = Signed::parse(der).ok_or(Malformed("certificate"))?;
        let mut fields = Reader(signed.body.content);

        let version = version(&mut fields).ok_or(Malformed("version"))?;
        let serial = fields.integer(INTEGER).ok_or(Malformed("serial number"))?;
        // RFC 5280, section 4.1.1.2: the algorithm inside the signed part must match the outer one.
        if fields.any().map(|inner| inner.der) != Some(signed.algorithm.der) {
            return Err(Malformed("signature algorithm"));
        }

        let (raw_issuer, issuer) = name(&mut fields).ok_or(Malformed("issuer"))?;
        let [not_before_s, not_after_s] = validity(&mut fields).ok_or(Malformed("validity"))?;
        let (raw_subject, subject) = name(&mut fields).ok_or(Malformed("subject"))?;
        let raw_key = key_info(&mut fields).ok_or(Malformed("public key"))?;

        let mut extensions = Extensions::default();
        if let Some(list) = extension_list(fields, version).ok_or(Malformed("extensions"))? {
            extensions.add(list)?;
        }

        Ok(Self {
            subject,
            issuer,
            names: extensions.alternative_names()?,
            not_before_s,
            not_after_s,
            serial,
            version,
            signed,
            raw_subject,
            raw_issuer,
            raw_key,
            extensions,
        })
    }

    /// The DER of the `SubjectPublicKeyInfo`.
    pub fn key_info(&self) -> &'a [u8] {
        self.raw_key.der
    }

    /// `None` for a type that we do not support.
    pub fn key(&self) -> Option<PublicKey> {
        PublicKey::parse(self.raw_key)
    }

    /// Checks that its key has signed the message, with one of the algorithms.
    pub(crate) fn check_signature(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), rustls::Error> {
        let info = SubjectPublicKeyInfoDer::from(self.key_info());
        let key = RawPublicKeyEntity::try_from(&info).or(Err(CertificateError::BadEncoding))?;

        let verifies = |algorithm| key.verify_signature(algorithm, message, signature).is_ok();
        if !algorithms.iter().copied().any(verifies) {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(())
    }

    /// The value of an extension, by the DER of its object identifier.
    pub fn extension(&self, oid: &[u8]) -> Option<&'a [u8]> {
        let extension = self.extensions.0.get(Reader(oid).oid()?)?;
        Some(extension.value)
    }

    /// Whether it says `CA:TRUE`.
    ///
    /// # Errors
    /// If Go could not load it.
    pub fn is_ca(&self) -> Result<bool, Malformed> {
        Ok(Constraints::of(self)?.is_ca)
    }

    /// The same certificate for another subject. `sign` gets its `TBSCertificate`.
    ///
    /// # Errors
    /// Those of `sign`.
    pub fn with_subject<E>(
        &self,
        subject: &Subject,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, E> {
        let fields = self.signed.body.content;
        let start = self.raw_subject.der.as_ptr().addr() - fields.as_ptr().addr();
        let end = start + self.raw_subject.der.len();
        let body = der::write(
            SEQUENCE,
            &[&fields[..start], &subject.to_der(), &fields[end..]],
        );

        let signature = der::write(BIT_STRING, &[&[0], &sign(&body)?]);
        Ok(der::write(
            SEQUENCE,
            &[&body, self.signed.algorithm.der, &signature],
        ))
    }
}

fn version(fields: &mut Reader<'_>) -> Option<usize> {
    let Some(mut explicit) = fields.optional(constructed(0), Reader::enter)? else {
        return Some(1);
    };
    let version = explicit.count(INTEGER)? + 1;
    explicit.end()?;

    (version <= 3).then_some(version)
}

fn name<'a>(fields: &mut Reader<'a>) -> Option<(Element<'a>, Subject)> {
    let raw = fields.element(SEQUENCE)?;
    Some((raw, Subject::parse(raw.content)?))
}

fn key_info<'a>(fields: &mut Reader<'a>) -> Option<Element<'a>> {
    let info = fields.element(SEQUENCE)?;

    let mut parts = Reader(info.content);
    algorithm_identifier(&mut parts)?;
    parts.whole_bytes()?;
    parts.end()?;
    Some(info)
}

/// Reads the last fields. Go ignores extensions before version 3, which would lift their
/// constraints; they are refused instead.
fn extension_list(mut fields: Reader<'_>, version: usize) -> Option<Option<&[u8]>> {
    if version >= 2 {
        let _issuer_id = fields.optional(primitive(1), Reader::content)?;
        let _subject_id = fields.optional(primitive(2), Reader::content)?;
    }

    let list = match version {
        3 => fields.optional(constructed(3), Reader::content)?,
        _ => None,
    };
    fields.end()?;
    Some(list)
}

fn validity(fields: &mut Reader<'_>) -> Option<[i64; 2]> {
    let times = fields.enter(SEQUENCE)?.each(unix_time)?;
    times.try_into().ok()
}

fn unix_time(reader: &mut Reader<'_>) -> Option<i64> {
    let time = reader.any()?;
    let digits = time.content.strip_suffix(b"Z")?;
    let (pairs, []) = digits.as_chunks::<2>() else {
        return None;
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let number = |[tens, ones]: &[u8; 2]| ((tens - b'0') * 10 + (ones - b'0')).cast_signed();
    let mut numbers: Vec<i8> = pairs.iter().map(number).collect();
    match time.tag {
        // Its two digits stand for 1950 to 2049.
        UTC_TIME => numbers.insert(0, if *numbers.first()? < 50 { 20 } else { 19 }),
        GENERALIZED_TIME => {}
        _ => return None,
    }

    let [century, year, month, day, hour, minute, second] = numbers.try_into().ok()?;
    let year = i16::from(century) * 100 + i16::from(year);
    let time = DateTime::new(year, month, day, hour, minute, second, 0).ok()?;

    // A `Timestamp` cannot hold 9999-12-31, which means that there is no expiry.
    let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    Some(time.duration_since(epoch).as_secs())
}
