//! Stories of more load than a link or a disk carries.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};

use super::campaign::calm;
use super::cluster::{Cluster, Machine, POLL};
use super::executor::now;
use super::overload::{
    Load, NARROWS, Narrow, Overload, SLOWEST_BYTES_PER_SECOND, await_small_write, commit_index,
    write,
};
use super::plan::{Plan, RECOVERY_MAX};
use super::stories::{MOMENT, check_on, finds_on};
use super::time::{sleep, timeout};
use super::timeline::{self, note};
use super::{Bug, executor, operator, planted};
use crate::limits::{LOG_UNWRITTEN_BYTES_MAX, STANDSTILL_MIN};
use crate::member::Tuning;

const MEGABYTE: usize = 1_000_000;

/// The limits of a real member, with which nobody needs a snapshot here.
fn roomy() -> Plan {
    Plan {
        latency: Duration::from_micros(500),
        sync_time: Duration::from_millis(2),
        tuning: Tuning {
            segment_bytes: 1 << 20,
            ..Tuning::default()
        },
        ..calm(0)
    }
}

/// What the trial complains of. It may take longer than a story.
fn complaint(plan: Plan, overload: Overload) -> Option<String> {
    let story = async move {
        let cluster = Cluster::start(plan);
        operator::await_founders(&cluster).await;
        sleep(MOMENT).await;
        if let Err(complaint) = overload.check(&cluster).await {
            timeline::fail(format!("{overload:?}: {complaint}"));
        }
    };

    let (_, timeline) = timeline::record(|| executor::run(0, story));
    let failure = timeline.failure?;
    Some(format!("{}\n{failure}", timeline.lines.join("\n")))
}

fn assert_survived(narrow: Narrow, value_bytes: usize) {
    let overload = Overload {
        narrow,
        bytes_per_second: SLOWEST_BYTES_PER_SECOND,
        value_bytes,
    };
    if let Some(complaint) = complaint(roomy(), overload) {
        panic!("{complaint}");
    }
}

#[test]
fn most_of_what_fits_is_committed_wherever_the_slow_link_is() {
    for narrow in NARROWS {
        assert_survived(narrow, 100_000);
    }
}

#[test]
fn values_that_outlast_a_request_are_committed_over_a_slow_link() {
    assert_survived(Narrow::FromLeader, MEGABYTE);
    assert_survived(Narrow::FromFollower, 3 * MEGABYTE / 2);
}

#[test]
fn a_slow_link_does_not_stand_idle_while_a_distant_leader_commits() {
    let far_apart = Plan {
        latency: Duration::from_millis(200),
        ..roomy()
    };
    let overload = Overload {
        narrow: Narrow::FromFollower,
        bytes_per_second: 2 * SLOWEST_BYTES_PER_SECOND,
        value_bytes: MEGABYTE,
    };

    assert_eq!(complaint(far_apart, overload), None);
}

#[test]
fn small_values_are_committed_over_a_slow_link() {
    assert_survived(Narrow::FromLeaderForAll, 4_000);
}

#[test]
fn the_trial_finds_a_store_that_admits_every_write() {
    let overload = Overload {
        narrow: Narrow::FromLeader,
        bytes_per_second: SLOWEST_BYTES_PER_SECOND,
        value_bytes: 100_000,
    };

    let complaint = planted::with(Some(Bug::EveryWriteAdmitted), || {
        complaint(roomy(), overload)
    });
    assert!(complaint.is_some());
}

#[test]
fn an_append_does_not_time_out_while_its_bytes_arrive() {
    finds_on(
        roomy(),
        Bug::ReceiptsNotSent,
        async |cluster, [leader, follower, _]| {
            let caught_up = async {
                fill(&leader, 1, MEGABYTE).await;
                timeout(30 * MOMENT, await_applied(&follower, commit_index(cluster))).await
            };

            let [_, to_follower] = follower.links();
            cluster
                .switch
                .share(&to_follower, 50_000, caught_up)
                .await
                .is_ok()
        },
    );
}

