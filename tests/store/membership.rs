//! Membership changes under load, with real processes and unmodified etcdctl: a cluster grows,
//! loses its leader, replaces a dead member and shrinks without losing an acknowledged write.

use std::time::Duration;

use crate::support::load::Load;
use crate::support::store::StoreCluster;
use crate::support::{Etcdctl, text, wait_for};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;

const WRITERS: usize = 4;
/// Membership changes are rejected until all members have been connected for five seconds.
const SETTLED: Duration = Duration::from_secs(40);
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// Retries a command while it fails with `transient`. Any other error fails the test.
#[track_caller]
fn retry(etcdctl: &Etcdctl, arguments: &[&str], transient: &str) -> String {
    wait_for(&format!("etcdctl {arguments:?}"), SETTLED, || {
        let output = etcdctl.output(arguments);
        if output.status.success() {
            return Some(text(&output.stdout));
        }
        assert!(text(&output.stderr).contains(transient), "{output:?}");
        None
    })
}

/// `id, status, name, peer URLs, client URLs, is learner` of the member with this peer URL.
fn member(etcdctl: &Etcdctl, peer_url: &str) -> Vec<String> {
    let list = etcdctl.run(&["member", "list"]);
    let mut members = list
        .lines()
        .map(|line| Vec::from_iter(line.split(", ").map(str::to_owned)));

    // The whole field, since a URL with port 1 is a prefix of one with port 14421.
    let member = members.find(|fields| fields[3] == peer_url);
    member.unwrap_or_else(|| panic!("{peer_url} is not in\n{list}"))
}

fn id_of(etcdctl: &Etcdctl, peer_url: &str) -> String {
    member(etcdctl, peer_url).remove(0)
}

/// `ETCD_INITIAL_CLUSTER` from the output of `etcdctl member add`.
fn initial_cluster(added: &str) -> String {
    let line = added
        .lines()
        .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    line.unwrap_or_else(|| panic!("no initial cluster in\n{added}"))
        .trim_matches('"')
        .to_owned()
}

/// Adds a member through `etcdctl`, starts it, and returns its index.
fn grow(cluster: &mut StoreCluster, etcdctl: &Etcdctl, options: &[&str]) -> usize {
    let new = cluster.prepare_member();
    let (name, url) = (
        cluster.name(new).to_owned(),
        format!("--peer-urls={}", cluster.peer_url(new)),
    );
    let added = retry(
        etcdctl,
        &[&["member", "add", &name, &url], options].concat(),
        UNHEALTHY,
    );
    let listed = member(etcdctl, &cluster.peer_url(new));
    assert_eq!((listed[1].as_str(), listed[2].as_str()), ("unstarted", ""));
    assert_eq!(listed[5], if options.is_empty() { "false" } else { "true" });
    cluster.set_initial_cluster(new, &initial_cluster(&added));
    cluster.start_member(new);
    new
}

