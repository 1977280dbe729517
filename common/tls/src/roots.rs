//! Verifies a chain against trusted certificates, by the rules of Go's `Certificate.Verify`.
//!
//! This file searches for a path to a root, and [`crate::path`] judges each one. As in Go, a leaf may
//! be a root itself.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error};

use crate::Owner;
use crate::path::{self, Link, other};
use crate::verifier::{ClientTrust, Trust};

/// This is Go's limit. Certificates that sign each other could otherwise make a handshake take
/// hours.
const CANDIDATES_MAX: usize = 100;

/// Trusted certificates. As a [`Trust`], it also checks the server's name.
#[derive(Debug, Default)]
pub struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    /// The subjects of the authorities, in the same order.
    subjects: Vec<DistinguishedName>,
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

    /// Works like [`Self::of_readable`].
    ///
    /// # Errors
    /// If nothing is left.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        Self::of_readable(CertificateDer::pem_slice_iter(pem).flatten())
    }

    /// Reads the machine's authorities, of which there may be none.
    pub fn of_system() -> Self {
        Self::of_readable(rustls_native_certs::load_native_certs().certs).unwrap_or_default()
    }

    fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let root = Link::parse(&certificate).map_err(other)?.certificate;
        self.subjects.push(root.raw_subject.der.to_vec().into());
        self.certificates.push(certificate);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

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
        let is_root = self.contains(leaf);
        let leaf = Link::parse(leaf).map_err(other)?;
        let intermediates: Result<Vec<Link<'_>>, _> =
            intermediates.iter().map(|der| Link::parse(der)).collect();
        let intermediates = intermediates.map_err(other)?;

        leaf.check_alone(purpose, now)?;
        let mut search = Search {
            roots: self,
            intermediates: &intermediates,
            purpose,
            now,
            candidates: 0,
            refusal: None,
        };
        if is_root || search.completes(&[&leaf]) {
            return Ok(());
        }

        Err(search
            .refusal
            .unwrap_or(CertificateError::UnknownIssuer.into()))
    }

    fn named(&self, subject: &[u8]) -> impl Iterator<Item = Link<'_>> {
        let all = self.subjects.iter().zip(&self.certificates);
        all.filter(move |(own, _)| own.as_ref() == subject)
            .map(|(_, der)| Link::parse(der).expect("a root was parsed when it was added"))
    }
}

/// Depth first, from the leaf up. There may be several paths, as to a renewed root with the same key.
struct Search<'a> {
    roots: &'a Roots,
    intermediates: &'a [Link<'a>],
    purpose: Purpose,
    now: UnixTime,
    candidates: usize,
    /// Why the last complete path is invalid, or else why the first candidate is no issuer.
    refusal: Option<Error>,
}

impl Search<'_> {
    /// Whether a valid path starts with these certificates.
    fn completes(&mut self, start: &[&Link<'_>]) -> bool {
        let issuer = start[start.len() - 1].certificate.raw_issuer.der;

        let roots = self.roots;
        for root in roots.named(issuer) {
            if self.continues(start, &root) {
                match path::check(&[start, &[&root]].concat(), self.purpose, self.now) {
                    Ok(()) => return true,
                    Err(refusal) => self.refusal = Some(refusal),
                }
            }
        }

        let intermediates = self.intermediates.iter();
        intermediates
            .filter(|link| link.certificate.raw_subject.der == issuer)
            .any(|link| self.continues(start, link) && self.completes(&[start, &[link]].concat()))
    }

    /// Whether the candidate has signed the last certificate, and closes no loop.
    fn continues(&mut self, start: &[&Link<'_>], candidate: &Link<'_>) -> bool {
        self.candidates += 1;
        let is_loop = || start.iter().any(|link| link.is_same_holder(candidate));
        if self.candidates > CANDIDATES_MAX || is_loop() {
            return false;
        }

        let Err(refusal) = candidate.check_signature_of(start[start.len() - 1]) else {
            return true;
        };
        self.refusal.get_or_insert(refusal);
        false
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
        self.subjects.clone()
    }
}
