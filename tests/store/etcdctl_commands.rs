//! etcdctl's composite commands: locks, elections, mirrors and moving the leader.

use std::time::{Duration, Instant};

use crate::support::store::StoreCluster;
use crate::support::{text, wait_for};

const LIMIT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_exclude_each_other_across_members() {
    let cluster = StoreCluster::start(3).await;
    let mut holder = cluster.etcdctl(&[0]).background(&["lock", "mutex"]);
    let key = holder.line();
    assert!(key.starts_with("mutex/"), "{key}");

    let mut waiter = cluster.etcdctl(&[1]).background(&["lock", "mutex"]);
    assert!(waiter.is_silent(), "two clients hold the lock");
    holder.interrupt();
    assert!(waiter.line().starts_with("mutex/"));

    waiter.interrupt();
    let command = cluster
        .etcdctl(&[2])
        .run(&["lock", "mutex", "echo", "held"]);
    assert_eq!(command, "held\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_has_one_leader_and_notifies_observers() {
    let cluster = StoreCluster::start(3).await;
    let mut first = cluster
        .etcdctl(&[0])
        .background(&["elect", "office", "first"]);
    assert!(first.line().starts_with("office/"));
    assert_eq!(first.line(), "first");

    let mut second = cluster
        .etcdctl(&[1])
        .background(&["elect", "office", "second"]);
    let mut observer = cluster
        .etcdctl(&[2])
        .background(&["elect", "--listen", "office"]);
    assert!(observer.line().starts_with("office/"));
    assert_eq!(observer.line(), "first");
    assert!(second.is_silent(), "two leaders are elected");

    first.interrupt();
    second.line();
    assert_eq!(second.line(), "second");

    observer.line();
    assert_eq!(observer.line(), "second");
    second.interrupt();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_replicates_puts_and_deletions() {
    let (source, target) = (StoreCluster::start(1).await, StoreCluster::start(1).await);
    let from = source.etcdctl(&[0]);
    let to = target.etcdctl(&[0]);
    from.run(&["put", "m/before", "1"]);
    let mirror = from.background(&[
        "make-mirror",
        target.client_url(0).strip_prefix("http://").unwrap(),
        "--prefix",
        "m/",
    ]);
    let mirrored = |key: &str, value: &str| {
        wait_for(&format!("{key} to be mirrored"), LIMIT, || {
            (to.run(&["get", key, "--print-value-only"]) == format!("{value}\n")).then_some(())
        });
    };
    mirrored("m/before", "1");
    from.run(&["put", "m/after", "2"]);
    mirrored("m/after", "2");
    from.run(&["del", "m/before"]);
    wait_for("the deletion to be mirrored", LIMIT, || {
        to.run(&["get", "m/before"]).is_empty().then_some(())
    });
    drop(mirror);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_given_member() {
    let cluster = StoreCluster::start(3).await;
    let target = (cluster.leader().await + 1) % 3;
    let members = cluster.etcdctl(&[0]).run(&["member", "list"]);
    let name = format!(" m{target},");
    let id = members
        .lines()
        .find(|line| line.contains(&name))
        .unwrap()
        .split(',')
        .next()
        .unwrap();
    let deadline = Instant::now() + 3 * LIMIT;

    // Repeated, because on a busy machine an election may interfere.
    while cluster.leader().await != target {
        let moved = cluster
            .etcdctl(&[cluster.leader().await])
            .output(&["move-leader", id]);
        assert!(
            moved.status.success() || Instant::now() < deadline,
            "{}",
            text(&moved.stderr)
        );
    }
    let follower = cluster.etcdctl(&[(target + 1) % 3]);
    follower.refused(&["move-leader", id], "no leader endpoint given");
    assert!(
        cluster
            .etcdctl(&[0])
            .run(&["version"])
            .contains("API version: 3.")
    );
}
