//! Membership changes under load, with real processes and unmodified etcdctl: a cluster grows,
//! loses its leader, replaces a dead member and shrinks without losing an acknowledged write.
//!
//! xtask: guard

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
pub(super) fn grow(cluster: &mut StoreCluster, etcdctl: &Etcdctl, options: &[&str]) -> usize {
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

// xtask: slow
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

/// A voter and a learner.
struct Pair {
    cluster: StoreCluster,
    voter: Etcdctl,
    learner: usize,
    learner_id: String,
}

impl Pair {
    async fn start() -> Self {
        let mut cluster = StoreCluster::start(1).await;
        let voter = cluster.etcdctl(&[0]);
        voter.run(&["put", "k", "v"]);

        let learner = grow(&mut cluster, &voter, &["--learner"]);
        let learner_id = id_of(&voter, &cluster.peer_url(learner));
        Self {
            cluster,
            voter,
            learner,
            learner_id,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_learner_and_a_taken_peer_url_are_refused() {
    let pair = Pair::start().await;
    let unused = "--peer-urls=http://127.0.0.1:1";
    // It has an additional URL, because member IDs are derived from the URLs and the time in
    // seconds.
    let taken = format!("{unused},{}", pair.cluster.peer_url(pair.learner));

    pair.voter.refused(
        &["member", "add", "x", "--learner", unused],
        "too many learner members",
    );
    pair.voter.refused(
        &["member", "add", "x", &taken],
        "etcdserver: Peer URLs already exists",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_learner_can_be_promoted() {
    let cluster = StoreCluster::start(1).await;
    let etcdctl = cluster.etcdctl(&[0]);
    let voter_id = id_of(&etcdctl, &cluster.peer_url(0));

    etcdctl.refused(
        &["member", "promote", &voter_id],
        "etcdserver: can only promote a learner member",
    );
    etcdctl.refused(
        &["member", "promote", "1234"],
        "etcdserver: member not found",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_only_serializable_reads_and_its_status() {
    let pair = Pair::start().await;
    let learner = pair.cluster.etcdctl(&[pair.learner]);

    wait_for("the learner to have the data", SETTLED, || {
        let read = learner.output(&["get", "k", "--consistency=s", "--print-value-only"]);
        (read.stdout == b"v\n").then_some(())
    });
    let status = learner.run(&["endpoint", "status", "--write-out=fields"]);

    assert!(status.contains("\"IsLearner\" : true"), "{status}");
    for refused in [
        &["put", "k", "w"][..],
        &["get", "k"],
        &["member", "list"],
        &["lease", "list"],
        &["compact", "1"],
    ] {
        learner.refused(refused, "etcdserver: rpc not supported for learner");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_learner_serves_as_a_voter() {
    let Pair {
        cluster,
        voter,
        learner,
        learner_id,
    } = Pair::start().await;

    let lagging = "can only promote a learner member which is in sync with leader";
    let promoted = retry(&voter, &["member", "promote", &learner_id], lagging);
    cluster.await_ready(learner).await;

    assert!(
        promoted.starts_with(&format!("Member {learner_id:>16} promoted in cluster")),
        "{promoted}"
    );
    cluster.etcdctl(&[learner]).run(&["put", "k", "w"]);
    assert_eq!(
        member(&voter, &cluster.peer_url(learner))[1..3],
        ["started", cluster.name(learner)]
    );

    let mut members = ClusterClient::new(cluster.channel(learner));
    let request = pb::MemberListRequest { linearizable: true };
    let list = members.member_list(request).await.unwrap().into_inner();
    assert_eq!(list.header.unwrap().revision, 0, "a list has no revision");
    for member in &list.members {
        assert!(!member.is_learner, "{member:?}");
        assert!(!member.client_ur_ls.is_empty(), "{member:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_url_without_a_scheme_is_refused() {
    let cluster = StoreCluster::start(1).await;
    let mut members = ClusterClient::new(cluster.channel(0));
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec!["127.0.0.1:1".to_owned()],
        is_learner: false,
    };

    let refusal = members.member_add(request).await.unwrap_err();

    assert_eq!(refusal.code(), tonic::Code::InvalidArgument);
    assert_eq!(
        refusal.message(),
        "etcdserver: given member URLs are invalid"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_changes_the_peer_url_of_a_member() {
    let pair = Pair::start().await;
    let elsewhere = "http://127.0.0.1:1";

    let flag = format!("--peer-urls={elsewhere}");
    pair.voter
        .run(&["member", "update", &pair.learner_id, &flag]);

    assert_eq!(id_of(&pair.voter, elsewhere), pair.learner_id);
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
