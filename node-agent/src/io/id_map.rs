//! The user and group ids that this process can use.
//!
//! Root of the machine has all. `kontiki dev` without root runs the agent as root of a user
//! namespace, which has the user's subordinate ids, or else only the user's own.

#![allow(clippy::disallowed_methods, reason = "reads /proc")]

use std::sync::LazyLock;

static OF_THIS_PROCESS: LazyLock<IdMap> = LazyLock::new(|| {
    // Kernels without user namespaces have no such file.
    std::fs::read_to_string("/proc/self/uid_map").map_or(IdMap::Whole, |map| IdMap::parse(&map))
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdMap {
    /// The initial user namespace.
    Whole,
    /// Ids from 0 up to some 65,536.
    Subordinate,
    /// Only id 0: every file and process is root's.
    Single,
}

impl IdMap {
    /// It is read once, so a process that enters a user namespace must not ask before.
    pub fn of_this_process() -> Self {
        *OF_THIS_PROCESS
    }

    fn parse(uid_map: &str) -> Self {
        let counts = uid_map
            .lines()
            .filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
        match counts.sum::<u64>() {
            1 => Self::Single,
            count if count == u64::from(u32::MAX) => Self::Whole,
            _ => Self::Subordinate,
        }
    }
}

/// Whether this process is in a user namespace, where it can neither create devices nor set
/// `trusted.` attributes.
pub(crate) fn is_rootless() -> bool {
    IdMap::of_this_process() != IdMap::Whole
}

/// The owner or group that a file gets in the place of `id`.
pub(crate) fn usable(id: u32) -> u32 {
    match IdMap::of_this_process() {
        IdMap::Single => 0,
        IdMap::Whole | IdMap::Subordinate => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_is_judged_by_its_number_of_ids() {
        assert_eq!(
            IdMap::parse("         0          0 4294967295\n"),
            IdMap::Whole
        );
        assert_eq!(
            IdMap::parse("0 1000 1\n1 100000 65536\n"),
            IdMap::Subordinate
        );
        assert_eq!(IdMap::parse("0 1000 1\n"), IdMap::Single);
    }
}
