//! When snapshots are taken, and how their transfer resumes.

use std::rc::Rc;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;

use super::campaign::calm;
use super::cluster::{Cluster, Machine};
use super::network::Bottleneck;
use super::plan::RECOVERY_MAX;
use super::stories::{MOMENT, assert_ends_well, write};
use super::time::{sleep, timeout};
use super::timeline::Timeline;
use super::{Bug, executor, operator, planted, timeline};
use crate::command::Command;

const POLL: Duration = Duration::from_millis(1);

async fn put(machine: &Machine, key: u8) {
    let put = Command::Put(pb::PutRequest {
        key: vec![key].into(),
        value: vec![key; 2000].into(),
        ..Default::default()
    });
    let call = machine.call(async move |serving| serving.member.propose(put).await);
    call.unwrap().await.unwrap().unwrap();
}

async fn hash(machine: &Machine) -> Option<u32> {
    machine
        .call(async |serving| serving.member.reader().hash().unwrap())?
        .await
        .ok()
}

/// The follower is killed halfway, and the state changes before it is back.
async fn interrupt(cluster: Rc<Cluster>) {
    operator::await_founders(&cluster).await;
    sleep(MOMENT).await;
    let leader = cluster.leader().unwrap();
    let machines = cluster.machines();
    let follower = machines
        .iter()
        .find(|it| it.number != leader.number)
        .unwrap();

    follower
        .hold(async {
            for key in 1..30 {
                put(&leader, key).await;
            }
            // The log is purged meanwhile.
            sleep(MOMENT * 4).await;
        })
        .await;

    let received = || {
        let paths = follower.disk.paths();
        paths
            .iter()
            .filter(|path| path.to_str().unwrap().contains("/partial/"))
            .count()
    };
    let halfway = async {
        while received() < 4 {
            sleep(POLL).await;
        }
    };
    let links = [(leader.number, follower.number)];
    let slowed = cluster
        .switch
        .narrow(&links, Bottleneck::BytesPerSecond(300_000), MOMENT * 3);
    let outage = async {
        halfway.await;
        follower
            .hold(async {
                assert!(write(&leader, 1).await);
            })
            .await;
    };
    futures::future::join(slowed, outage).await;

    while hash(follower).await != hash(&leader).await {
        sleep(MOMENT).await;
    }
}

fn run() -> Timeline {
    let mut plan = calm(0);
    plan.tuning.flush_entries = 1;
    plan.tuning.keep_entries = 0;

    let story = async move {
        if timeout(RECOVERY_MAX, interrupt(Cluster::start(plan)))
            .await
            .is_err()
        {
            timeline::fail("the follower does not catch up".to_owned());
        }
    };
    timeline::record(|| executor::run(0, story)).1
}

#[test]
fn an_interrupted_snapshot_resumes_with_the_parts_that_are_unchanged() {
    let timeline = run();
    assert_ends_well(&timeline);
    for message in ["resumed a snapshot", "applied snapshot"] {
        assert_eq!(
            timeline.counts.get(message),
            Some(&1),
            "{}",
            timeline.lines.join("\n")
        );
    }

    assert!(
        planted::with(Some(Bug::KeptChunkTrusted), run)
            .failure
            .is_some()
    );
}

#[test]
fn a_few_large_entries_cause_a_flush_so_that_the_log_can_be_purged() {
    let mut plan = calm(0);
    plan.tuning.flush_entries = u64::MAX;
    plan.tuning.keep_bytes = 16 << 10;

    let story = async move {
        let cluster = Cluster::start(plan);
        operator::await_founders(&cluster).await;
        let machine = cluster.any();
        for key in 1..60 {
            put(&machine, key).await;
        }
        sleep(MOMENT * 3).await;
    };

    let timeline = timeline::record(|| executor::run(0, story)).1;
    assert_ends_well(&timeline);
    assert!(timeline.counts.contains_key("saved snapshot to disk"));
}