#[test]
fn a_leader_stays_while_its_own_entries_fill_the_queue_of_its_link() {
    for (queue_ms, value_bytes) in [(500, 100_000), (1000, MEGABYTE)] {
        check_on(roomy(), async move |cluster, [leader, ..]| {
            cluster
                .switch
                .set_wire_queue(Duration::from_millis(queue_ms));
            let load = Load {
                bytes_per_second: SLOWEST_BYTES_PER_SECOND,
                value_bytes,
                copies: 2,
            };
            let writes = load.offer(|| leader.clone(), 20 * MOMENT);

            let term = cluster.term();
            let [from_leader, _] = leader.links();
            let switch = &cluster.switch;
            switch
                .share(&from_leader, load.bytes_per_second, writes)
                .await;
            cluster.term() == term
        });
    }
}

/// The queues lengthen the round trips, which must not lengthen the queues.
#[test]
fn writes_work_soon_after_all_members_have_filled_their_links() {
    check_on(roomy(), async |cluster, machines| {
        let switch = &cluster.switch;
        switch.set_wire_queue(Duration::from_millis(500));
        let load = Load {
            bytes_per_second: SLOWEST_BYTES_PER_SECOND,
            value_bytes: 8_000,
            copies: 2,
        };

        let trial = async {
            load.offer(|| cluster.any(), 15 * MOMENT).await;
            let writes = join_all(machines.iter().map(|machine| await_small_write(machine)));
            timeout(7 * MOMENT, writes).await.is_ok()
        };
        let [first, second, third] = machines.each_ref().map(|it| it.links()[0].clone());
        let trial = switch.share(&first, load.bytes_per_second, trial);
        let trial = switch.share(&second, load.bytes_per_second, trial);
        switch.share(&third, load.bytes_per_second, trial).await
    });
}

#[test]
fn a_burst_that_fits_is_not_refused() {
    check_on(roomy(), async |_, [leader, follower, _]| {
        let burst = [&leader, &follower].into_iter().cycle().take(24);
        let results = join_all(burst.map(|machine| write(machine, MEGABYTE, RECOVERY_MAX))).await;

        note(format_args!("{results:?}"));
        results.iter().all(Result::is_ok)
    });
}

#[test]
fn writes_work_soon_after_a_burst_that_does_not_fit() {
    check_on(roomy(), async |cluster, [leader, ..]| {
        let burst = async {
            join_all((0..20).map(|_| write(&leader, MEGABYTE, RECOVERY_MAX))).await;
            timeout(MOMENT, await_small_write(&leader)).await.is_ok()
        };
        let [from_leader, _] = leader.links();
        cluster.switch.share(&from_leader, 1_000_000, burst).await
    });
}

/// Whether `follower` catches up with at most 1.2 times the `missed` bytes.
async fn catches_up_thriftily(cluster: &Cluster, follower: &Machine, missed: usize) -> bool {
    let [_, to_follower] = follower.links();
    let before = cluster.switch.carried(&to_follower);
    let caught_up = await_applied(follower, commit_index(cluster));
    let switch = &cluster.switch;
    switch
        .share(&to_follower, SLOWEST_BYTES_PER_SECOND, caught_up)
        .await;

    let sent = cluster.switch.carried(&to_follower) - before;
    note(format_args!("{sent} bytes for {missed}, at {:?}", now()));
    10 * sent <= 12 * missed as u64
}

async fn await_applied(machine: &Machine, index: u64) {
    while machine.status().is_none_or(|it| it.applied.0 < index) {
        sleep(POLL).await;
    }
}

async fn fill(machine: &Machine, values: usize, value_bytes: usize) {
    for _ in 0..values {
        write(machine, value_bytes, RECOVERY_MAX).await.unwrap();
    }
}

#[test]
fn a_follower_is_sent_what_it_has_missed_once() {
    check_on(roomy(), async |cluster, [leader, follower, _]| {
        follower.hold(fill(&leader, 8, MEGABYTE)).await;
        catches_up_thriftily(cluster, &follower, 8 * MEGABYTE).await
    });
}

