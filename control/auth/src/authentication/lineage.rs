//! Who is behind a credential: its holder, whoever has requested it, whoever has requested that
//! one's credential, and so on.
//!
//! Tokens and certificates carry their lineage under the cluster's signature. So a
//! [revocation](super::revoked) reaches them without a list of what was issued.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::LINEAGE_CERTIFICATES_MAX;

/// The key in a CertificateSigningRequest's `spec.extra` that has the lineage of its requester.
pub const LINEAGE_EXTRA: &str = "kontiki/lineage";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// The epoch that each name had when its credential was issued.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) users: BTreeMap<String, u64>,
    /// The IDs of certificates, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) certificates: Vec<String>,
}

impl Lineage {
    /// That of a credential which nobody's revocation ends.
    pub const NONE: Self = Self {
        users: BTreeMap::new(),
        certificates: Vec::new(),
    };

    /// Adds a user. One that is there already keeps its epoch, so that nobody escapes a revocation
    /// by requesting a credential for the same name.
    #[must_use]
    pub fn with_user(mut self, name: &str, epoch: u64) -> Self {
        self.users.entry(name.to_owned()).or_insert(epoch);
        self
    }

    /// The lineage to sign into a credential of `holder`, whose name is in `epoch`. Readers add a
    /// missing holder in epoch 0, so the tokens of pods need no claim that Kubernetes lacks.
    #[must_use]
    pub fn issued_to(self, holder: &str, epoch: u64) -> Self {
        if epoch == 0 {
            return self;
        }
        self.with_user(holder, epoch)
    }

    /// A client may renew its certificate with the previous one for ever. The first ID stays,
    /// because that is the one which `kontiki kubeconfig list` shows.
    #[must_use]
    pub fn with_certificate(mut self, id: &str) -> Self {
        if self.certificates.len() >= LINEAGE_CERTIFICATES_MAX {
            self.certificates.remove(1);
        }
        self.certificates.push(id.to_owned());
        self
    }

    pub fn epoch_of(&self, name: &str) -> u64 {
        self.users.get(name).copied().unwrap_or(0)
    }

    pub fn user_count(&self) -> usize {
        self.users.len()
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("a lineage serializes to JSON")
    }

    pub fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_for_the_same_name_stays_in_its_epoch() {
        let renewed = Lineage::NONE.with_user("ann", 3).issued_to("ann", 9);
        assert_eq!(renewed.epoch_of("ann"), 3);
    }

    #[test]
    fn renewals_keep_the_first_and_the_latest_certificates() {
        let renew = |lineage: Lineage, id: u32| lineage.with_certificate(&id.to_string());
        let lineage = (0..100).fold(Lineage::NONE, renew);

        assert_eq!(
            lineage.encode(),
            r#"{"certificates":["0","93","94","95","96","97","98","99"]}"#
        );
        assert_eq!(Lineage::decode(&lineage.encode()), Some(lineage));
    }
}
