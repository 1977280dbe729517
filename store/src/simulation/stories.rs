//! Runs a written sequence of faults and requests on a settled cluster.

use std::rc::Rc;
use std::time::Duration;

use super::campaign::calm;
use super::clients::no_op;
use super::cluster::{Cluster, Machine};
use super::plan::{Plan, RECOVERY_MAX};
use super::time::{sleep, timeout};
use super::timeline::Timeline;
use super::{Bug, executor, operator, planted, timeline};

/// Several rounds of probes.
pub(super) const MOMENT: Duration = Duration::from_secs(1);
const ENDS_BADLY: &str = "the story ends badly";

/// Runs a story that gets the leader and its followers, and returns whether all went well.
pub(super) fn tell<const MEMBERS: usize>(
    story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; MEMBERS]) -> bool + 'static,
) -> Timeline {
    tell_on(calm(0), story)
}

/// Makes a plan for stories in which renewals must not need a write.
pub(super) fn without_checkpoints() -> Plan {
    Plan {
        checkpoints_leases: false,
        ..calm(0)
    }
}

pub(super) fn tell_on<const MEMBERS: usize>(
    mut plan: Plan,
    story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; MEMBERS]) -> bool + 'static,
) -> Timeline {
    let whole = async move {
        plan.members = MEMBERS;
        plan.tuning.segment_bytes = 1 << 20;
        let cluster = Cluster::start(plan);
        operator::await_founders(&cluster).await;
        sleep(MOMENT).await;

        let leader = cluster.leader().unwrap().number;
        let mut machines = cluster.machines();
        machines.sort_by_key(|machine| machine.number != leader);
        let machines = std::array::from_fn(|at| machines[at].clone());

        match timeout(RECOVERY_MAX, story(&cluster, machines)).await {
            Ok(true) => {}
            Ok(false) => timeline::fail(ENDS_BADLY.to_owned()),
            Err(_) => timeline::fail("the story does not end".to_owned()),
        }
    };

    timeline::record(|| executor::run(0, whole)).1
}

/// Asserts that a story of three members ends well.
pub(super) fn check(story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; 3]) -> bool + 'static) {
    check_on(calm(0), story);
}

pub(super) fn check_on(
    plan: Plan,
    story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; 3]) -> bool + 'static,
) {
    assert_ends_well(&tell_on(plan, story));
}

/// Asserts that the story ends badly with `bug`, and only with it.
pub(super) fn finds<const MEMBERS: usize>(
    bug: Bug,
    story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; MEMBERS]) -> bool + Copy + 'static,
) {
    finds_on(calm(0), bug, story);
}

pub(super) fn finds_on<const MEMBERS: usize>(
    plan: Plan,
    bug: Bug,
    story: impl AsyncFnOnce(&Cluster, [Rc<Machine>; MEMBERS]) -> bool + Copy + 'static,
) {
    assert_ends_well(&tell_on(plan.clone(), story));

    let failure = planted::with(Some(bug), || tell_on(plan, story)).failure;
    assert_eq!(failure.as_deref(), Some(ENDS_BADLY));
}

pub(super) fn assert_ends_well(timeline: &Timeline) {
    assert_eq!(timeline.failure, None, "{}", timeline.lines.join("\n"));
}

pub(super) async fn write(machine: &Machine, size: usize) -> bool {
    let write = machine.call(async move |serving| serving.member.propose(no_op(size)).await);
    matches!(write.unwrap().await, Ok(Ok(_)))
}
