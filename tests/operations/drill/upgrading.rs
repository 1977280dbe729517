//! `kontiki upgrade`: also interrupted, and with a power loss on the machine `at`.

use std::path::PathBuf;
use std::time::Duration;

use rand::RngExt as _;

use super::advice::Advice;
use super::lab::{Lab, NAMES, TIMEOUT, note, others};
use crate::operations::upgrade::{command, programs};
use crate::support::visits::{self, Visitor};
use crate::support::{poll, wait_for};

/// A trial takes about this long, from the restart until the program is installed.
const TRIAL_MS: u64 = 10_000;

/// Upgrades the cluster from the machine `at`. No visitor of `examples/visits` may notice.
pub fn upgrade(lab: &mut Lab, at: usize) {
    let new = prepare(lab);
    visits::deploy_in("visits", &lab.machines);
    let visitor = Visitor::start(&lab.machines);

    lab.perhaps_interrupt(at, &command(&new, ""));
    finish(lab, at, new);

    note(&visitor.assert_none_failed());
    visits::remove_from("visits", &lab.machines[0]);
}

pub fn lose_power_in_upgrade(lab: &mut Lab, at: usize) {
    let new = prepare(lab);
    let [other, _] = others(at);
    lab.machines[other].spawn("upgrade", &command(&new, ""));

    let is_on_trial = lab.coin() || lab.coin();
    let delay = Duration::from_millis(lab.random.random_range(0..TRIAL_MS));
    let machine = &lab.machines[at];
    let staging_dir = programs::staging_dir(machine);
    wait_for("the upgrade to reach the machine", 2 * TIMEOUT, || {
        let has_arrived = if is_on_trial {
            programs::executable(machine, "up").starts_with(&staging_dir)
        } else {
            staging_dir.exists()
        };
        has_arrived.then_some(())
    });
    if is_on_trial {
        // The installation ends the wait early, so that the moment after it is tried too.
        let old = programs::inode(machine);
        poll(delay, || (programs::inode(machine) != old).then_some(()));
    }

    note(&format!(
        "power loss, on trial: {is_on_trial}, within {delay:?}"
    ));
    lab.lose_power(at);
    lab.boot(at);
    lab.await_server(at);

    let commander = &lab.machines[other];
    wait_for("the command to end", 2 * TIMEOUT, || {
        (!commander.runs("upgrade")).then_some(())
    });
    note(&(commander.printed("upgrade") + &commander.logged("upgrade")));

    // The command may have given up on another machine, which then has restarted too.
    (0..NAMES.len()).for_each(|each| lab.await_health(each));
    finish(lab, other, new);
}

/// Gives each machine a program file of its own, and returns a new build of the program.
fn prepare(lab: &mut Lab) -> PathBuf {
    for at in 0..NAMES.len() {
        let machine = &lab.machines[at];
        programs::make_private(machine);
        if programs::executable(machine, "up") != machine.program() {
            machine.stop("up");
            lab.boot(at);
            lab.await_server(at);
        }
    }

    let new = lab.share.join("release");
    let mark = lab.random.random::<u64>().to_string();
    programs::rebuild(&lab.machines[0].program(), &new, &mark);
    new
}

/// Runs the upgrade to its end from the machine `at`, and checks that all machines run `new`.
fn finish(lab: &Lab, at: usize, new: PathBuf) {
    Advice::of_command(&lab.machines[at], &command(&new, "")).says("3 of 3 machines");

    for machine in &lab.machines {
        programs::assert_runs(machine, &["up"], &new);
    }
}
