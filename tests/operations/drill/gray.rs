//! Steps in which the machine `at` still answers, but no longer works or is not what it was. The
//! cluster has to get over them without an operator.

use super::disk::{self, FileSystem};
use super::fault::{DURATION, Fault};
use super::lab::{DATA_DIR, Lab, NAMES, TIMEOUT, note, others, switch_off};
use super::{clock, status};
use crate::support::machines::Machine;
use crate::support::wait_for;

pub fn endure(lab: &mut Lab, at: usize, fault: Fault) {
    let ongoing = fault.begin(lab, at);
    lab.clients().observe(DURATION);

    status::check_during_fault(lab, at);
    ongoing.end(lab);
}

/// The machine boots before NTP has answered.
pub fn boot_with_clock(lab: &mut Lab, at: usize, offset_s: i64) {
    let death = Fault::Death.begin(lab, at);
    clock::set(&lab.machines[at], offset_s);
    death.end(lab);
    lab.clients().observe(DURATION);

    status::check_during_fault(lab, at);
    note("the clock is corrected");
    clock::set(&lab.machines[at], 0);
}

pub fn roll_back(lab: &mut Lab, at: usize) {
    disk::take_snapshot(&lab.machines[at]);
    // Its server answers once it has the entry itself, so there is something to forget.
    lab.writers[at].await_write();

    let death = Fault::Death.begin(lab, at);
    disk::restore_snapshot(&lab.machines[at], &lab.machines[at]);
    death.end(lab);
    lab.clients().observe(DURATION);

    status::check_during_fault(lab, at);
}

/// A copy boots beside the original, with the same name and another address.
pub fn duplicate(lab: &mut Lab, at: usize) {
    let dir = tempfile::tempdir_in(&lab.share).unwrap();
    let copy = Duplicate(Machine::boot(&mut lab.network, dir.path(), NAMES[at]));
    let Duplicate(machine) = &copy;
    let original = &lab.machines[at];

    machine.install(&original.program());
    disk::create(machine, FileSystem::Tmpfs);
    disk::take_snapshot(original);
    disk::restore_snapshot(original, machine);
    machine.succeed(&format!("mkdir {DATA_DIR} && mount --bind disk {DATA_DIR}"));

    note(&format!("a copy boots at {}", machine.address));
    machine.spawn_up(&lab.command_line(at));
    wait_for("the copy to start", TIMEOUT, || {
        (!machine.logged("up").is_empty()).then_some(())
    });
    lab.clients().observe(DURATION);

    let (_, report) = lab.machines[others(at)[0]].status();
    for (list, ending) in [("members", ':'), ("nodes", '"')] {
        if report[list]
            .to_string()
            .contains(&format!("{}{ending}", machine.address))
        {
            lab.violate(format!(
                "the copy has replaced {} among the {list}",
                NAMES[at]
            ));
        }
    }
    lab.runs.assert_none_twice();
    status::check_advice(lab, at);
}

/// Dies on drop, so that its clean-up cannot reach the cluster in the original's name.
struct Duplicate(Machine);

impl Drop for Duplicate {
    fn drop(&mut self) {
        let _ = self.0.link.cut();
        switch_off(&self.0);
    }
}
