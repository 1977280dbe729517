//! Injects the faults of an episode, heals them, and requires that every member serves again.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::faults::{Fault, wall_clock};
use super::overload::SlowLink;
use super::schedule::Episode;
use crate::isolation::PEER_PORT;
use crate::netns::Direction::{Inbound, Outbound};
use crate::servers::{Program, Server};

const MAINTENANCE_PAUSE: Duration = Duration::from_millis(300);
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The entries between two snapshots, in a cluster that gets the fault [`Fault::Lag`].
const SNAPSHOT_COUNT: u64 = 100;
/// The entries that etcd keeps for slow followers. Its older releases have no flag for that.
const ETCD_CATCH_UP_ENTRIES: u64 = 5000;
const KONTIKI_CATCH_UP_ENTRIES: u64 = 100;
/// A key that nobody puts. Deleting it makes a log entry, but no revision.
pub(super) const FILLER_KEY: &str = "verify-filler";
const FILLERS_AT_ONCE: usize = 32;
const FILLER_TIMEOUT: Duration = Duration::from_secs(1);
/// No API tells when a log was truncated. Kontiki flushes in one second, and truncates in the next.
const TRUNCATION_TIME: Duration = Duration::from_secs(3);
const LAG_TIMEOUT: Duration = Duration::from_secs(60);

/// The clients that record the history, as far as faults need them.
pub(super) trait Traffic {
    /// The time on the history's clock.
    fn now(&self) -> Duration;

    /// Requires that the majority writes without the member `cut_off`, and then reads from that
    /// member. So a partition never ends before a stale read was possible.
    async fn probe(&mut self, cut_off: usize) -> Result<()>;

    /// Asks `member` for a compaction, which may fail.
    async fn compact(&mut self, member: usize);
}

pub(super) struct Injected {
    pub fault: Fault,
    pub member: usize,
    pub from: Duration,
    pub until: Duration,
    pub effect: Effect,
}

/// Whether a fault has reached the cluster. Only a slow link can miss without an error.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Effect {
    #[default]
    Hit,
    Missed,
}

impl Effect {
    pub(super) fn hit_if(has_hit: bool) -> Self {
        if has_hit { Self::Hit } else { Self::Missed }
    }
}

/// The program with the flags that these faults need.
pub(super) fn prepared(program: &Program, faults: &[Fault]) -> Program {
    let mut program = program.clone();
    if faults.contains(&Fault::Lag) {
        let words = &mut program.words;
        words.push(format!("--snapshot-count={SNAPSHOT_COUNT}").into());
        if program.name == Program::KONTIKI {
            words.push(format!("--snapshot-catchup-entries={KONTIKI_CATCH_UP_ENTRIES}").into());
        }
    }
    program
}

pub(super) async fn play(
    episode: &Episode,
    server: &mut Server,
    traffic: &mut impl Traffic,
    injected: &mut Vec<Injected>,
) -> Result<()> {
    sleep(episode.calm).await;
    server.ensure_running()?;
    let leader = server.leader().await?;
    let members = server.members();
    let faults: Vec<(Fault, usize)> = episode
        .strikes
        .iter()
        .map(|strike| (strike.fault, (leader + strike.from_leader) % members))
        .collect();

    let from = traffic.now();
    let mut stage = Stage {
        episode,
        server,
        traffic,
        injected,
    };
    let played = stage.play(&faults, leader).await;
    // The faults are recorded even if the cluster has failed under them.
    stage.record(&faults, from, *played.as_ref().unwrap_or(&Effect::Hit));
    played?;

    for member in 0..members {
        server
            .await_ready(member)
            .await
            .with_context(|| format!("member {member} does not serve after the faults"))?;
    }
    Ok(())
}

struct Stage<'a, T> {
    episode: &'a Episode,
    server: &'a mut Server,
    traffic: &'a mut T,
    injected: &'a mut Vec<Injected>,
}

