//! The faults, and what each needs of this machine and of the cluster.

pub(super) mod wall_clock;

use std::fmt;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rustix::process::geteuid;

use crate::disk;
use crate::isolation::Isolation;
use crate::netns::{self, Network};

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// SIGKILL and a restart, at times of all members at once.
    Kill,
    /// SIGSTOP and SIGCONT.
    Pause,
    /// A member loses its peers, but keeps its clients. Needs root.
    Partition,
    /// A member defragments its database, and at times crashes meanwhile.
    Defragment,
    /// Connections from the peers to a member lose their packets; its own work. Needs root.
    Inbound,
    /// Like kill, but the disk also drops what was not synced. Needs root.
    PowerLoss,
    /// A member's wall clock jumps by seconds or days, and back.
    Clock,
    /// A member is cut off until it needs a snapshot to catch up. Needs root.
    Lag,
    /// Connections from a member to its peers lose their packets; theirs work. Needs root.
    Outbound,
    /// The store is compacted up to its newest revision, and at times crashes meanwhile.
    Compact,
    /// A member's connections, to peers and to clients, are reset. Needs root.
    Reset,
    /// A member's disk blocks all writes, and at times the member crashes meanwhile. Needs root.
    Stall,
    /// A member is removed, and an empty one joins in its place.
    Membership,
    /// A member's link is slow, and carries large writes. Needs root.
    Throttle,
    /// A member's link is slow, and gets more large writes at once than fit. Needs root.
    Burst,
}

/// What a member must have to itself, so that a fault can hit it alone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Own {
    Process,
    Network,
    Disk,
}

impl Fault {
    fn needs(self) -> Own {
        match self {
            Self::Kill
            | Self::Pause
            | Self::Clock
            | Self::Compact
            | Self::Defragment
            | Self::Membership => Own::Process,
            Self::Partition
            | Self::Inbound
            | Self::Outbound
            | Self::Lag
            | Self::Reset
            | Self::Throttle
            | Self::Burst => Own::Network,
            Self::Stall | Self::PowerLoss => Own::Disk,
        }
    }

    /// The size of the smallest cluster in which it makes sense.
    pub(super) fn members_min(self) -> usize {
        match self {
            // The others must be a quorum.
            Self::Partition
            | Self::Inbound
            | Self::Outbound
            | Self::Lag
            | Self::Membership
            | Self::Throttle
            | Self::Burst => 3,
            Self::Kill
            | Self::Pause
            | Self::Clock
            | Self::Compact
            | Self::Defragment
            | Self::Reset
            | Self::Stall
            | Self::PowerLoss => 1,
        }
    }

    pub(super) fn is_crash(self) -> bool {
        matches!(self, Self::Kill | Self::PowerLoss)
    }

    pub(super) fn is_maintenance(self) -> bool {
        matches!(self, Self::Compact | Self::Defragment)
    }

    pub(super) fn slows_link(self) -> bool {
        matches!(self, Self::Throttle | Self::Burst)
    }

    /// Whether it takes a sequence of steps, during which the other members must work.
    pub(super) fn is_procedure(self) -> bool {
        self.is_maintenance() || self.slows_link() || matches!(self, Self::Lag | Self::Membership)
    }

    fn ensure_possible(self) -> Result<()> {
        ensure!(
            self.needs() == Own::Process || geteuid().is_root(),
            "{self} needs root for namespaces and mounts"
        );

        let possible = match (self, self.needs()) {
            (Self::Clock, _) => wall_clock::ensure_possible(),
            (Self::PowerLoss, _) => disk::ensure_power_loss_possible(),
            (Self::Throttle | Self::Burst, _) => {
                netns::ensure_possible().and_then(|()| netns::throttle::ensure_possible())
            }
            (_, Own::Disk) => disk::ensure_possible(),
            (_, Own::Network) => netns::ensure_blocking_possible(),
            (_, Own::Process) => Ok(()),
        };
        possible.with_context(|| self.to_string())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no fault is hidden");
        f.write_str(value.get_name())
    }
}

/// The faults that were chosen, or else all. It refuses an impossible fault that was chosen, and
/// warns of one that is only part of the default.
pub(super) fn possible(chosen: &[Fault], members: Option<usize>) -> Result<Vec<Fault>> {
    let ensure_possible = |fault: Fault| {
        let needed = fault.members_min();
        ensure!(
            members.is_none_or(|members| members >= needed),
            "{fault} needs {needed} members"
        );
        fault.ensure_possible()
    };

    if !chosen.is_empty() {
        chosen.iter().copied().try_for_each(ensure_possible)?;
        return Ok(chosen.to_vec());
    }

    let mut faults = Vec::new();
    for fault in Fault::value_variants() {
        match ensure_possible(*fault) {
            Ok(()) => faults.push(*fault),
            Err(error) => eprintln!("warning: leaving out a fault: {error:#}"),
        }
    }
    Ok(faults)
}

/// The isolation that lets each of these faults hit a single member.
pub(super) fn isolation(faults: &[Fault]) -> Result<Isolation> {
    let needs = |own| faults.iter().any(|fault| fault.needs() == own);
    Ok(match (needs(Own::Network), needs(Own::Disk)) {
        (false, false) => Isolation::Shared,
        (false, true) => Isolation::Disks,
        (true, false) => Isolation::Networks(Network::enter()?),
        (true, true) => Isolation::NetworksAndDisks(Network::enter()?),
    })
}
