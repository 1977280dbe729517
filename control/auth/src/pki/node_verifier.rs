//! Verifies that a server is the node that an API server wants to reach.
//!
//! An agent's certificate has the node's [name in our domain](super::agent_server_name). A
//! kubelet's has whatever names its machine has, so it is known by its subject: the CA signs a
//! server certificate for `system:node:NAME` only for that node. Addresses prove nothing, since a
//! node chooses those in its status.

use kontiki_connections::verifier::Trust;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ParsedCertificate;
use rustls::{Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::node_of_server_name;
use crate::authentication::certificate::Certificate;

#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) roots: RootCertStore,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust for NodeVerifier {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;

        let is_subject = |node: &str| {
            Certificate::from_der(leaf).is_some_and(|leaf| leaf.node_name() == Some(node))
        };
        match verify_server_name(&parsed, name) {
            Err(error) if !node_of_server_name(&name.to_str()).is_some_and(is_subject) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}
