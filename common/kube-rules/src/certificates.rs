//! What a controller asks the cluster's CA to sign.

use std::time::Duration;

/// A certificate to be signed. Subject and alternative names are the request's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateOrder {
    pub request_pem: Vec<u8>,
    pub usages: Vec<Usage>,
    pub lifetime: Duration,
    /// Only the certificate of a node has an epoch, because the node's deletion revokes it.
    pub epoch: Option<Epoch>,
}

/// In which epoch of a node's name a certificate is valid. Deleting the Node starts the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Epoch {
    /// The epoch of the certificate with which the node has asked.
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
