//! Verifies a chain against trusted certificates, by the rules of Go's `Certificate.Verify`.
//!
//! webpki finds the paths to a root and verifies their signatures, on [outlines](crate::outline).
//! [`crate::path`] then decides whether one of them is valid. As in Go, a leaf may be a root itself.

use std::cell::OnceCell;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::{CertificateError, DistinguishedName, Error};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::outline::{Outline, OverOriginals};
use crate::path::{self, Link, other};
use crate::verifier::{ClientTrust, Trust};
use crate::{Owner, provider};

/// Further intermediates with the same subject are ignored. webpki tries them in every order before
/// it verifies a signature, which would let a stranger's handshake take seconds.
const NAMESAKES_MAX: usize = 4;

/// Trusted certificates. As a [`Trust`], it also checks the server's name.
#[derive(Debug, Default)]
pub struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    /// In the same order.
    anchors: Vec<TrustAnchor<'static>>,
}

/// The side that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

impl Roots {
    /// # Errors
    /// If one is not a certificate.
    pub fn new(
        certificates: impl IntoIterator<Item = CertificateDer<'static>>,
    ) -> Result<Self, Error> {
        let mut roots = Self::default();
        certificates
            .into_iter()
            .try_for_each(|certificate| roots.add(certificate))?;
        Ok(roots)
    }

    /// Skips those that cannot be read, as Go's `AppendCertsFromPEM` does.
    ///
    /// # Errors
    /// If nothing is left.
    pub fn of_readable(
        certificates: impl IntoIterator<Item = CertificateDer<'static>>,
    ) -> Result<Self, Error> {
        let mut roots = Self::default();
        let mut cause = Error::General("no certificate in PEM format".to_owned());
        for certificate in certificates {
            if let Err(error) = roots.add(certificate) {
                cause = error;
            }
        }

        if roots.is_empty() {
            return Err(cause);
        }
        Ok(roots)
    }

    /// Like [`Self::of_readable`].
    ///
    /// # Errors
    /// If nothing is left.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        Self::of_readable(CertificateDer::pem_slice_iter(pem).flatten())
    }

    /// Reads the machine's authorities, of which there may be none.
    #[must_use]
    pub fn of_system() -> Self {
        Self::of_readable(rustls_native_certs::load_native_certs().certs).unwrap_or_default()
    }

    fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let root = Link::parse(&certificate).map_err(other)?.certificate;
        let anchor = TrustAnchor {
            subject: root.raw_subject.content.into(),
            subject_public_key_info: root.raw_key.content.into(),
            name_constraints: None,
        };

        self.anchors.push(anchor.to_owned());
        self.certificates.push(certificate);
        Ok(())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    #[must_use]
    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.contains(certificate)
    }

    /// Verifies a chain, but no name.
    ///
    /// # Errors
    /// Why the chain is not trusted.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut chain = vec![Link::parse(leaf).map_err(other)?];
        for der in intermediates {
            let link = Link::parse(der).map_err(other)?;
            let subject = link.certificate.raw_subject.der;
            let is_namesake = |it: &&Link<'_>| it.certificate.raw_subject.der == subject;
            if chain[1..].iter().filter(is_namesake).count() < NAMESAKES_MAX {
                chain.push(link);
            }
        }

        chain[0].check_alone(purpose, now)?;
        if self.contains(leaf) {
            return Ok(());
        }
        self.find_path(&chain, purpose, now)
    }

    /// `chain` starts with the leaf.
    fn find_path(&self, chain: &[Link<'_>], purpose: Purpose, now: UnixTime) -> Result<(), Error> {
        let outlines: Vec<Outline<'_>> = chain
            .iter()
            .enumerate()
            .map(|(position, link)| Outline::of(&link.certificate, position))
            .collect();
        let ders: Vec<CertificateDer<'_>> = outlines.iter().map(|it| it.der[..].into()).collect();

        let supported = provider().signature_verification_algorithms.all.iter();
        let algorithms: Vec<OverOriginals<'_>> = supported
            .map(|&algorithm| OverOriginals {
                algorithm,
                outlines: &outlines,
            })
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|it| it as _).collect();

        // After a refusal, webpki tries other paths, as to a renewed root with the same key.
        let refusal = OnceCell::new();
        let check = |found: &VerifiedPath<'_>| {
            let root = self.root_of(found);
            let mut links = vec![&chain[0]];
            for intermediate in found.intermediate_certificates() {
                let position = ders.iter().position(|der| *der == intermediate.der());
                links.push(&chain[position.expect("the path consists of our outlines")]);
            }
            links.push(&root);

            path::check(&links, purpose, now).map_err(|error| {
                refusal.get_or_init(|| error);
                webpki::Error::UnknownIssuer
            })
        };

        // An outline has no extended key usage, so any purpose will do.
        let usage = KeyUsage::server_auth();
        let leaf = EndEntityCert::try_from(&ders[0]).map_err(translate)?;
        let found = leaf.verify_for_usage(
            &algorithms,
            &self.anchors,
            &ders[1..],
            now,
            usage,
            None,
            Some(&check),
        );

        found.map(drop).map_err(|error| {
            let cause = refusal.get().cloned().or_else(|| self.unusable_key(chain));
            cause.unwrap_or_else(|| translate(error))
        })
    }

    fn root_of(&self, path: &VerifiedPath<'_>) -> Link<'_> {
        let mut anchors = self.anchors.iter();
        let position = anchors.position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let root = &self.certificates[position.expect("the path ends at one of the anchors")];

        Link::parse(root).expect("a root was parsed when it was added")
    }

    /// For an issuer with such a key, webpki would report a bad signature.
    fn unusable_key(&self, chain: &[Link<'_>]) -> Option<Error> {
        let is_named = |anchor: &TrustAnchor<'_>| {
            let mut issuers = chain.iter().map(|link| link.certificate.raw_issuer.content);
            issuers.any(|issuer| *issuer == *anchor.subject)
        };

        let roots = self.anchors.iter().zip(&self.certificates);
        let named = roots.filter(|(anchor, _)| is_named(anchor));
        let roots: Vec<Link<'_>> = named.flat_map(|(_, der)| Link::parse(der)).collect();
        roots
            .iter()
            .chain(chain)
            .find_map(|it| it.check_key().err())
    }
}

impl Trust for Roots {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(leaf, intermediates, Purpose::Server, now)?;

        let owner = Owner::of(leaf).ok_or(CertificateError::BadEncoding)?;
        owner.check_name(name)
    }
}

impl ClientTrust for Roots {
    fn check_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(leaf, intermediates, Purpose::Client, now)
    }

    fn issuers(&self) -> Vec<DistinguishedName> {
        let subjects = self.anchors.iter().map(|anchor| &anchor.subject);
        Vec::from_iter(subjects.map(|subject| DistinguishedName::in_sequence(subject)))
    }
}

/// The variant decides which alert the peer gets.
fn translate(error: webpki::Error) -> Error {
    match error {
        webpki::Error::BadDer => CertificateError::BadEncoding.into(),
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer.into(),
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature.into(),
        error => other(error),
    }
}
