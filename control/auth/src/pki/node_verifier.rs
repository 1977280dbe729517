//! Verifies that a server is the node that an API server wants to reach.
//!
//! An agent's certificate has the node's [name in our domain](super::agent_server_name). A
//! kubelet's has whatever names its machine has, so it is known by its subject: the CA signs a
//! server certificate for `system:node:NAME` only for that node. Addresses prove nothing, since a
//! node chooses those in its status.

use kontiki_tls::verifier::Trust;
use kontiki_tls::{Purpose, Roots};
use rustls::Error;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::node_of_server_name;
use crate::authentication::certificate::Certificate;

#[derive(Debug)]
pub(super) struct NodeVerifier(pub(super) Roots);

impl Trust for NodeVerifier {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_subject = |node: &str| {
            Certificate::from_der(leaf).is_some_and(|leaf| leaf.node_name() == Some(node))
        };

        if node_of_server_name(&name.to_str()).is_some_and(is_subject) {
            self.0.verify(leaf, intermediates, Purpose::Server, now)
        } else {
            self.0.check(leaf, intermediates, name, now)
        }
    }
}
