//! The form in which webpki gets a certificate: its names, key and signature, and nothing else.
//!
//! webpki follows the rules of the Web PKI, and refuses much that private authorities issue and Go
//! accepts: version 1, a leaf with `CA:TRUE`, dates before 1970, constraints on URIs. With outlines
//! it finds the path and verifies the signatures, which are checked over the original bytes. The
//! rest is left to [`crate::path`].

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use crate::x509::Certificate;
use crate::x509::constraints::BASIC_CONSTRAINTS;
use crate::x509::der::{
    BOOLEAN, GENERALIZED_TIME, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, write,
};

#[derive(Debug)]
pub(crate) struct Outline<'a> {
    pub der: CertificateDer<'static>,
    /// Its `TBSCertificate`.
    body: Vec<u8>,
    /// The one that the issuer has signed.
    original_body: &'a [u8],
}

impl<'a> Outline<'a> {
    /// `position` is the certificate's among those that the peer has sent, and 0 for the leaf.
    pub(crate) fn of(certificate: &Certificate<'a>, position: usize) -> Self {
        let version_3 = write(constructed(0), &[&write(INTEGER, &[&[2]])]);
        // Two certificates may differ only in what an outline leaves out.
        let serial = write(INTEGER, &[&[1], &position.to_be_bytes()]);
        let [start, end] =
            [b"19700101000000Z", b"99991231235959Z"].map(|time| write(GENERALIZED_TIME, &[time]));
        let extensions = if position == 0 { Vec::new() } else { ca_true() };

        let body = write(
            SEQUENCE,
            &[
                &version_3,
                &serial,
                certificate.signed.algorithm.der,
                certificate.raw_issuer.der,
                &write(SEQUENCE, &[&start, &end]),
                certificate.raw_subject.der,
                certificate.raw_key.der,
                &extensions,
            ],
        );
        Self {
            der: certificate.signed.around(&body).into(),
            body,
            original_body: certificate.signed.body.der,
        }
    }
}

fn ca_true() -> Vec<u8> {
    let constraints = write(SEQUENCE, &[&write(BOOLEAN, &[&[0xff]])]);
    let oid = write(OID, &[BASIC_CONSTRAINTS]);
    let extension = write(SEQUENCE, &[&oid, &write(OCTET_STRING, &[&constraints])]);

    write(constructed(3), &[&write(SEQUENCE, &[&extension])])
}

/// Verifies the signature of an outline as that of its original.
#[derive(Debug)]
pub(crate) struct OverOriginals<'a> {
    pub algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub outlines: &'a [Outline<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginals<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let outline = self.outlines.iter().find(|it| it.body == message);
        let signed = outline.ok_or(InvalidSignature)?.original_body;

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
