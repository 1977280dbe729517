//! What every benchmark ends with: its report, a baseline and thresholds.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, text};

/// Checks what the reports of all benchmarks have in common, and returns the JSON.
#[track_caller]
pub fn read_report(dir: &Path, benchmark: &str, figure: &str) -> Value {
    let results: Value =
        serde_json::from_slice(&std::fs::read(dir.join("results.json")).unwrap()).unwrap();
    let page = std::fs::read_to_string(dir.join("index.html")).unwrap();
    let field = |pointer: &str| results.pointer(pointer).and_then(Value::as_str).unwrap();

    assert_eq!(field("/benchmark"), benchmark);
    assert!(field("/command").starts_with("kontiki bench "));
    assert!(field("/program").starts_with(env!("CARGO_PKG_VERSION")));
    let build = format!("Kontiki {}", field("/program"));
    assert!(
        field("/servers/0/build").starts_with(&build),
        "{}",
        results["servers"]
    );

    for shown in [
        &build,
        field("/machine/kernel"),
        field("/started"),
        "kontiki bench ",
    ] {
        assert!(page.contains(shown), "{shown}");
    }

    let figures = results["figures"].as_array().unwrap();
    let names: Vec<_> = figures.iter().map(|it| &it["name"]).collect();
    assert!(names.contains(&&figure.into()), "{names:?}");
    results
}

fn bench(endpoints: &str, words: &[&str]) -> Output {
    let mut command = Command::new(KONTIKI);
    command
        .args(["bench", "--duration=500ms", "--warm-up=0s"])
        .args(words);
    command
        .env("ETCDCTL_ENDPOINTS", endpoints)
        .output()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_run_is_the_baseline_of_the_next_and_thresholds_decide_the_exit_code() {
    let cluster = StoreCluster::start(1).await;
    let endpoints = &cluster.endpoints();
    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().to_str().unwrap();

    let kept = bench(
        endpoints,
        &["put:1", "--report", saved, "--threshold=*/p99<100s"],
    );
    assert!(kept.status.success(), "{kept:?}");
    let results = read_report(dir.path(), "store", "put:1/p99");
    assert_eq!(results["passed"], true);
    assert_eq!(results["thresholds"][0]["passed"], true);

    let missed = bench(
        endpoints,
        &[
            "put:1",
            "--baseline",
            saved,
            "--threshold=put:1/rate>1000000*baseline",
        ],
    );
    assert_eq!(missed.status.code(), Some(3), "{missed:?}");
    let printed = text(&missed.stdout);
    for expected in [
        "Against the baseline",
        "\n  put:1/p50 ",
        "MISSED  put:1/rate>",
    ] {
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
fn a_mistake_in_a_threshold_or_a_baseline_is_refused_before_the_run() {
    for (flag, expected) in [
        (
            "--threshold=put:1/p98<1ms",
            "no such figure, only [put:1/rate, ",
        ),
        ("--threshold=put:1/p99<5", "needs a unit"),
        ("--threshold=put:1/p99<2*baseline", "needs --baseline"),
        ("--threshold=put:1/p99", "write FIGURE<LIMIT"),
        (
            "--baseline=/nothing",
            "cannot use the baseline /nothing: No such file",
        ),
    ] {
        let output = bench("http://127.0.0.1:1", &["put:1", flag]);
        assert!(
            !output.status.success() && text(&output.stderr).contains(expected),
            "{output:?}"
        );
    }
}
