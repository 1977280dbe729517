//! A store that runs already, and that others use meanwhile.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;

use super::{Ran, command, verify};
use crate::support::store::StoreCluster;
use crate::support::{signal, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const FREEZE: &str = "--fault=kill -STOP $(cat $KONTIKI_LEADER.pid) && touch frozen";
const THAW: &str = "--heal=kill -CONT $(cat $KONTIKI_LEADER.pid) && touch healed";

/// Its directory has a file with the pid of each member.
async fn start(size: usize) -> StoreCluster {
    let mut store = StoreCluster::start(size).await;
    for member in 0..size {
        let pid = store.process(member).pid();
        let file = store.path().join(format!("{}.pid", store.name(member)));
        fs::write(file, pid.to_string()).unwrap();
    }
    store
}

fn run(store: &StoreCluster, flags: &[&str]) -> Ran {
    let endpoints = format!("--endpoints={}", store.endpoints());
    verify(store.path(), &[&[&*endpoints], flags].concat())
}

fn keys(store: &StoreCluster) -> Vec<String> {
    let listed = store
        .etcdctl(&[0])
        .run(&["get", "", "--prefix", "--keys-only"]);
    listed.split_whitespace().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_writes_and_compactions_of_others_are_no_alarm() {
    let store = start(3).await;
    let etcdctl = store.etcdctl(&[0, 1, 2]);
    let has_ended = AtomicBool::new(false);

    let ran = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut earlier = None;
            while !has_ended.load(Ordering::Relaxed) {
                // A member may be frozen.
                let put = etcdctl
                    .output(&["put", "verify/00001", "theirs", "-w=json"])
                    .stdout;
                let put: serde_json::Value = serde_json::from_slice(&put).unwrap_or_default();
                let revision = put["header"]["revision"].as_i64();
                if let Some(revision) = std::mem::replace(&mut earlier, revision) {
                    etcdctl.output(&["compact", &revision.to_string()]);
                }
            }
        });
        let ran = run(
            &store,
            &["--duration=6s", "--workloads=general", FREEZE, THAW],
        );
        has_ended.store(true, Ordering::Relaxed);
        ran
    });

    ran.assert(0, "3 of 3 members; --fault): no violation");
    ran.assert(0, "\npassed\n");
    assert!(store.path().join("healed").exists());
    assert_eq!(keys(&store), ["verify/00001"]);
    etcdctl.refused(&["get", "key", "--rev=1"], "compacted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_verdict_says_what_has_happened() {
    let store = start(1).await;
    let etcdctl = store.etcdctl(&[0]);
    etcdctl.run(&["put", "old", "value"]);

    let calm = run(&store, &["--duration=3s", "--workloads=transactions"]);
    calm.assert(0, "passed, but no fault was injected");
    // Nothing was compacted.
    etcdctl.run(&["get", "old", "--rev=1"]);

    let twice = format!("--endpoints={0},{0}", store.endpoints());
    verify(store.path(), &[&twice]).assert(1, "names the member at");

    let failed = run(
        &store,
        &["--duration=1s", "--fault=exit 7", "--heal=touch healed"],
    );
    failed.assert(1, "--fault failed: exit status: 7");
    assert!(store.path().join("healed").exists());

    let program = crate::support::programs::pinned("etcdctl");
    let lose = format!(
        "--fault={} --endpoints={} del --prefix bench/verify/",
        program.display(),
        store.endpoints()
    );
    run(&store, &["--duration=3s", "--workloads=writes", &lose]).assert(1, "nobody deleted it");

    run(&store, &["--workloads=compactions"]).assert(1, "never compacted");
    assert_eq!(keys(&store), ["old"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_environment_alone_selects_no_cluster() {
    let store = start(1).await;
    let revision = || store.etcdctl(&[0]).json(&["get", "key"])["header"]["revision"].take();
    let before = revision();

    let mut command = command(
        store.path(),
        &["--members=1", "--faults=kill", "--duration=1ms"],
    );
    Ran::of(command.env("ETCDCTL_ENDPOINTS", store.endpoints())).assert(0, "kontiki, seed");
    assert_eq!(revision(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signal_behind_a_closed_pipe_still_heals_and_cleans_up() {
    let store = start(3).await;
    let endpoints = format!("--endpoints={}", store.endpoints());
    let mut child = command(store.path(), &[&endpoints, "--duration=40s", FREEZE, THAW])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    wait_for("the fault", TIMEOUT, || {
        store.path().join("frozen").exists().then_some(())
    });
    drop(child.stdout.take());
    drop(child.stderr.take());
    signal(child.id().cast_signed(), Signal::INT);

    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(store.path().join("healed").exists());
    assert_eq!(keys(&store), [""; 0]);
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_that_does_nothing_is_named() {
    let store = start(1).await;

    let ran = run(
        &store,
        &["--duration=5s", "--workloads=general", "--fault=true"],
    );
    ran.assert(0, "passed, but no fault was seen in 1 of 1 rounds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_ends_up_full_has_not_recovered_and_gets_no_further_round() {
    let store = StoreCluster::start_with(1, &["--quota-backend-bytes=16000000"]).await;
    let etcdctl = crate::support::programs::pinned("etcdctl");
    let fill = format!(
        "--fault=while head -c 750000 /dev/urandom | base64 | {} --endpoints={} put large; do :; done",
        etcdctl.display(),
        store.endpoints()
    );

    let filled = run(
        &store,
        &["--duration=2s", "--clients=1", "--workloads=writes", &fill],
    );
    filled.assert(1, "takes no write after the faults");
    filled.assert(1, "database space exceeded");
    run(&store, &["--duration=2s"]).assert(1, "beyond 80 % of its quota");
}