fn exits_after_removal(cluster: &mut StoreCluster, member: usize) {
    let status = cluster.process(member).exited(Duration::from_secs(20));
    assert!(status.success(), "it exited with {status}");
    cluster.forget(member);
    let log = cluster.logged(member);
    assert!(
        log.contains("the member has been permanently removed from the cluster"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_during_membership_changes() {
    let mut cluster = StoreCluster::start(1).await;
    let load = Load::start(WRITERS, cluster.channels()).await;
    load.await_progress(100).await;
    for _ in 0..2 {
        let etcdctl = cluster.etcdctl(&[0]);
        let new = grow(&mut cluster, &etcdctl, &[]);
        load.await_progress(100).await;
        cluster.await_ready(new).await;
        load.add(cluster.channel(new));
    }
    load.await_progress(200).await;
    println!("grown to three");

    // The leader dies during a change, and is restarted.
    let leader = cluster.leader().await;
    let survivors: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    let etcdctl = cluster.etcdctl(&survivors);
    let fourth = grow(&mut cluster, &etcdctl, &[]);
    cluster.kill(leader);
    load.await_progress(200).await;
    cluster.await_ready(fourth).await;
    load.add(cluster.channel(fourth));
    cluster.start_member(leader);
    cluster.await_ready(leader).await;
    println!("the leader died while a fourth joined");

    // A follower dies permanently and is replaced.
    let leader = cluster.leader().await;
    let dead = (0..4).find(|i| *i != leader).unwrap();
    cluster.kill(dead);
    let rest: Vec<usize> = (0..4).filter(|i| *i != dead).collect();
    let etcdctl = cluster.etcdctl(&rest);
    let id = id_of(&etcdctl, &cluster.peer_url(dead));
    let removed = retry(&etcdctl, &["member", "remove", &id], UNHEALTHY);
    assert!(
        removed.starts_with(&format!("Member {id:>16} removed from cluster")),
        "{removed}"
    );
    etcdctl.refused(&["member", "remove", &id], "etcdserver: member not found");
    let replacement = grow(&mut cluster, &etcdctl, &[]);
    cluster.await_ready(replacement).await;
    load.add(cluster.channel(replacement));
    load.await_progress(200).await;
    // The dead member, started again, learns of its removal.
    cluster.start_member(dead);
    exits_after_removal(&mut cluster, dead);
    println!("a dead member was replaced");

    // Remove the leader until one member is left.
    let mut left: Vec<usize> = (0..5).filter(|i| *i != dead).collect();
    while left.len() > 1 {
        let leader = cluster.leader().await;
        let id = id_of(&cluster.etcdctl(&left), &cluster.peer_url(leader));
        let through = *left.iter().find(|i| **i != leader).unwrap();
        retry(
            &cluster.etcdctl(&[through]),
            &["member", "remove", &id],
            UNHEALTHY,
        );
        exits_after_removal(&mut cluster, leader);
        left.retain(|i| *i != leader);
        load.await_progress(50).await;
        println!("{} left", left.len());
        if left.len() == 3 {
            cluster.assert_same_hash().await;
        }
    }
    let last = cluster.etcdctl(&left);
    let id = id_of(&last, &cluster.peer_url(left[0]));
    last.refused(
        &["member", "remove", &id],
        "re-configuration failed due to not enough started members",
    );
    let writes = load.stop().await;
    writes
        .assert_nothing_lost(vec![cluster.channel(left[0])])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_rejects_most_requests_until_promoted() {
    let mut cluster = StoreCluster::start(1).await;
    let first = cluster.etcdctl(&[0]);
    first.run(&["put", "k", "v"]);
    let learner = grow(&mut cluster, &first, &["--learner"]);
    let url = cluster.peer_url(learner);
    let id = id_of(&first, &url);
    first.refused(
        &[
            "member",
            "add",
            "x",
            "--learner",
            "--peer-urls=http://127.0.0.1:1",
        ],
        "too many learner members",
    );
    // With an additional URL: member IDs are derived from the URLs and the time in seconds.
    let taken = format!("--peer-urls=http://127.0.0.1:1,{url}");
    first.refused(
        &["member", "add", "x", &taken],
        "etcdserver: Peer URLs already exists",
    );
    let own = id_of(&first, &cluster.peer_url(0));
    first.refused(
        &["member", "promote", &own],
        "etcdserver: can only promote a learner member",
    );
    first.refused(
        &["member", "promote", "1234"],
        "etcdserver: member not found",
    );

    let there = cluster.etcdctl(&[learner]);
    wait_for("the learner to have the data", SETTLED, || {
        let read = there.output(&["get", "k", "--consistency=s", "--print-value-only"]);
        (read.stdout == b"v\n").then_some(())
    });
    for refused in [
        &["put", "k", "w"][..],
        &["get", "k"],
        &["member", "list"],
        &["lease", "list"],
        &["compact", "1"],
    ] {
        there.refused(refused, "etcdserver: rpc not supported for learner");
    }
    let status = there.run(&["endpoint", "status", "--write-out=fields"]);
    assert!(status.contains("\"IsLearner\" : true"), "{status}");

    let lagging = "can only promote a learner member which is in sync with leader";
    let promoted = retry(&first, &["member", "promote", &id], lagging);
    assert!(
        promoted.starts_with(&format!("Member {id:>16} promoted in cluster")),
        "{promoted}"
    );
    cluster.await_ready(learner).await;
    there.run(&["put", "k", "w"]);
    assert_eq!(
        member(&first, &url)[1..3],
        ["started".to_owned(), cluster.name(learner).to_owned()]
    );

    let mut members = ClusterClient::new(cluster.channel(learner));
    let list = members
        .member_list(pb::MemberListRequest { linearizable: true })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        list.header.as_ref().unwrap().revision,
        0,
        "membership changes have no revision"
    );
    assert!(
        list.members
            .iter()
            .all(|member| !member.is_learner && !member.client_ur_ls.is_empty())
    );
    let bad = pb::MemberAddRequest {
        peer_ur_ls: vec!["127.0.0.1:1".to_owned()],
        is_learner: false,
    };
    let bad = members.member_add(bad).await.unwrap_err();
    assert_eq!(
        (bad.code(), bad.message()),
        (
            tonic::Code::InvalidArgument,
            "etcdserver: given member URLs are invalid"
        )
    );

    let elsewhere = "--peer-urls=http://127.0.0.1:1";
    first.run(&["member", "update", &id, elsewhere]);
    assert_eq!(member(&first, "http://127.0.0.1:1")[0], id);
    first.run(&["member", "update", &id, &format!("--peer-urls={url}")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_responses_have_the_member_and_no_revision() {
    let cluster = StoreCluster::start(1).await;
    let mut members = ClusterClient::new(cluster.channel(0));
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
        is_learner: true,
    };
    let added = members.member_add(add).await.unwrap().into_inner();
    let new = added.member.unwrap();
    assert!(
        new.id != 0 && new.name.is_empty() && new.client_ur_ls.is_empty() && new.is_learner,
        "{new:?}"
    );
    assert!(added.members.contains(&new), "{:?}", added.members);
    let peer_ur_ls = vec!["http://127.0.0.1:2".to_owned()];
    let updated = members
        .member_update(pb::MemberUpdateRequest {
            id: new.id,
            peer_ur_ls,
        })
        .await
        .unwrap()
        .into_inner();
    let kept = updated
        .members
        .iter()
        .find(|member| member.id == new.id)
        .unwrap();
    assert!(kept.is_learner, "an update changes only the URLs: {kept:?}");
    let removed = members
        .member_remove(pb::MemberRemoveRequest { id: new.id })
        .await
        .unwrap()
        .into_inner();
    for header in [added.header, updated.header, removed.header] {
        assert_eq!(
            header.unwrap().revision,
            0,
            "membership changes have no revision"
        );
    }
}
