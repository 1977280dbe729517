//! The user and group ids that this process can use.
//!
//! Root of the machine has all. `kontiki dev` without root runs the agent as root of a user
//! namespace, which has the user's subordinate ids, or else only the user's own.

#![allow(clippy::disallowed_methods, reason = "reads /proc")]

use std::ops::RangeInclusive;
use std::sync::LazyLock;

static OF_THIS_PROCESS: LazyLock<IdMap> = LazyLock::new(|| {
    // Kernels without user namespaces have no such file.
    std::fs::read_to_string("/proc/self/uid_map").map_or(IdMap::Whole, |map| IdMap::parse(&map))
});

pub(crate) static USERS: LazyLock<Ids> = LazyLock::new(|| Ids::read("user", "uid"));
pub(crate) static GROUPS: LazyLock<Ids> = LazyLock::new(|| Ids::read("group", "gid"));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdMap {
    /// The initial user namespace.
    Whole,
    /// Ids from 0 up to some 65,536.
    Subordinate,
    /// Only id 0 is mapped, so every file and process is root's.
    Single,
}

impl IdMap {
    /// The map is read once, so a process that enters a user namespace must not ask before.
    pub fn of_this_process() -> Self {
        *OF_THIS_PROCESS
    }

    fn parse(uid_map: &str) -> Self {
        // Each line has the first id inside, the first id outside, and a count.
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

/// The users, or the groups, that this process has.
#[derive(Debug)]
pub(crate) struct Ids {
    noun: &'static str,
    /// `uid` or `gid`, as in the names of the files.
    short: &'static str,
    ranges: Vec<RangeInclusive<u32>>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this node runs without root, and has no {noun} {id}: choose an id up to {highest}, or enlarge \
     the range in /etc/sub{short} and restart the cluster, or run the cluster as root"
)]
pub(crate) struct MissingId {
    noun: &'static str,
    short: &'static str,
    id: u32,
    highest: u32,
}

impl Ids {
    fn read(noun: &'static str, short: &'static str) -> Self {
        let map = std::fs::read_to_string(format!("/proc/self/{short}_map"));
        // Kernels without user namespaces have no such file, and all ids.
        Self::parse(noun, short, map.as_deref().unwrap_or("0 0 4294967295"))
    }

    fn parse(noun: &'static str, short: &'static str, map: &str) -> Self {
        let range = |line: &str| {
            let mut numbers = line.split_whitespace();
            let first: u32 = numbers.next()?.parse().ok()?;
            let count: u32 = numbers.nth(1)?.parse().ok()?;
            Some(first..=first.checked_add(count.checked_sub(1)?)?)
        };
        Self {
            noun,
            short,
            ranges: map.lines().filter_map(range).collect(),
        }
    }

    /// The owner or group that a file gets in the place of `id`. A volume or an image is prepared
    /// anyway, so that the container's status can say what is wrong, if anything is.
    pub(crate) fn usable(&self, id: u32) -> u32 {
        if self.ranges.iter().any(|range| range.contains(&id)) {
            return id;
        }
        let ends = self.ranges.iter().map(|range| *range.end());
        ends.max().unwrap_or_default()
    }

    /// Checks that a container may ask for `id`. With a single id, all of them run as root.
    pub(crate) fn check(&self, id: u32) -> Result<(), MissingId> {
        match self.usable(id) {
            usable if usable == id || usable == 0 => Ok(()),
            highest => Err(MissingId {
                noun: self.noun,
                short: self.short,
                id,
                highest,
            }),
        }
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

    #[test]
    fn an_id_beyond_the_subordinate_ones_is_replaced_for_files_and_refused_for_containers() {
        let ids = |map| Ids::parse("user", "uid", map);
        let high = 1_000_650_000;

        let subordinate = ids("0 1000 1\n1 100000 65536\n");
        assert_eq!(
            [0, 65_536, high].map(|id| subordinate.usable(id)),
            [0, 65_536, 65_536]
        );
        assert!(subordinate.check(65_536).is_ok());
        let error = subordinate.check(65_537).unwrap_err().to_string();
        assert!(
            error.contains("up to 65536") && error.contains("/etc/subuid"),
            "{error}"
        );

        for (map, usable) in [("0 0 4294967295", high), ("0 1000 1", 0)] {
            assert_eq!(ids(map).usable(high), usable);
            assert!(ids(map).check(high).is_ok());
        }
    }
}
