//! A member that has lost its log starts with the same flags, and so with the same ids. It must not
//! take part.
//!
//! xtask: slow, guard

use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;

use crate::support::store::StoreCluster;

const TIMEOUT: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_exits_with(cluster: &mut StoreCluster, member: usize, reason: &str) {
    assert_eq!(cluster.process(member).exited(TIMEOUT).code(), Some(1));
    cluster.forget(member);

    let log = cluster.logged(member);
    assert!(log.contains(reason), "{log}");
    std::fs::remove_file(cluster.log(member)).unwrap();
}

/// Waits until the others know that the first member has run.
async fn await_publication(cluster: &StoreCluster) {
    let request = pb::MemberListRequest { linearizable: true };
    let is_published = async |member| {
        let listed = ClusterClient::new(cluster.channel(member))
            .member_list(request)
            .await;
        listed.is_ok_and(|listed| {
            listed
                .into_inner()
                .members
                .iter()
                .all(|one| !one.name.is_empty())
        })
    };

    for member in 0..cluster.len() {
        let published = async {
            while !is_published(member).await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, published).await.unwrap();
    }
}

#[tokio::test]
async fn a_member_that_starts_while_nobody_can_be_asked_is_found_out_later() {
    let mut cluster = StoreCluster::start(3).await;
    await_publication(&cluster).await;
    (0..3).for_each(|member| cluster.kill(member));

    // It keeps its key, so the handshake admits it, as it does a member with a certificate.
    let dir = cluster.data_dir(0).join("member");
    std::fs::remove_dir_all(dir.join("log")).unwrap();
    std::fs::remove_dir_all(dir.join("state")).unwrap();
    std::fs::remove_file(dir.join("members")).ok();
    cluster.start_member(0);
    let has_started = || {
        std::fs::read_to_string(cluster.log(0))
            .unwrap()
            .matches("started the member")
            .count()
            > 1
    };
    crate::support::wait_for("the member to start", TIMEOUT, || {
        has_started().then_some(())
    });

    (1..3).for_each(|member| cluster.start_member(member));
    assert_exits_with(&mut cluster, 0, "has already been bootstrapped");
    cluster.await_ready(1).await;
    cluster.start_member(0);
    assert_exits_with(&mut cluster, 0, "has already been bootstrapped");
}

#[tokio::test]
async fn a_founder_is_found_out_by_the_member_that_it_has_added() {
    let mut cluster = StoreCluster::start(1).await;
    let added = cluster.prepare_member();
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(added)],
        is_learner: false,
    };
    ClusterClient::new(cluster.channel(0))
        .member_add(request)
        .await
        .unwrap();
    cluster.set_initial_cluster(
        added,
        &format!("m0={},m1={}", cluster.peer_url(0), cluster.peer_url(added)),
    );
    cluster.start_member(added);
    await_publication(&cluster).await;

    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.start_member(0);
    assert_exits_with(&mut cluster, 0, "other members have the same cluster id");

    cluster.kill(added);
    cluster.start_member(0);
    assert_exits_with(&mut cluster, 0, "other members have the same cluster id");
}
