//! `kontiki upgrade` on simulated machines.
//!
//! The debug program is large, so only the tests of a successful upgrade upload it. The others use
//! scripts, which describe themselves like a release and then misbehave.

mod access;
mod failures;
mod packages;
pub(super) mod programs;
mod rollout;

use std::path::Path;

use tempfile::TempDir;

use crate::support::machines::{Machine, Network};
use crate::support::text;

struct Site<const N: usize> {
    machines: [Machine; N],
    _network: Network,
    dir: TempDir,
}

impl<const N: usize> Site<N> {
    fn boot(names: [&str; N]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let machines = names.map(|name| Machine::boot(&mut network, dir.path(), name));
        machines.iter().for_each(programs::make_private);

        Self {
            machines,
            _network: network,
            dir,
        }
    }

    fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// Starts `kontiki up` as a cluster's first machine, and returns the commands for the others.
fn found(machine: &Machine, name: &str) -> Vec<String> {
    machine.spawn_up("kontiki up");
    let commands = machine.join_commands("up");
    machine.await_node(name);
    commands
}

pub(super) fn command(package: &Path, flags: &str) -> String {
    format!("kontiki upgrade {} --yes {flags}", package.display())
}

/// Runs an upgrade that must fail, and returns both of its outputs.
#[track_caller]
fn refusal(machine: &Machine, line: &str) -> String {
    let output = machine.run(&format!("{line} 2>&1"));
    let printed = text(&output.stdout);
    assert!(!output.status.success(), "{line} has succeeded:\n{printed}");
    printed
}

#[track_caller]
fn assert_says(printed: &str, words: &str) {
    assert!(
        printed.contains(words),
        "nothing says {words:?}:\n{printed}"
    );
}
