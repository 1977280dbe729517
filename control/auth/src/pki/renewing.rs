//! A TLS certificate that renews itself.
//!
//! Signing takes less than 0.1 ms, so the first handshake after the renewal time issues the next
//! certificate. This needs no background task.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::fmt;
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
    renew_at: SystemTime,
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
        let current = Mutex::new(Current::new(&issue()?)?);
        Ok(Arc::new(Self {
            issue: Box::new(issue),
            current,
        }))
    }

    fn current(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        if SystemTime::now() >= current.renew_at {
            match (self.issue)().and_then(|identity| Current::new(&identity)) {
                Ok(newer) => *current = newer,
                Err(error) => tracing::error!(%error, "cannot renew a certificate"),
            }
        }
        current.key.clone()
    }
}

impl Current {
    fn new(identity: &Identity) -> Result<Self, PkiError> {
        Ok(Self {
            key: identity.key_pair()?,
            renew_at: renewal_time(&identity.cert_pem)?,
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
