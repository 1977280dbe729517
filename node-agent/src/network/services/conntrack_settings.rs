//! Gives connection tracking the size and the timeouts that kube-proxy gives it.
//!
//! Unlike kube-proxy, the agent never shrinks the table, and keeps a timeout that somebody has set.

#![allow(clippy::disallowed_methods)]

use std::path::Path;

const DIRECTORY: &str = "/proc/sys/net/netfilter";

const ENTRIES_PER_CORE: u64 = 32_768;
const ENTRIES_MIN: u64 = 131_072;
const ENTRIES_MAX: u64 = 1_048_576;
const ENTRIES_PER_BUCKET: u64 = 4;

struct Timeout {
    name: &'static str,
    kernel_default_s: u64,
    wanted_s: u64,
}

const TIMEOUTS: [Timeout; 2] = [
    // The DNAT of a half-closed connection must last until the endpoint has answered.
    Timeout {
        name: "nf_conntrack_tcp_timeout_close_wait",
        kernel_default_s: 60,
        wanted_s: 3_600,
    },
    // Connections to pods that have vanished would fill the table.
    Timeout {
        name: "nf_conntrack_tcp_timeout_established",
        kernel_default_s: 432_000,
        wanted_s: 86_400,
    },
];

/// The settings exist only once a rule has loaded the kernel's module.
pub(super) fn apply() {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    apply_in(Path::new(DIRECTORY), cores);
}

fn apply_in(directory: &Path, cores: u64) {
    let set_if = |name: &str, wanted: u64, needs_change: &dyn Fn(u64) -> bool| {
        let file = directory.join(name);
        let present = crate::io::machine::read(&file).trim().parse();
        // The size is read-only outside the machine's first network namespace.
        if present.is_ok_and(needs_change)
            && let Err(error) = std::fs::write(&file, wanted.to_string())
        {
            tracing::debug!(%error, name, "cannot tune connection tracking");
        }
    };

    let entries = (cores * ENTRIES_PER_CORE).clamp(ENTRIES_MIN, ENTRIES_MAX);
    let buckets = entries / ENTRIES_PER_BUCKET;
    set_if("nf_conntrack_buckets", buckets, &|it| it < buckets);
    // 0 stands for no limit.
    set_if("nf_conntrack_max", entries, &|it| {
        (1..entries).contains(&it)
    });

    for timeout in TIMEOUTS {
        set_if(timeout.name, timeout.wanted_s, &|it| {
            it == timeout.kernel_default_s
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuned(cores: u64, before: [u64; 4]) -> [u64; 4] {
        let directory = tempfile::tempdir().unwrap();
        let files = [
            "nf_conntrack_max",
            "nf_conntrack_buckets",
            TIMEOUTS[0].name,
            TIMEOUTS[1].name,
        ]
        .map(|name| directory.path().join(name));
        for (file, value) in files.iter().zip(before) {
            std::fs::write(file, format!("{value}\n")).unwrap();
        }

        apply_in(directory.path(), cores);

        files.map(|file| {
            std::fs::read_to_string(file)
                .unwrap()
                .trim()
                .parse()
                .unwrap()
        })
    }

    #[test]
    fn the_kernels_defaults_become_those_of_kube_proxy() {
        let defaults = [7_680, 7_680, 60, 432_000];

        assert_eq!(tuned(1, defaults), [131_072, 32_768, 3_600, 86_400]);
        assert_eq!(tuned(64, defaults), [1_048_576, 262_144, 3_600, 86_400]);
    }

    #[test]
    fn an_administrators_settings_stay() {
        for own in [[2_000_000, 500_000, 10, 600], [0, 65_536, 61, 999_999]] {
            assert_eq!(tuned(4, own), own);
        }
    }
}
