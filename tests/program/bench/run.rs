//! Runs `kontiki bench`, and keeps all that it has said: its text, its JSON and its page.

use std::fs;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::dev::TIMEOUT;
use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, Process, wait_for};

/// A run that is under way.
pub struct Running {
    pub process: Process,
    dir: TempDir,
}

pub struct Run {
    pub code: Option<i32>,
    /// Standard output and standard error.
    pub text: String,
    /// `Null` if the run has ended before its report.
    pub json: Value,
    pub page: String,
    /// The directory of its `--report`.
    pub dir: TempDir,
}

/// The words of `line` are separated by spaces. No run warms up.
pub fn command(line: &str) -> Command {
    let mut command = Command::new(KONTIKI);
    command
        .arg("bench")
        .args(line.split_whitespace())
        .arg("--warm-up=0s");
    command
}

pub fn run(line: &str) -> Run {
    Running::start(&mut command(line)).finish()
}

/// Runs on all members of a cluster.
pub fn run_on(cluster: &StoreCluster, line: &str) -> Run {
    run(&format!("{line} --endpoints={}", cluster.endpoints()))
}

/// Counts the keys that the loads have on a cluster.
pub fn keys(cluster: &StoreCluster, member: usize) -> u64 {
    let found =
        cluster
            .etcdctl(&[member])
            .json(&["get", "--prefix", "bench/", "--limit=1", "--keys-only"]);
    found["count"].as_u64().unwrap_or(0)
}

pub fn await_keys(cluster: &StoreCluster, member: usize) {
    wait_for("the first put", TIMEOUT, || {
        (keys(cluster, member) > 0).then_some(())
    });
}

impl Running {
    pub fn start(command: &mut Command) -> Self {
        let dir = tempfile::tempdir().unwrap();
        command.arg("--report").arg(dir.path());
        let process = Process::spawn("bench", command, &dir.path().join("log"));
        Self { process, dir }
    }

    pub fn finish(mut self) -> Run {
        let status = self.process.exited(3 * TIMEOUT);
        let read = |name| fs::read_to_string(self.dir.path().join(name)).unwrap_or_default();
        Run {
            code: status.code(),
            text: read("log"),
            json: serde_json::from_str(&read("results.json")).unwrap_or_default(),
            page: read("index.html"),
            dir: self.dir,
        }
    }
}

impl Run {
    #[track_caller]
    pub fn exited_with(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.text);
        self
    }

    #[track_caller]
    pub fn assert_printed(&self, part: &str) {
        assert!(self.text.contains(part), "no {part:?} in:\n{}", self.text);
    }

    /// Checks the text and the page.
    #[track_caller]
    pub fn assert_shown(&self, part: &str) {
        self.assert_printed(part);
        assert!(self.page.contains(part), "no {part:?} in:\n{}", self.page);
    }

    /// Checks the text, the page, and the JSON's warnings.
    #[track_caller]
    pub fn assert_warned(&self, part: &str) {
        self.assert_shown(part);
        let warnings = self.json["warnings"].to_string();
        assert!(warnings.contains(part), "no {part:?} in {warnings}");
    }

    /// Returns the entry of a list in the JSON whose `field` has this value.
    #[track_caller]
    pub fn entry(&self, pointer: &str, field: &str, value: &str) -> &Value {
        let list = self.json.pointer(pointer).and_then(Value::as_array);
        let found = list.into_iter().flatten().find(|it| it[field] == value);
        found.unwrap_or_else(|| panic!("no {value} in {pointer}:\n{}", self.text))
    }
}
