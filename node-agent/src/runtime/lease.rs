//! Fencing: stops single-writer pods when the node's Lease expires. `node::lease` renews it.
//!
//! It is a file, so that it ends such pods even without an agent. The agent extends the lease, and each shim watches it.
//! If it expires, the cluster may have started the pods elsewhere before the agent could renew it. So a new period begins
//! then, and a pod runs within one period only.
//!
//! Times are those of `CLOCK_BOOTTIME`, which nobody sets and which includes the time that the machine was suspended.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, Timespec};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// When the period began, in milliseconds.
    pub period: u64,
    pub until: Duration,
}

#[must_use]
pub(crate) fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("lease")
}

/// The time since the machine was started.
#[must_use]
pub(crate) fn now() -> Duration {
    let now = rustix::time::clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec.cast_unsigned(), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Reads the lease. If there has never been one, it expired long ago.
#[must_use]
pub(crate) fn read(path: &Path) -> Lease {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let parse = |(period, until): (&str, &str)| {
        Some(Lease { period: period.parse().ok()?, until: Duration::from_millis(until.parse().ok()?) })
    };
    text.split_once(' ').and_then(parse).unwrap_or_default()
}

/// Extends the lease. Readers see either the old or the new one.
pub(crate) fn extend(path: &Path, until: Duration) -> io::Result<()> {
    let (now, old) = (now(), read(path));
    let period = if old.until > now { old.period } else { u64::try_from(now.as_millis()).unwrap_or(u64::MAX) };
    let new = path.with_extension("new");
    std::fs::write(&new, format!("{period} {}", until.as_millis()))?;
    std::fs::rename(new, path)
}

pub(super) fn timespec(time: Duration) -> Timespec {
    Timespec { tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX), tv_nsec: i64::from(time.subsec_nanos()) }
}
