//! Each fault of `kontiki bench verify` really happens, and each kind of failure is named.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::program::bench::assert_nothing_left;
use crate::support::{KONTIKI, client, text};

struct Verified {
    has_passed: bool,
    results: Value,
    /// What the command has told people.
    printed: String,
}

impl Verified {
    fn anomalies(&self) -> Vec<&str> {
        let all = self.results["anomalies"].as_array().unwrap().iter();
        all.map(|it| it["anomaly"].as_str().unwrap()).collect()
    }
}

/// Without a `--duration` among the words, the run has a single fault.
fn verify(words: &[&str]) -> Verified {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(KONTIKI);
    command.args(["bench", "verify", "--clients=3", "--seed=1", "-ojson"]);
    if !words.iter().any(|word| word.starts_with("--duration")) {
        command.arg("--duration=1ms");
    }

    let output = command
        .args(words)
        .arg("--dir")
        .arg(dir.path())
        .output()
        .unwrap();
    assert_nothing_left(dir.path());
    let printed = text(&output.stderr);
    let results: Value = serde_json::from_slice(&output.stdout).expect(&printed);
    assert_eq!(results["passed"], output.status.success(), "{printed}");
    Verified {
        has_passed: output.status.success(),
        results,
        printed,
    }
}

/// A script that stands in for Kontiki's program, and keeps the log of all members.
struct Wrapper(TempDir);

impl Wrapper {
    /// The script runs `before`, and then the program with `flags` added.
    fn new(before: &str, flags: &str) -> Self {
        let wrapper = Self(tempfile::tempdir().unwrap());
        let script =
            format!("#!/bin/sh\n{before}\nexec '{KONTIKI}' \"$@\" {flags} 2>>\"$0.log\"\n");
        std::fs::write(wrapper.path(), script).unwrap();
        std::fs::set_permissions(wrapper.path(), Permissions::from_mode(0o755)).unwrap();
        wrapper
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("kontiki")
    }

    fn flag(&self) -> String {
        format!("--kontiki-bin={}", self.path().display())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path().with_extension("log")).unwrap()
    }
}

#[track_caller]
fn passes_and_logs(fault: &str, message: &str) {
    let wrapper = Wrapper::new("", "");
    let verified = verify(&[&wrapper.flag(), &format!("--faults={fault}")]);

    assert!(verified.has_passed, "{}", verified.printed);
    assert!(wrapper.log().contains(message), "{}", wrapper.log());
}

#[test]
fn a_member_that_lags_gets_a_snapshot() {
    passes_and_logs("lag", "applied snapshot");
}

#[test]
fn a_member_is_replaced_by_an_empty_one() {
    passes_and_logs("membership", "joining an existing cluster");
}

#[test]
fn a_member_is_defragmented() {
    passes_and_logs("defragment", "finished defragmenting");
}

#[test]
fn the_store_is_compacted() {
    // The workload of this seed compacts nothing by itself.
    passes_and_logs("compact", "finished scheduled compaction");
}

#[test]
fn resets_leave_writes_of_unknown_outcome() {
    let verified = verify(&["--faults=reset", "--duration=5s"]);
    let mut figures = verified.results["figures"].as_array().unwrap().iter();
    let unknown = figures.find(|it| it["name"] == "verify/unknown").unwrap();

    assert!(verified.has_passed, "{}", verified.printed);
    assert!(unknown["value"].as_f64() > Some(0.0), "{unknown}");
}

#[test]
fn the_store_recovers_from_a_slow_link() {
    for fault in ["throttle", "burst"] {
        let verified = verify(&[&format!("--faults={fault}")]);

        assert!(verified.has_passed, "{}", verified.printed);
        assert!(
            verified.printed.contains("faults: 1,"),
            "{}",
            verified.printed
        );
    }
}

#[test]
fn a_store_that_takes_no_write_after_a_burst_fails() {
    // With this seed, each write of the burst exceeds the quota, and nobody disarms the alarm.
    let small = Wrapper::new("", "--quota-backend-bytes=500000");
    let verified = verify(&[&small.flag(), "--faults=burst"]);
    let printed = &verified.printed;

    assert_eq!(verified.anomalies(), ["no-recovery"], "{printed}");
    assert!(printed.contains("after a burst of 24 writes"), "{printed}");
    assert!(printed.contains("the cluster takes no write"), "{printed}");
}

#[test]
fn a_burst_that_the_store_never_sees_does_not_count() {
    let saved = tempfile::tempdir().unwrap();
    let save = format!("--save={}", saved.path().display());
    let choosy = Wrapper::new("", "--max-request-bytes=4096");
    let verified = verify(&[&choosy.flag(), "--faults=burst", &save]);
    let printed = &verified.printed;

    assert_eq!(verified.anomalies(), ["missed-fault"], "{printed}");
    assert!(printed.contains("faults: 0,"), "{printed}");
    super::verify(saved.path(), &["--check=."]).assert(1, "anomaly missed-fault");
}

// xtask: guard
#[test]
fn only_a_power_loss_shows_that_a_store_does_not_sync() {
    let careless = Wrapper::new("", "--unsafe-no-fsync");
    let power_loss = ["--faults=power-loss", "--members=1"];

    let synced = verify(&power_loss);
    assert!(synced.has_passed, "{}", synced.printed);
    let killed = verify(&[&careless.flag(), "--faults=kill", "--members=1"]);
    assert!(killed.has_passed, "{}", killed.printed);

    // The member has lost writes, or cannot even start.
    let lost = verify(&[&careless.flag(), power_loss[0], power_loss[1]]);
    assert!(!lost.has_passed, "{}", lost.printed);
}

#[test]
fn a_member_that_does_not_come_back_fails_its_round_and_the_run_goes_on() {
    // The second start of the first round fails.
    let once =
        r#"echo >>"$0.starts"; [ "$(wc -l <"$0.starts")" != 2 ] || { echo no disk; exit 1; }"#;
    let wrapper = Wrapper::new(once, "");
    let verified = verify(&[
        &wrapper.flag(),
        "--faults=kill",
        "--members=1",
        "--duration=18s",
    ]);
    let printed = &verified.printed;

    assert!(!verified.has_passed, "{printed}");
    assert_eq!(verified.anomalies(), ["no-recovery"]);
    assert!(printed.contains("no disk"), "{printed}");
    assert!(printed.contains("in 1 of 2 rounds"), "{printed}");
    assert!(printed.contains("not injected: pause, "), "{printed}");
}

/// `cargo xtask calibrate` tries more bugs, and the releases with their fixes.
#[test]
fn an_old_etcd_shows_several_of_its_bugs_in_one_round() {
    let etcd = format!("--etcd-bin={}", client("etcd").display());
    let verified = verify(&[&etcd, "--etcd-only", "--faults=lag", "--workloads=writes"]);

    for known in ["early-progress", "backward-progress", "repeated-events"] {
        assert!(
            verified.anomalies().contains(&known),
            "{}",
            verified.printed
        );
    }
}

#[test]
fn a_fault_that_needs_peers_is_refused_for_a_single_member() {
    let words = ["bench", "verify", "--members=1", "--faults=kill,partition"];
    let output = Command::new(KONTIKI).args(words).output().unwrap();

    assert!(!output.status.success());
    assert!(
        text(&output.stderr).contains("partition needs 3 members"),
        "{output:?}"
    );
}
