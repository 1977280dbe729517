//! What controllers ask of the cluster's CA. They decide what is signed, but never hold its key.

use std::fmt;
use std::sync::Arc;

pub use kontiki_rules::certificates::{CertificateOrder, Epoch, Usage};

use crate::authentication::lineage::Lineage;

/// Returns a certificate as PEM, or why the request cannot be signed.
type Sign = dyn Fn(&CertificateOrder, Lineage) -> Result<String, String> + Send + Sync;

/// Signs certificates with the cluster's CA.
#[derive(Clone)]
pub struct Signer(Arc<Sign>);

impl Signer {
    pub fn new(
        sign: impl Fn(&CertificateOrder, Lineage) -> Result<String, String> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(sign))
    }

    /// The certificate inherits the lineage of its `requester`.
    pub fn sign(&self, order: &CertificateOrder, requester: Lineage) -> Result<String, String> {
        (self.0)(order, requester)
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}
