//! `kontiki bench` runs every load and fault on Kontiki and on a real etcd. The measured values are
//! not checked. The modules plant the conditions that its verdicts have to name.
//!
//! xtask: slow, needs e2fsprogs

mod bottlenecks;
mod comparisons;
mod members;
mod relay;
mod run;
mod safety;
mod sweep;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::bench_report::read_report;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, Process, client, succeed, text, wait_for};
use serde_json::Value;

const SHORT: [&str; 6] = [
    "--keys=500",
    "--duration=300ms",
    "--warm-up=100ms",
    "--pairs=1",
    "--trials=1",
    "--output=json",
];
const LOADS: [&str; 14] = [
    "put:3",
    "txn:3",
    "get:3",
    "get-serializable:3",
    "range-1k:3",
    "lease-grant:3",
    "lease-keep-alive:3",
    "watch-latency:3",
    "watch-fan-out:250",
    "mixed:3",
    "watch-slow:3",
    "watch-resume:3",
    "fill:3",
    "restart",
];

/// These flags are for the members that a benchmark starts. An election that no fault has caused
/// would count as errors of a load.
const STEADY_LEADER: [(&str, &str); 3] = [
    ("ETCD_HEARTBEAT_INTERVAL", "100"),
    ("ETCD_ELECTION_TIMEOUT", "1500"),
    ("ETCD_PRE_VOTE", "true"),
];

fn bench(words: &[&str]) -> Value {
    bench_with(words, &[])
}

fn bench_with(words: &[&str], variables: &[(&str, &str)]) -> Value {
    let output = Command::new(KONTIKI)
        .arg("bench")
        .args(words)
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let complaints = text(&output.stderr);
    let mut results: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{complaints}\n{error}:\n{}", text(&output.stdout)));

    let runs = results["runs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|run| run["error"].is_string());
    let errors = Vec::from_iter(
        runs.map(|run| format!("{} on {}: {}", run["load"], run["server"], run["error"])),
    );
    assert!(
        output.status.success(),
        "{words:?}: {complaints}\n{errors:#?}"
    );

    // Thousands of timestamps would bury the message of a failed assertion.
    for trial in results["failovers"].as_array_mut().into_iter().flatten() {
        trial["acknowledged_at_ms"].take();
    }
    results
}

/// Checks that every run completed operations without errors.
fn assert_complete(results: &Value, servers: usize) {
    let runs = results["runs"].as_array().unwrap();
    assert!(runs.len() >= LOADS.len() * servers, "{} runs", runs.len());
    for run in runs {
        assert!(
            run["operations"].as_u64().unwrap() > 0 && run["errors"] == 0,
            "{run:#}"
        );
        let latency = &run["latency_us"];
        assert!(
            latency["p50"].as_u64() > Some(0) && latency["p50"].as_u64() <= latency["max"].as_u64(),
            "{run:#}"
        );
    }
}

// Its fixed rate of puts is more than a debug cluster sustains beside the floods of other tests.
// xtask: alone
#[test]
fn every_load_runs_on_kontiki_and_etcd() {
    let etcd = client("etcd").display().to_string();
    let dir = tempfile::tempdir().unwrap();
    let (place, report) = (dir.path().display().to_string(), dir.path().join("report"));
    let mut words = vec![
        "--etcd-bin",
        &etcd,
        "--dir",
        &place,
        "--report",
        report.to_str().unwrap(),
    ];
    words.extend(SHORT);
    words.extend(LOADS);
    words.extend(["leader-kill", "leader-term", "leader-stop"]);
    let results = bench_with(&words, &STEADY_LEADER);
    assert_complete(&results, 2);
    assert_eq!(results["optimised"], !cfg!(debug_assertions));
    assert_eq!(results["servers"].as_array().unwrap().len(), 2);
    assert!(results["comparisons"].as_array().unwrap().len() >= LOADS.len());

    for server in results["servers"].as_array().unwrap() {
        assert!(
            server["version"].as_str().unwrap().starts_with("3."),
            "{server}"
        );
        assert!(
            server["command"]
                .as_str()
                .unwrap()
                .contains("--initial-cluster"),
            "{server}"
        );
    }
    let costs = results["runs"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|run| run["load"] != "restart:1");
    costs.for_each(|run| assert!(run["cost"]["cpu_us_per_operation"].is_number(), "{run:#}"));
    for comparison in results["comparisons"].as_array().unwrap() {
        let verdicts = comparison["rows"]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["verdict"].clone());
        assert!(
            verdicts.into_iter().all(|verdict| verdict == "not-shown"),
            "one pair is not significant: {comparison:#}"
        );
    }
    let failovers = results["failovers"].as_array().unwrap();
    assert_eq!(failovers.len(), 6);

    for trial in failovers {
        assert!(trial["acknowledged"].as_u64().unwrap() > 100, "{trial:#}");
        for nothing in ["lost_writes", "lost_events", "doubled_events"] {
            assert_eq!(trial[nothing], 0, "{trial:#}");
        }
    }
    let saved = read_report(&report, "store", "leader-kill/longest-gap");
    assert!(
        saved["servers"][1]["build"]
            .as_str()
            .unwrap()
            .starts_with("etcd 3.")
    );

    let page = std::fs::read_to_string(report.join("index.html")).unwrap();
    assert!(page.matches("<svg").count() >= LOADS.len() + 6 && page.ends_with("</body></html>\n"));
    let left: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(left, ["report"], "the members' directories are removed");
}

