//! Client certificates that can be revoked: those of users, of nodes, and of each server's
//! `admin.kubeconfig`.

use std::net::IpAddr;
use std::time::Duration;

use kontiki_tls::x509;
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData};

use super::{CertificateAuthority, Subject, leaf_params};
use crate::authentication::certificate::Mark;
use crate::authentication::user::MASTERS;
use crate::pki::requested::{RequestedKey, sign_as};
use crate::pki::{ClusterPki, Identity, PkiError, as_agent};

impl ClusterPki {
    pub fn issue_user(
        &self,
        name: &str,
        groups: &[&str],
        lifetime: Duration,
    ) -> Result<Identity, PkiError> {
        self.ca
            .issue_holder(&client(name, groups), None, Some(lifetime))
    }

    /// An administrator's certificate that is valid until this member is removed.
    pub fn issue_member_admin(&self, member: u64) -> Result<Identity, PkiError> {
        self.ca.issue_holder(
            &client("kubernetes-admin", &[MASTERS]),
            Some(Mark::Member(member)),
            None,
        )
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
            self.ca
                .issue_holder(subject, Some(Mark::Epoch(epoch)), lifetime)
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
            self.ca
                .sign_holder(subject, Some(Mark::Epoch(epoch)), None, &key)
        })
    }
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
        mark: Option<Mark>,
        lifetime: Option<Duration>,
    ) -> Result<Identity, PkiError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Identity {
            cert_pem: self.sign_holder(subject, mark, lifetime, &key)?,
            key_pem: key.serialize_pem(),
        })
    }

    fn sign_holder(
        &self,
        subject: &Subject<'_>,
        mark: Option<Mark>,
        lifetime: Option<Duration>,
        key: &impl PublicKeyData,
    ) -> Result<String, PkiError> {
        let mut params = leaf_params(subject, lifetime.unwrap_or(self.lifetime));
        params.custom_extensions.extend(mark.map(Mark::extension));

        let current = self.current.read().clone();
        let name = x509::Subject::new(subject.name, subject.groups);
        let leaf = sign_as(&name, &params, key, &current.issuer)?;
        Ok(leaf + &current.chain_pem + &current.cert_pem)
    }
}
