//! What requests cost in round trips, and the traps of saving one. Time is simulated, so these
//! tests count messages and do not depend on the machine's speed.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_api::authpb::UserAddOptions;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;

use super::clients::Record;
use super::cluster::{Cluster, Machine};
use super::executor::{between, now};
use super::faults::around;
use super::lease_tests::{grant, propose, renew};
use super::network::Bottleneck;
use super::stories::{
    MOMENT, assert_ends_well, check, check_on, finds, tell, without_checkpoints, write,
};
use super::time::{sleep, timeout};
use super::{Bug, renewals, timeline};
use crate::auth::AuthCommand;
use crate::command::Command;
use crate::ids::LeaseId;
use crate::limits::CONFIRMATION_STAGGER;

const LEASE: LeaseId = LeaseId(1);
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The allowance for the disks, and for the wait between two confirmations.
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
fn all_renewals_of_a_stream_take_one_round_trip_on_each_of_three_members() {
    finds::<3>(Bug::RenewalsTakeTurns, async |cluster, machines| {
        move_apart(cluster).await;

        let start = now();
        let record = Record::default();
        let bursts = machines
            .iter()
            .map(|machine| renewals::burst(machine, &record, 1..100));
        let are_answered = join_all(bursts).await.iter().all(Option::is_some);

        are_answered && (now() - start).div_duration_f64(ROUND_TRIP) < 1.0 + OVERHEAD
    });
}

/// Whether `machine` answers a read and a renewal while a write through `leader` cannot commit.
async fn serves_beside_a_write(leader: &Machine, machine: &Machine) -> bool {
    let requests = async {
        // Until the leader has synced the write.
        sleep(MOMENT / 10).await;
        join(read(machine), renew(machine, LEASE)).await == (true, 60)
    };

    let write = timeout(MOMENT / 2, write(leader, 2000));
    let (written, served) = join(write, timeout(MOMENT / 2, requests)).await;
    written.is_err() && matches!(served, Ok(true))
}

#[test]
fn reads_and_renewals_on_the_leader_outlast_a_stall_of_the_followers_disks() {
    check_on(
        without_checkpoints(),
        async |_, [leader, followers @ ..]| {
            grant(&leader, LEASE, 60).await;
            sleep(MOMENT / 10).await;

            for follower in &followers {
                follower.disk.hang(MOMENT);
            }
            serves_beside_a_write(&leader, &leader).await
        },
    );
}

#[test]
fn reads_and_renewals_do_not_wait_for_an_entry_on_its_way_to_the_only_follower() {
    for through in [0, 1] {
        check_on(without_checkpoints(), async move |cluster, machines| {
            grant(&machines[0], LEASE, 60).await;
            machines[2].is_retired.set(true);
            machines[2].process().kill();
            sleep(MOMENT).await;

            let link = [(machines[0].number, machines[1].number)];
            let narrow = cluster.switch.narrow(&link, Bottleneck::Mtu(1000), MOMENT);
            let served = serves_beside_a_write(&machines[0], &machines[through]);
            join(narrow, served).await.1
        });
    }
}

#[test]
fn reads_and_renewals_go_on_if_a_follower_falls_silent_while_the_other_lags() {
    check_on(
        without_checkpoints(),
        async |_, [leader, healthy, lagging]| {
            lagging.disk.hang(10 * MOMENT);
            grant(&leader, LEASE, 60).await;
            sleep(2 * MOMENT).await;

            // For all that the leader knows, it commits whatever is announced to it from now on.
            healthy.process().pause();
            serves_beside_a_write(&leader, &leader).await
        },
    );
}

#[test]
fn a_follower_admits_what_it_has_committed_by_itself() {
    check(async |cluster, [leader, follower, witness]| {
        let before = applied(&follower).await;
        witness.disk.hang(MOMENT / 2);
        let back = [(follower.number, leader.number)];

        let observe = async {
            sleep(MOMENT / 10).await;
            let bound = follower.call(async |serving| serving.member.commit_bound());
            bound.unwrap().await.unwrap() == Some(before + 1)
        };
        let partition = cluster.switch.block(&back, MOMENT / 2);
        join(join(partition, write(&leader, 1)), observe).await.1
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

#[test]
fn the_leader_has_the_hash_of_what_a_follower_has_committed() {
    let hash = async |leader: &Machine| {
        let hashed = leader.call(async |serving| {
            let mut client = MaintenanceClient::new(serving.routes);
            client.hash_kv(pb::HashKvRequest::default()).await.is_ok()
        });
        hashed.unwrap().await.unwrap()
    };
    check(async move |cluster, machines| catches_up(cluster, machines, hash).await);
}

#[test]
fn the_leader_refuses_what_a_follower_has_said_to_be_forbidden() {
    check(async |cluster, [leader, follower, witness]| {
        let root = || "root".to_owned();
        let preparations = [
            AuthCommand::UserAdd(pb::AuthUserAddRequest {
                name: root(),
                options: Some(UserAddOptions { no_password: true }),
                ..Default::default()
            }),
            AuthCommand::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: root(),
                role: root(),
            }),
        ];
        for command in preparations {
            propose(&leader, Command::Auth(command)).await;
        }

        // The leader hears last that authentication is enabled.
        witness.disk.hang(MOMENT / 2);
        let back = [(follower.number, leader.number)];
        cluster.switch.delay_exactly(&back, MOMENT / 10);
        propose(&follower, Command::Auth(AuthCommand::Enable)).await;

        let refusals = leader.call(async |serving| {
            let status = async {
                let mut client = MaintenanceClient::new(serving.routes);
                client.status(pb::StatusRequest {}).await.is_err()
            };
            let watch = async {
                let mut watching = serving.client.watch(1).await.unwrap();
                watching.next().await.is_none()
            };
            let read = async { serving.client.replica(0).await.is_err() };
            futures::join!(status, watch, read)
        });
        refusals.unwrap().await.unwrap() == (true, true, true)
    });
}
