//! Certificate requests (PKCS #10).

use super::der::{INTEGER, Reader, SEQUENCE, SET, constructed};
use super::extensions::Extensions;
use super::key::Signed;
use super::{AlternativeNames, Malformed, PublicKey, Subject, pem};

/// 1.2.840.113549.1.9.14.
const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e];

/// All that a signer may take from a request. It has none of the request's bytes, so a certificate
/// can say only what the guards have seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub subject: Subject,
    pub names: AlternativeNames,
    pub key: PublicKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    NotARequest,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("x509: the key is not P-256, P-384, P-521, Ed25519 or RSA")]
    UnsupportedKey,
    #[error("x509: the signature algorithm is not supported for this key")]
    UnsupportedSignature,
    #[error("x509: the signature was not made with the request's key")]
    BadSignature,
}

impl Request {
    /// Reads the first block of the text, and verifies its signature.
    ///
    /// # Errors
    /// Why it is not a request that could be signed.
    pub fn from_pem(text: &[u8]) -> Result<Self, RequestError> {
        let block = pem::blocks(text).into_iter().next();
        let block = block.ok_or(RequestError::NotARequest)??;
        if block.label != "CERTIFICATE REQUEST" {
            return Err(RequestError::NotARequest);
        }

        let signed = Signed::parse(&block.der).ok_or(Malformed("certificate request"))?;
        let mut fields = Reader(signed.body.content);
        fields.count(INTEGER).ok_or(Malformed("version"))?;

        let subject = fields.content(SEQUENCE).and_then(Subject::parse);
        let subject = subject.ok_or(Malformed("subject"))?;
        let key = fields.element(SEQUENCE).and_then(PublicKey::parse);
        let key = key.ok_or(RequestError::UnsupportedKey)?;

        let mut extensions = Extensions::default();
        for list in extension_lists(fields).ok_or(Malformed("attributes"))? {
            extensions.add(list)?;
        }
        let names = extensions.alternative_names()?;

        match key.has_signed(&signed) {
            Some(true) => Ok(Self {
                subject,
                names,
                key,
            }),
            Some(false) => Err(RequestError::BadSignature),
            None => Err(RequestError::UnsupportedSignature),
        }
    }
}

/// Reads the last field of a request.
fn extension_lists(mut fields: Reader<'_>) -> Option<Vec<&[u8]>> {
    let attributes = fields.enter(constructed(0))?;
    fields.end()?;

    let mut lists = Vec::new();
    for mut attribute in attributes.each(|list| list.enter(SEQUENCE))? {
        let oid = attribute.oid()?;
        let values = attribute.content(SET)?;
        attribute.end()?;

        if oid == EXTENSION_REQUEST && !values.is_empty() {
            lists.push(values);
        }
    }
    Some(lists)
}
