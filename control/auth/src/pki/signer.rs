//! What controllers ask of the cluster's CA. They decide what is signed, but never hold its key.

use std::fmt;
use std::sync::Arc;

pub use kontiki_rules::certificates::{CertificateOrder, Epoch, Usage};

/// Returns a certificate as PEM, or why the request cannot be signed.
type Sign = dyn Fn(&CertificateOrder) -> Result<String, String> + Send + Sync;

/// Signs certificates with the cluster's CA.
#[derive(Clone)]
pub struct Signer(Arc<Sign>);

impl Signer {
    pub fn new(
        sign: impl Fn(&CertificateOrder) -> Result<String, String> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(sign))
    }

    pub fn sign(&self, order: &CertificateOrder) -> Result<String, String> {
        (self.0)(order)
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}
