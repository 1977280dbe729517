//! Leader failures as clients of the surviving members see them.
//!
//! The quick tier checks their outcome. [`speed`] repeats three of them in the slow tier, with the
//! machine to itself, and bounds their duration.

use std::time::{Duration, Instant};

use crate::support::load::Load;
use crate::support::store::StoreCluster;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use rustix::process::Signal;
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_causes_no_error_and_loses_no_write() {
    kill_leaders().await;
}

/// Kills five leaders in turn, and returns the longest gap between two writes.
async fn kill_leaders() -> Duration {
    let mut cluster = StoreCluster::start(3).await;
    let mut longest = Duration::ZERO;
    for _ in 0..5 {
        let leader = cluster.leader().await;
        let load = Load::start(1, vec![cluster.channel((leader + 1) % 3)]).await;
        load.await_progress(100).await;
        cluster.kill(leader);
        load.await_progress(100).await;
        let writes = load.stop().await;
        let gap = writes.longest_gap();
        println!("leader killed: {gap:?}");
        longest = longest.max(gap);
        assert_eq!(
            writes.errors(),
            0,
            "clients of survivors see a delay, not an error"
        );
        cluster.start_member(leader);
        cluster.await_ready(leader).await;
        writes.assert_nothing_lost(cluster.channels()).await;
    }
    longest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_transfers_leadership_on_sigterm() {
    stop_leader().await;
}

/// Sends SIGTERM to the leader, and returns the longest gap between two writes.
async fn stop_leader() -> Duration {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let load = Load::start(1, vec![cluster.channel((leader + 1) % 3)]).await;
    load.await_progress(100).await;
    let status = cluster.process(leader).terminate(Duration::from_secs(10));
    cluster.forget(leader);
    load.await_progress(100).await;
    let writes = load.stop().await;
    let gap = writes.longest_gap();
    println!("leader stopped: {gap:?}");
    // Like etcd, the member exits with the signal.
    assert_eq!(
        std::os::unix::process::ExitStatusExt::signal(&status),
        Some(15),
        "{status}"
    );
    assert_eq!(writes.errors(), 0);
    // The gap cannot show this: an election may be quicker than one slow fsync.
    let log = cluster.logged(leader);
    assert!(log.contains("transferred leadership"), "{log}");
    gap
}

/// Members stopped with SIGSTOP, which look partitioned to the others.
struct Frozen<'a> {
    cluster: &'a mut StoreCluster,
    members: Vec<usize>,
}

impl<'a> Frozen<'a> {
    fn freeze(cluster: &'a mut StoreCluster, members: Vec<usize>) -> Self {
        members
            .iter()
            .for_each(|i| cluster.process(*i).signal(Signal::STOP));
        Self { cluster, members }
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.members
            .iter()
            .for_each(|i| self.cluster.process(*i).signal(Signal::CONT));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_in_flight_at_a_hung_leader_are_answered_by_its_successor() {
    hang_leader().await;
}

/// Freezes the leader, and returns how long the requests in flight have waited.
async fn hang_leader() -> Duration {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let channel = cluster.channel((leader + 1) % 3);
    let frozen = Frozen::freeze(&mut cluster, vec![leader]);
    // Sent before the failure is detected.
    let start = Instant::now();
    let puts = (0..20).map(|number| {
        let mut client = KvClient::new(channel.clone());
        let put = pb::PutRequest {
            key: format!("k{number}").into(),
            value: "v".into(),
            ..Default::default()
        };
        tokio::spawn(async move { client.put(put).await })
    });
    let reads = (0..5).map(|_| {
        let mut client = KvClient::new(channel.clone());
        tokio::spawn(async move {
            client
                .range(pb::RangeRequest {
                    key: "k0".into(),
                    ..Default::default()
                })
                .await
        })
    });
    let (puts, reads): (Vec<_>, Vec<_>) = (puts.collect(), reads.collect());
    for put in puts {
        put.await.unwrap().unwrap();
    }
    for read in reads {
        read.await.unwrap().unwrap();
    }
    let took = start.elapsed();
    println!("puts and reads in flight got responses after {took:?}");

    let range = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let kvs = KvClient::new(channel)
        .range(range)
        .await
        .unwrap()
        .into_inner()
        .kvs;
    assert!(
        kvs.len() == 20 && kvs.iter().all(|kv| kv.version == 1),
        "each put is applied once: {kvs:?}"
    );
    drop(frozen);
    took
}

fn requires_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_steps_down() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let channel = cluster.channel(leader);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    LeaseClient::new(channel.clone())
        .lease_grant(grant)
        .await
        .unwrap();
    let (requests, waiting) = tokio::sync::mpsc::channel(1);
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    requests.send(create).await.unwrap();
    let requests = requires_leader(tokio_stream::wrappers::ReceiverStream::new(waiting));
    let mut watch = WatchClient::new(channel.clone())
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);

