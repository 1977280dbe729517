//! What people do with the image of a virtual machine: restore it later, or run it beside its
//! original.

use std::time::Duration;

use super::cluster::{Cluster, MACHINES_MAX, Machine, POLL};
use super::executor::{Process, below};
use super::network::url;
use super::task::spawn_in;
use super::time::{sleep, timeout};
use super::timeline::note;
use crate::io::disk::simulated::SimulatedDisk;
use crate::member::Member;

/// What a copy does about its other address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// Nothing, like `kontiki store`.
    Stay,
    /// The operator asks for the member to be moved there, like `kontiki server`.
    Move,
}

pub(super) fn take(machine: &Machine) -> SimulatedDisk {
    machine.disk.crash(0)
}

/// The member starts from `image` after `outage`.
pub(super) async fn restore(
    machine: &Machine,
    image: &SimulatedDisk,
    outage: impl Future<Output = ()>,
) {
    let restoring = async {
        outage.await;
        note(format_args!("m{} is rolled back", machine.number));
        machine.is_damaged.set(true);
        machine.disk.restore(image);
    };
    machine.hold(restoring).await;
}

/// Waits until a restored member has caught up, and votes.
pub(super) async fn await_recovery(machine: &Machine) {
    loop {
        let is_back = machine.call(async |serving| {
            serving.member.read_barrier().await.is_ok() && !serving.member.overview().is_rolled_back
        });
        if let Some(is_back) = is_back
            && matches!(is_back.await, Ok(true))
        {
            return;
        }
        sleep(5 * POLL).await;
    }
}

/// Runs a copy of the member for at most `length`. Returns whether it has ended by itself.
pub(super) async fn run_copy(
    cluster: &Cluster,
    machine: &Machine,
    intent: Intent,
    length: Duration,
) -> bool {
    // Two founders with the same flags and no log are another story, which nobody can detect.
    if machine.is_damaged.get() || machine.call(async |_| ()).is_none() {
        return false;
    }

    let process = Process::new(format!("c{}", machine.number), &take(machine));
    process.is_damaged.set(true);
    let number = MACHINES_MAX + below(200) as usize;
    let starting = Member::start_on(machine.config.clone(), cluster.switch.port(number));

    let running = spawn_in(&process, async move {
        let Ok(member) = starting.await else { return };
        if intent == Intent::Move {
            let _ = member.move_to(&[url(number)], &[]).await;
        }
        member.removed().await;
    });
    let has_ended = timeout(length, running).await.is_ok();
    process.kill();
    has_ended
}
