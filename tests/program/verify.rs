//! `kontiki bench verify` with its own faults, on the Kubernetes API, on running clusters, and on
//! saved histories.
//!
//! xtask: slow, needs e2fsprogs

mod api;
mod faults;
mod running;
mod saved;

use std::path::Path;
use std::process::Command;

use crate::support::{KONTIKI, text};

/// What the command has printed, and how it has ended.
struct Ran {
    exit_code: Option<i32>,
    printed: String,
}

impl Ran {
    fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        Self {
            exit_code: output.status.code(),
            printed: text(&output.stdout) + &text(&output.stderr),
        }
    }

    #[track_caller]
    fn assert(&self, exit_code: i32, part: &str) {
        let printed = &self.printed;
        assert!(printed.contains(part), "no {part:?} in:\n{printed}");
        assert_eq!(self.exit_code, Some(exit_code), "{printed}");
    }
}

/// Relative paths among the flags are in `dir`.
fn command(dir: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(KONTIKI);
    command
        .current_dir(dir)
        .args(["bench", "verify"])
        .args(flags);
    command
}

fn verify(dir: &Path, flags: &[&str]) -> Ran {
    Ran::of(&mut command(dir, flags))
}

#[test]
fn flags_that_would_mean_nothing_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, exit_code, complaint) in [
        ("--api --serializable", 2, "--serializable"),
        ("--api --workloads=writes", 2, "--workloads"),
        ("--api --porcupine=out", 2, "--porcupine"),
        ("--api --etcd-bin=etcd", 1, "needs --apiserver-bin"),
        ("--apiserver-bin=k --etcd-bin=etcd", 2, "--api"),
        ("--fault=true", 2, "--endpoints"),
        ("--fault=true --members=1", 2, "--members"),
        ("--kubeconfig=absent", 2, "--api"),
        ("--api --kubeconfig=absent --faults=kill", 2, "--faults"),
        ("--api --kubeconfig=absent", 1, "cannot use the kubeconfig"),
        (
            "--api --kubeconfig=absent --fault=$KONTIKI_LEADER",
            1,
            "needs --endpoints",
        ),
        ("--check=absent --seed=1", 2, "--seed"),
        ("--check=absent --members=1", 2, "--members"),
    ] {
        let flags: Vec<&str> = flags.split(' ').collect();
        verify(dir.path(), &flags).assert(exit_code, complaint);
    }
}
