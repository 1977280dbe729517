//! Leases across elections and restarts, with checkpoints.

use futures::future::join_all;
use kontiki_api::etcdserverpb as pb;

use super::Bug;
use super::cluster::{Cluster, Machine};
use super::stories::{MOMENT, check, finds};
use super::time::{sleep, timeout};
use crate::command::Command;
use crate::ids::LeaseId;

const LEASE: LeaseId = LeaseId(1);

async fn grant(machine: &Machine, ttl: i64) {
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { id: LEASE.0, ttl });
    let granted = machine.call(async |serving| serving.member.propose(grant).await);
    granted.unwrap().await.unwrap().unwrap();
}

/// The new TTL; 0 if the lease is gone.
async fn renew(machine: &Machine) -> i64 {
    let renewed = machine.call(async |serving| serving.member.keep_alive(LEASE).await);
    renewed.unwrap().await.unwrap().unwrap()
}

async fn remaining_s(cluster: &Cluster) -> Option<i64> {
    let leader = cluster.leader().unwrap();
    let times = leader.call(async |serving| serving.member.time_to_live(LEASE).await);
    Some(times.unwrap().await.unwrap().unwrap()?.remaining_s)
}

#[test]
fn a_lease_expires_although_no_leader_lasts_as_long() {
    check(async |cluster, [leader, ..]| {
        grant(&leader, 8).await;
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
        grant(&machines[0], 100).await;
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
            grant(&leader, 100).await;
            sleep(5 * MOMENT).await;
            renew(&follower).await;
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
            grant(&leader, 2).await;
            sleep(19 * MOMENT / 10).await;
            followers
                .iter()
                .for_each(|follower| follower.disk.hang(2 * MOMENT));
            sleep(MOMENT / 5).await;

            timeout(MOMENT / 2, renew(&leader)).await.is_err()
        },
    );
}
