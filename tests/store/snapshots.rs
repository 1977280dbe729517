//! Backups and migration from and to etcd: snapshots are exchanged between Debian's etcd, etcdctl
//! and Kontiki.
//!
//! xtask: slow, guard

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::support::programs::tool_folders;
use crate::support::store::{self, StoreCluster, kontiki_store};
use crate::support::{Etcdctl, KONTIKI, succeed, text, wait_for};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const COMPACTED: &str = "required revision has been compacted";

/// All keys with values, versions and revisions at `revision` (0: the latest).
#[track_caller]
fn contents_of(etcdctl: &Etcdctl, revision: i64) -> Value {
    etcdctl.json(&["get", "", "--from-key", &format!("--rev={revision}")])["kvs"].clone()
}

/// The current revision.
#[track_caller]
fn revision_of(etcdctl: &Etcdctl) -> i64 {
    etcdctl.json(&["get", "x"])["header"]["revision"]
        .as_i64()
        .unwrap()
}

/// etcdctl's output for all events from `revision` up to the line `end`.
#[track_caller]
fn history_of(etcdctl: &Etcdctl, revision: i64, end: &str) -> String {
    let mut watch = etcdctl.background(&["watch", "", "--prefix", &format!("--rev={revision}")]);
    watch.until(&format!("\n{end}\n"))
}

/// Leases with their TTL and keys, sorted by ID.
#[track_caller]
fn leases_of(etcdctl: &Etcdctl) -> Vec<(String, i64, Value)> {
    let listed = etcdctl.json(&["lease", "list"])["leases"].clone();
    let ids = listed.as_array().cloned().unwrap_or_default();
    let lease = |lease: &Value| {
        let id = format!("{:x}", lease["id"].as_i64().unwrap());
        let times = etcdctl.json(&["lease", "timetolive", &id, "--keys"]);
        (
            id,
            times["granted-ttl"].as_i64().unwrap(),
            times["keys"].clone(),
        )
    };
    let mut leases: Vec<_> = ids.iter().map(lease).collect();
    leases.sort_by(|a, b| a.0.cmp(&b.0));
    leases
}

#[track_caller]
fn restore_member(cluster: &StoreCluster, i: usize, snapshot: &Path, more: &[&str]) {
    let mut command = Command::new(KONTIKI);
    command.args(["snapshot", "restore"]).arg(snapshot);
    let output = succeed(command.args(cluster.identity_flags(i)).args(more));
    let added = text(&output.stdout).matches("added member").count();
    assert_eq!(added, cluster.len());
}

/// A cluster that has yet to be started.
fn restored(size: usize, snapshot: &Path, more: &[&str]) -> StoreCluster {
    let cluster = StoreCluster::new(size);
    (0..size).for_each(|i| restore_member(&cluster, i, snapshot, more));
    cluster
}

/// Starts `program` for every member, and waits until all respond.
fn start(cluster: &mut StoreCluster, program: fn() -> Command) -> Vec<Etcdctl> {
    (0..cluster.len()).for_each(|i| cluster.start_member_by(i, &mut program()));
    let members: Vec<_> = (0..cluster.len()).map(|i| cluster.etcdctl(&[i])).collect();
    members.iter().for_each(Etcdctl::await_ready);
    members
}

/// Writes several versions of keys, deletions, transactions, large values and leases, and compacts.
/// Returns the revision of the compaction.
fn write_history(etcdctl: &Etcdctl) -> i64 {
    for n in 0..20 {
        etcdctl.run(&["put", &format!("many/{}", n % 7), &format!("value {n}")]);
    }
    etcdctl.run(&["del", "many/3"]);
    let compacted = revision_of(etcdctl);
    etcdctl.run(&["put", "many/3", "again"]);
    let txn = "\nput txn/a 1\nput txn/b 2\nput txn/c 3\ndel many/4\n\n\n";
    etcdctl.input(txn).run(&["txn"]);
    assert_eq!(etcdctl.run(&["get", "txn/c"]), "txn/c\n3\n");
    etcdctl.input(&"x".repeat(1_000_000)).run(&["put", "large"]);
    for (seconds, key) in [("600", "leased/a"), ("7000", "leased/b")] {
        let lease = etcdctl
            .run(&["lease", "grant", seconds])
            .split_whitespace()
            .nth(1)
            .unwrap()
            .to_owned();
        etcdctl.run(&["put", key, "x", &format!("--lease={lease}")]);
    }
    etcdctl.run(&["del", "many/0"]);
    etcdctl.run(&["put", "last", "end"]);
    etcdctl.run(&["compaction", &compacted.to_string(), "--physical"]);
    compacted
}