impl<T: Traffic> Stage<'_, T> {
    async fn play(&mut self, faults: &[(Fault, usize)], leader: usize) -> Result<Effect> {
        if let (&[(fault, member)], Some(rate)) = (faults, self.episode.rate) {
            let link = SlowLink {
                server: self.server,
                leader,
                member,
                rate,
            };
            return match fault {
                Fault::Burst => link.burst().await,
                _ => link.throttle(self.episode.length).await,
            };
        }

        match (faults, self.episode.crash) {
            (&[(Fault::Membership, member)], _) => self.server.replace(member).await?,
            (&[(Fault::Stall, member)], Some(crash)) => {
                self.crash_in_stall(member, crash.fault).await?
            }
            (&[(fault, member)], _) if fault.is_maintenance() => {
                self.maintain(fault, member).await?
            }
            _ => self.strike(faults).await?,
        }
        Ok(Effect::Hit)
    }

    fn record(&mut self, faults: &[(Fault, usize)], from: Duration, effect: Effect) {
        let until = self.traffic.now();
        let injected = faults.iter().map(|&(fault, member)| Injected {
            fault,
            member,
            from,
            until,
            effect,
        });
        self.injected.extend(injected);
    }

    async fn strike(&mut self, faults: &[(Fault, usize)]) -> Result<()> {
        let mut stalls = JoinSet::new();
        self.inject(faults, &mut stalls).await?;

        let probe = async {
            match *faults {
                [(Fault::Partition, member)] => self.traffic.probe(member).await,
                [(Fault::Lag, member)] => outrun(self.server, member).await,
                _ => Ok(()),
            }
        };
        let (probed, ()) = tokio::join!(probe, sleep(self.episode.length));

        self.heal(faults, &mut stalls).await?;
        probed
    }

    async fn inject(
        &mut self,
        faults: &[(Fault, usize)],
        stalls: &mut JoinSet<Result<()>>,
    ) -> Result<()> {
        let server = &mut *self.server;
        for &(fault, member) in faults {
            let block = |directions| server.link(member)?.block(PEER_PORT, directions);
            match fault {
                Fault::Kill | Fault::PowerLoss => server.signal(member, Signal::KILL)?,
                Fault::Pause => server.signal(member, Signal::STOP)?,
                Fault::Stall => drop(stalls.spawn(server.disk(member)?.stall(self.episode.length))),
                Fault::Partition | Fault::Lag => block(&[Inbound, Outbound])?,
                Fault::Inbound => block(&[Inbound])?,
                Fault::Outbound => block(&[Outbound])?,
                Fault::Reset => server.link(member)?.reset_connections()?,
                Fault::Clock => {
                    wall_clock::shift(server.pid(member)?, self.episode.clock_offset_s).await?;
                }
                Fault::Compact
                | Fault::Defragment
                | Fault::Membership
                | Fault::Throttle
                | Fault::Burst => {
                    unreachable!("{fault} has an episode to itself")
                }
            }
        }

        // Only now, so that all members die at the same moment.
        self.cut_power(faults).await
    }

    async fn cut_power(&mut self, killed: &[(Fault, usize)]) -> Result<()> {
        for &(fault, member) in killed {
            if fault == Fault::PowerLoss {
                self.server.lose_power(member).await?;
            }
        }
        Ok(())
    }

    async fn heal(
        &mut self,
        faults: &[(Fault, usize)],
        stalls: &mut JoinSet<Result<()>>,
    ) -> Result<()> {
        let server = &mut *self.server;
        for &(fault, member) in faults {
            match fault {
                Fault::Kill | Fault::PowerLoss => drop(server.respawn(member).await?),
                Fault::Pause => server.signal(member, Signal::CONT)?,
                Fault::Stall => stalls.join_next().await.expect("each stall has a task")??,
                Fault::Partition | Fault::Inbound | Fault::Outbound | Fault::Lag | Fault::Reset => {
                    server.link(member)?.heal()?;
                }
                Fault::Clock => wall_clock::shift(server.pid(member)?, 0).await?,
                Fault::Compact
                | Fault::Defragment
                | Fault::Membership
                | Fault::Throttle
                | Fault::Burst => {}
            }
        }
        Ok(())
    }

    /// What the member has answered without its disk is lost.
    async fn crash_in_stall(&mut self, member: usize, crash: Fault) -> Result<()> {
        let length = self.episode.length;
        let stall = self.server.disk(member)?.stall(length);
        let crashes = [(crash, member)];

        let from = self.traffic.now() + length / 2;
        let (thawed, killed) = tokio::join!(stall, kill_after(length / 2, self.server, &crashes));
        thawed.and(killed)?;
        self.restart(&crashes, from).await
    }

    /// Repeats the maintenance for the length of the episode, and then lets the crash interrupt it.
    async fn maintain(&mut self, fault: Fault, member: usize) -> Result<()> {
        let end = Instant::now() + self.episode.length;
        while Instant::now() < end {
            maintain_once(fault, member, self.server, self.traffic).await?;
            sleep(MAINTENANCE_PAUSE).await;
        }
        let Some(crash) = self.episode.crash else {
            return Ok(());
        };

        // Every member carries out a compaction.
        let is_victim = |other: &usize| *other == member || fault == Fault::Compact;
        let victims = (0..self.server.members()).filter(is_victim);
        let crashes: Vec<(Fault, usize)> = victims.map(|victim| (crash.fault, victim)).collect();

        // The maintenance fails if the crash comes first.
        let from = self.traffic.now() + crash.delay;
        let (_, killed) = tokio::join!(
            maintain_once(fault, member, self.server, self.traffic),
            kill_after(crash.delay, self.server, &crashes),
        );
        killed?;
        self.restart(&crashes, from).await
    }

    /// Completes the crashes of members that were killed at `from`.
    async fn restart(&mut self, crashes: &[(Fault, usize)], from: Duration) -> Result<()> {
        self.cut_power(crashes).await?;
        self.heal(crashes, &mut JoinSet::new()).await?;
        self.record(crashes, from, Effect::Hit);
        Ok(())
    }
}

