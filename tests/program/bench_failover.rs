//! `kontiki bench failover`: each test plants a condition, and sees the command name it.
//!
//! xtask: slow

mod healing;
mod proxy;
mod verdicts;

use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::store::StoreCluster;
use crate::support::{KONTIKI, text};

/// A run that has ended with a report.
struct Run {
    output: Output,
    results: Value,
    page: String,
    report: TempDir,
}

/// The user's commands run in the cluster's directory, where `$m0` is the pid of the first member.
fn failover(cluster: &mut StoreCluster, endpoints: &str) -> Command {
    let mut command = Command::new(KONTIKI);
    command
        .args(["bench", "failover"])
        .env("ETCDCTL_ENDPOINTS", endpoints)
        .current_dir(cluster.path());
    for member in 0..cluster.len() {
        if cluster.is_running(member) {
            let pid = cluster.process(member).pid();
            command.env(cluster.name(member), pid.to_string());
        }
    }
    command
}

/// A command that sends a signal to the leader.
fn signal_leader(name: &str) -> String {
    format!("eval kill -{name} \\$$KONTIKI_LEADER")
}

fn keys(cluster: &StoreCluster) -> String {
    let all = ["get", "", "--prefix", "--keys-only"];
    cluster.etcdctl(&[0]).run(&all).trim().to_owned()
}

impl Run {
    #[track_caller]
    fn of(command: &mut Command) -> Self {
        let report = tempfile::tempdir().unwrap();
        let output = command.arg("--report").arg(report.path()).output().unwrap();
        let read = |file: &str| {
            std::fs::read_to_string(report.path().join(file))
                .unwrap_or_else(|error| panic!("{file}: {error}: {}", text(&output.stderr)))
        };
        Self {
            results: serde_json::from_str(&read("results.json")).unwrap(),
            page: read("index.html"),
            output,
            report,
        }
    }

    fn said(&self) -> String {
        text(&self.output.stdout) + &text(&self.output.stderr)
    }

    fn list(&self, field: &str) -> &[Value] {
        self.results[field].as_array().unwrap()
    }

    fn has(&self, field: &str, part: &str) -> bool {
        let mut all = self.list(field).iter();
        all.any(|it| it.as_str().unwrap().contains(part))
    }

    fn figure(&self, name: &str) -> &Value {
        let figure = self.list("figures").iter().find(|it| it["name"] == name);
        figure.unwrap_or_else(|| panic!("no {name}: {}", self.said()))
    }

    #[track_caller]
    fn assert_passed(&self) {
        assert!(self.output.status.success(), "{}", self.said());
        assert_eq!(self.results["passed"], true);
        assert_eq!(self.results["verdict"], "linearizable");
        assert!(self.page.contains("<pre class=\"better\">passed"));
    }

    /// The exit code, the text, the JSON and the page must all say so.
    #[track_caller]
    fn assert_failed(&self, why: &str) {
        assert!(self.has("failures", why), "no {why:?}: {}", self.said());
        assert_eq!(self.output.status.code(), Some(1));
        assert_eq!(self.results["passed"], false);
        assert!(self.said().contains(why) && self.page.contains(why));
        assert!(self.page.contains("<pre class=\"worse\">FAILED"));
    }

    #[track_caller]
    fn assert_noted(&self, caveat: &str) {
        assert!(
            self.has("caveats", caveat),
            "no {caveat:?}: {}",
            self.said()
        );
        assert!(self.said().contains(caveat) && self.page.contains(caveat));
    }
}
