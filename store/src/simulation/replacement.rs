//! Checks that no accepted change of members leaves a healthy majority without a quorum.
//!
//! A newcomer catches up slowly. Meanwhile one member is removed, and one dies and stays down. The
//! store may refuse the removal, or put it off. Either way most members are healthy once the
//! newcomer has the log, so the cluster must take writes then.
//!
//! It runs before the random faults. Those all end, and a member that returns would hide the loss.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join3;

use super::clients::no_op;
use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, between, millis, now};
use super::network::Bottleneck;
use super::operator;
use super::plan::{Plan, RECOVERY_MAX};
use super::time::{reach, sleep, timeout};
use super::timeline::{count, fail, note};
use crate::limits::MEMBER_STABLE;

/// Heartbeats and the list of members reach the newcomer, but an entry of [`LARGE_BYTES`] does not.
const MTU: usize = 1300;
const LARGE_BYTES: usize = 3000;
/// Time for the newcomer to start, beyond a LAN's.
const START_ROUND_TRIPS: u32 = 20;
/// Time for the leader to notice a death.
const NOTICE: Duration = Duration::from_secs(2);
/// The newcomer is still behind for this long after the request for the removal.
const CATCH_UP: Duration = Duration::from_secs(2);
pub(super) const NO_QUORUM: &str = "most members are healthy, but the cluster takes no write";

/// Members are counted from the leader, which is 0. The one that is removed may also die.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replacement {
    pub(super) removed: usize,
    pub(super) dead: usize,
    pub(super) death: Death,
}

/// The time of the death, from the request for the removal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Death {
    Before,
    After(Duration),
}

impl Replacement {
    pub(super) fn draw(plan: &Plan) -> Self {
        // The check, the commit of the removal, and the change of Raft's configuration.
        let steps = 8 * (plan.latency + plan.sync_time);
        Self {
            removed: below(plan.members as u64) as usize,
            dead: below(plan.members as u64) as usize,
            death: match below(3) {
                0 => Death::Before,
                1 => Death::After(between(Duration::ZERO, steps)),
                _ => Death::After(millis(1, 1000)),
            },
        }
    }

    /// Ends with as many members as before, all of which run and vote.
    pub(super) async fn check(self, cluster: &Rc<Cluster>) {
        if timeout(3 * RECOVERY_MAX, self.play(cluster)).await.is_err() {
            fail(format!("{self:?} does not end"));
        }
    }

    async fn play(self, cluster: &Rc<Cluster>) {
        operator::await_founders(cluster).await;
        await_write(cluster).await;
        let founders = from_leader(cluster);
        let removed = &founders[self.removed];
        let dead = &founders[self.dead];
        let id = operator::id_of(cluster, removed).await;

        let (new_id, newcomer) = operator::join(cluster, false).await;
        let settled = now() + MEMBER_STABLE + START_ROUND_TRIPS * 2 * cluster.plan.latency;
        let asked = settled + NOTICE;
        let caught_up = asked + CATCH_UP;
        let [_, inbound] = newcomer.links();
        let slow_link = cluster
            .switch
            .narrow(&inbound, Bottleneck::Mtu(MTU), caught_up - now());

        let removal = async {
            reach(asked).await;
            let others = founders.iter().filter(|it| it.number != dead.number);
            let mut calls = others.filter_map(|machine| {
                machine.call(async move |serving| serving.member.remove_member(id).await)
            });
            let answer = calls.next().expect("a founder serves").await;
            note(format_args!("removal of m{}: {answer:?}", removed.number));

            // An operator switches the machine off as soon as the store allows it.
            if matches!(answer, Ok(Ok(()))) {
                operator::retire(removed);
            }
        };

        let outage = async {
            reach(match self.death {
                Death::Before => settled,
                Death::After(delay) => asked + delay,
            })
            .await;
            note(format_args!("m{} dies", dead.number));

            let service = async {
                reach(caught_up).await;
                if timeout(RECOVERY_MAX / 2, await_write(cluster))
                    .await
                    .is_err()
                {
                    fail(NO_QUORUM.to_owned());
                }
            };
            dead.hold(service).await;
        };
        join3(slow_link, removal, outage).await;

        operator::await_vote(cluster, new_id, &newcomer).await;
        operator::remove_by_id(cluster, id, removed).await;
        count("member replaced during an outage");
    }
}

/// The leader first.
pub(super) fn from_leader(cluster: &Cluster) -> Vec<Rc<Machine>> {
    let leader = cluster.leader().map(|leader| leader.number);
    let mut machines = cluster.machines();
    machines.sort_by_key(|machine| Some(machine.number) != leader);
    machines
}

async fn await_write(cluster: &Cluster) {
    loop {
        let write = cluster
            .any()
            .call(async |serving| serving.member.propose(no_op(LARGE_BYTES)).await);
        if let Some(write) = write
            && matches!(write.await, Ok(Ok(_)))
        {
            return;
        }
        sleep(POLL).await;
    }
}
