//! Members that are not scheduled for a while, played with SIGSTOP, cause no needless elections and
//! end no leases.
//!
//! xtask: slow

use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;

use crate::support::store::StoreCluster;

/// Stops `members` during `meanwhile`. They continue in this order.
async fn stall(cluster: &mut StoreCluster, members: &[usize], meanwhile: impl Future<Output = ()>) {
    members
        .iter()
        .for_each(|member| cluster.process(*member).signal(Signal::STOP));
    meanwhile.await;
    members
        .iter()
        .for_each(|member| cluster.process(*member).signal(Signal::CONT));
}

/// The term, once every member serves linearizable reads.
async fn term(cluster: &StoreCluster) -> u64 {
    for member in 0..cluster.len() {
        cluster.await_ready(member).await;
    }
    MaintenanceClient::new(cluster.channel(0))
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner()
        .raft_term
}

// xtask: alone
#[tokio::test]
async fn a_stall_of_the_whole_machine_causes_no_election() {
    let mut cluster = StoreCluster::start(3).await;
    let before = term(&cluster).await;
    let leader = cluster.leader().await;
    for stall_ms in [1500, 400, 700] {
        let leader_last = [(leader + 1) % 3, (leader + 2) % 3, leader];
        stall(
            &mut cluster,
            &leader_last,
            tokio::time::sleep(Duration::from_millis(stall_ms)),
        )
        .await;
        assert_eq!(term(&cluster).await, before, "after {stall_ms} ms");
    }
}

// xtask: alone
#[tokio::test]
async fn timeouts_widen_until_they_outlast_the_leaders_stalls() {
    let mut cluster = StoreCluster::start(3).await;
    let mut elections = Vec::new();
    for _ in 0..6 {
        let (before, leader) = (term(&cluster).await, cluster.leader().await);
        stall(
            &mut cluster,
            &[leader],
            tokio::time::sleep(Duration::from_millis(450)),
        )
        .await;
        elections.push(term(&cluster).await > before);
    }

    assert_eq!(elections[2..], [false; 4], "{elections:?}");
}

// xtask: guard
#[tokio::test]
async fn a_leader_that_stalled_revokes_no_lease_that_its_successor_renewed() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.channel((leader + 1) % 3);
    let mut leases = LeaseClient::new(follower.clone());
    leases
        .lease_grant(pb::LeaseGrantRequest { ttl: 3, id: 7 })
        .await
        .unwrap();
    let put = pb::PutRequest {
        key: "lock".into(),
        lease: 7,
        ..Default::default()
    };
    KvClient::new(follower.clone()).put(put).await.unwrap();
    let mut renew = async || {
        let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
        leases
            .lease_keep_alive(request)
            .await
            .unwrap()
            .into_inner()
            .message()
            .await
            .unwrap()
            .unwrap()
            .ttl
    };
    let beyond_the_ttl = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(500));
        for _ in 0..8 {
            ticks.tick().await;
            assert_eq!(renew().await, 3);
        }
    };
    stall(&mut cluster, &[leader], beyond_the_ttl).await;

    // Whatever the old leader proposed on waking is ahead of this write.
    let put = pb::PutRequest {
        key: "after".into(),
        ..Default::default()
    };
    KvClient::new(cluster.channel(leader))
        .put(put)
        .await
        .unwrap();
    assert_eq!(renew().await, 3);
}
