//! Fencing: stops single-writer pods when the node's Lease expires. `node::lease` renews it.
//!
//! It is a file, so that it ends such pods even without an agent. The agent extends the lease, and
//! each shim watches it. If it expires, the cluster may have started the pods elsewhere before the
//! agent could renew it. So a new period begins then, and a pod that has missed its deadline in
//! between never runs in it.
//!
//! Times are those of `CLOCK_BOOTTIME`, which nobody sets and which includes the time that the
//! machine was suspended.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, Timespec};

/// The agent's responses have this header while the node has its Lease, even those that refuse
/// access. It tells the data planes of other nodes that the servers are at work.
pub(crate) const HEADER: &str = "kontiki-lease";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// When the period began, in milliseconds.
    pub period: u64,
    pub until: Duration,
}

/// How long a fenced pod may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fence {
    period: u64,
    /// How long the pod outlives the lease.
    delay: Duration,
    pub deadline: Duration,
}

impl Fence {
    /// Makes the fence for a pod that the cluster has confirmed during `period`.
    pub(super) fn new(period: u64, delay: Duration) -> Self {
        Self {
            period,
            delay,
            deadline: Duration::ZERO,
        }
    }

    /// Moves the deadline as far as the lease allows; `None` if the pod has to stop.
    pub(super) fn follow(self, lease: Lease, now: Duration) -> Option<Self> {
        // A new period that began before the pod's deadline leaves no gap for it.
        let is_unbroken =
            lease.period == self.period || Duration::from_millis(lease.period) < self.deadline;
        let deadline = lease.until + self.delay;
        (is_unbroken && deadline > now).then_some(Self {
            period: lease.period,
            deadline,
            ..self
        })
    }
}

/// A pod that its shim has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FencedPod {
    pub uid: String,
    pub namespace: String,
    pub name: String,
}

pub(crate) fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("lease")
}

/// The time since the machine was started.
pub(crate) fn now() -> Duration {
    let now = rustix::time::clock_gettime(ClockId::Boottime);
    Duration::new(
        now.tv_sec.cast_unsigned(),
        u32::try_from(now.tv_nsec).unwrap_or(0),
    )
}

/// Reads the lease. If there has never been one, it expired long ago.
pub(crate) fn read(path: &Path) -> Lease {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let parse = |(period, until): (&str, &str)| {
        Some(Lease {
            period: period.parse().ok()?,
            until: Duration::from_millis(until.parse().ok()?),
        })
    };
    text.split_once(' ').and_then(parse).unwrap_or_default()
}

/// Extends the lease. Readers see either the old or the new one.
pub(crate) fn extend(path: &Path, until: Duration) -> io::Result<()> {
    let now = now();
    let old = read(path);
    let period = if old.until > now {
        old.period
    } else {
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    };

    let new = path.with_extension("new");
    std::fs::write(&new, format!("{period} {}", until.as_millis()))?;
    std::fs::rename(new, path)
}

/// Records the fencing on disk, because the agent may be down or cut off from the API.
pub(super) fn note_fenced(path: &Path, pod: &FencedPod) -> io::Result<()> {
    let dir = path.with_extension("fenced");
    std::fs::create_dir_all(&dir)?;
    // A link appears together with its contents.
    std::os::unix::fs::symlink(
        format!("{} {}", pod.namespace, pod.name),
        dir.join(&pod.uid),
    )
}

/// The pods that were fenced since the last call.
pub(crate) fn take_fenced(path: &Path) -> Vec<FencedPod> {
    let take = |entry: std::fs::DirEntry| {
        let text = std::fs::read_link(entry.path()).ok()?;
        std::fs::remove_file(entry.path()).ok()?;
        let (namespace, name) = text.to_str()?.split_once(' ')?;
        let uid = entry.file_name().into_string().ok()?;
        Some(FencedPod {
            uid,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    };

    std::fs::read_dir(path.with_extension("fenced"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(take)
        .collect()
}

pub(super) fn timespec(time: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(time.subsec_nanos()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_outlives_the_lease_by_its_delay_and_no_longer() {
        let seconds = Duration::from_secs;
        let lease = |began_s: u64, until_s| Lease {
            period: began_s * 1000,
            until: seconds(until_s),
        };
        let deadline = |delay_s, later: Lease, now_s| {
            let fence = Fence::new(1000, seconds(delay_s))
                .follow(lease(1, 10), seconds(7))
                .unwrap();
            fence
                .follow(later, seconds(now_s))
                .map(|fence| fence.deadline.as_secs())
        };

        assert_eq!(deadline(0, lease(1, 13), 10), Some(13), "renewed");
        assert_eq!(deadline(0, lease(1, 10), 10), None, "expired");
        assert_eq!(
            deadline(0, lease(11, 15), 12),
            None,
            "renewed too late, while the shim was not running"
        );
        assert_eq!(deadline(60, lease(1, 10), 69), Some(70));
        assert_eq!(deadline(60, lease(1, 10), 70), None);
        assert_eq!(
            deadline(60, lease(30, 73), 70),
            Some(133),
            "back within the delay"
        );
        assert_eq!(deadline(60, lease(71, 75), 72), None);
        assert_eq!(
            Fence::new(1000, seconds(60)).follow(lease(11, 15), seconds(12)),
            None,
            "confirmed too long ago"
        );
    }
}