/// Checks that both have the same history, as visible to clients.
#[track_caller]
fn assert_same(a: &Etcdctl, b: &Etcdctl, compacted: i64) {
    let revision = revision_of(a);
    assert_eq!(revision, revision_of(b));
    for revision in [
        0,
        compacted,
        compacted + 1,
        compacted + 2,
        revision - 3,
        revision - 1,
        revision,
    ] {
        assert_eq!(
            contents_of(a, revision),
            contents_of(b, revision),
            "at revision {revision}"
        );
    }
    for etcdctl in [a, b] {
        etcdctl.refused(
            &["get", "x", &format!("--rev={}", compacted - 1)],
            COMPACTED,
        );
    }
    // From the next revision on: versions of etcd differ in whether a deletion at the compacted one
    // is kept.
    assert_eq!(
        history_of(a, compacted + 1, "end"),
        history_of(b, compacted + 1, "end")
    );
    assert_eq!(leases_of(a), leases_of(b));
}

#[track_caller]
fn assert_members_agree(members: &[Etcdctl]) {
    let hashes: Vec<Value> = members
        .iter()
        .map(|m| m.json(&["endpoint", "hashkv"])[0]["HashKV"].clone())
        .collect();
    let of = |hash: &Value| (hash["hash"].clone(), hash["compact_revision"].clone());
    assert!(
        hashes.iter().all(|hash| of(hash) == of(&hashes[0])),
        "{hashes:?}"
    );
    let answer = members[0].json(&["member", "list"]);
    assert_eq!(
        answer["members"].as_array().unwrap().len(),
        members.len(),
        "{answer}"
    );
}

fn save(etcdctl: &Etcdctl, file: &Path) {
    let output = etcdctl.run(&["snapshot", "save", file.to_str().unwrap()]);
    assert!(
        output.contains(&format!("Snapshot saved at {}", file.display())),
        "{output}"
    );
}

fn kontiki(arguments: &[&str]) -> Output {
    Command::new(KONTIKI)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

#[track_caller]
fn status(file: &Path) -> Value {
    let output = kontiki(&[
        "snapshot",
        "status",
        file.to_str().unwrap(),
        "--output",
        "json",
    ]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The status from etcd's own tool.
#[track_caller]
fn etcd_status(file: &Path) -> Value {
    let status = ["snapshot", "status", file.to_str().unwrap(), "-w", "json"];
    serde_json::from_str(&text(&succeed(offline().args(status)).stdout)).unwrap()
}

/// etcd's tool for snapshot files: etcdutl, or an etcdctl before 3.6, perhaps behind a newer one in
/// `KONTIKI_TOOLS`.
fn offline() -> Command {
    let programs = |name: &'static str| tool_folders().into_iter().map(move |dir| dir.join(name));
    let restores = |program: &PathBuf| {
        let help = Command::new(program)
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "--help"])
            .output();
        help.is_ok_and(|help| text(&help.stdout).contains("restore"))
    };
    let program = programs("etcdutl")
        .chain(programs("etcdctl"))
        .find(restores);
    let mut command =
        Command::new(program.expect("etcdctl is missing: `cargo xtask setup` downloads it"));
    command.env("ETCDCTL_API", "3");
    command
}

#[test]
fn a_snapshot_of_etcd_is_restored_to_three_members() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = StoreCluster::new(1);
    let etcd = start(&mut old, store::etcd).pop().unwrap();
    let compacted = write_history(&etcd);
    let file = dir.path().join("snapshot.db");
    save(&etcd, &file);
    let (ours, theirs) = (status(&file), etcd_status(&file));
    for field in ["hash", "revision", "totalSize"] {
        assert_eq!(ours[field], theirs[field], "{field} of {ours} and {theirs}");
    }

    let mut new = restored(3, &file, &[]);
    let members = start(&mut new, kontiki_store);
    members
        .iter()
        .for_each(|member| assert_same(&etcd, member, compacted));
    assert_members_agree(&members);

    // Revisions continue on every member, also after a restart.
    let revision = revision_of(&etcd);
    members[1].run(&["put", "after", "restore"]);
    members
        .iter()
        .for_each(|member| assert_eq!(revision_of(member), revision + 1));
    (0..3).for_each(|i| new.kill(i));
    let members = start(&mut new, kontiki_store);
    members
        .iter()
        .for_each(|member| assert_eq!(member.run(&["get", "after"]), "after\nrestore\n"));
    assert_members_agree(&members);
}

