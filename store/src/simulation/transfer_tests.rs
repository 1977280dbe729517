//! Stories of leadership transfers that do not go as planned.

use futures::future::join;

use super::Bug;
use super::cluster::Machine;
use super::stories::{MOMENT, check, finds, write};
use super::time::{sleep, timeout};
use crate::error::StoreError;
use crate::ids::MemberId;

async fn id_of(machine: &Machine) -> MemberId {
    let id = machine.call(async |serving| serving.member.status().id);
    id.unwrap().await.unwrap()
}

async fn transfer(leader: &Machine, to: MemberId) -> Result<(), StoreError> {
    let moved =
        leader.call(async move |serving| serving.member.transfer_leadership(Some(to)).await);
    moved.unwrap().await.unwrap()
}

#[test]
fn a_leader_that_nobody_can_call_serves_again_after_a_transfer_to_a_dead_member() {
    finds::<3>(
        Bug::TransferNeverExpires,
        async |cluster, [leader, follower, dead]| {
            let to = id_of(&dead).await;
            let inbound = [(follower.number, leader.number)];

            let story = async {
                sleep(2 * MOMENT).await;
                assert!(write(&leader, 1).await);
                assert_eq!(transfer(&leader, to).await, Err(StoreError::Timeout));

                sleep(2 * MOMENT).await;
                matches!(timeout(MOMENT, write(&leader, 1)).await, Ok(true))
            };
            let faults = dead.hold(cluster.switch.filter(&inbound, 10 * MOMENT));
            join(faults, story).await.1
        },
    );
}

#[test]
fn the_deadline_of_a_transfer_spares_a_leader_that_was_elected_again() {
    check(async |cluster, [leader, follower, _]| {
        transfer(&leader, id_of(&follower).await).await.unwrap();
        write(&follower, 1).await;
        transfer(&follower, id_of(&leader).await).await.unwrap();
        write(&leader, 1).await;

        let term = cluster.term();
        sleep(5 * MOMENT).await;
        cluster.term() == term && cluster.leader().unwrap().number == leader.number
    });
}
