//! What controllers ask of the cluster's CA. They decide what is signed, but never hold its key.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A certificate to be signed. Subject and alternative names are the request's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateOrder {
    pub request_pem: Vec<u8>,
    pub usages: Vec<Usage>,
    pub lifetime: Duration,
    /// Only for a node, whose deletion revokes its certificates.
    pub epoch: Option<Epoch>,
}

/// In which [epoch](crate::authentication::revoked) of a node's name a certificate is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Epoch {
    /// That of the certificate with which the node has asked.
    Inherited(u64),
    Current {
        node: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    DigitalSignature,
    KeyEncipherment,
    ClientAuth,
    ServerAuth,
}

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