/// An etcd with a history, its compacted revision, and members that its tool has restored.
fn restored_by_etcd(old: &mut StoreCluster, size: usize) -> (Etcdctl, i64, StoreCluster) {
    let etcd = start(old, store::etcd).pop().unwrap();
    let compacted = write_history(&etcd);
    let file = old.path().join("snapshot.db");
    save(&etcd, &file);

    let new = StoreCluster::new(size);
    for i in 0..size {
        succeed(
            offline()
                .args(["snapshot", "restore"])
                .arg(&file)
                .args(new.identity_flags(i)),
        );
    }
    (etcd, compacted, new)
}

#[test]
fn members_start_on_directories_that_etcd_has_restored() {
    let mut old = StoreCluster::new(1);
    let (etcd, compacted, mut new) = restored_by_etcd(&mut old, 3);

    // Conversions that were interrupted early, and between their two renames.
    std::fs::create_dir_all(new.data_dir(1).join("member.restoring/state")).unwrap();
    let late = new.data_dir(2);
    kontiki_store::restore::etcdutl::convert(&late, None).unwrap();
    std::fs::rename(late.join("member"), late.join("member.restoring")).unwrap();
    std::fs::create_dir(late.join("member.converted")).unwrap();

    let members = start(&mut new, kontiki_store);
    for (i, member) in members.iter().enumerate() {
        assert_same(&etcd, member, compacted);
        assert!(!new.data_dir(i).join("member.converted").exists());
    }
    assert_members_agree(&members);
}

#[test]
fn a_failed_conversion_keeps_the_original() {
    let mut old = StoreCluster::new(1);
    let (etcd, compacted, mut new) = restored_by_etcd(&mut old, 1);
    std::fs::write(new.data_dir(0).join("member.restoring"), "in the way").unwrap();

    new.start_member(0);
    assert!(!new.process(0).exited(TIMEOUT).success());
    assert!(new.logged(0).contains("cannot convert the data directory"));
    new.forget(0);
    assert_same(&etcd, &start(&mut new, store::etcd)[0], compacted);

    // Now that etcd has run on it, the database may lack writes.
    new.kill(0);
    new.start_member(0);
    assert!(!new.process(0).exited(TIMEOUT).success());
    assert!(new.logged(0).contains("was written by etcd"));
}

#[test]
fn the_database_of_a_stopped_etcd_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = StoreCluster::new(1);
    let etcd = start(&mut cluster, store::etcd).pop().unwrap();
    write_history(&etcd);
    let contents = contents_of(&etcd, 0);
    let file = cluster.data_dir(0).join("member/snap/db");
    let new_dir = dir.path().join("new");
    let restore = [
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--data-dir",
        new_dir.to_str().unwrap(),
    ];
    let output = kontiki(&[&restore[..], &["--skip-hash-check"]].concat());
    let error = text(&output.stderr);
    assert!(error.contains("is in use: stop etcd first"), "{error}");
    cluster.process(0).terminate(TIMEOUT);
    cluster.forget(0);

    // etcd's data directory itself is rejected.
    cluster.start_member(0);
    assert!(!cluster.process(0).exited(TIMEOUT).success());
    assert!(cluster.logged(0).contains("kontiki snapshot restore"));

    let output = kontiki(&restore);
    let error = text(&output.stderr);
    assert_eq!(
        error,
        "kontiki: snapshot missing hash but --skip-hash-check=false\n"
    );
    assert!(!new_dir.exists() || std::fs::read_dir(&new_dir).unwrap().next().is_none());
    let mut new = restored(1, &file, &["--skip-hash-check"]);
    let member = start(&mut new, kontiki_store).pop().unwrap();
    assert_eq!(contents_of(&member, 0), contents);
}