async fn kill_after(delay: Duration, server: &Server, crashes: &[(Fault, usize)]) -> Result<()> {
    sleep(delay).await;
    let mut victims = crashes.iter();
    victims.try_for_each(|(_, member)| server.signal(*member, Signal::KILL))
}

async fn maintain_once(
    fault: Fault,
    member: usize,
    server: &Server,
    traffic: &mut impl Traffic,
) -> Result<()> {
    if fault == Fault::Compact {
        traffic.compact(member).await;
        return Ok(());
    }

    let mut client = MaintenanceClient::new(server.connect_to(member).await?);
    let done = timeout(
        MAINTENANCE_TIMEOUT,
        client.defragment(pb::DefragmentRequest {}),
    )
    .await;
    done.context("no response in time")
        .and_then(|response| Ok(response?))
        .with_context(|| format!("member {member} does not defragment"))?;
    Ok(())
}

/// Fills the log of the other members until they have dropped the entries that `cut_off` needs.
async fn outrun(server: &Server, cut_off: usize) -> Result<()> {
    let kept = if server.name() == Program::KONTIKI {
        KONTIKI_CATCH_UP_ENTRIES
    } else {
        ETCD_CATCH_UP_ENTRIES
    };
    let connection = server.connect_to((cut_off + 1) % server.members()).await?;
    let raft_index = async || -> Result<u64> {
        let mut client = MaintenanceClient::new(connection.clone());
        let status = client.status(pb::StatusRequest {}).await?;
        Ok(status.into_inner().raft_index)
    };
    let fill = async |_| {
        let delete = pb::DeleteRangeRequest {
            key: FILLER_KEY.into(),
            ..Default::default()
        };
        // One that was forwarded to a leader that is cut off gets no answer.
        let mut client = KvClient::new(connection.clone());
        let deleted = timeout(FILLER_TIMEOUT, client.delete_range(delete)).await;
        if !matches!(deleted, Ok(Ok(_))) {
            sleep(MAINTENANCE_PAUSE).await;
        }
    };

    let goal = raft_index().await? + kept + 3 * SNAPSHOT_COUNT;
    let deadline = Instant::now() + LAG_TIMEOUT;
    while raft_index().await? < goal {
        ensure!(
            Instant::now() < deadline,
            "the majority does not commit {kept} entries while member {cut_off} is cut off"
        );
        futures::future::join_all((0..FILLERS_AT_ONCE).map(&fill)).await;
    }

    sleep(TRUNCATION_TIME).await;
    Ok(())
}
