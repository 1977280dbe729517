//! Offers a cluster ten times the writes that a slow link carries, and checks that it commits most
//! of what fits, and serves again once the load has stopped.
//!
//! The values are those of [`no_op`], so they need no place in the history.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::clients::no_op;
use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, between, now};
use super::network::Link;
use super::plan::RECOVERY_MAX;
use super::task::spawn_local;
use super::time::{sleep, timeout};
use super::timeline::{count, note};
use crate::error::StoreError;

/// 2 Mbit/s.
pub(super) const SLOWEST_BYTES_PER_SECOND: u32 = 250_000;
const LOAD_FACTOR: u32 = 10;
const COMMITTED_PERCENT_MIN: u64 = 70;
/// The longest time from the end of the load until a small write succeeds.
const RETURN_MAX: Duration = Duration::from_secs(10);
/// A load lasts for this long, and for [`VALUES_MIN`] values.
const LENGTH_MIN: Duration = Duration::from_secs(15);
const VALUES_MIN: u32 = 8;
/// Clients give up after this, or after up to four times as long.
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const ATTEMPTS: u32 = 2;

/// Writes for a link of some bandwidth.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) bytes_per_second: u32,
    pub(super) value_bytes: usize,
    /// How often each value crosses the link.
    pub(super) copies: u32,
}

impl Load {
    /// Its values are large for the simulator's tiny limits, and still cheap.
    pub(super) fn of_burst() -> Self {
        Self {
            bytes_per_second: SLOWEST_BYTES_PER_SECOND,
            value_bytes: 20_000 << below(5),
            copies: 1,
        }
    }

    /// How long one value occupies the link.
    fn time_per_value(&self) -> Duration {
        self.copies * Duration::from_secs(self.value_bytes as u64) / self.bytes_per_second
    }

    /// Starts writes, whatever has become of the earlier ones. All clients give up at the end.
    pub(super) async fn offer(&self, mut entrance: impl FnMut() -> Rc<Machine>, length: Duration) {
        let end = now() + length;
        let interval = self.time_per_value() / LOAD_FACTOR;
        while now() < end {
            spawn_local(insist(entrance(), self.value_bytes, end));
            sleep(between(Duration::ZERO, 2 * interval)).await;
        }
    }
}

/// A client that gives up on a write after a while, and repeats one that has failed.
async fn insist(machine: Rc<Machine>, value_bytes: usize, end: Duration) {
    for _ in 0..ATTEMPTS {
        let limit = between(CLIENT_TIMEOUT_MIN, 4 * CLIENT_TIMEOUT_MIN);
        match write(&machine, value_bytes, limit.min(end.saturating_sub(now()))).await {
            Ok(()) => return,
            Err(StoreError::TooManyRequests) => count("writes refused for overload"),
            Err(_) => {}
        }

        sleep(between(POLL, CLIENT_TIMEOUT_MIN)).await;
        if now() >= end {
            return;
        }
    }
}

/// Cancels the call after `limit`, as a client does.
pub(super) async fn write(
    machine: &Machine,
    value_bytes: usize,
    limit: Duration,
) -> Result<(), StoreError> {
    let call = machine.call(async move |serving| {
        let proposed = timeout(limit, serving.member.propose(no_op(value_bytes))).await;
        proposed.unwrap_or(Err(StoreError::Timeout)).map(drop)
    });

    let call = call.ok_or(StoreError::Stopped)?;
    call.await.unwrap_or(Err(StoreError::Stopped))
}

/// Where the slow link is, and where the clients write.
#[derive(Clone, Copy, Debug)]
pub(super) enum Narrow {
    /// What the leader sends. Clients write there.
    FromLeader,
    /// The same, but clients write on all members.
    FromLeaderForAll,
    /// What the leader receives. Clients write on the followers.
    ToLeader,
    /// What a follower sends. Clients write there.
    FromFollower,
    /// What all followers receive. Clients write on the leader.
    ToFollowers,
}

pub(super) const NARROWS: [Narrow; 5] = [
    Narrow::FromLeader,
    Narrow::FromLeaderForAll,
    Narrow::ToLeader,
    Narrow::FromFollower,
    Narrow::ToFollowers,
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Overload {
    pub(super) narrow: Narrow,
    pub(super) bytes_per_second: u32,
    pub(super) value_bytes: usize,
}

impl Overload {
    pub(super) fn draw(cluster: &Cluster) -> Self {
        // More followers need more bandwidth, or one value alone would outlast `RETURN_MAX`.
        let followers = cluster.machines().len() as u32 - 1;
        Self {
            narrow: NARROWS[below(NARROWS.len() as u64) as usize],
            bytes_per_second: (SLOWEST_BYTES_PER_SECOND * followers / 2) << below(2),
            value_bytes: [4_000, 30_000, 200_000, 1_000_000][below(4) as usize],
        }
    }

    pub(super) async fn check(self, cluster: &Cluster) -> Result<(), String> {
        note(format_args!("{self:?}"));
        let leader = cluster.leader().ok_or("there is no leader")?;
        let (links, copies, entrances) = self.layout(cluster, leader);
        let load = Load {
            bytes_per_second: self.bytes_per_second,
            value_bytes: self.value_bytes,
            copies,
        };

        let trial = async {
            let length = LENGTH_MIN.max(VALUES_MIN * load.time_per_value());
            let turn = Cell::new(0);
            let entrance = || entrances[turn.replace(turn.get() + 1) % entrances.len()].clone();

            let before = commit_index(cluster);
            load.offer(entrance, length).await;
            let committed = commit_index(cluster) - before;

            let fitting = length.div_duration_f64(load.time_per_value()) as u64;
            note(format_args!("{committed} of {fitting} values committed"));
            if 100 * committed < COMMITTED_PERCENT_MIN * fitting {
                return Err(format!("{committed} values commit, but {fitting} fit"));
            }

            timeout(RETURN_MAX, await_small_write(&entrances[0]))
                .await
                .map_err(|_| format!("no write succeeds within {RETURN_MAX:?} after the load"))
        };
        cluster
            .switch
            .share(&links, self.bytes_per_second, trial)
            .await
    }

    /// The slow links, how often a value crosses them, and the machines on which clients write.
    fn layout(self, cluster: &Cluster, leader: Rc<Machine>) -> (Vec<Link>, u32, Vec<Rc<Machine>>) {
        let mut followers = cluster.machines();
        followers.retain(|machine| machine.number != leader.number);
        let copies = followers.len() as u32;
        let [from_leader, to_leader] = leader.links();

        match self.narrow {
            Narrow::FromLeader => (from_leader, copies, vec![leader]),
            Narrow::FromLeaderForAll => (from_leader, copies, cluster.machines()),
            Narrow::ToLeader => (to_leader, 1, followers),
            Narrow::FromFollower => {
                followers.truncate(1);
                let [from_follower, _] = followers[0].links();
                (from_follower, 1, followers)
            }
            Narrow::ToFollowers => {
                let to_each = followers.iter().flat_map(|it| it.links()[1].clone());
                (to_each.collect(), copies, vec![leader])
            }
        }
    }
}

/// The highest that any member knows.
pub(super) fn commit_index(cluster: &Cluster) -> u64 {
    let machines = cluster.machines();
    let known = machines.iter().filter_map(|machine| machine.status());
    known.map(|status| status.committed.0).max().unwrap_or(0)
}

pub(super) async fn await_small_write(machine: &Machine) {
    while write(machine, 1, RECOVERY_MAX).await.is_err() {
        sleep(POLL).await;
    }
}
