//! Verifies that a server is the node that an API server wants to reach.
//!
//! A node is known by its subject: the CA signs a server certificate for `system:node:NAME` only for
//! that node. Alternative names prove nothing. A kubelet's are whatever its machine has, a node
//! chooses the addresses in its status, and DNS names also match by wildcard and in any case.

use kontiki_tls::verifier::Trust;
use kontiki_tls::{Purpose, Roots};
use rustls::{CertificateError, Error};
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
        self.0.verify(leaf, intermediates, Purpose::Server, now)?;

        let certificate = Certificate::from_der(leaf).ok_or(CertificateError::BadEncoding)?;
        let holder = certificate.node_name();
        if holder.is_some() && holder == node_of_server_name(&name.to_str()) {
            return Ok(());
        }

        Err(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: vec![certificate.user],
        }
        .into())
    }
}
