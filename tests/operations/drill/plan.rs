//! The steps that there are, and which of them a run takes on which machine.

use std::fmt;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::clients::Promise::{self, Everything, Nothing, Writes};
use super::disk::FileSystem;
use super::fault::Fault;
use super::lab::{Lab, NAMES, TIMEOUT, others};
use super::volumes::{self, Power};
use super::{accidents, clock, gray, operations, overlaps, status, upgrading};
use crate::support::wait_for;
use Target::{Follower, Leader};

const STEPS_PER_SEED: usize = 3;

#[rustfmt::skip]
const STEPS: &[Step] = &[
    step("lost-store", FOUNDER, Everything, accidents::lose_store),
    step("full-store", FOUNDER, Nothing, accidents::fill_store),
    step("full-disk", FOUNDER, Everything, accidents::fill_disk),
    step("expired-certificate", FOUNDER, Nothing, accidents::expire_certificate),
    step("unmounted-disk", FOUNDER, Everything, accidents::unmount_disk),
    step("reinstalled-machine", FOUNDER, Everything, accidents::reinstall),
    step("changed-address", FOUNDER, Everything, accidents::change_address),
    step("partition", FOUNDER, Everything, accidents::partition),
    step("power-loss", FOUNDER, Everything, accidents::lose_power),
    step("blackout", FOUNDER, Nothing, accidents::black_out),
    step("swapped-addresses", FOUNDER, Nothing, accidents::swap_addresses),

    step("backup", FOUNDER, Everything, operations::back_up),
    step("rolling-restart", Leader, Everything, operations::restart_all),
    step("restore", FOUNDER, Nothing, operations::restore),
    step("recover", FOUNDER, Nothing, operations::recover),
    step("remove", FOUNDER, Everything, operations::remove),
    step("reset", FOUNDER, Everything, operations::reset),
    step("rotate", FOUNDER, Everything, operations::rotate),
    step("upgrade", FOUNDER, Everything, upgrading::upgrade),
    step("power-loss-in-upgrade", Follower, Nothing, upgrading::lose_power_in_upgrade),
    step("move-volume", FOUNDER, Everything, |lab, at| volumes::move_away(lab, at, Power::Stays)),
    step("undo-volume", FOUNDER, Everything, |lab, at| volumes::undo(lab, at, Power::Stays)),
    // The machine that loses power may be one of the clients'.
    step("power-loss-in-move", FOUNDER, Nothing, |lab, at| volumes::move_away(lab, at, Power::Fails)),
    step("power-loss-in-undo", FOUNDER, Nothing, |lab, at| volumes::undo(lab, at, Power::Fails)),

    step("large-packets-lost", Leader, Everything, |lab, at| gray::endure(lab, at, Fault::LargePacketsLost)),
    // A node behind a slow link may stay Ready, and then its replica answers slowly.
    step("trickle", Leader, Writes, |lab, at| gray::endure(lab, at, Fault::Trickle)),
    step("hung-disk", Leader, Everything, |lab, at| gray::endure(lab, at, Fault::HungDisk)).freezing(),
    step("clock-jumps-ahead", Leader, Everything, |lab, at| gray::endure(lab, at, Fault::ClockAhead)),
    step("clock-jumps-back", Leader, Everything, |lab, at| gray::endure(lab, at, Fault::ClockBehind)),
    step("clock-ahead-at-boot", Follower, Everything, |lab, at| gray::boot_with_clock(lab, at, clock::ERROR_S)),
    step("clock-behind-at-boot", Follower, Everything, |lab, at| gray::boot_with_clock(lab, at, -clock::ERROR_S)),
    step("rolled-back-disk", Follower, Everything, gray::roll_back),
    step("duplicated-machine", Follower, Everything, gray::duplicate),

    step("two-faults", Leader, Nothing, overlaps::two_faults).freezing(),
    step("fault-in-rotation", Leader, Nothing, overlaps::fault_in_rotation).freezing(),
    step("reboot-in-partition", Follower, Everything, overlaps::reboot_in_partition),
    step("death-after-reboot", FOUNDER, Everything, overlaps::death_after_reboot),
    DEATH,
];
const DEATH: Step = step("death", Leader, Everything, status::kill_in_health);

const FOUNDER: Target = Target::Machine(0);
const TARGETS: [Target; 5] = [
    FOUNDER,
    Target::Machine(1),
    Target::Machine(2),
    Leader,
    Follower,
];

pub struct Plan(pub Vec<(Step, Target)>);

#[derive(Clone, Copy)]
pub struct Step {
    pub name: &'static str,
    /// What the clients of the two other machines may expect.
    pub promise: Promise,
    pub run: fn(&mut Lab, usize),
    /// Where it is most likely to do harm.
    target: Target,
    may_freeze: bool,
}

#[derive(Clone, Copy)]
pub enum Target {
    Machine(usize),
    Leader,
    Follower,
}

impl Plan {
    /// Consecutive seeds begin with each step in turn. All end with a death, which tests the health
    /// that the steps have left.
    pub fn seeded(seed: u64, random: &mut StdRng) -> Self {
        let mut steps = vec![STEPS[seed as usize % STEPS.len()]];
        steps.resize_with(STEPS_PER_SEED, || *STEPS.choose(random).unwrap());
        steps.push(DEATH);

        let aim = |step| (step, *TARGETS.choose(random).unwrap());
        let mut plan: Vec<(Step, Target)> = steps.into_iter().map(aim).collect();
        if let Some(first) = STEPS.get(seed as usize) {
            plan[0].1 = first.target;
        }
        Self(plan)
    }

    /// Parses a list such as `trickle,hung-disk@follower`.
    pub fn named(list: &str) -> Self {
        let parse = |word: &str| match word.split_once('@') {
            Some((step, target)) => (Step::named(step), Target::named(target)),
            None => (Step::named(word), Step::named(word).target),
        };
        Self(list.split(',').map(parse).collect())
    }

    pub fn file_system(&self) -> FileSystem {
        if self.0.iter().any(|(step, _)| step.may_freeze) {
            FileSystem::Ext4
        } else {
            FileSystem::Tmpfs
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |(step, target): &(Step, Target)| format!("{}@{}", step.name, target.name());
        let words: Vec<String> = self.0.iter().map(word).collect();
        formatter.write_str(&words.join(","))
    }
}

const fn step(
    name: &'static str,
    target: Target,
    promise: Promise,
    run: fn(&mut Lab, usize),
) -> Step {
    Step {
        name,
        promise,
        run,
        target,
        may_freeze: false,
    }
}

impl Step {
    const fn freezing(self) -> Self {
        Self {
            may_freeze: true,
            ..self
        }
    }

    fn named(name: &str) -> Self {
        let known: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
        let found = STEPS.iter().find(|step| step.name == name);
        *found.unwrap_or_else(|| panic!("no step {name:?}; there are {}", known.join(", ")))
    }
}

impl Target {
    pub fn find(self, lab: &mut Lab) -> usize {
        match self {
            Self::Machine(at) => at,
            Leader => wait_for("a leader", TIMEOUT, || {
                let (_, report) = lab.machines[0].status();
                NAMES.iter().position(|name| report["leader"] == *name)
            }),
            Follower => others(Leader.find(lab))[usize::from(lab.coin())],
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Machine(at) => NAMES[at],
            Leader => "leader",
            Follower => "follower",
        }
    }

    fn named(name: &str) -> Self {
        let known = TARGETS.map(Self::name).join(", ");
        let found = TARGETS.into_iter().find(|target| target.name() == name);
        found.unwrap_or_else(|| panic!("no machine {name:?}; there are {known}"))
    }
}