/// A new leader has to search for the end of the follower's log.
#[test]
fn a_follower_is_sent_only_what_it_has_missed_by_a_new_leader() {
    check_on(roomy(), async |cluster, [leader, follower, other]| {
        fill(&leader, 150, 20_000).await;
        let outage = async {
            fill(&leader, 100, 20_000).await;
            let handed_over = leader.call(async |it| it.member.transfer_leadership(None).await);
            handed_over.unwrap().await.unwrap().unwrap();
            await_small_write(&other).await;
        };
        follower.hold(outage).await;

        catches_up_thriftily(cluster, &follower, 100 * 20_000).await
    });
}

#[test]
fn slow_disks_are_survived_like_a_slow_link() {
    check_on(roomy(), async |cluster, machines| {
        let load = Load {
            bytes_per_second: 2_000_000,
            value_bytes: 200_000,
            // A new segment is filled with zeros first.
            copies: 2,
        };
        for machine in &machines {
            let rate = Some(load.bytes_per_second);
            machine.disk.set(|faults| faults.bytes_per_second = rate);
        }

        let before = commit_index(cluster);
        load.offer(|| cluster.any(), 10 * MOMENT).await;
        let committed = commit_index(cluster) - before;
        note(format_args!("{committed} of 50 values committed"));

        let served = timeout(10 * MOMENT, await_small_write(&machines[0])).await;
        committed >= 35 && served.is_ok()
    });
}

/// Its followers commit without it, so its entries would pile up in memory.
#[test]
fn a_leader_with_a_slow_disk_yields_when_its_memory_for_entries_is_full() {
    check_on(roomy(), async |cluster, [leader, ..]| {
        leader
            .disk
            .set(|faults| faults.bytes_per_second = Some(8_000_000));

        let has_yielded = || {
            cluster
                .leader()
                .is_some_and(|now| now.number != leader.number)
        };

        // A simulated write frees its entries when it begins, so twice the limit may still fit.
        let mut committed = 0;
        while !has_yielded() && committed < 3 * LOG_UNWRITTEN_BYTES_MAX {
            match write(&leader, MEGABYTE, RECOVERY_MAX).await {
                Ok(()) => committed += MEGABYTE,
                Err(_) => sleep(POLL).await,
            }
        }
        note(format_args!("{committed} bytes were committed"));
        has_yielded()
    });
}

#[test]
fn a_slow_follower_holds_back_a_bounded_log() {
    let mut plan = roomy();
    plan.tuning.keep_bytes = 5 << 20;
    plan.tuning.flush_entries = 1;

    finds_on(
        plan,
        Bug::LaggardHoldsLog,
        async |cluster, [leader, follower, _]| {
            let load = async {
                for _ in 0..10 {
                    fill(&leader, 10, 200_000).await;
                    sleep(MOMENT).await;
                }
            };
            let [_, to_follower] = follower.links();
            let switch = &cluster.switch;
            switch
                .share(&to_follower, SLOWEST_BYTES_PER_SECOND, load)
                .await;

            let paths = leader.disk.paths();
            let is_segment = |path: &&PathBuf| path.extension().is_some_and(|it| it == "wal");
            let segments = paths.iter().filter(is_segment).count();
            note(format_args!("{segments} segments of 1 MiB"));
            segments <= 10
        },
    );
}

#[test]
fn every_member_knows_for_how_long_the_leader_commits_nothing() {
    check_on(roomy(), async |cluster, machines| {
        let reports = async || {
            let ask = |machine: &Rc<Machine>| machine.call(async |it| it.member.is_at_standstill());
            let answers = join_all(machines.iter().filter_map(ask)).await;
            answers
                .into_iter()
                .filter(|it| matches!(it, Ok(true)))
                .count()
        };
        let meanwhile = async {
            sleep(STANDSTILL_MIN - MOMENT).await;
            let early = reports().await;
            sleep(3 * MOMENT).await;
            (early, reports().await)
        };

        let [from_leader, _] = machines[0].links();
        let slow = join(write(&machines[0], MEGABYTE, RECOVERY_MAX), meanwhile);
        let switch = &cluster.switch;
        let (written, during) = switch
            .share(&from_leader, SLOWEST_BYTES_PER_SECOND, slow)
            .await;

        sleep(MOMENT).await;
        written.is_ok() && during == (0, 3) && reports().await == 0
    });
}