#[test]
fn etcd_restores_a_snapshot_of_three_members() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = StoreCluster::new(3);
    let members = start(&mut old, kontiki_store);
    let compacted = write_history(&members[0]);
    members[1].await_ready();
    let file = dir.path().join("snapshot.db");
    save(&members[1], &file);
    assert_eq!(std::fs::metadata(&file).unwrap().len() % 512, 32);
    let (ours, theirs) = (status(&file), etcd_status(&file));
    assert_eq!(ours["version"], "3.7.0");
    for field in ["hash", "revision", "totalSize"] {
        assert_eq!(ours[field], theirs[field], "{field} of {ours} and {theirs}");
    }
    assert_eq!(ours["revision"], revision_of(&members[0]));

    let mut new = StoreCluster::new(1);
    let restore = ["snapshot", "restore", file.to_str().unwrap()];
    succeed(offline().args(restore).args(new.identity_flags(0)));
    let etcd = start(&mut new, store::etcd).pop().unwrap();
    assert_same(&members[0], &etcd, compacted);
    // etcd keeps working with it: writes, compaction, restart.
    etcd.run(&["put", "after", "restore"]);
    etcd.run(&["compaction", &revision_of(&etcd).to_string(), "--physical"]);
    assert!(new.process(0).is_running());
    new.kill(0);
    let etcd = start(&mut new, store::etcd).pop().unwrap();
    assert_eq!(etcd.run(&["get", "after"]), "after\nrestore\n");
}

#[test]
fn a_snapshot_during_writes_is_consistent() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = StoreCluster::new(1);
    let member = start(&mut cluster, kontiki_store).pop().unwrap();

    // Each transaction sets both keys to the same value, so they are equal at every revision.
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let writer = std::thread::spawn({
        let stop = stop.clone();
        let etcdctl = member.clone();
        move || {
            let mut written = 0;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                written += 1;
                let txn = format!("\nput a {written}\nput b {written}\n\n\n");
                etcdctl.input(&txn).run(&["txn"]);
            }
            written
        }
    });
    let mut files: Vec<PathBuf> = Vec::new();
    let mut revisions = Vec::new();
    for n in 0..4 {
        let before = revision_of(&member);
        wait_for("more writes", TIMEOUT, || {
            (revision_of(&member) > before + 3).then_some(())
        });
        let file = dir.path().join(format!("snapshot.{n}"));
        let output = kontiki(&[
            "snapshot",
            "save",
            "--endpoints",
            &cluster.client_url(0),
            file.to_str().unwrap(),
        ]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        let revision = status(&file)["revision"].as_i64().unwrap();
        assert!(revision >= before + 3 && revision <= revision_of(&member));
        revisions.push(revision);
        files.push(file);
    }
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(writer.join().unwrap() > 12);
    assert!(revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");

    let mut new = restored(1, &files[3], &[]);
    let restored = start(&mut new, kontiki_store).pop().unwrap();
    assert_eq!(revision_of(&restored), revisions[3]);
    assert_eq!(
        contents_of(&restored, 0),
        contents_of(&member, revisions[3])
    );
    assert_eq!(
        restored.run(&["get", "a", "--print-value-only"]),
        restored.run(&["get", "b", "--print-value-only"])
    );
}

#[test]
fn watches_of_skipped_revisions_are_rejected_after_a_bumped_restore() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = StoreCluster::new(1);
    let member = start(&mut cluster, kontiki_store).pop().unwrap();
    for n in 0..3 {
        member.run(&["put", &format!("foo{n}"), &format!("value {n}")]);
    }
    member.run(&["del", "foo0"]);
    let (contents, revision) = (contents_of(&member, 0), revision_of(&member));
    let file = dir.path().join("snapshot.db");
    save(&member, &file);
    let refused = kontiki(&[
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--bump-revision",
        "1000",
    ]);
    assert!(
        text(&refused.stderr).contains("--mark-compacted required"),
        "{}",
        text(&refused.stderr)
    );

    let mut new = restored(3, &file, &["--bump-revision", "1000", "--mark-compacted"]);
    let members = start(&mut new, kontiki_store);
    let bumped = revision + 1000;
    for member in &members {
        assert_eq!(revision_of(member), bumped);
        assert_eq!(contents_of(member, 0), contents);
        for start in [1, revision + 1, bumped - 1] {
            member.refused(
                &["watch", "foo", "--prefix", &format!("--rev={start}")],
                COMPACTED,
            );
        }
    }
    assert_members_agree(&members);
    members[0].run(&["put", "foo9", "end"]);
    assert_eq!(history_of(&members[2], bumped + 1, "end"), "PUT\nfoo9");
    // A new snapshot keeps the bumped revision.
    let again = dir.path().join("again.db");
    save(&members[0], &again);
    assert_eq!(status(&again)["revision"], bumped + 1);
}

