//! What requests cost in round trips, and the traps of saving one. Time is simulated, so these
//! tests count messages and do not depend on the machine's speed.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_api::etcdserverpb as pb;

use super::cluster::{Cluster, Machine};
use super::executor::{between, now};
use super::faults::around;
use super::stories::{MOMENT, assert_ends_well, check, finds, tell, write};
use super::time::{sleep, timeout};
use super::{Bug, timeline};
use crate::command::Command;
use crate::ids::LeaseId;
use crate::limits::CONFIRMATION_STAGGER;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// For the disks, and for the wait between two confirmations.
const OVERHEAD: f64 = 0.2;

async fn read(machine: &Machine) -> bool {
    let read = machine.call(async |serving| serving.member.read_barrier().await);
    matches!(read.unwrap().await, Ok(Ok(_)))
}

async fn applied(machine: &Machine) -> u64 {
    let index = machine.call(async |serving| serving.member.status().applied.0);
    index.unwrap().await.unwrap()
}

async fn move_apart(cluster: &Cluster) {
    cluster.switch.set_latency(Duration::from_micros(50));
    for machine in cluster.machines() {
        cluster
            .switch
            .delay_exactly(&machine.links()[0], ROUND_TRIP / 2);
        machine
            .disk
            .set(|faults| faults.sync_time = Duration::from_micros(500));
    }
    sleep(MOMENT).await;
}

/// The round trips that the slowest client needs, if each machine has so many writers and readers.
async fn slowest(machines: &[Rc<Machine>], clients: usize) -> f64 {
    let client = async |number: usize| {
        let machine = &machines[number / 2 % machines.len()];
        let mut times = Vec::new();
        for _ in 0..3 {
            sleep(between(Duration::ZERO, ROUND_TRIP)).await;
            let start = now();
            assert!(match number % 2 {
                0 => write(machine, 1).await,
                _ => read(machine).await,
            });
            times.push(now() - start);
        }

        // The median, because the simulator holds up a thread now and then.
        times.sort_unstable();
        times[1]
    };

    let times = join_all((0..2 * clients * machines.len()).map(client)).await;
    timeline::note(format_args!("the clients took {times:.0?}"));
    times.iter().max().unwrap().div_duration_f64(ROUND_TRIP)
}

#[test]
fn a_request_takes_one_round_trip_on_each_of_three_members() {
    for clients in [1, 40] {
        check(async move |cluster, machines| {
            move_apart(cluster).await;
            slowest(&machines, clients).await < 1.0 + OVERHEAD
        });
    }
}

#[test]
fn a_request_takes_one_round_trip_while_the_third_member_is_down() {
    check(async |cluster, [leader, follower, third]| {
        third.is_retired.set(true);
        third.process().kill();
        move_apart(cluster).await;

        slowest(&[leader, follower], 2).await < 1.0 + OVERHEAD
    });
}

#[test]
fn among_five_a_request_takes_one_round_trip_on_the_leader_and_two_elsewhere() {
    assert_ends_well(&tell::<5>(async |cluster, machines| {
        move_apart(cluster).await;

        let (here, elsewhere) = join(slowest(&machines[..1], 4), slowest(&machines[1..], 2)).await;
        here < 1.0 + OVERHEAD && elsewhere < 2.0 + OVERHEAD
    }));
}

#[test]
fn a_lease_that_is_renewed_outlasts_a_stall_of_the_followers_disks() {
    check(async |_, [leader, followers @ ..]| {
        let grant = Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 2 });
        let granted = leader.call(async |serving| serving.member.propose(grant).await);
        granted.unwrap().await.unwrap().unwrap();

        for follower in &followers {
            follower.disk.hang(4 * MOMENT);
        }
        let renewed = leader.call(async |serving| {
            // Until the write is announced.
            sleep(MOMENT / 10).await;
            serving.member.keep_alive(LeaseId(1)).await
        });

        write(&leader, 1).await && matches!(renewed.unwrap().await, Ok(Ok(2)))
    });
}

#[test]
fn a_read_does_not_share_a_confirmation_that_began_before_it() {
    finds(
        Bug::ReadJoinsRunningRound,
        async |cluster, [_, follower, _]| {
            // A confirmation ends before the next one would start beside it.
            let round_trip = CONFIRMATION_STAGGER / 2;
            cluster.switch.set_latency(Duration::from_micros(10));
            cluster
                .switch
                .delay_exactly(&follower.links()[0], round_trip);
            sleep(MOMENT / 10).await;

            let later = async {
                sleep(round_trip / 2).await;
                let start = now();
                read(&follower).await && now() - start >= round_trip
            };
            join(read(&follower), later).await.1
        },
    );
}

/// Whether a write through `machine` waits for the disks that hang.
async fn waits_for(hung: &[Rc<Machine>], machine: &Machine) -> bool {
    for machine in hung {
        machine.disk.hang(MOMENT);
    }
    timeout(MOMENT / 2, write(machine, 1)).await.is_err()
}

#[test]
fn a_follower_does_not_commit_before_the_leader_has_synced() {
    finds::<3>(Bug::AppendTakenForSync, async |_, machines| {
        waits_for(&machines[..2], &machines[2]).await
    });
}

#[test]
fn a_follower_does_not_commit_before_it_has_synced() {
    finds::<3>(Bug::CommitBeforeSync, async |_, machines| {
        // So that the announcement does not overtake the entry.
        machines[0].disk.hang(MOMENT / 10);
        waits_for(&machines[1..], &machines[2]).await
    });
}

#[test]
fn two_of_five_commit_nothing() {
    finds::<5>(Bug::AnnouncedInAnyConfiguration, async |_, machines| {
        waits_for(&machines[2..], &machines[1]).await
    });
}

#[test]
fn two_of_five_confirm_no_read() {
    finds::<5>(
        Bug::VouchedInAnyConfiguration,
        async |cluster, [leader, follower, ..]| {
            let cut = around(&leader, &follower);
            let partition = cluster.switch.block(&cut, MOMENT);

            join(partition, timeout(MOMENT / 2, read(&follower)))
                .await
                .1
                .is_err()
        },
    );
}

/// Whether `request` makes the leader apply a write that only a follower knows to be committed.
async fn catches_up(
    cluster: &Cluster,
    [leader, follower, witness]: [Rc<Machine>; 3],
    request: impl AsyncFnOnce(&Machine) -> bool,
) -> bool {
    // The leader gets no acknowledgement, but its heartbeats are answered.
    witness.disk.hang(MOMENT / 2);
    let back = [(follower.number, leader.number)];
    let partition = cluster.switch.block(&back, MOMENT / 2);

    let observe = async {
        sleep(MOMENT / 10).await;
        let shown = applied(&follower).await;
        assert!(applied(&leader).await < shown);

        request(&leader).await && applied(&leader).await >= shown
    };
    join(join(partition, write(&leader, 1)), observe).await.1
}

#[test]
fn a_read_on_the_leader_sees_what_a_follower_has_committed() {
    finds(Bug::ReadAtCommitIndex, async |cluster, machines| {
        catches_up(cluster, machines, read).await
    });
}

#[test]
fn a_backup_of_the_leader_has_what_a_follower_has_committed() {
    let back_up = async |leader: &Machine| {
        let copied = leader.call(async |serving| serving.member.checkpoint().await.is_ok());
        copied.unwrap().await.unwrap()
    };
    check(async move |cluster, machines| catches_up(cluster, machines, back_up).await);
}
