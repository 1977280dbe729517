//! Recovery from an exceeded quota with unmodified etcdctl (compaction, defragmentation,
//! disarming), and the rest of etcd's Maintenance service.

use std::time::{Duration, Instant};

use crate::support::store::StoreCluster;
use crate::support::text;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::downgrade_request::DowngradeAction;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::Code;
use tonic::transport::Channel;

const FULL: &str = "etcdserver: mvcc: database space exceeded";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_recovers_from_an_exceeded_quota() {
    let quota = (13 * 4096).to_string();
    let mut cluster = StoreCluster::start_with(3, &["--quota-backend-bytes", &quota]).await;
    let all = cluster.etcdctl(&[0, 1, 2]);
    let one = cluster.etcdctl(&[0]);
    let value = "x".repeat(4096);
    let mut puts = 0;
    let error = loop {
        let output = one.output(&["put", &format!("k{puts}"), &value]);
        if !output.status.success() {
            break text(&output.stderr);
        }
        puts += 1;
    };
    assert!(error.contains(FULL), "{error}");
    assert!((8..13).contains(&puts), "{puts} puts succeeded");

    let alarms = all.run(&["alarm", "list"]);
    assert!(
        alarms.starts_with("memberID:") && alarms.contains("alarm:NOSPACE"),
        "{alarms}"
    );

    // The alarm survives a restart and applies to every member.
    cluster.kill(1);
    cluster.start_member(1);
    cluster.await_ready(1).await;
    assert_eq!(cluster.etcdctl(&[1]).run(&["alarm", "list"]), alarms);

    for i in 0..3 {
        let member = cluster.etcdctl(&[i]);
        member.refused(&["put", "small", "v"], FULL);
        member.refused(&["lease", "grant", "60"], FULL);
        assert!(
            member
                .run(&["get", "k0", "--print-value-only"])
                .starts_with("xxx")
        );
        let status = member.run(&["endpoint", "status", "--write-out=json"]);
        assert!(status.contains("alarm:NOSPACE "), "{status}");
        assert!(
            status.contains(&format!("\"dbSizeQuota\":{quota}")) || !status.contains("dbSizeQuota"),
            "{status}"
        );
    }
    assert_eq!(one.run(&["del", "k", "--prefix"]), format!("{puts}\n"));

    let fields = one.run(&["get", "k0", "--write-out=fields"]);
    let revision = fields
        .lines()
        .find_map(|line| line.strip_prefix("\"Revision\" : "))
        .unwrap();
    one.run(&["compaction", revision]);
    let defragmented = all.output(&["defrag"]);
    let output = text(&defragmented.stdout) + &text(&defragmented.stderr);
    assert_eq!(
        output.matches("Finished defragmenting etcd member").count(),
        3,
        "{output}"
    );

    // The alarm stays until it is disarmed.
    one.refused(&["put", "small", "v"], FULL);
    assert!(one.run(&["alarm", "disarm"]).contains("alarm:NOSPACE"));
    assert_eq!(all.run(&["alarm", "list"]), "");

    one.run(&["put", "small", "v"]);
    let hashes = all.run(&["endpoint", "hashkv"]);
    let hashes: Vec<&str> = hashes
        .lines()
        .filter_map(|line| line.split(", ").nth(1))
        .collect();
    assert!(
        hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]),
        "{hashes:?}"
    );

    for i in 0..3 {
        let mut maintenance = MaintenanceClient::new(cluster.channel(i));
        let status = maintenance
            .status(pb::StatusRequest {})
            .await
            .unwrap()
            .into_inner();
        assert!(
            status.db_size < 4096 && status.errors.is_empty(),
            "{status:?}"
        );
        assert_eq!(status.db_size_quota, 13 * 4096);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_requests_match_etcd() {
    let cluster = StoreCluster::start(3).await;
    cluster.etcdctl(&[0]).run(&["put", "k", "v"]);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let mut ids = Vec::new();
    let mut leaders = Vec::new();
    for i in 0..3 {
        // After a linearizable read, a member knows the leader.
        cluster.await_ready(i).await;
        let mut maintenance = MaintenanceClient::new(cluster.channel(i));
        let status = maintenance
            .status(pb::StatusRequest {})
            .await
            .unwrap()
            .into_inner();
        let hash = maintenance
            .hash(pb::HashRequest {})
            .await
            .unwrap()
            .into_inner();
        let hash_kv = maintenance
            .hash_kv(pb::HashKvRequest::default())
            .await
            .unwrap()
            .into_inner();
        let answered: Vec<u64> = [status.header, hash.header, hash_kv.header]
            .map(|h| h.unwrap().member_id)
            .into();
        assert!(
            answered
                .iter()
                .all(|id| *id == answered[0] && !ids.contains(id)),
            "forwarded? {answered:?} {ids:?}"
        );
        ids.push(answered[0]);
        leaders.push(status.leader);
        let defragmented = maintenance
            .defragment(pb::DefragmentRequest {})
            .await
            .unwrap()
            .into_inner();
        assert_eq!(defragmented.header, None);
    }
    assert_eq!(leaders, [ids[leader]; 3]);

    await_equal_hashes(&cluster).await;
    let status = move_leader(cluster.channel(follower), ids[follower])
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::FailedPrecondition, "etcdserver: not leader")
    );

    let status = move_leader(cluster.channel(leader), 99).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee"
        )
    );
    assert_eq!(
        move_leader(cluster.channel(leader), ids[leader])
            .await
            .unwrap()
            .header,
        None
    );
    assert_eq!(
        move_leader(cluster.channel(leader), ids[follower])
            .await
            .unwrap()
            .header,
        None
    );
    assert_eq!(cluster.leader().await, follower);
    downgrade(MaintenanceClient::new(cluster.channel(0))).await;
}

