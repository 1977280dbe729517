//! What a writer is told when the connection to the leader breaks, or there is no leader.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::outcome::is_not_applied;
use tonic::{Code, Status};

use super::Bug;
use super::cluster::{Cluster, Machine};
use super::faults::both_ways;
use super::stories::{MOMENT, check, finds};
use super::time::{sleep, timeout};

const KEY: &str = "written";
/// The way from a follower to the leader, long enough for a fault to strike in between.
const ONE_WAY: Duration = Duration::from_millis(20);

async fn put(machine: &Machine) -> Result<(), Status> {
    let put = pb::request_op::Request::RequestPut(pb::PutRequest {
        key: KEY.into(),
        ..Default::default()
    });
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(put) }],
        ..Default::default()
    };

    let call = machine.call(async |serving| KvClient::new(serving.routes).txn(txn).await);
    call.unwrap().await.unwrap().map(drop)
}

/// How often the key has been written, once late messages have arrived.
async fn writes(machine: &Machine) -> i64 {
    sleep(2 * MOMENT).await;

    let get = pb::RangeRequest {
        key: KEY.into(),
        ..Default::default()
    };
    let call = machine.call(async |serving| KvClient::new(serving.routes).range(get).await);
    let found = call.unwrap().await.unwrap().unwrap().into_inner();
    found.kvs.first().map_or(0, |kv| kv.version)
}

async fn move_apart(cluster: &Cluster, leader: &Machine, follower: &Machine) {
    let links = both_ways(leader, follower);
    cluster.switch.delay_exactly(&links, ONE_WAY);
    sleep(MOMENT).await;
}

/// Whether 50 writes through `follower` succeed soon and once each, without an election, if `fault`
/// strikes `after` they have left.
async fn survive(
    cluster: &Cluster,
    follower: &Machine,
    after: Duration,
    fault: impl Future<Output = ()>,
) -> bool {
    let term = cluster.term();
    let puts = timeout(MOMENT, join_all((0..50).map(|_| put(follower))));
    let strike = async {
        sleep(after).await;
        fault.await;
    };

    let (answers, ()) = join(puts, strike).await;
    answers.is_ok_and(|answers| answers.iter().all(Result::is_ok))
        && writes(follower).await == 50
        && cluster.term() == term
}

#[test]
fn a_write_that_a_reset_has_dropped_is_sent_again() {
    check(async |cluster, [leader, follower, _]| {
        move_apart(cluster, &leader, &follower).await;
        let reset = async { cluster.switch.reset(&both_ways(&leader, &follower)) };

        survive(cluster, &follower, ONE_WAY / 2, reset).await
    });
}

#[test]
fn a_write_that_the_leader_reads_after_its_recall_is_void() {
    let story = async |cluster: &Cluster, [leader, follower, _]: [Rc<Machine>; 3]| {
        move_apart(cluster, &leader, &follower).await;
        let [outgoing, _] = follower.links();
        let reset = async { cluster.switch.reset_callers(&outgoing, MOMENT) };

        survive(cluster, &follower, ONE_WAY / 2, reset).await
    };
    finds(Bug::RecalledWriteAdmitted, story);
}

#[test]
fn a_write_that_the_leader_has_appended_is_not_sent_again_by_a_lagging_follower() {
    let story = async |cluster: &Cluster, [leader, follower, _]: [Rc<Machine>; 3]| {
        move_apart(cluster, &leader, &follower).await;
        let [outgoing, _] = follower.links();
        let reset_and_lag = async {
            cluster.switch.reset_callers(&outgoing, Duration::ZERO);
            let appends = [(leader.number, follower.number)];
            cluster.switch.filter(&appends, 10 * ONE_WAY).await;
        };

        survive(cluster, &follower, ONE_WAY * 3 / 2, reset_and_lag).await
    };
    finds(Bug::RecallWithoutBarrier, story);
}

#[test]
fn a_write_without_a_leader_has_certainly_failed() {
    check(async |cluster, [leader, follower, _]| {
        let links = follower.links().concat();
        let write = async {
            sleep(5 * MOMENT).await;
            put(&follower).await.unwrap_err()
        };

        let ((), failure) = join(cluster.switch.block(&links, 15 * MOMENT), write).await;

        failure.code() == Code::Unavailable
            && is_not_applied(&failure)
            && writes(&leader).await == 0
    });
}

#[test]
fn the_write_of_a_member_that_hears_no_answer_stays_unknown() {
    check(async |cluster, [leader, follower, _]| {
        let [_, incoming] = follower.links();

        let deafness = cluster.switch.block(&incoming, 10 * MOMENT);
        let ((), answer) = join(deafness, put(&follower)).await;

        let failure = answer.unwrap_err();
        failure.code() == Code::Unavailable
            && !is_not_applied(&failure)
            && writes(&leader).await == 1
    });
}
