//! `kontiki bench` on a cluster that it did not start: it leaves no keys, outlives faults and shows
//! them.

use std::process::Command;
use std::time::Duration;

use kontiki_bench::access::Access;
use kontiki_eventually::eventually;
use serde_json::Value;

use crate::support::dev::TIMEOUT;
use crate::support::store::StoreCluster;
use crate::support::{Etcdctl, KONTIKI, Process, succeed, text, wait_for};

fn keys(endpoints: &str) -> Vec<String> {
    Etcdctl::new(endpoints)
        .run(&["get", "", "--prefix", "--keys-only"])
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

fn bench(endpoints: &str, words: &[&str]) -> Command {
    let mut command = Command::new(KONTIKI);
    command
        .arg("bench")
        .args(words)
        .env("ETCDCTL_ENDPOINTS", endpoints);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_named_loads_run_and_their_keys_go_even_after_a_signal() {
    let cluster = StoreCluster::start(1).await;
    let endpoints = &cluster.endpoints();
    Etcdctl::new(endpoints).run(&["put", "bench/mine", "kept"]);

    let refused = bench(endpoints, &["--vs", endpoints]).output().unwrap();
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("name a load"),
        "{refused:?}"
    );

    let loads = [
        "put:2",
        "watch-latency:2",
        "watch-fan-out:2",
        "watch-resume:1",
        "range-1k",
        "fill:2",
    ];
    succeed(bench(endpoints, &loads).args(["--keys=100", "--duration=500ms", "--warm-up=0s"]));
    assert_eq!(keys(endpoints), ["bench/mine"]);

    let log = tempfile::NamedTempFile::new().unwrap();
    let mut filling = Process::spawn("bench", &mut bench(endpoints, &["fill:1"]), log.path());
    wait_for("the first keys", TIMEOUT, || {
        (keys(endpoints).len() > 1).then_some(())
    });
    assert!(!filling.terminate(TIMEOUT).success());
    assert_eq!(keys(endpoints), ["bench/mine"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watchers_of_a_load_are_gone_during_the_next() {
    let cluster = StoreCluster::start(1).await;
    let endpoints = &cluster.endpoints();
    let log = tempfile::NamedTempFile::new().unwrap();
    let loads = [
        "watch-latency:4",
        "fill:1",
        "--duration=500ms",
        "--warm-up=0s",
    ];
    let mut running = Process::spawn("bench", &mut bench(endpoints, &loads), log.path());

    wait_for("the second load", TIMEOUT, || {
        keys(endpoints)
            .iter()
            .any(|key| key.starts_with("bench/fill/"))
            .then_some(())
    });
    eventually("the watchers to be gone", async || {
        let metrics = Access::default().metrics(endpoints).await.unwrap();
        metrics.contains("\netcd_debugging_mvcc_watcher_total 0\n")
    })
    .await;
    running.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_outlive_their_server_and_the_result_shows_the_outage() {
    let mut cluster = StoreCluster::start(1).await;
    let endpoints = cluster.endpoints();
    let mut command = bench(
        &endpoints,
        &[
            "watch-latency:2",
            "--rate=20",
            "--duration=8s",
            "--warm-up=0s",
            "-ojson",
        ],
    );
    let running = std::thread::spawn(move || command.output().unwrap());

    wait_for("the first put", TIMEOUT, || {
        (!keys(&endpoints).is_empty()).then_some(())
    });
    cluster.kill(0);
    cluster.start_member(0);

    let output = running.join().unwrap();
    assert!(
        !output.status.success() && text(&output.stderr).contains("1 of 1 runs had errors"),
        "{output:?}"
    );
    let run = &serde_json::from_slice::<Value>(&output.stdout).unwrap()["runs"][0];
    assert!(
        run["gap_us"].as_u64() > Some(0) && run["operations"].as_u64() > Some(40),
        "{run:#}"
    );
}

#[test]
fn members_that_are_far_apart_serve_with_default_flags() {
    let round_trip = Duration::from_millis(300);
    let mut command = Command::new(KONTIKI);
    command.args([
        "bench",
        "put:3",
        "get:3",
        "--start",
        "--round-trip=300ms",
        "--duration=3s",
        "-ojson",
    ]);
    let results: Value = serde_json::from_slice(&succeed(&mut command).stdout).unwrap();

    for run in results["runs"].as_array().unwrap() {
        let latency = Duration::from_micros(run["latency_us"]["p50"].as_u64().unwrap());
        assert!(run["errors"] == 0 && latency >= round_trip, "{run:#}");
    }
}
