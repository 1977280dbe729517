//! Stories of members that answer without working, and of healthy ones that only look like it.

use futures::future::{join, join_all};

use super::Bug;
use super::cluster::{Cluster, Machine, POLL};
use super::faults::both_ways;
use super::images::{self, Intent};
use super::network::{Bottleneck, url};
use super::plan::RECOVERY_MAX;
use super::stories::{MOMENT, check, finds, write};
use super::time::{sleep, timeout};
use crate::limits::LEADER_DISK_STALL_MAX;

async fn await_url(asked: &Machine, of: &Machine, is_wanted: impl Fn(&str) -> bool) {
    let at = of.number - 1;
    loop {
        let listed =
            asked.call(async move |serving| serving.member.members()[at].peer_ur_ls.concat());
        if is_wanted(&listed.unwrap().await.unwrap()) {
            return;
        }
        sleep(POLL).await;
    }
}

#[test]
fn a_leader_stays_while_its_links_are_merely_full() {
    check(async |cluster, [leader, ..]| {
        let term = cluster.term();
        let links = leader.links().concat();
        let narrow = cluster
            .switch
            .narrow(&links, Bottleneck::BytesPerSecond(250_000), 5 * MOMENT);

        let (_, written) = join(narrow, join_all([(); 2].map(|()| write(&leader, 500_000)))).await;
        written == [true; 2] && cluster.term() == term
    });
}

/// Whether the leader stays while its queue grows, and it writes `size` bytes ten times a second.
/// The writes keep the followers' election timers from firing.
async fn outlasts_queue(cluster: &Cluster, leader: &Machine, size: usize) -> bool {
    let term = cluster.term();
    let links = leader.links().concat();

    let writes = (0..30).map(async |step| {
        sleep(step * MOMENT / 10).await;
        cluster
            .switch
            .delay_exactly(&links, step.min(10) * MOMENT / 40);
        assert!(write(leader, size).await);
    });
    join_all(writes).await;

    cluster.term() == term
}

#[test]
fn a_leader_stays_while_entries_fill_the_queue_of_its_link() {
    check(async |cluster, [leader, ..]| outlasts_queue(cluster, &leader, 50_000).await);
}

#[test]
fn a_leader_is_replaced_if_little_gets_through_the_queue_of_its_link() {
    finds::<3>(Bug::QueueTakenForDistance, async |cluster, [leader, ..]| {
        !outlasts_queue(cluster, &leader, 1).await
    });
}

#[test]
fn a_leader_stays_while_a_follower_loses_large_packets() {
    check(async |cluster, [leader, follower, _]| {
        let term = cluster.term();
        let links = follower.links().concat();
        let narrow = cluster
            .switch
            .narrow(&links, Bottleneck::Mtu(1300), 10 * MOMENT);

        let (_, is_written) = join(narrow, write(&leader, 3000)).await;
        is_written && cluster.term() == term
    });
}

#[test]
fn a_leader_stays_while_all_disks_stall() {
    check(async |cluster, machines| {
        let term = cluster.term();
        for machine in &machines {
            machine.disk.hang(5 * MOMENT);
        }

        let is_written = write(&machines[0], 1).await;
        sleep(MOMENT).await;
        is_written && cluster.term() == term
    });
}

#[test]
fn a_leader_whose_disk_hangs_yields() {
    check(async |cluster, [leader, follower, _]| {
        leader.disk.hang(RECOVERY_MAX);
        let is_written = write(&follower, 1).await;

        sleep(LEADER_DISK_STALL_MAX + 2 * MOMENT).await;
        is_written && cluster.leader().unwrap().number != leader.number
    });
}

#[test]
fn a_rolled_back_follower_of_an_idle_cluster_catches_up_and_counts_again() {
    check(async |_, [leader, follower, _]| {
        let image = images::take(&follower);
        write(&leader, 1).await;
        sleep(MOMENT).await;

        images::restore(&follower, &image, async {}).await;
        images::await_recovery(&follower).await;

        let (_, is_written) = join(
            leader.hold(sleep(2 * MOMENT)),
            timeout(MOMENT, write(&follower, 1)),
        )
        .await;
        matches!(is_written, Ok(true))
    });
}

#[test]
fn a_recovery_outlasts_the_restart_of_all_who_knew_of_it() {
    check(async |cluster, [leader, follower, witness]| {
        let image = images::take(&follower);
        write(&leader, 1).await;
        sleep(MOMENT).await;

        let mut has_leader = true;
        let without_leader = async {
            images::restore(&follower, &image, async {}).await;
            sleep(MOMENT).await;
            follower.process().kill();
            witness.process().kill();
            sleep(3 * MOMENT).await;
            has_leader = cluster.leader().is_some();
        };
        leader.hold(without_leader).await;

        images::await_recovery(&follower).await;
        !has_leader
    });
}

#[test]
fn a_recovery_that_has_ended_does_not_return_with_a_power_loss() {
    check(async |_, [leader, follower, _]| {
        let image = images::take(&follower);
        write(&leader, 1).await;
        sleep(MOMENT).await;

        images::restore(&follower, &image, async {}).await;
        images::await_recovery(&follower).await;

        let durable = images::take(&follower).paths();
        !durable.iter().any(|path| path.ends_with("rolled-back"))
    });
}

#[test]
fn two_members_that_are_rolled_back_together_recover_from_the_third() {
    check(async |cluster, [leader, follower, _]| {
        let between = both_ways(&leader, &follower);
        let restored = [leader, follower].map(|machine| (images::take(&machine), machine));
        write(&restored[0].1, 1).await;
        sleep(MOMENT).await;

        for (image, machine) in &restored {
            images::restore(machine, image, async {}).await;
        }
        // They are a majority, and would go on by themselves if they met before the third one.
        cluster.switch.block(&between, MOMENT).await;

        for (_, machine) in &restored {
            images::await_recovery(machine).await;
        }
        write(&restored[0].1, 1).await
    });
}

#[test]
fn a_member_takes_its_place_back_from_a_copy_that_is_gone() {
    check(async |cluster, [leader, original, _]| {
        let own = url(original.number);
        let urls = [own.clone()];
        let _staying = original.call(async move |serving| serving.member.stay_at(&urls).await);

        let links = original.links().concat();
        tokio::join!(
            cluster.switch.block(&links, 7 * MOMENT),
            images::run_copy(cluster, &original, Intent::Move, 6 * MOMENT),
            await_url(&leader, &original, |listed| listed != own),
        );

        // The copy has made promises in its name.
        original.process().is_damaged.set(true);
        cluster.switch.reset(&links);
        await_url(&leader, &original, |listed| listed == own).await;
        images::await_recovery(&original).await;
        write(&original, 1).await
    });
}
