//! Injects the faults of an episode, heals them, and requires that every member serves again.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rustix::process::{Signal, geteuid};
use tokio::task::JoinSet;

use super::clients::Clients;
use super::schedule::Episode;
use crate::disk;
use crate::isolation::{Isolation, PEER_PORT};
use crate::netns::{self, Direction, Network};
use crate::servers::Server;

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL and a restart, at times of all members at once.
    Kill,
    /// SIGSTOP and SIGCONT.
    Pause,
    /// A member loses its peers, but keeps its clients. Needs root.
    Partition,
    /// Connections from the peers to a member lose their packets; its own work. Needs root.
    Inbound,
    /// Connections from a member to its peers lose their packets; theirs work. Needs root.
    Outbound,
    /// A member's disk blocks all writes. Needs root.
    Stall,
}

pub(super) struct Injected {
    pub fault: Fault,
    pub member: usize,
    pub from: Duration,
    pub until: Duration,
}

impl Fault {
    pub(super) fn ensure_possible(self) -> Result<()> {
        if matches!(self, Self::Kill | Self::Pause) {
            return Ok(());
        }
        ensure!(
            geteuid().is_root(),
            "{self} needs root for namespaces and mounts"
        );
        let tools = if self == Self::Stall {
            disk::ensure_possible()
        } else {
            netns::ensure_blocking_possible()
        };
        tools.with_context(|| self.to_string())
    }

    /// The connections between a member and its peers that it blocks.
    fn blocks(self) -> &'static [Direction] {
        match self {
            Self::Partition => &[Direction::Inbound, Direction::Outbound],
            Self::Inbound => &[Direction::Inbound],
            Self::Outbound => &[Direction::Outbound],
            Self::Kill | Self::Pause | Self::Stall => &[],
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            self.to_possible_value()
                .expect("no fault is hidden")
                .get_name(),
        )
    }
}

/// The isolation that lets each of these faults hit a single member.
pub(super) fn isolation(faults: &[Fault]) -> Result<Isolation> {
    let networks = faults.iter().any(|fault| !fault.blocks().is_empty());
    Ok(match (networks, faults.contains(&Fault::Stall)) {
        (false, false) => Isolation::Shared,
        (false, true) => Isolation::Disks,
        (true, false) => Isolation::Networks(Network::enter()?),
        (true, true) => Isolation::NetworksAndDisks(Network::enter()?),
    })
}

pub(super) async fn play(
    episode: &Episode,
    server: &mut Server,
    clients: &mut Clients,
    injected: &mut Vec<Injected>,
) -> Result<()> {
    tokio::time::sleep(episode.calm).await;
    let leader = server.leader().await?;
    let members = server.members();
    let faults: Vec<_> = episode
        .strikes
        .iter()
        .map(|strike| (strike.fault, (leader + strike.from_leader) % members))
        .collect();

    let from = clients.now();
    let mut stalls = JoinSet::new();
    for &(fault, member) in &faults {
        match fault {
            Fault::Kill => server.signal(member, Signal::KILL)?,
            Fault::Pause => server.signal(member, Signal::STOP)?,
            Fault::Stall => drop(stalls.spawn(server.disk(member)?.stall(episode.length))),
            Fault::Partition | Fault::Inbound | Fault::Outbound => {
                server.link(member)?.block(PEER_PORT, fault.blocks())?;
            }
        }
    }

    let probe = async {
        let [(Fault::Partition, member)] = faults[..] else {
            return Ok(());
        };
        clients.probe(member).await
    };
    let (probed, ()) = tokio::join!(probe, tokio::time::sleep(episode.length));

    for &(fault, member) in &faults {
        match fault {
            Fault::Kill => drop(server.respawn(member).await?),
            Fault::Pause => server.signal(member, Signal::CONT)?,
            Fault::Stall => stalls.join_next().await.expect("each stall has a task")??,
            Fault::Partition | Fault::Inbound | Fault::Outbound => {
                server.link(member)?.block(PEER_PORT, &[])?
            }
        }
        injected.push(Injected {
            fault,
            member,
            from,
            until: clients.now(),
        });
    }
    // Only now, so that the faults are healed and recorded even if the probe has failed.
    probed?;

    for member in 0..members {
        server
            .await_ready(member)
            .await
            .with_context(|| format!("member {member} does not serve after the faults"))?;
    }
    Ok(())
}
