//! A TLS certificate that renews itself.
//!
//! Signing takes less than 0.1 ms, so the first handshake after the renewal time issues the next
//! certificate. This needs no background task.

#![allow(clippy::disallowed_methods)]

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::{Identity, PkiError, renewal_time};

type Issue = Box<dyn Fn() -> Result<Identity, PkiError> + Send + Sync>;

/// The current certificate and how to issue the next.
pub struct RenewingCertificate {
    issue: Issue,
    current: Mutex<Current>,
}

struct Current {
    key: Arc<CertifiedKey>,
    /// From its issue until it is due. A clock that is set back leaves this period too.
    fresh: Range<SystemTime>,
}

impl fmt::Debug for RenewingCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewingCertificate")
            .finish_non_exhaustive()
    }
}

impl RenewingCertificate {
    /// # Errors
    /// When the first certificate cannot be issued.
    pub fn new(
        issue: impl Fn() -> Result<Identity, PkiError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, PkiError> {
        let current = Mutex::new(Current::new(&issue)?);
        Ok(Arc::new(Self {
            issue: Box::new(issue),
            current,
        }))
    }

    fn current(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        if !current.fresh.contains(&SystemTime::now()) {
            match Current::new(&self.issue) {
                Ok(newer) => *current = newer,
                Err(error) => tracing::error!(%error, "cannot renew a certificate"),
            }
        }
        current.key.clone()
    }
}

impl Current {
    fn new(issue: &dyn Fn() -> Result<Identity, PkiError>) -> Result<Self, PkiError> {
        let issued_at = SystemTime::now();
        let identity = issue()?;

        Ok(Self {
            key: identity.key_pair()?,
            fresh: issued_at..renewal_time(&identity.cert_pem)?,
        })
    }
}

impl ResolvesServerCert for RenewingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for RenewingCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