    let others = (0..3).filter(|i| *i != leader).collect();
    let frozen = Frozen::freeze(&mut cluster, others);
    // Must not succeed, even while this member still considers itself the leader.
    let renewal = tokio::spawn(renew(channel.clone()));
    let status = until_leaderless(channel.clone()).await;
    assert_eq!(
        (status.leader, status.errors),
        (0, vec!["etcdserver: no leader".to_owned()])
    );
    let range = pb::RangeRequest {
        key: "k".into(),
        serializable: true,
        ..Default::default()
    };
    let refused = KvClient::new(channel.clone())
        .range(requires_leader(range.clone()))
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::Unavailable, "etcdserver: no leader")
    );
    KvClient::new(channel.clone()).range(range).await.unwrap();
    let ended = watch.message().await.unwrap_err();
    assert_eq!(
        (ended.code(), ended.message()),
        (Code::Unavailable, "etcdserver: no leader")
    );
    let renewed = renewal.await.unwrap();
    assert!(!matches!(renewed, Ok(ttl) if ttl > 0), "{renewed:?}");

    drop(frozen);
    let load = Load::start(1, vec![channel.clone()]).await;
    load.await_progress(10).await;
    load.stop().await;
    assert_eq!(renew(channel).await.unwrap(), 600);
}

/// Renews lease 7, and returns its TTL.
async fn renew(channel: tonic::transport::Channel) -> Result<i64, tonic::Status> {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
    let mut answers = LeaseClient::new(channel)
        .lease_keep_alive(requests)
        .await?
        .into_inner();
    Ok(answers.message().await?.map_or(0, |answer| answer.ttl))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_follower_reports_no_leader() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let channel = cluster.channel(follower);
    let others = (0..3).filter(|i| *i != follower).collect();
    let frozen = Frozen::freeze(&mut cluster, others);
    let status = until_leaderless(channel.clone()).await;
    assert_eq!(status.errors, ["etcdserver: no leader"]);

    drop(frozen);
    cluster.await_ready(follower).await;
    // The thawed members may hold one more election.
    kontiki_eventually::eventually("the follower names a leader", async || {
        let mut maintenance = MaintenanceClient::new(channel.clone());
        let status = maintenance.status(pb::StatusRequest {}).await.unwrap();
        status.into_inner().leader != 0
    })
    .await;
}

async fn until_leaderless(channel: tonic::transport::Channel) -> pb::StatusResponse {
    let deadline = Instant::now() + Duration::from_secs(10);
    let mut maintenance = MaintenanceClient::new(channel);
    loop {
        let status = maintenance
            .status(pb::StatusRequest {})
            .await
            .unwrap()
            .into_inner();
        if status.leader == 0 {
            return status;
        }
        assert!(
            Instant::now() < deadline,
            "it still reports a leader after 10 s: {status:?}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

// xtask: slow, alone
mod speed {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_killed_leader_causes_a_gap_below_one_second() {
        let gap = kill_leaders().await;
        assert!(gap < Duration::from_secs(1), "{gap:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_stopped_leader_causes_a_gap_below_200_ms() {
        // Writeback of what a build or an earlier test has left could stall an fsync for longer
        // than the gap may be.
        rustix::fs::sync();

        let gap = stop_leader().await;
        assert!(gap < Duration::from_millis(200), "{gap:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_hung_leader_delays_requests_by_less_than_four_seconds() {
        let took = hang_leader().await;
        assert!(took < Duration::from_secs(4), "{took:?}");
    }
}
