//! The faults that a trial injects at the leader.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::geteuid;
use serde::Serialize;

use crate::{disk, netns};

/// Longer than any election, so that the gap shows whether there was one, and over well before the
/// puts end.
pub(crate) const STALL: Duration = Duration::from_secs(3);

/// The fault injected at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Term,
    /// SIGSTOP, and SIGCONT after the trial.
    Stop,
    /// Its network link is cut, and restored after the trial.
    Partition,
    /// Its disk stalls for [`STALL`].
    Disk,
}

impl Fault {
    /// # Errors
    /// When the fault cannot be injected on this machine, or the members were not started by this
    /// process (`owned`).
    pub(crate) fn ensure_possible(self, owned: bool) -> Result<()> {
        ensure!(owned, "{self} needs --start or --etcd-bin");
        if self.needs_isolation() {
            ensure!(
                geteuid().is_root(),
                "{self} needs root for namespaces and mounts"
            );
        }
        match self {
            Self::Partition => netns::ensure_possible().with_context(|| self.to_string()),
            Self::Disk => disk::ensure_possible().with_context(|| self.to_string()),
            Self::Kill | Self::Term | Self::Stop => Ok(()),
        }
    }

    /// Whether each member needs its own network or disk.
    pub(crate) fn needs_isolation(self) -> bool {
        match self {
            Self::Kill | Self::Term | Self::Stop => false,
            Self::Partition | Self::Disk => true,
        }
    }

    /// A remark on how to read the gaps.
    pub(crate) fn note(self) -> Option<String> {
        match self {
            Self::Kill | Self::Term | Self::Stop | Self::Partition => None,
            Self::Disk => Some(format!(
                "the disk stalls for {} ms; a gap as long without a new leader means that clients waited for it",
                STALL.as_millis()
            )),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "leader-kill",
            Self::Term => "leader-term",
            Self::Stop => "leader-stop",
            Self::Partition => "leader-partition",
            Self::Disk => "leader-disk",
        })
    }
}
