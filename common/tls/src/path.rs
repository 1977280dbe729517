//! What Go's `Certificate.Verify` demands of a path from a leaf to a root.
//!
//! Unlike the Web PKI, it holds the root to its own dates and constraints too.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error, OtherError};

use crate::x509::constraints::{Constraints, policies_allow};
use crate::x509::{Certificate, KeyType, Malformed};
use crate::{Purpose, provider};

/// AWS-LC verifies no signature of a smaller key with all the hashes and paddings of TLS.
const RSA_BITS_MIN: usize = 2048;

/// A certificate that Go could load.
#[derive(Debug)]
pub(crate) struct Link<'a> {
    pub certificate: Certificate<'a>,
    constraints: Constraints<'a>,
}

/// What our libraries cannot check. The manual lists each.
#[derive(thiserror::Error)]
pub enum Unsupported {
    #[error("an RSA key of less than {RSA_BITS_MIN} bits is not supported")]
    SmallRsaKey,
    #[error("a critical extension is unknown")]
    CriticalExtension,
}

#[derive(thiserror::Error)]
enum Violation {
    #[error("a key is not P-256, P-384, P-521, Ed25519 or RSA")]
    KeyType,
    #[error("a signature's algorithm is insecure, as with SHA-1, or is not supported")]
    SignatureAlgorithm,
    #[error("an issuer lacks CA:TRUE, or the key usage keyCertSign")]
    NotAnAuthority,
    #[error("the chain is longer than an issuer's path length allows")]
    PathLength,
    #[error("an issuer's name constraints do not permit a subject alternative name")]
    NameConstraints,
    #[error("the chain has no valid certificate policy, although it requires one")]
    Policies,
}

impl<'a> Link<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Result<Self, Malformed> {
        let certificate = Certificate::parse(der)?;
        Ok(Self {
            constraints: Constraints::of(&certificate)?,
            certificate,
        })
    }

    /// The rules for every certificate of a path.
    pub(crate) fn check_alone(&self, purpose: Purpose, time: UnixTime) -> Result<(), Error> {
        self.check_key()?;

        let unix_time = |seconds: i64| {
            UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)))
        };
        let not_before = unix_time(self.certificate.not_before_s);
        let not_after = unix_time(self.certificate.not_after_s);
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before }.into());
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after }.into());
        }

        if self.constraints.has_unknown_critical_extension {
            return Err(other(Unsupported::CriticalExtension));
        }
        if !self.constraints.allows(purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(())
    }

    pub(crate) fn check_signature_of(&self, child: &Link<'_>) -> Result<(), Error> {
        self.check_key()?;

        let signed = child.certificate.signed;
        let supported = provider().signature_verification_algorithms.all.iter();
        let algorithms: Vec<_> = supported
            .copied()
            .filter(|it| *it.signature_alg_id() == *signed.algorithm.content)
            .collect();
        if algorithms.is_empty() {
            return Err(other(Violation::SignatureAlgorithm));
        }

        self.certificate
            .check_signature(&algorithms, signed.body.der, signed.signature)
    }

    fn check_key(&self) -> Result<(), Error> {
        match self.certificate.key().map(|key| key.kind) {
            Some(KeyType::Rsa { bits }) if bits.next_multiple_of(8) < RSA_BITS_MIN => {
                Err(other(Unsupported::SmallRsaKey))
            }
            Some(_) => Ok(()),
            None => Err(other(Violation::KeyType)),
        }
    }

    /// `below` has the leaf, and the intermediates up to this issuer.
    fn check_issuer_of(&self, below: &[&Link<'_>], is_root: bool) -> Result<(), Violation> {
        let own = &self.constraints;

        // Before version 3, a root has no extensions to say that it is a CA.
        let is_ca = own.is_ca || (is_root && self.certificate.version < 3);
        if !is_ca || own.lacks_cert_sign {
            return Err(Violation::NotAnAuthority);
        }

        let intermediates = below.len() - 1;
        if own.path_length_max.is_some_and(|max| intermediates > max) {
            return Err(Violation::PathLength);
        }

        let is_permitted = |link: &&Link<'_>| own.names.allow(&link.certificate.names);
        if !below.iter().all(is_permitted) {
            return Err(Violation::NameConstraints);
        }
        Ok(())
    }

    pub(crate) fn is_same_holder(&self, other: &Link<'_>) -> bool {
        let own = &self.certificate;
        let other = &other.certificate;
        own.raw_subject.der == other.raw_subject.der
            && own.raw_key.der == other.raw_key.der
            && own.names == other.names
    }

    fn is_self_issued(&self) -> bool {
        self.certificate.raw_subject.der == self.certificate.raw_issuer.der
    }
}

/// `path` starts with the leaf, which has been checked alone, and ends with the root. Each has signed
/// the one before.
pub(crate) fn check(path: &[&Link<'_>], purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    let [leaf, intermediates @ .., _root] = path else {
        unreachable!("a path has a leaf and a root");
    };

    for (index, issuer) in path.iter().enumerate().skip(1) {
        let is_root = index == path.len() - 1;
        issuer.check_alone(purpose, now)?;
        issuer
            .check_issuer_of(&path[..index], is_root)
            .map_err(other)?;
    }

    let downwards = intermediates.iter().rev();
    let downwards = downwards.map(|link| (&link.constraints.policies, link.is_self_issued()));
    if !policies_allow(downwards, &leaf.constraints.policies) {
        return Err(other(Violation::Policies));
    }
    Ok(())
}

pub(crate) fn other(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    CertificateError::Other(OtherError(Arc::new(error))).into()
}

// rustls shows other errors by `Debug`.

impl std::fmt::Debug for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl std::fmt::Debug for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}
