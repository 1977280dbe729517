//! Verifies a chain against trusted certificates, by the rules of Go's `Certificate.Verify`.
//!
//! webpki finds the path and checks signatures, dates and constraints along it. Go differs in that
//! a leaf may be a root itself, [may be unusual](crate::leaf), and may have any extended key usage.
//! It also holds a root to its own dates and constraints, and every issuer to its key usage.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::{CertificateError, DistinguishedName, Error, OtherError};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use crate::leaf::{Normalized, parse};
use crate::verifier::{ClientTrust, Trust};
use crate::{Owner, provider};

/// AWS-LC verifies no signature of a smaller key with all the hashes and paddings of TLS.
const RSA_BITS_MIN: usize = 2048;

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

/// What Go accepts and our libraries cannot. The manual lists each.
#[derive(thiserror::Error)]
pub enum Unsupported {
    #[error("an RSA key of less than {RSA_BITS_MIN} bits is not supported")]
    SmallRsaKey,
    #[error("a critical extension is unknown, or is certificatePolicies, which is not supported")]
    CriticalExtension,
}

/// rustls shows other errors by `Debug`.
impl std::fmt::Debug for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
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

    /// Skips what is not a certificate, as Go's `AppendCertsFromPEM` does.
    ///
    /// # Errors
    /// If nothing is left.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        let roots = Self::of_valid(CertificateDer::pem_slice_iter(pem).flatten());
        if roots.is_empty() {
            return Err(Error::General("no certificate in PEM format".to_owned()));
        }
        Ok(roots)
    }

    /// Reads the machine's authorities, of which there may be none.
    #[must_use]
    pub fn of_system() -> Self {
        Self::of_valid(rustls_native_certs::load_native_certs().certs)
    }

    fn of_valid(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        let mut roots = Self::default();
        for certificate in certificates {
            let _skipped = roots.add(certificate);
        }
        roots
    }

    fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let anchor = webpki::anchor_from_trusted_cert(&certificate).map_err(translate)?;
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
        let parsed = parse(leaf).map_err(translate)?;
        check_key(&parsed)?;
        check_use(&parsed, purpose, now).map_err(translate)?;
        if self.contains(leaf) {
            return Ok(());
        }

        let supported = provider().signature_verification_algorithms.all;
        let normalized = Normalized::of(leaf, &parsed);
        let over_original = Vec::from_iter(normalized.iter().flat_map(|normalized| {
            supported
                .iter()
                .map(|algorithm| normalized.verified_by(*algorithm))
        }));
        let (leaf, algorithms): (_, Vec<&dyn SignatureVerificationAlgorithm>) = match &normalized {
            Some(copy) => (&copy.der, over_original.iter().map(|it| it as _).collect()),
            None => (leaf, supported.to_vec()),
        };

        let check_issuers = |path: &VerifiedPath<'_>| self.check_issuers(path, purpose, now);
        let leaf = EndEntityCert::try_from(leaf).map_err(translate)?;
        let verified = leaf.verify_for_usage(
            &algorithms,
            &self.anchors,
            intermediates,
            now,
            CheckedElsewhere,
            None,
            Some(&check_issuers),
        );

        verified.map(drop).map_err(|error| {
            self.small_issuer(&parsed, intermediates)
                .unwrap_or_else(|| translate(error))
        })
    }

    /// A failure here makes webpki try other paths, as to a renewed root with the same key.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let position = self
            .anchors
            .iter()
            .position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let root = &self.certificates[position.expect("the path ends at one of the anchors")];
        let intermediates = path.intermediate_certificates().map(|issuer| issuer.der());

        for (below, issuer) in intermediates.chain([root.as_ref().into()]).enumerate() {
            let issuer = parse(&issuer)?;
            check_use(&issuer, purpose, now)?;
            check_authority(&issuer, below)?;
        }
        Ok(())
    }

    /// webpki would report a bad signature.
    fn small_issuer(
        &self,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Option<Error> {
        let intermediates = Vec::from_iter(intermediates.iter().flat_map(|der| parse(der)));
        let chain = || intermediates.iter().chain([leaf]);
        let is_named = |root: &X509Certificate<'_>| chain().any(|it| it.issuer() == root.subject());

        let roots = self.certificates.iter().flat_map(|der| parse(der));
        let of_roots = roots.filter(is_named).map(|root| check_key(&root));
        of_roots.chain(chain().map(check_key)).find_map(Result::err)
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

fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let Ok(PublicKey::RSA(key)) = certificate.public_key().parsed() else {
        return Ok(());
    };

    let bytes = key.modulus.iter().skip_while(|byte| **byte == 0).count();
    if bytes * 8 < RSA_BITS_MIN {
        return Err(other(Unsupported::SmallRsaKey));
    }
    Ok(())
}

/// What Go demands of every certificate of a chain, including the root.
fn check_use(
    certificate: &X509Certificate<'_>,
    purpose: Purpose,
    time: UnixTime,
) -> Result<(), webpki::Error> {
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after].map(|date| {
        let seconds = date.timestamp().try_into().unwrap_or(0);
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    });
    if time < not_before {
        return Err(webpki::Error::CertNotValidYet { time, not_before });
    }
    if time > not_after {
        return Err(webpki::Error::CertExpired { time, not_after });
    }

    if certificate.extensions().iter().any(|extension| {
        let parsed = extension.parsed_extension();
        extension.critical && matches!(parsed, ParsedExtension::UnsupportedExtension { .. })
    }) {
        return Err(webpki::Error::UnsupportedCriticalExtension);
    }

    let usage = certificate.extended_key_usage();
    let usage = usage.or(Err(webpki::Error::BadDer))?;
    let is_allowed = usage.is_none_or(|usage| match purpose {
        Purpose::Server => usage.value.any || usage.value.server_auth,
        Purpose::Client => usage.value.any || usage.value.client_auth,
    });
    if !is_allowed {
        #[expect(deprecated, reason = "its successor needs webpki's own key purposes")]
        return Err(webpki::Error::RequiredEkuNotFound);
    }
    Ok(())
}

