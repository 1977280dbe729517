//! The start of a run whose clients coordinate through leases, locks and elections.
//!
//! Overlapping faults soon end any term. So before them, the leader loses its quorum for longer
//! than a proposal's timeout, and regains it in the same term.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use super::clients::Record;
use super::cluster::{Cluster, Machine};
use super::contenders::{self, Bids};
use super::executor::{below, between, millis, one_in};
use super::stories::MOMENT;
use super::task::spawn_local;
use super::time::sleep;
use super::timeline::{count, fail, note};
use super::{operator, regrants, renewals};

/// Renewals in a burst. Their leases do not exist, which takes a quorum to say too.
const BURST: usize = 200;
const BURST_FIRST_LEASE: i64 = 1 << 50;

pub(super) async fn begin(cluster: &Rc<Cluster>, record: &Record, bids: &Bids) {
    operator::await_founders(cluster).await;
    check_burst(cluster).await;

    renewals::start(cluster, record);
    contenders::start(cluster, bids);
    spawn_local(regrants::run(cluster.clone()));
    sleep(between(3 * MOMENT, 5 * MOMENT)).await;

    lose_quorum(cluster).await;
    // Long enough for a renewal to be contradicted.
    sleep(4 * MOMENT).await;
}

/// The renewals on a stream must share their round trips.
async fn check_burst(cluster: &Cluster) {
    let machine = cluster.any();
    let leases = (BURST_FIRST_LEASE..).take(BURST);
    let spread = renewals::burst(&machine, &Record::default(), leases).await;

    let spread_max = MOMENT + 10 * cluster.plan.latency;
    if let Some(spread) = spread.filter(|spread| *spread > spread_max) {
        fail(format!(
            "m{} answers {BURST} renewals of one stream in {spread:.1?}",
            machine.number
        ));
    }
}

/// Stops so many followers that neither the leader nor anybody else has a quorum.
async fn lose_quorum(cluster: &Cluster) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    let term = cluster.term();

    let mut followers = cluster.machines();
    let stopped = followers.len().div_ceil(2);
    followers.retain(|machine| machine.number != leader.number);
    while followers.len() > stopped {
        followers.swap_remove(below(followers.len() as u64) as usize);
    }

    let length = cluster.plan.timing.request + millis(100, 4000);
    note(format_args!(
        "m{} loses its quorum for {length:.1?}",
        leader.number
    ));
    join_all(followers.iter().map(|follower| stop(follower, length))).await;

    sleep(MOMENT).await;
    if cluster.term() == term {
        count("quorum regained in the same term");
    }
}

async fn stop(follower: &Machine, length: Duration) {
    if one_in(4) {
        return follower.hold(sleep(length)).await;
    }

    // Its heartbeats return before its disk does, so the leader's last entries commit late.
    follower.disk.hang(length + millis(50, 2000));
    let process = follower.process();
    process.pause();
    sleep(length).await;
    process.resume();
}
