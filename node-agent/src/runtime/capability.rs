//! Sets of Linux capabilities.
//!
//! The default set is that of Docker and containerd. Names may have the prefix `CAP_`. `ALL` is
//! every capability listed here; the shim drops those that the running kernel does not support.

use serde::{Deserialize, Serialize};

/// Ordered by number, from `linux/capability.h`.
const NAMES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

const DEFAULT: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// A bit mask in which bit n is capability number n.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapabilitySet(u64);

impl Default for CapabilitySet {
    fn default() -> Self {
        let mut set = Self::empty();
        for name in DEFAULT {
            set = set
                .with(name)
                .expect("invariant: the default names are valid");
        }
        set
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown capability {0:?}")]
pub struct UnknownCapability(pub String);

impl CapabilitySet {
    pub const fn empty() -> Self {
        Self(0)
    }

    pub const fn all() -> Self {
        Self((1 << NAMES.len()) - 1)
    }

    pub const fn bits(self) -> u64 {
        self.0
    }

    /// The names, with `CAP_`, of those that are also in the bit mask `available`.
    pub fn names_within(self, available: u64) -> Vec<String> {
        let present = NAMES
            .iter()
            .enumerate()
            .filter(|(number, _)| self.0 & available & (1 << number) != 0);
        present.map(|(_, name)| format!("CAP_{name}")).collect()
    }

    /// Applies `securityContext.capabilities` in containerd's order: `ALL` before single
    /// capabilities, and each time the additions first.
    pub fn adjusted<S: AsRef<str>>(self, add: &[S], drop: &[S]) -> Result<Self, UnknownCapability> {
        let is_all = |name: &S| name.as_ref().eq_ignore_ascii_case("ALL");
        let drops_all = drop.iter().any(is_all);
        let mut set = if drops_all { Self::empty() } else { self };

        for name in add.iter().filter(|name| !(drops_all && is_all(name))) {
            set = set.with(name.as_ref())?;
        }
        for name in drop.iter().filter(|name| !is_all(name)) {
            set.0 &= !mask(name.as_ref())?;
        }
        Ok(set)
    }

    /// Adds a capability, or `ALL`.
    pub fn with(self, name: &str) -> Result<Self, UnknownCapability> {
        Ok(Self(self.0 | mask(name)?))
    }

    pub fn contains(self, name: &str) -> bool {
        mask(name).is_ok_and(|mask| self.0 & mask == mask)
    }
}

fn mask(name: &str) -> Result<u64, UnknownCapability> {
    let upper = name.to_ascii_uppercase();
    let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
    if bare == "ALL" {
        return Ok(CapabilitySet::all().bits());
    }

    NAMES
        .iter()
        .position(|known| *known == bare)
        .map(|number| 1 << number)
        .ok_or_else(|| UnknownCapability(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_set_equals_dockers() {
        assert_eq!(CapabilitySet::default().bits(), 0xa804_25fb);
    }

    #[test]
    fn dropping_all_and_adding_one_leaves_one() {
        let set = CapabilitySet::default()
            .adjusted(&["net_bind_service", "ALL"], &["ALL"])
            .unwrap();
        assert_eq!(set.bits(), 1 << 10);
    }

    #[test]
    fn the_cap_prefix_is_optional() {
        assert!(
            CapabilitySet::empty()
                .with("CAP_SYS_ADMIN")
                .unwrap()
                .contains("SYS_ADMIN")
        );
        assert_eq!(
            CapabilitySet::empty().with("FLY"),
            Err(UnknownCapability("FLY".into()))
        );
    }
}
