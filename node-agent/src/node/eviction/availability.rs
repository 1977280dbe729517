//! Measures what this node has left of memory, disk and process ids.

use std::path::{Path, PathBuf};

use crate::eviction::threshold::{Observation, Signal};
use crate::io::machine;
use crate::node::usage::driver::Accounting;

pub(crate) struct Availability {
    pub data_dir: PathBuf,
    /// May be on a file system of its own.
    pub image_dir: PathBuf,
}

impl Availability {
    /// What cannot be measured is left out.
    pub(crate) fn observe(&self, accounting: &dyn Accounting) -> Vec<Observation> {
        let mut observations = memory(accounting);
        observations.extend(disk(&self.data_dir, Signal::NodeDisk, Signal::NodeInodes));
        observations.extend(disk(
            &self.image_dir,
            Signal::ImageDisk,
            Signal::ImageInodes,
        ));
        observations.extend(process_ids());
        observations
    }
}

/// The memory of the machine, and of each limited cgroup with all pods in it.
fn memory(accounting: &dyn Accounting) -> Vec<Observation> {
    let capacity = machine::memory_bytes(&machine::read("/proc/meminfo"));
    let bounds = accounting
        .memory_limits()
        .into_iter()
        .filter(|(limit, _)| *limit < capacity);
    let observation = |(capacity, used): (u64, u64)| Observation {
        signal: Signal::Memory,
        available: capacity.saturating_sub(used),
        capacity,
    };
    bounds
        .chain([(capacity, accounting.node().working_set_bytes)])
        .filter(|(capacity, _)| *capacity > 0)
        .map(observation)
        .collect()
}

/// The bytes of the file system that holds the images.
pub(crate) fn image_space(image_dir: &Path) -> Option<Observation> {
    disk(image_dir, Signal::ImageDisk, Signal::ImageInodes)
        .into_iter()
        .find(|found| found.signal == Signal::ImageDisk)
}

fn disk(path: &Path, space: Signal, inodes: Signal) -> Vec<Observation> {
    let Ok(stat) = rustix::fs::statvfs(path) else {
        return Vec::new();
    };

    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    // Some file systems, such as btrfs, have no fixed number of inodes.
    let all = [
        (space, bytes(stat.f_bavail), bytes(stat.f_blocks)),
        (inodes, stat.f_favail, stat.f_files),
    ];
    let known = all.into_iter().filter(|(.., capacity)| *capacity > 0);
    known
        .map(|(signal, available, capacity)| Observation {
            signal,
            available,
            capacity,
        })
        .collect()
}

pub(crate) fn process_ids() -> Option<Observation> {
    let maxima =
        ["pid_max", "threads-max"].map(|name| machine::read(format!("/proc/sys/kernel/{name}")));
    pids(&machine::read("/proc/loadavg"), &maxima)
}

/// The fourth field of `loadavg` is `<runnable>/<all>` threads.
fn pids(loadavg: &str, maxima: &[String]) -> Option<Observation> {
    let threads = loadavg
        .split_whitespace()
        .nth(3)?
        .split_once('/')?
        .1
        .parse::<u64>()
        .ok()?;
    let capacity = maxima
        .iter()
        .filter_map(|text| text.trim().parse::<u64>().ok())
        .min()?;
    Some(Observation {
        signal: Signal::Pids,
        available: capacity.saturating_sub(threads),
        capacity,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Usage;

    struct Limited;

    impl Accounting for Limited {
        fn node(&self) -> Usage {
            Usage {
                working_set_bytes: 1 << 20,
                ..Usage::default()
            }
        }

        fn pod(&self, _: &str, _: Option<&str>) -> Option<Usage> {
            None
        }

        fn memory_limits(&self) -> Vec<(u64, u64)> {
            vec![(5 << 20, 2 << 20), (u64::MAX, 2 << 20)]
        }
    }

    #[test]
    fn the_machine_is_measured() {
        let found = Availability {
            data_dir: "/".into(),
            image_dir: "/missing".into(),
        }
        .observe(&Limited);
        let of = |signal| {
            found
                .iter()
                .filter(move |observation| observation.signal == signal)
        };

        // A limit above the machine's memory is none.
        let memory: Vec<_> = of(Signal::Memory)
            .map(|observation| observation.capacity - observation.available)
            .collect();
        assert_eq!(memory, [2 << 20, 1 << 20]);
        assert_eq!(
            (
                of(Signal::NodeDisk).count(),
                of(Signal::ImageDisk).count(),
                of(Signal::Pids).count()
            ),
            (1, 0, 1)
        );
        assert!(
            found
                .iter()
                .all(|observation| observation.available <= observation.capacity)
        );
    }

    #[test]
    fn process_ids_are_limited_by_the_lower_setting() {
        let observed = pids(
            "0.5 0.4 0.3 2/432 99\n",
            &["4194304\n".to_owned(), "1000\n".to_owned()],
        );
        assert_eq!(
            observed,
            Some(Observation {
                signal: Signal::Pids,
                available: 568,
                capacity: 1000
            })
        );
        assert_eq!(pids("", &[]), None);
    }
}