/// Polls, because the hash covers data that members write after startup, such as the cluster
/// version.
async fn await_equal_hashes(cluster: &StoreCluster) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let mut hashes = Vec::new();
        for i in 0..3 {
            let answer = MaintenanceClient::new(cluster.channel(i))
                .hash(pb::HashRequest {})
                .await;
            hashes.push(answer.unwrap().into_inner().hash);
        }
        if hashes.iter().all(|hash| *hash == hashes[0]) {
            return;
        }
        assert!(Instant::now() < deadline, "{hashes:?}");
    }
}

async fn move_leader(
    channel: Channel,
    target_id: u64,
) -> Result<pb::MoveLeaderResponse, tonic::Status> {
    let answer = MaintenanceClient::new(channel)
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await?;
    Ok(answer.into_inner())
}

async fn downgrade(mut maintenance: MaintenanceClient<Channel>) {
    let mut request = async |action: DowngradeAction, version: &str| {
        let downgrade = pb::DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
        let answer = maintenance.downgrade(downgrade).await;
        let info = maintenance
            .status(pb::StatusRequest {})
            .await
            .unwrap()
            .into_inner()
            .downgrade_info
            .unwrap();
        let answer = answer
            .map(|answer| answer.into_inner().version)
            .map_err(|status| status.message().to_owned());
        (answer, info.enabled, info.target_version)
    };
    let error = |text: &str| Err(format!("etcdserver: {text}"));
    assert_eq!(
        request(DowngradeAction::Validate, "x").await.0,
        error("wrong downgrade target version format")
    );
    assert_eq!(
        request(DowngradeAction::Enable, "3.5").await.0,
        error("invalid downgrade target version")
    );
    // Without a downgrade in progress, which etcd 3.7 accepts.
    assert_eq!(
        request(DowngradeAction::Cancel, "").await.0,
        Ok("3.7".to_owned())
    );
    let enabled = request(DowngradeAction::Enable, "3.6").await;
    assert_eq!(enabled, (Ok("3.7".to_owned()), true, "3.6.0".to_owned()));
    let cancelled = request(DowngradeAction::Cancel, "").await;
    assert!(
        cancelled.0.is_ok() && !cancelled.1 && cancelled.2.is_empty(),
        "{cancelled:?}"
    );
}
