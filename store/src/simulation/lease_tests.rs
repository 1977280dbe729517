//! Leases across elections, restarts and losses of quorum, with checkpoints.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;

use super::Bug;
use super::cluster::{Cluster, Machine};
use super::stories::{
    MOMENT, assert_ends_well, check, check_on, finds, finds_on, tell, without_checkpoints,
};
use super::time::{sleep, timeout};
use crate::command::Command;
use crate::ids::LeaseId;

const LEASE: LeaseId = LeaseId(1);
const OTHER_LEASE: LeaseId = LeaseId(2);
/// A lease of two seconds is about to expire.
const ALMOST_TWO: Duration = Duration::from_millis(1900);

pub(super) async fn propose(machine: &Machine, command: Command) {
    let proposed = machine.call(async |serving| serving.member.propose(command).await);
    proposed.unwrap().await.unwrap().unwrap();
}

pub(super) async fn grant(machine: &Machine, lease: LeaseId, ttl: i64) {
    let request = pb::LeaseGrantRequest { id: lease.0, ttl };
    propose(machine, Command::LeaseGrant(request)).await;
}

pub(super) async fn revoke(machine: &Machine, lease: LeaseId) {
    let request = pb::LeaseRevokeRequest { id: lease.0 };
    propose(machine, Command::LeaseRevoke(request)).await;
}

/// The new TTL; 0 if the lease is gone.
pub(super) async fn renew(machine: &Machine, lease: LeaseId) -> i64 {
    let renewed = machine.call(async move |serving| serving.member.keep_alive(lease).await);
    renewed.unwrap().await.unwrap().unwrap()
}

async fn remaining_s(cluster: &Cluster) -> Option<i64> {
    let leader = cluster.leader().unwrap();
    let times = leader.call(async |serving| serving.member.time_to_live(LEASE).await);
    Some(times.unwrap().await.unwrap().unwrap()?.remaining_s)
}

async fn pause(machines: &[Rc<Machine>], length: Duration) {
    machines
        .iter()
        .for_each(|machine| machine.process().pause());
    sleep(length).await;
    machines
        .iter()
        .for_each(|machine| machine.process().resume());
}

fn hang_disks(machines: &[Rc<Machine>], length: Duration) {
    for machine in machines {
        machine.disk.hang(length);
    }
}

#[test]
fn a_lease_expires_although_no_leader_lasts_as_long() {
    check(async |cluster, [leader, ..]| {
        grant(&leader, LEASE, 8).await;
        for _ in 0..4 {
            sleep(3 * MOMENT).await;
            cluster.leader().unwrap().hold(sleep(MOMENT)).await;
        }

        remaining_s(cluster).await.is_none()
    });
}

#[test]
fn a_checkpoint_outlasts_a_restart_of_all_members() {
    check(async |cluster, machines| {
        grant(&machines[0], LEASE, 100).await;
        sleep(10 * MOMENT).await;
        join_all(machines.iter().map(|machine| machine.hold(sleep(MOMENT)))).await;
        sleep(2 * MOMENT).await;

        (87..=91).contains(&remaining_s(cluster).await.unwrap())
    });
}

#[test]
fn a_renewal_clears_the_checkpoint() {
    finds::<3>(
        Bug::RenewalKeepsCheckpoint,
        async |cluster, [leader, follower, _]| {
            grant(&leader, LEASE, 100).await;
            sleep(5 * MOMENT).await;
            renew(&follower, LEASE).await;
            leader.hold(sleep(MOMENT)).await;

            remaining_s(cluster).await >= Some(98)
        },
    );
}

#[test]
fn a_lease_is_not_reported_as_gone_before_its_revoke_is_committed() {
    finds::<5>(
        Bug::ExpiryReportedEarly,
        async |_, [leader, followers @ ..]| {
            grant(&leader, LEASE, 2).await;
            sleep(ALMOST_TWO).await;
            hang_disks(&followers, 2 * MOMENT);
            sleep(MOMENT / 5).await;

            timeout(MOMENT / 2, renew(&leader, LEASE)).await.is_err()
        },
    );
}