#[test]
fn the_kubernetes_benchmarks_run_and_clean_up() {
    let (dir, images) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let image = format!(
        "--image={}",
        crate::support::images::busybox_image(images.path()).display()
    );
    for (words, last) in [
        (
            &["api", "--shrink=500"][..],
            "memory of servers with these ConfigMaps",
        ),
        (
            &["pods", "--shrink=25", &image],
            "start 4 pods on two nodes",
        ),
    ] {
        let printed = text(
            &succeed(
                Command::new(KONTIKI)
                    .env("TMPDIR", dir.path())
                    .arg("bench")
                    .args(words),
            )
            .stdout,
        );
        assert_eq!(
            printed.starts_with("warning: this is an unoptimised build"),
            cfg!(debug_assertions),
            "{printed}"
        );
        assert!(
            printed.lines().last().unwrap().starts_with(last),
            "{printed}"
        );
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

#[test]
fn a_cluster_is_measured_by_its_kubeconfig_and_left_as_it_was() {
    let dev = Dev::start(1, 0);
    let (kubectl, kubeconfig) = (dev.kubectl(), dev.kubeconfig().to_str().unwrap());
    let kinds = "namespaces,nodes,leases,pods,validatingwebhookconfigurations,validatingadmissionpolicies,\
                 validatingadmissionpolicybindings,deviceclasses,resourceslices,resourceclaims";
    let ours = || {
        let all = kubectl.run(&[
            "get",
            kinds,
            "--all-namespaces",
            "--output=custom-columns=:.metadata.name",
        ]);
        all.lines()
            .filter(|name| name.starts_with("kontiki-bench-") || name.starts_with("app-"))
            .count()
    };
    let (pid, common) = (
        dev.ready["servers"][0]["pid"].to_string(),
        ["--kubeconfig", kubeconfig, "--shrink=1000", "-ojson"],
    );
    let sizes = [
        "scale",
        "--nodes=1000,2000",
        "--pods=2000,3000",
        "--watch-per-node",
        "--routing-nodes=1",
        "--pids",
        &pid,
    ];
    let results = bench(&[&sizes[..], &["admission", "growth", "devices"], &common].concat());
    let runs = results["runs"].as_array().unwrap();
    assert!(
        runs.len() == 4 && runs.iter().all(|run| run["errors"] == 0),
        "{results:#}"
    );
    let last = runs[2]["results"].as_array().unwrap().last().unwrap();
    assert_eq!(last["what"], "time per pod against the first size");
    assert_eq!(
        runs[3]["results"][0]["what"],
        "run 2 pods on 1 nodes, with claims"
    );
    assert_eq!(ours(), 0);

    let report = tempfile::tempdir().unwrap();
    let comparing = ["api", "patch", "--vs", kubeconfig, "--pairs=1", "--report"];
    let results = bench(&[&comparing[..], &[report.path().to_str().unwrap()], &common].concat());
    read_report(report.path(), "api", "patch-pods-32-clients/p99");
    let order = Vec::from_iter(
        results["runs"]
            .as_array()
            .unwrap()
            .iter()
            .map(|run| run["server"].clone()),
    );
    assert_eq!(order, ["A", "B"]);
    assert_eq!(results["comparisons"][0]["rows"][0]["measure"], "rate");

    let start = || {
        let mut command = Command::new(KONTIKI);
        command.args([
            "bench",
            "scale",
            "nodes",
            "--nodes=1",
            "--kubeconfig",
            kubeconfig,
        ]);
        let process = Process::spawn("bench", &mut command, &dev.dir.path().join("bench.log"));
        wait_for("a namespace, a node and its Lease", TIMEOUT, || {
            (ours() == 3).then_some(())
        });
        process
    };
    assert!(!start().terminate(TIMEOUT).success());
    assert_eq!(ours(), 0);
    start().kill();
    succeed(Command::new(KONTIKI).args([
        "bench",
        "scale",
        "--clean-up",
        "--kubeconfig",
        kubeconfig,
    ]));
    assert_eq!(ours(), 0);
}

/// One fault at a time: two debug clusters under load starve each other, and elect leaders for no
/// reason.
#[test]
fn partitions_and_disk_stalls_run_on_kontiki_and_etcd() {
    let etcd = client("etcd").display().to_string();
    let fail = |load: &str| {
        let dir = tempfile::tempdir().unwrap();
        let words = [
            load,
            "--etcd-bin",
            &etcd,
            "--dir",
            dir.path().to_str().unwrap(),
        ];
        let results = bench(&[&words[..], &SHORT].concat());
        assert_nothing_left(dir.path());
        let servers = results["servers"].as_array().unwrap();
        assert!(
            servers.len() == 2 && servers.iter().all(|server| server["only_for"].is_string()),
            "{servers:?}"
        );
        results["failovers"].as_array().unwrap().clone()
    };
    let [partitions, stalls] = ["leader-partition", "leader-disk"].map(fail);
    assert_eq!((partitions.len(), stalls.len()), (2, 2));

    for trial in partitions.iter().chain(&stalls) {
        assert!(trial["acknowledged"].as_u64().unwrap() > 100, "{trial:#}");
        for nothing in ["lost_writes", "lost_events", "doubled_events"] {
            assert_eq!(trial[nothing], 0, "{trial:#}");
        }
    }

    // Proof that the faults happened: a partitioned leader is replaced, and etcd's election takes
    // longer than this.
    assert!(
        partitions.iter().all(|trial| trial["new_leader"] == true),
        "{partitions:#?}"
    );

    let etcds = stalls
        .iter()
        .find(|trial| trial["server"] == "etcd")
        .unwrap();
    assert!(etcds["gap_us"].as_u64() > Some(500_000), "{etcds:#}");
}

/// A filesystem left frozen would block its processes and keep its loop device.
#[test]
fn a_benchmark_interrupted_during_a_disk_stall_cleans_up() {
    let (dir, log) = (
        tempfile::tempdir().unwrap(),
        tempfile::NamedTempFile::new().unwrap(),
    );
    let mut command = Command::new(KONTIKI);
    command
        .args(["bench", "leader-disk", "--start", "--dir"])
        .arg(dir.path());
    let mut bench = Process::spawn("bench", &mut command, log.path());
    wait_for(
        "a thread to be blocked on its disk for half a second",
        Duration::from_secs(60),
        || {
            let samples = (0..10).map(|_| {
                std::thread::sleep(Duration::from_millis(50));
                processes(dir.path())
                    .iter()
                    .flat_map(|process| waiting_for_disk(process))
                    .collect::<HashSet<_>>()
            });
            samples
                .reduce(|before, now| &before & &now)
                .filter(|always| !always.is_empty())
        },
    );

    assert_eq!(devices(dir.path()), 3);
    assert!(!bench.terminate(Duration::from_secs(5)).success());
    assert_nothing_left(dir.path());
}

/// The first fault is a partition that lasts until the majority has written and the other member
/// has been read.
// xtask: guard
#[test]
fn verification_passes_unless_reads_are_serializable() {
    let (dir, report) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let verify = |words: &[&str]| {
        let mut command = Command::new(KONTIKI);
        command
            .args([
                "bench",
                "verify",
                "--faults=partition",
                "--duration=1ms",
                "--clients=3",
                "--seed=1",
            ])
            .args(words);
        let output = command
            .arg("--dir")
            .arg(dir.path())
            .arg("--report")
            .arg(report.path())
            .output()
            .unwrap();
        assert_nothing_left(dir.path());
        (
            output.status.success(),
            text(&output.stdout) + &text(&output.stderr),
        )
    };
    let (passed, printed) = verify(&[]);
    assert!(passed && printed.contains("faults: 1,"), "{printed}");
    assert_eq!(
        read_report(report.path(), "verify", "verify/faults")["seed"],
        1
    );

    let (passed, printed) = verify(&["--serializable"]);
    assert!(
        !passed
            && printed.contains("FAILED: linearizability violation")
            && printed.contains("\n  #"),
        "{printed}"
    );

    let page = std::fs::read_to_string(report.path().join("index.html")).unwrap();
    assert!(
        page.contains(">partition</text>") && page.contains("<circle") && page.contains(" -&gt; ")
    );
}

/// Checks for processes, loop devices and files.
pub(crate) fn assert_nothing_left(dir: &Path) {
    wait_for(
        "the members and their devices to be gone",
        Duration::from_secs(5),
        || (processes(dir).is_empty() && devices(dir) == 0).then_some(()),
    );
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
}

/// The members with their data below `dir`, as directories of `/proc`.
fn processes(dir: &Path) -> Vec<PathBuf> {
    let data = dir.join("kontiki-bench-").display().to_string();
    let all = std::fs::read_dir("/proc")
        .unwrap()
        .map(|entry| entry.unwrap().path());
    all.filter(|process| {
        std::fs::read(process.join("cmdline")).is_ok_and(|argv| text(&argv).contains(&data))
    })
    .collect()
}

/// Threads in uninterruptible sleep.
fn waiting_for_disk(process: &Path) -> Vec<PathBuf> {
    let tasks = std::fs::read_dir(process.join("task"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|task| task.path());
    tasks
        .filter(|task| {
            // The state follows the name in parentheses.
            let stat = std::fs::read_to_string(task.join("stat")).unwrap_or_default();
            stat.rsplit(')')
                .next()
                .is_some_and(|rest| rest.trim_start().starts_with('D'))
        })
        .collect()
}

/// Counts loop devices backed by files below `dir`.
fn devices(dir: &Path) -> usize {
    let all = std::fs::read_dir("/sys/block")
        .unwrap()
        .map(|entry| entry.unwrap().path().join("loop/backing_file"));
    all.filter(|file| {
        std::fs::read_to_string(file).is_ok_and(|file| Path::new(file.trim()).starts_with(dir))
    })
    .count()
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_server_is_measured_by_its_endpoints() {
    let cluster = StoreCluster::start(1).await;
    let results = bench(&[
        "put:2",
        "--endpoints",
        &cluster.endpoints(),
        "--duration=200ms",
        "--rate=50",
        "-ojson",
    ]);
    let run = &results["runs"][0];

    // The rate of an open loop does not depend on the server.
    assert!(
        (5..=10).contains(&run["operations"].as_u64().unwrap()),
        "{run:#}"
    );
    assert!(run["cost"].is_null(), "the server's processes are unknown");
}

#[test]
fn endpoints_beside_start_get_a_warning() {
    let results = bench(&[
        "put:1",
        "--start",
        "--endpoints=http://127.0.0.1:1",
        "--duration=200ms",
        "--threshold=put:1/memory>1B",
        "-ojson",
    ]);

    let warnings = results["warnings"].to_string();
    assert!(warnings.contains("--endpoints is ignored"), "{warnings}");
}

#[test]
fn the_overview_blames_the_round_trip_of_distant_members() {
    let results = bench(&[
        "overview",
        "--start",
        "--round-trip=300ms",
        "--runs=1",
        "-ojson",
    ]);

    let bottleneck = &results["bottleneck"];
    assert_eq!(bottleneck["latency"], "round-trip", "{bottleneck:#}");
    assert_eq!(results["runs"].as_array().unwrap().len(), 6);
}

#[test]
fn invalid_loads_and_servers_are_reported() {
    let failure = |words: &[&str]| {
        let output = Command::new(KONTIKI)
            .arg("bench")
            .args(words)
            .output()
            .unwrap();
        assert!(!output.status.success());
        text(&output.stderr)
    };
    assert!(failure(&["nothing"]).contains("unknown load \"nothing\""));

    let refused = failure(&["put:1", "--endpoints", "http://127.0.0.1:1"]);
    assert!(
        refused.starts_with("kontiki: cannot reach http://127.0.0.1:1: "),
        "{refused}"
    );

    let unknown = failure(&["put:1", "--etcd-bin", "/nothing/etcd"]);
    assert!(
        unknown.starts_with("kontiki: cannot start /nothing/etcd: No such file"),
        "{unknown}"
    );

    let foreign = failure(&["leader-kill", "--endpoints", "http://127.0.0.1:1"]);
    assert!(foreign.starts_with("kontiki: "), "{foreign}");
    let shared = failure(&["leader-disk", "--endpoints", "http://127.0.0.1:1"]);
    assert!(
        shared.starts_with("kontiki: leader-disk needs --start or --etcd-bin"),
        "{shared}"
    );

    // Only members that the command starts have this figure.
    let unknowable = failure(&[
        "put:1",
        "--endpoints=http://127.0.0.1:1",
        "--threshold=put:1/cpu<1s",
    ]);
    assert!(
        unknowable.contains("put:1/p99") && !unknowable.contains("put:1/memory"),
        "{unknowable}"
    );

    let list = text(&succeed(Command::new(KONTIKI).args(["bench", "--list"])).stdout);
    assert!(
        list.lines().count() >= LOADS.len() && list.contains("leader-disk"),
        "{list}"
    );
}

#[test]
fn the_benchmark_of_size_checks_the_disk_runs_every_step_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let size = |flags: &str| {
        let mut command = Command::new(KONTIKI);
        command.args(["bench", "size", "--dir"]).arg(dir.path());
        command
            .args(flags.split(' '))
            .envs(STEADY_LEADER)
            .output()
            .unwrap()
    };

    let refused = size("--keys=4000000000 --value-size=65000");
    assert!(text(&refused.stderr).contains("MB are free"), "{refused:?}");

    let report = tempfile::tempdir().unwrap();
    let saved = report.path().display();
    let output = size(&format!(
        "--keys=2000 --duration=100ms --rest=100ms --report={saved}"
    ));
    assert!(output.status.success(), "{output:?}");
    read_report(report.path(), "size", "compaction/longest-put");
    for step in ["\ncatch-up ", "\ncompaction ", "\npeak: "] {
        assert!(text(&output.stdout).contains(step), "{output:?}");
    }
    assert_nothing_left(dir.path());
}
