//! Unmodified etcdctl against every member of a three-member cluster.

use std::time::Duration;

use crate::support::store::StoreCluster;
use crate::support::{Etcdctl, stories, succeed, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_works_against_every_member() {
    let cluster = StoreCluster::start(3).await;
    let on_each_member = |story: fn(&Etcdctl, &str)| {
        for member in 0..cluster.len() {
            story(&cluster.etcdctl(&[member]), &format!("{member}/"));
        }
    };

    stories![
        on_each_member(keys),
        on_each_member(transactions),
        on_each_member(leases),
        on_each_member(watching),
        on_each_member(compaction),
        members_and_endpoints(&cluster.etcdctl(&[0, 1, 2]))
    ];
}

fn keys(etcdctl: &Etcdctl, p: &str) {
    etcdctl.check(&["put", &format!("{p}a"), "one"], "OK\n");
    etcdctl.check(&["put", &format!("{p}b"), "two"], "OK\n");
    etcdctl.check(
        &["put", &format!("{p}a"), "ONE", "--prev-kv"],
        &format!("OK\n{p}a\none\n"),
    );
    etcdctl.check(&["get", &format!("{p}a")], &format!("{p}a\nONE\n"));
    etcdctl.check(&["get", &format!("{p}missing")], "");
    etcdctl.check(
        &["get", p, "--prefix", "--keys-only"],
        &format!("{p}a\n\n{p}b\n\n"),
    );
    etcdctl.check(
        &["get", p, "--prefix", "--order=DESCEND", "--limit=1"],
        &format!("{p}b\ntwo\n"),
    );
    etcdctl.check(
        &[
            "get",
            p,
            "--prefix",
            "--print-value-only",
            "--consistency=s",
        ],
        "ONE\ntwo\n",
    );
    assert!(
        etcdctl
            .run(&["get", p, "--prefix", "--limit=1", "--write-out=fields"])
            .contains("\"Count\" : 2")
    );
    // Since 3.7.
    if etcdctl.run(&["get", "--help"]).contains("--stream") {
        etcdctl.check(
            &["get", p, "--prefix", "--stream"],
            &format!("{p}a\nONE\n{p}b\ntwo\n"),
        );
    }
    etcdctl.check(
        &["del", &format!("{p}b"), "--prev-kv"],
        &format!("1\n{p}b\ntwo\n"),
    );
    etcdctl.check(&["del", &format!("{p}b")], "0\n");
    etcdctl.refused(&["put", "", "x"], "etcdserver: key is not provided");
}

fn transactions(etcdctl: &Etcdctl, p: &str) {
    let input = format!("value(\"{p}a\") = \"ONE\"\n\nput {p}t yes\nget {p}t\n\nput {p}t no\n\n");
    assert_eq!(
        etcdctl.input(&input).run(&["txn"]),
        format!("SUCCESS\n\nOK\n\n{p}t\nyes\n")
    );
    let input = format!("version(\"{p}t\") > \"5\"\n\nput {p}t more\n\ndel {p}t\n\n");
    assert_eq!(etcdctl.input(&input).run(&["txn"]), "FAILURE\n\n1\n");
}

fn leases(etcdctl: &Etcdctl, p: &str) {
    let granted = etcdctl.run(&["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).unwrap().to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(300s)\n"));
    etcdctl.check(
        &["put", &format!("{p}leased"), "x", &format!("--lease={id}")],
        "OK\n",
    );
    let left = etcdctl.run(&["lease", "timetolive", &id, "--keys"]);
    assert!(
        left.contains("granted with TTL(300s)") && left.contains(&format!("{p}leased")),
        "{left}"
    );
    assert!(etcdctl.run(&["lease", "list"]).contains(&id));
    etcdctl.check(
        &["lease", "keep-alive", "--once", &id],
        &format!("lease {id} keepalived with TTL(300)\n"),
    );
    etcdctl.check(&["lease", "revoke", &id], &format!("lease {id} revoked\n"));
    etcdctl.check(&["get", &format!("{p}leased")], "");
    etcdctl.refused(
        &["lease", "revoke", &id],
        "etcdserver: requested lease not found",
    );
    // The shortest possible lease, which expires by itself.
    let short = etcdctl
        .run(&["lease", "grant", "1"])
        .split_whitespace()
        .nth(1)
        .unwrap()
        .to_owned();
    etcdctl.check(
        &[
            "put",
            &format!("{p}short"),
            "x",
            &format!("--lease={short}"),
        ],
        "OK\n",
    );
    crate::support::wait_for("the lease to expire", Duration::from_secs(15), || {
        etcdctl
            .run(&["get", &format!("{p}short")])
            .is_empty()
            .then_some(())
    });
}

fn watching(etcdctl: &Etcdctl, p: &str) {
    let key = format!("{p}watched");
    let revision = revision(&etcdctl.run(&["put", &key, "before", "--write-out=fields"]));
    let mut watch = etcdctl.background(&["watch", &key, &format!("--rev={revision}"), "--prev-kv"]);
    let mut next = |count: usize| -> Vec<String> { (0..count).map(|_| watch.line()).collect() };

    assert_eq!(next(3), ["PUT", &key, "before"]);
    etcdctl.run(&["put", &key, "after"]);
    assert_eq!(next(5), ["PUT", &key, "before", &key, "after"]);
    etcdctl.run(&["del", &key]);
    assert_eq!(next(5), ["DELETE", &key, "after", &key, ""]);
}

/// The header's revision in the output of `--write-out=fields`.
fn revision(fields: &str) -> String {
    fields
        .lines()
        .find_map(|line| line.strip_prefix("\"Revision\" : "))
        .unwrap()
        .to_owned()
}

fn compaction(etcdctl: &Etcdctl, p: &str) {
    let revision = revision(&etcdctl.run(&["put", &format!("{p}c"), "1", "--write-out=fields"]));
    etcdctl.run(&["put", &format!("{p}c"), "2"]);
    etcdctl.check(
        &["compaction", &revision, "--physical"],
        &format!("compacted revision {revision}\n"),
    );
    etcdctl.refused(
        &["compaction", &revision],
        "etcdserver: mvcc: required revision has been compacted",
    );
    etcdctl.refused(
        &["get", &format!("{p}c"), "--rev=1"],
        "etcdserver: mvcc: required revision has been compacted",
    );
    etcdctl.refused(
        &["get", &format!("{p}c"), "--rev=999999999"],
        "etcdserver: mvcc: required revision is a future revision",
    );
}

fn members_and_endpoints(etcdctl: &Etcdctl) {
    let members = etcdctl.run(&["member", "list"]);
    assert_eq!(
        members
            .lines()
            .filter(|line| line.contains(", started, m"))
            .count(),
        3,
        "{members}"
    );
    let status = etcdctl.run(&["endpoint", "status"]);
    assert_eq!(status.lines().count(), 3, "{status}");
    assert_eq!(
        status
            .lines()
            .filter(|line| line.contains(", true, "))
            .count(),
        1,
        "there is one leader: {status}"
    );
    // etcdctl 3.4 prints this on standard error.
    let output = succeed(&mut etcdctl.command(&["endpoint", "health"]));
    let health = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(health.matches("is healthy").count(), 3, "{health}");
    let hashes = etcdctl.run(&["endpoint", "hashkv"]);
    let hashes: Vec<&str> = hashes
        .lines()
        .filter_map(|line| line.split(", ").nth(1))
        .collect();
    assert!(
        hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]),
        "{hashes:?}"
    );
}