#[test]
fn a_lease_is_not_renewed_while_a_revoke_that_has_timed_out_is_in_the_log() {
    finds_on::<5>(
        without_checkpoints(),
        Bug::RestartForgetsExpiry,
        async |_, [leader, stopped @ ..]| {
            grant(&leader, LEASE, 2).await;
            sleep(ALMOST_TWO).await;

            // The quorum returns in the same term, and commits the revoke a moment later. A
            // follower that kept running would have pre-votes waiting, and could end the term.
            hang_disks(&stopped, 11 * MOMENT);
            pause(&stopped, 10 * MOMENT).await;

            renew(&leader, LEASE).await == 0
        },
    );
}

#[test]
fn no_further_lease_expires_if_the_quorum_goes_during_a_revoke() {
    assert_ends_well(&tell::<5>(async |_, [leader, _, stopped @ ..]| {
        join(grant(&leader, LEASE, 2), grant(&leader, OTHER_LEASE, 4)).await;
        sleep(ALMOST_TWO).await;

        pause(&stopped, 4 * MOMENT).await;
        sleep(MOMENT).await;

        renew(&leader, LEASE).await == 0 && renew(&leader, OTHER_LEASE).await == 4
    }));
}

/// Whether a lease survives the expiry of the one whose id it has taken through `machines[through]`.
async fn survives_its_predecessor(machines: [Rc<Machine>; 3], through: usize) -> bool {
    grant(&machines[0], LEASE, 2).await;
    sleep(ALMOST_TWO).await;

    // The leader applies neither entry before the old lease's deadline.
    hang_disks(&machines[1..], MOMENT / 2);
    let replace = async {
        sleep(MOMENT / 50).await;
        grant(&machines[through], LEASE, 60).await;
    };
    join(revoke(&machines[through], LEASE), replace).await;
    sleep(MOMENT).await;

    renew(&machines[0], LEASE).await == 60
}

#[test]
fn an_expiry_spares_a_later_grant_of_the_same_id() {
    for through in [0, 1] {
        finds(Bug::ExpiryHitsLaterGrant, async move |_, machines| {
            survives_its_predecessor(machines, through).await
        });
    }
}

#[test]
fn a_renewal_that_waits_for_a_revoke_holds_up_only_the_answers_behind_it() {
    const LAST_LEASE: LeaseId = LeaseId(3);

    check_on(
        without_checkpoints(),
        async |_, [leader, followers @ ..]| {
            // The leader syncs the grants first, and so announces them. A follower must assume that
            // it has committed the first entry that is announced to it, which must not be the revoke.
            hang_disks(&followers, MOMENT / 10);
            let others = join(
                grant(&leader, OTHER_LEASE, 3),
                grant(&leader, LAST_LEASE, 3),
            );
            join(grant(&leader, LEASE, 2), others).await;
            sleep(ALMOST_TWO).await;
            // Until after the deadlines that the other two leases have so far.
            hang_disks(&followers, 3 * MOMENT / 2);
            sleep(MOMENT / 5).await;

            let stream = leader.call(async |serving| {
                let leases = [OTHER_LEASE, LEASE, LAST_LEASE];
                let requests = leases.map(|lease| pb::LeaseKeepAliveRequest { id: lease.0 });
                let mut client = LeaseClient::new(serving.routes);
                let call = client.lease_keep_alive(futures::stream::iter(requests));
                let mut answers = call.await.unwrap().into_inner();
                let mut next_ttl = async || answers.message().await.unwrap().unwrap().ttl;

                let first = timeout(MOMENT / 2, next_ttl()).await.ok();
                (first, next_ttl().await, next_ttl().await)
            });
            stream.unwrap().await.unwrap() == (Some(3), 0, 3)
        },
    );
}
