//! Client certificates that can be revoked: those of users, of nodes, and of each server's
//! `admin.kubeconfig`.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use kontiki_tls::x509;
use rcgen::{CustomExtension, ExtendedKeyUsagePurpose, KeyPair, PublicKeyData};

use super::{CertificateAuthority, Subject, leaf_params};
use crate::authentication::certificate::{Mark, extensions};
use crate::authentication::lineage::Lineage;
use crate::authentication::user::{ADMINISTRATOR, MASTERS};
use crate::pki::requested::{RequestedKey, sign_as};
use crate::pki::{ClusterPki, Identity, PkiError, as_agent};

impl ClusterPki {
    /// A user's certificate that is valid until a later `epoch` of its name begins. `None` is for
    /// callers that cannot ask the store: the time of day then stands in for the epoch.
    pub fn issue_user(
        &self,
        name: &str,
        groups: &[&str],
        epoch: Option<u64>,
        lifetime: Option<Duration>,
    ) -> Result<Identity, PkiError> {
        let lineage = Lineage::NONE.issued_to(name, epoch.unwrap_or_else(unix_ms));
        self.ca
            .issue_holder(&client(name, groups), extensions(None, &lineage), lifetime)
    }

    /// CN=kubernetes-admin, O=system:masters.
    pub fn issue_admin(&self) -> Result<Identity, PkiError> {
        self.issue_user(ADMINISTRATOR, &[MASTERS], None, None)
    }

    /// An administrator's certificate for a server. It also ends when the `member` is removed.
    pub fn issue_server_admin(
        &self,
        member: Option<u64>,
        epoch: u64,
    ) -> Result<Identity, PkiError> {
        let lineage = Lineage::NONE.issued_to(ADMINISTRATOR, epoch);
        let extensions = extensions(member.map(Mark::Member), &lineage);
        self.ca
            .issue_holder(&client(ADMINISTRATOR, &[MASTERS]), extensions, None)
    }

    /// A node's certificate that is valid until a later `epoch` of its name begins. It passes for
    /// any server at the `addresses`.
    pub fn issue_node(
        &self,
        node_name: &str,
        addresses: &[IpAddr],
        epoch: u64,
        lifetime: Option<Duration>,
    ) -> Result<Identity, PkiError> {
        as_agent(node_name, addresses, |subject| {
            self.ca.issue_holder(subject, of_node(epoch), lifetime)
        })
    }

    /// Works like [`Self::issue_node`], for the key of a signing request.
    pub fn grant_node(
        &self,
        node_name: &str,
        addresses: &[IpAddr],
        epoch: u64,
        request_pem: &str,
    ) -> Result<String, PkiError> {
        let key = RequestedKey::of(request_pem)?;
        as_agent(node_name, addresses, |subject| {
            self.ca.sign_holder(subject, of_node(epoch), None, &key)
        })
    }
}

fn of_node(epoch: u64) -> Vec<CustomExtension> {
    extensions(Some(Mark::Epoch(epoch)), &Lineage::NONE)
}

fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(elapsed.unwrap_or_default().as_millis()).unwrap_or(0)
}

fn client<'a>(name: &'a str, groups: &'a [&'a str]) -> Subject<'a> {
    Subject {
        name,
        groups,
        usages: &[ExtendedKeyUsagePurpose::ClientAuth],
        ..Subject::default()
    }
}

impl CertificateAuthority {
    fn issue_holder(
        &self,
        subject: &Subject<'_>,
        extensions: Vec<CustomExtension>,
        lifetime: Option<Duration>,
    ) -> Result<Identity, PkiError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Identity {
            cert_pem: self.sign_holder(subject, extensions, lifetime, &key)?,
            key_pem: key.serialize_pem(),
        })
    }

    fn sign_holder(
        &self,
        subject: &Subject<'_>,
        extensions: Vec<CustomExtension>,
        lifetime: Option<Duration>,
        key: &impl PublicKeyData,
    ) -> Result<String, PkiError> {
        let mut params = leaf_params(subject, lifetime.unwrap_or(self.lifetime));
        params.custom_extensions = extensions;

        let current = self.current.read().clone();
        let name = x509::Subject::new(subject.name, subject.groups);
        let leaf = sign_as(&name, &params, key, &current.issuer)?;
        Ok(leaf + &current.chain_pem + &current.cert_pem)
    }
}
