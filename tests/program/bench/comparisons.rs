//! Each verdict of a comparison, with a second server or a baseline, and what puts one in doubt.

use std::process::Command;

use super::relay::delayed;
use super::run::{Run, Running, command, run, run_on};
use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, Process};

/// Runs `put:1` three times, with these delays.
fn three_runs(cluster: &StoreCluster, delays_ms: &[u64], flags: &str) -> Run {
    let url = delayed(&cluster.client_url(0), delays_ms);
    run(&format!("put:1 --duration=900ms --endpoints={url} {flags}"))
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_server_gets_each_verdict() {
    let cluster = StoreCluster::start(1).await;
    let second = delayed(&cluster.client_url(0), &[500]);

    for (delays_ms, verdict, doubt, words) in [
        (&[100][..], "better", None, "better"),
        (&[900], "worse", None, "worse"),
        (&[455, 545, 500], "not-shown", None, "within the noise"),
        (
            &[100, 100, 900],
            "not-shown",
            Some("too-noisy"),
            "too noisy to tell",
        ),
    ] {
        let run =
            three_runs(&cluster, delays_ms, &format!("--pairs=3 --vs={second}")).exited_with(0);

        let p50 = run.entry("/comparisons/0/rows", "measure", "p50");
        assert_eq!(p50["verdict"], verdict, "{}", run.text);
        assert_eq!(p50["doubt"].as_str(), doubt, "{}", run.text);
        run.assert_shown(words);

        // A handful of puts has no p99, however plain the difference is.
        let p99 = run.entry("/comparisons/0/rows", "measure", "p99");
        assert_eq!(p99["doubt"], "too-few-samples");
        run.assert_shown("too few samples to tell");
        assert!(!run.text.contains("servers differ"), "{}", run.text);
    }

    three_runs(&cluster, &[0], &format!("--pairs=2 --vs={second}"))
        .assert_shown("too few pairs to tell");
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_baseline_gets_each_verdict() {
    let cluster = StoreCluster::start(1).await;
    let saved = three_runs(&cluster, &[500], "--runs=3").exited_with(0);
    let flag = format!("--baseline={}", saved.dir.path().display());

    for (delays_ms, verdict, words) in [
        (&[100][..], "better", "better"),
        (&[900], "worse", "worse"),
        (&[500], "within-noise", "within the noise"),
        (&[100, 100, 900], "too-noisy", "too noisy to tell"),
    ] {
        let run = three_runs(&cluster, delays_ms, &flag).exited_with(0);

        let change = |name| &run.entry("/baseline/changes", "name", name)["verdict"];
        assert_eq!(change("put:1/p50"), verdict, "{}", run.text);
        assert_eq!(change("put:1/p99"), "too-few-samples");
        run.assert_shown(words);
        assert!(!run.text.contains(" differ"), "{}", run.text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_settings_and_other_servers_are_named() {
    let one = StoreCluster::start(1).await;
    let three = StoreCluster::start(3).await;
    let saved = run_on(&one, "put:1 --duration=300ms").exited_with(0);

    let baseline = saved.dir.path().display();
    let flags = format!("--baseline={baseline} --vs={} --pairs=1", one.endpoints());
    let run = run_on(
        &three,
        &format!("put:1 --duration=0.3s --rate=20 --value-size=999 {flags}"),
    );

    run.assert_shown(
        "The settings differ: --rate was not set, and is 20; --value-size was 256, and is 999.",
    );
    run.assert_shown(
        "the baseline had 1 member without TLS, and this run has 3 members without TLS",
    );
    run.assert_warned("A has 3 members without TLS, and B has 1 member without TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_percentile_from_too_few_samples_is_marked() {
    let cluster = StoreCluster::start(1).await;

    let run = run_on(
        &cluster,
        "put:8 --rate=50 --duration=2s --threshold=*/p99<100s",
    )
    .exited_with(0);

    let is_marked = |name| &run.entry("/figures", "name", name)["too_few_samples"];
    assert_eq!(is_marked("put:8/p90"), false);
    assert_eq!(is_marked("put:8/p99"), true);
    run.assert_shown("s*");
    run.assert_shown("* From too few samples");
    run.assert_shown(", from too few samples");
}

// xtask: alone
#[test]
fn every_benchmark_says_that_the_machine_was_busy() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // Idle work keeps a core busy, and takes nothing from other tests.
    let spin = |_| {
        let mut command = Command::new("nice");
        command.args(["-n19", "sh", "-c", "while :; do :; done"]);
        Process::spawn("spinner", &mut command, log.path())
    };
    let cores = std::fs::read_to_string("/proc/cpuinfo")
        .unwrap()
        .matches("processor\t")
        .count();
    let _spinners: Vec<Process> = (0..cores).map(spin).collect();

    let mut size = Command::new(KONTIKI);
    size.args([
        "bench",
        "size",
        "--keys=2000",
        "--duration=100ms",
        "--rest=100ms",
    ]);
    for mut command in [command("put:1 --start --duration=100ms"), size] {
        Running::start(&mut command)
            .finish()
            .assert_warned("% busy before the run");
    }
}
