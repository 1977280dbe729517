//! Lets webpki validate the leaf certificates that Go accepts and the Web PKI forbids: X.509 version
//! 1, and `CA:TRUE`. Both are what `openssl` writes by default.
//!
//! webpki gets a copy of version 3 without the CA flag, so all its other checks still apply. The
//! issuer's signature is then verified over the original bytes.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;
use yasna::Tag;

/// The DER of `BOOLEAN TRUE`, with which the basic constraints of a CA start.
const TRUE: [u8; 3] = [0x01, 0x01, 0xff];

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, webpki::Error> {
    match parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(webpki::Error::BadDer),
    }
}

/// The copy of a leaf that webpki gets.
#[derive(Debug)]
pub(crate) struct Normalized<'a> {
    pub der: CertificateDer<'static>,
    /// The `TBSCertificate` of the copy.
    tbs: Vec<u8>,
    /// The one that the issuer has signed.
    original_tbs: &'a [u8],
}

impl<'a> Normalized<'a> {
    /// `None` if webpki can take the leaf as it is.
    pub(crate) fn of(der: &[u8], leaf: &'a X509Certificate<'_>) -> Option<Self> {
        let original_tbs = leaf.tbs_certificate.as_ref();
        let tbs = match leaf.version() {
            X509Version::V1 if leaf.extensions().is_empty() => with_version_3(original_tbs)?,
            X509Version::V3 if leaf.is_ca() => without_ca_flag(original_tbs, leaf)?,
            _ => return None,
        };

        // The algorithm and the signature follow.
        let mut parts = elements(der)?;
        parts.first_mut()?.clone_from(&tbs);

        Some(Self {
            der: sequence(&parts).into(),
            tbs,
            original_tbs,
        })
    }

    pub(crate) fn verified_by(
        &'a self,
        algorithm: &'static dyn SignatureVerificationAlgorithm,
    ) -> OverOriginal<'a> {
        OverOriginal {
            algorithm,
            leaf: self,
        }
    }
}

fn with_version_3(tbs: &[u8]) -> Option<Vec<u8>> {
    let version = yasna::construct_der(|writer| {
        writer.write_tagged(Tag::context(0), |it| it.write_u32(X509Version::V3.0));
    });

    Some(sequence(&[vec![version], elements(tbs)?].concat()))
}

fn without_ca_flag(tbs: &[u8], leaf: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let extension = leaf.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS);
    let constraints = extension.ok()??.value;
    let (_sequence_header, flag) = constraints.split_at_checked(2)?;
    if !flag.starts_with(&TRUE) {
        return None;
    }

    // The parser does not copy, so `flag` is a part of `tbs`.
    let start = flag.as_ptr().addr().checked_sub(tbs.as_ptr().addr())?;
    let mut copy = tbs.to_vec();
    *copy.get_mut(start + TRUE.len() - 1)? = 0;
    Some(copy)
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| writer.next().write_der(&elements.concat()));
    })
}

/// The DER of each element of a `SEQUENCE`.
fn elements(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| {
        reader.collect_sequence_of(|element| element.read_der())
    })
    .ok()
}

/// Verifies the signature of the copy as that of the original.
#[derive(Debug)]
pub(crate) struct OverOriginal<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    leaf: &'a Normalized<'a>,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = if message == self.leaf.tbs {
            self.leaf.original_tbs
        } else {
            message
        };

        self.algorithm
            .verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
