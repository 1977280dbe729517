//! How the keys in the store change during a rotation.
//!
//! Each text has the key or certificate in use first, and after it those that are only accepted.

use rcgen::KeyPair;

use super::ca::CaKeyPair;
use super::cluster_keys::ClusterKeys;
use super::{CLUSTER_CA_NAME, PkiError, pem};
use crate::limits::FORMER_CAS_MAX;

impl ClusterKeys {
    /// The old CA also signs the new one. Whoever knows only the old one, such as a running pod,
    /// can then verify servers for good. That gives no access: servers accept only the CAs in
    /// `ca_cert`.
    pub fn add_authority(&mut self) -> Result<(), PkiError> {
        let old = pem::issuing(&self.authority()).ok_or(PkiError::Unreadable)?;
        let (new, cross) = CaKeyPair::succeed(CLUSTER_CA_NAME, &old)?;

        // Each former CA has two blocks: its certificate for its successor, and its own.
        let earlier = pem::blocks(&self.ca_chain)
            .into_iter()
            .take(2 * (FORMER_CAS_MAX - 1));
        self.ca_chain = [cross, old.cert.clone()]
            .into_iter()
            .chain(earlier)
            .collect();

        self.ca_cert = old.cert + &new.cert;
        self.ca_key = old.key + &new.key;
        Ok(())
    }

    pub fn switch_authority(&mut self) {
        self.ca_cert = newest_first(&self.ca_cert);
        self.ca_key = newest_first(&self.ca_key);
    }

    pub fn retire_authority(&mut self) {
        self.ca_cert = first(&self.ca_cert);
        self.ca_key = first(&self.ca_key);
    }

    pub fn add_token_key(&mut self) -> Result<(), PkiError> {
        // Pods may still hold tokens from before the previous rotation.
        self.service_account_key = pem::blocks(&self.service_account_key).concat()
            + &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
        Ok(())
    }

    pub fn switch_token_key(&mut self) {
        self.service_account_key = newest_first(&self.service_account_key);
    }

    pub fn retire_token_key(&mut self) {
        self.service_account_key = first(&self.service_account_key);
    }
}

fn first(text: &str) -> String {
    pem::blocks(text).into_iter().take(1).collect()
}

fn newest_first(text: &str) -> String {
    let mut blocks = pem::blocks(text);
    blocks.pop().into_iter().chain(blocks).collect()
}
