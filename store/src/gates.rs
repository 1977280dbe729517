//! etcd's feature gates, of 3.6 to 3.8. `config::wiring` knows the few that change something here.

use std::collections::BTreeMap;

/// Name, stage and default.
pub const KNOWN: &[(&str, &str, bool)] = &[
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", false),
    ("FastLeaseKeepAlive", "BETA", true),
    ("InitialCorruptCheck", "ALPHA", false),
    ("LeaseCheckpoint", "ALPHA", false),
    ("LeaseCheckpointPersist", "ALPHA", false),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", true),
];

/// The gates that were set by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates(pub(crate) BTreeMap<&'static str, bool>);

impl FeatureGates {
    /// # Panics
    /// When there is no such gate.
    pub fn is_enabled(&self, name: &str) -> bool {
        let (_, stage, default) = KNOWN
            .iter()
            .find(|(known, ..)| *known == name)
            .expect("the gate is in the table");
        let all = if *stage == "ALPHA" {
            "AllAlpha"
        } else {
            "AllBeta"
        };
        *self
            .0
            .get(name)
            .or_else(|| self.0.get(all))
            .unwrap_or(default)
    }

    pub fn is_disabled_by_name(&self, name: &str) -> bool {
        self.0.get(name) == Some(&false)
    }
}
