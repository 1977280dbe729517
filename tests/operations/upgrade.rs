//! `kontiki upgrade` on simulated machines.
//!
//! The debug program is large, so the tests upload it only if it has to run. The others use
//! scripts, which describe themselves like a release and then misbehave.

mod access;
mod control;
mod failures;
mod flaws;
mod packages;
pub(super) mod programs;
mod releases;
mod rollout;

use std::path::Path;

use tempfile::TempDir;

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{KONTIKI, text, wait_for};

struct Site<const N: usize> {
    machines: [Machine; N],
    _network: Network,
    dir: TempDir,
}

impl<const N: usize> Site<N> {
    fn boot(names: [&str; N]) -> Self {
        Self::boot_with(KONTIKI.as_ref(), names)
    }

    fn boot_with(program: &Path, names: [&str; N]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let machines = names.map(|name| Machine::boot(&mut network, dir.path(), name));
        for machine in &machines {
            machine.install(program);
            programs::make_private(machine);
        }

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

/// Starts `kontiki up` on the machines `first`, `second` and `third`.
pub(super) fn found_three([first, second, third]: &[Machine; 3]) {
    let join = found(first, "first").swap_remove(0);
    for (machine, name) in [(second, "second"), (third, "third")] {
        machine.spawn_up(&join);
        first.await_node(name);
    }
    first.await_status(0, |report| report["votersUp"] == 3);
}

/// Waits for the end of the machine's command `upgrade`, and returns its errors.
fn await_end(machine: &Machine) -> String {
    wait_for("the command to end", 2 * TIMEOUT, || {
        (!machine.runs("upgrade")).then_some(())
    });
    machine.logged("upgrade")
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