/// `below` is the number of intermediates between the issuer and the leaf.
fn check_authority(issuer: &X509Certificate<'_>, below: usize) -> Result<(), webpki::Error> {
    let constraints = issuer.basic_constraints().or(Err(webpki::Error::BadDer))?;
    let usage = issuer.key_usage().or(Err(webpki::Error::BadDer))?;

    // A root of version 1 has no extensions to say that it is a CA.
    let is_ca = issuer.is_ca() || issuer.version() == X509Version::V1;
    if !is_ca || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(webpki::Error::EndEntityUsedAsCa);
    }

    let length_max = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    if length_max.is_some_and(|length_max| below > length_max as usize) {
        return Err(webpki::Error::PathLenConstraintViolated);
    }
    Ok(())
}

/// [`check_use`] sees the whole chain, and knows `anyExtendedKeyUsage`.
struct CheckedElsewhere;

impl ExtendedKeyUsageValidator for CheckedElsewhere {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        // webpki expects the extension to be read to its end.
        purposes.into_iter().try_for_each(|it| it.map(drop))
    }
}

/// The variant decides which alert the peer gets.
fn translate(error: webpki::Error) -> Error {
    use webpki::Error as Webpki;

    let error = match error {
        Webpki::BadDer | Webpki::BadDerTime => CertificateError::BadEncoding,
        Webpki::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Webpki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Webpki::UnknownIssuer => CertificateError::UnknownIssuer,
        Webpki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        #[expect(deprecated, reason = "from `check_use`")]
        Webpki::RequiredEkuNotFound => CertificateError::InvalidPurpose,
        Webpki::UnsupportedCriticalExtension => return other(Unsupported::CriticalExtension),
        error => return other(error),
    };
    error.into()
}

fn other(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    CertificateError::Other(OtherError(Arc::new(error))).into()
}