#[test]
fn damaged_snapshots_and_existing_directories_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = StoreCluster::new(1);
    let member = start(&mut cluster, kontiki_store).pop().unwrap();
    member.run(&["put", "a", "b"]);
    let file = dir.path().join("snapshot.db");
    save(&member, &file);
    let new_dir = dir.path().join("new");
    let restore = |file: &Path| {
        let output = kontiki(&[
            "snapshot",
            "restore",
            file.to_str().unwrap(),
            "--data-dir",
            new_dir.to_str().unwrap(),
        ]);
        (output.status.success(), text(&output.stderr))
    };
    let damaged = dir.path().join("damaged.db");
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, &bytes).unwrap();
    let (_, error) = restore(&damaged);
    let sum = bytes[bytes.len() - 32..]
        .iter()
        .map(u8::to_string)
        .collect::<Vec<_>>()
        .join(" ");
    assert!(
        error.starts_with(&format!("kontiki: expected sha256 [{sum}], got [")),
        "{error}"
    );
    std::fs::write(&damaged, &bytes[..5000]).unwrap();
    assert_eq!(
        restore(&damaged),
        (
            false,
            "kontiki: snapshot missing hash but --skip-hash-check=false\n".to_owned()
        )
    );
    let output = kontiki(&["snapshot", "status", damaged.to_str().unwrap()]);
    let error = text(&output.stderr);
    assert!(
        error.contains("not a bbolt file: truncated: 5000 bytes"),
        "{error}"
    );
    assert!(!new_dir.exists(), "a failed restore leaves nothing behind");

    assert!(restore(&file).0);
    let (done, error) = restore(&file);
    assert!(!done);
    assert_eq!(
        error,
        format!("kontiki: data-dir {new_dir:?} not empty or could not be read\n")
    );
    // The failed attempt left the data intact.
    assert!(new_dir.join("member/state/current").exists());
}

#[test]
fn a_restored_member_does_not_rejoin_its_old_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = StoreCluster::new(3);
    let members = start(&mut cluster, kontiki_store);
    members[0].run(&["put", "a", "b"]);
    let file = dir.path().join("snapshot.db");
    save(&members[0], &file);
    members[0].run(&["put", "a", "later"]);
    let ids = |member: &Etcdctl| {
        let header = member.json(&["endpoint", "status"])[0]["Status"]["header"].clone();
        (
            header["cluster_id"].as_u64().unwrap(),
            header["member_id"].as_u64().unwrap(),
        )
    };
    let old: Vec<_> = members.iter().map(ids).collect();

    // A single member is restored to old data: the others must not accept it as the member it was.
    let restore = |cluster: &mut StoreCluster, i: usize| {
        assert!(!cluster.process(i).terminate(TIMEOUT).success());
        cluster.forget(i);
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        restore_member(cluster, i, &file, &[]);
        cluster.start_member(i);
    };
    restore(&mut cluster, 0);
    let (cluster_id, member_id) = wait_for("the restored member to respond", TIMEOUT, || {
        members[0]
            .succeeds(&["endpoint", "status"])
            .then(|| ids(&members[0]))
    });
    assert!(
        cluster_id != old[0].0 && old.iter().all(|(_, id)| *id != member_id),
        "{cluster_id:x} {member_id:x}"
    );
    members[1].run(&["put", "a", "later still"]);
    assert!((0..3).all(|i| cluster.process(i).is_running()));

    // Once the others are restored from the same file, they form a cluster.
    for i in 1..3 {
        restore(&mut cluster, i);
    }
    for member in &members {
        member.await_ready();
        assert_eq!(member.run(&["get", "a"]), "a\nb\n");
        assert_eq!(ids(member).0, cluster_id);
        assert_ne!(
            member.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].as_u64(),
            None
        );
    }
}
