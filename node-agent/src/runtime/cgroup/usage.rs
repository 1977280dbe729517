//! Resource usage, as the kernel accounts it.

#![allow(clippy::disallowed_methods)]

use std::path::Path;

use super::keyed_value;

/// What the processes of a cgroup use. 0 for what the kernel does not account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since the cgroup was created.
    pub cpu_ns: u64,
    pub memory_bytes: u64,
    /// The memory in use, without files that were read a while ago, which the kernel frees first.
    pub working_set_bytes: u64,
    /// Memory that does not belong to files.
    pub rss_bytes: u64,
    /// Files in memory.
    pub cache_bytes: u64,
    pub swap_bytes: u64,
    pub processes: u64,
    /// Periods in which the CPU limit applied, and those in which it was reached.
    pub periods: u64,
    pub throttled_periods: u64,
}

/// Further counters of a cgroup, and its limits. 0 for what the kernel does not account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Details {
    pub user_ns: u64,
    pub system_ns: u64,
    pub throttled_ns: u64,
    pub cpu_quota_us: Option<u64>,
    pub cpu_shares: u64,
    pub memory_limit_bytes: Option<u64>,
    pub memory_peak_bytes: u64,
    /// How often the usage has reached the limit.
    pub memory_limit_hits: u64,
    pub mapped_file_bytes: u64,
    pub active_file_bytes: u64,
    pub inactive_file_bytes: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    pub oom_kills: u64,
    pub threads_max: Option<u64>,
}

/// Names of the keys in `memory.stat`, for a cgroup with its descendants.
pub(super) struct MemoryKeys {
    pub(super) inactive_file: &'static str,
    pub(super) rss: &'static str,
}

impl Usage {
    pub(super) fn new(
        cpu_ns: u64,
        memory_bytes: u64,
        memory_stat: &str,
        keys: &MemoryKeys,
    ) -> Self {
        let stat = |key| keyed_value(memory_stat, key).unwrap_or(0);
        let working_set_bytes = memory_bytes.saturating_sub(stat(keys.inactive_file));
        Self {
            cpu_ns,
            memory_bytes,
            working_set_bytes,
            rss_bytes: stat(keys.rss),
            ..Self::default()
        }
    }

    pub(super) fn with_throttling(self, cpu_stat: &str) -> Self {
        let stat = |key| keyed_value(cpu_stat, key).unwrap_or(0);
        Self {
            periods: stat("nr_periods"),
            throttled_periods: stat("nr_throttled"),
            ..self
        }
    }

    /// The memory of the whole machine, from `/proc/meminfo`: a root cgroup does not account it on
    /// v2.
    pub(in crate::runtime) fn with_memory_of_machine(self, meminfo: &str) -> Self {
        let bytes = |name: &str| {
            let rest = meminfo
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            rest.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok())
                .unwrap_or(0)
                * 1024
        };
        let memory_bytes = bytes("MemTotal").saturating_sub(bytes("MemFree"));
        // The kernel frees its caches of directory entries and inodes on demand too. Walking many
        // files can fill most of the memory with them.
        let reclaimable = bytes("Inactive(file)") + bytes("SReclaimable");
        let working_set_bytes = memory_bytes.saturating_sub(reclaimable);

        Self {
            memory_bytes,
            working_set_bytes,
            rss_bytes: bytes("AnonPages"),
            ..self
        }
    }
}

/// Reads a control file with a single number.
pub(super) fn number(path: &Path) -> Option<u64> {
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_file_pages_are_not_in_the_working_set() {
        let keys = MemoryKeys {
            inactive_file: "inactive_file",
            rss: "anon",
        };
        let usage = Usage::new(5, 100, "anon 40\nfile 60\ninactive_file 30\n", &keys);

        assert_eq!(
            usage,
            Usage {
                cpu_ns: 5,
                memory_bytes: 100,
                working_set_bytes: 70,
                rss_bytes: 40,
                ..Usage::default()
            }
        );
        assert_eq!(
            Usage::new(0, 10, "inactive_file 30\n", &keys).working_set_bytes,
            0
        );
    }

    #[test]
    fn the_memory_of_the_machine_comes_from_meminfo() {
        let meminfo = "MemTotal: 100 kB\nMemFree: 40 kB\nInactive: 30 kB\nInactive(file): 20 kB\nAnonPages: 10 kB\nSReclaimable: 15 kB\n";
        let usage = Usage {
            cpu_ns: 5,
            ..Usage::default()
        }
        .with_memory_of_machine(meminfo);
        let expected = Usage {
            cpu_ns: 5,
            memory_bytes: 60 << 10,
            working_set_bytes: 25 << 10,
            rss_bytes: 10 << 10,
            ..Usage::default()
        };

        assert_eq!(usage, expected);
    }
}
