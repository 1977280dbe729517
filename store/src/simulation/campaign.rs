//! Runs many seeds: fixed ones as tests, and others for `cargo xtask simulate`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::faults::FAULTS;
use super::plan::{Plan, RECOVERY_MAX, Workload};
use super::planted::BUGS;
use super::progress::{LASTING, Lasting};
use super::time::{sleep, timeout};
use super::{Bug, Run, clients, executor, operator, planted, simulate, timeline};
use crate::member::{Timing, Tuning};

/// The arguments of `cargo xtask simulate`.
const ARGUMENTS: &str = "KONTIKI_SIMULATE";
const FIXED_SEEDS: std::ops::Range<u64> = 0..3;
/// This is not a time, so that the verdict does not depend on the machine's speed.
const PLANTED_SEEDS: u64 = 1000;
/// Random faults hardly ever show these bugs, so written stories look for them.
const LEFT_TO_STORIES: &[Bug] = &[
    Bug::WithdrawalHitsLaterCall,
    Bug::TransferNeverExpires,
    Bug::LaggardHoldsLog,
    Bug::ReceiptsNotSent,
];

/// A campaign of this many seeds fails unless it has reached every fault and every one of
/// [`RARE_PATHS`].
const SEEDS_FOR_COVERAGE: u32 = 200;
/// Counters of the simulator, and messages of the members.
const RARE_PATHS: &[&str] = &[
    "applied snapshot",
    "cannot prepare or remove a log segment",
    "disk rolled back",
    "fetched the state from another member",
    "finished scheduled compaction",
    "joining an existing cluster",
    "lease replaced at its expiry",
    "locks and elections won",
    "log damaged",
    "log lost",
    "member removed",
    "member replaced during an outage",
    "members swapped",
    "power lost with unsynced writes",
    "quorum regained in the same term",
    "recovered from the rollback",
    "removed unsynced frames from the end of the log",
    "renewals on a shared stream",
    "state damaged",
    "replaced a silent connection",
    "resumed a snapshot",
    "transferred leadership",
    "unknown outcomes",
    "watch cut off by a compaction",
    "writes refused for overload",
];

#[test]
fn the_store_keeps_its_promises() {
    let arguments = std::env::var(ARGUMENTS).unwrap_or_default();
    let words: Vec<&str> = arguments.split_whitespace().collect();
    match *words {
        [] => explore(FIXED_SEEDS, Duration::MAX),
        ["--seed", seed] => {
            let seed = seed.parse().unwrap();
            let run = simulate(Plan::draw(seed), None);
            assert!(run.failure.is_none(), "{}", report(seed, &run));
            println!("{}", report(seed, &run));
        }
        ["--minutes", minutes] => {
            let given = std::env::var("KONTIKI_SEED").map(|seed| seed.parse().unwrap());
            let first = given.unwrap_or_else(|_| u64::from(rand::random::<u32>()));
            explore(
                first..,
                Duration::from_secs_f64(minutes.parse::<f64>().unwrap() * 60.0),
            );
        }
        ["--planted"] => {
            let sought = BUGS.iter().filter(|bug| !LEFT_TO_STORIES.contains(bug));
            let missed: Vec<_> = sought.filter(|bug| !is_found(**bug)).collect();
            assert!(missed.is_empty(), "not found: {missed:?}");
        }
        ["--planted", name] => {
            let bug = BUGS.iter().find(|bug| format!("{bug:?}") == name);
            assert!(is_found(*bug.expect("a bug has this name")));
        }
        _ => panic!("{ARGUMENTS} holds unknown arguments: {arguments}"),
    }
}

#[test]
fn a_seed_replays_exactly() {
    let [first, again, other] = [100, 100, 101].map(|seed| simulate(short(seed), None));
    assert!(first.history.operations.len() > 10);
    assert!(first.timeline == again.timeline && first.history == again.history);
    assert!(first.history != other.history);
}

/// These show in most runs. `cargo xtask simulate --planted` searches for all.
#[test]
fn planted_bugs_are_found() {
    for bug in [
        Bug::StaleRead,
        Bug::ProgressAheadOfEvents,
        Bug::PastReadIsCurrent,
    ] {
        assert!(
            (0..20).any(|seed| simulate(short(seed), Some(bug)).failure.is_some()),
            "{bug:?}"
        );
    }
}

#[test]
fn leases_and_locks_hold_through_a_loss_of_quorum() {
    let plan = Plan {
        workload: Workload::Coordination,
        members: 5,
        ..calm(1)
    };

    let run = simulate(plan, None);
    assert!(run.failure.is_none(), "{}", report(1, &run));
    for reached in ["locks and elections won", "renewals on a shared stream"] {
        assert!(run.timeline.counts.contains_key(reached), "{reached}");
    }
}

#[test]
fn a_member_that_has_lost_its_log_takes_part_only_if_it_is_trusted() {
    let failure = |seed, bug| {
        let story = async move {
            let cluster = Cluster::start(short(seed));
            operator::await_founders(&cluster).await;
            if timeout(RECOVERY_MAX, operator::lose_log(&cluster, &cluster.any()))
                .await
                .is_err()
            {
                timeline::fail("the member is not replaced".to_owned());
            }
        };
        planted::with(bug, || timeline::record(|| executor::run(seed, story)))
            .1
            .failure
    };

    let seed = (0..30).find(|seed| failure(*seed, Some(Bug::LostLogTrusted)).is_some());
    for seed in 0..=seed.expect("the planted bug is found") {
        assert_eq!(failure(seed, None), None, "seed {seed}");
    }
}

#[test]
fn a_member_that_has_lost_its_log_takes_no_part_during_its_removal() {
    for seed in 0..3 {
        let story = async move {
            let cluster = Cluster::start(Plan {
                latency: Duration::from_millis(3),
                ..short(seed)
            });
            operator::await_founders(&cluster).await;
            if operator::lose_log_during_removal(&cluster).await {
                timeline::fail("its new log is confirmed".to_owned());
            }
        };
        assert_eq!(
            timeline::record(|| executor::run(seed, story)).1.failure,
            None,
            "seed {seed}"
        );
    }
}

#[test]
fn a_distant_member_catches_up_from_a_snapshot_while_the_log_is_purged() {
    let plan = short(0);
    let tuning = Tuning {
        flush_entries: 1,
        keep_entries: 0,
        keep_bytes: 0,
        ..plan.tuning
    };
    let plan = Plan {
        latency: Duration::from_millis(200),
        length: RECOVERY_MAX,
        clients: 5,
        tuning,
        ..plan
    };
    let story = async move {
        let cluster = Cluster::start(plan);
        operator::await_founders(&cluster).await;
        clients::start(&cluster, &Rc::default());
        // Simulated time, in which the log is purged.
        sleep(Duration::from_secs(3)).await;

        if timeout(RECOVERY_MAX / 2, operator::add(&cluster))
            .await
            .is_err()
        {
            timeline::fail("the new member does not catch up".to_owned());
        }
    };

    let (_, timeline) = timeline::record(|| executor::run(0, story));
    assert_eq!(timeline.failure, None, "{}", timeline.lines.join("\n"));
    assert_eq!(timeline.counts.get("applied snapshot"), Some(&1));
}

#[test]
fn a_learner_does_not_campaign_when_the_leader_dies() {
    let story = async {
        let cluster = Cluster::start(Plan {
            members: 1,
            ..short(0)
        });
        operator::await_founders(&cluster).await;
        let leader = cluster.any();
        operator::add_learner(&cluster).await;

        let term = cluster.term();
        leader.hold(sleep(Duration::from_secs(2))).await;
        if cluster.term() != term {
            timeline::fail("the learner has raised the term".to_owned());
        }
    };

    let (_, timeline) = timeline::record(|| executor::run(0, story));
    assert_eq!(timeline.failure, None, "{}", timeline.lines.join("\n"));
    assert!(
        timeline
            .counts
            .contains_key("the leader's process has died")
    );
}

#[test]
fn a_connected_majority_serves_while_a_fault_lasts() {
    for (seed, lasting) in (0..).zip(LASTING) {
        let run = simulate(only(*lasting, seed), None);
        assert!(run.failure.is_none(), "{}", report(seed, &run));
    }
}

#[test]
fn a_trickle_is_not_taken_for_distance() {
    let seed = 339_417_227;
    let plan = Plan {
        length: Duration::ZERO,
        members: 5,
        latency: Duration::from_millis(200),
        workload: Workload::Keys,
        lasting: Some(Lasting::Trickle),
        ..Plan::draw(seed)
    };

    let run = simulate(plan, None);
    assert!(run.failure.is_none(), "{}", report(seed, &run));
}

#[test]
fn each_gray_fault_does_harm_without_its_defence() {
    for (lasting, bug) in [
        (Lasting::BlackHole, Bug::OnlySmallProbes),
        (Lasting::Trickle, Bug::OnlySmallProbes),
        (Lasting::Clone, Bug::CopyTrusted),
        (Lasting::Rollback, Bug::RollbackTrusted),
    ] {
        let seed = (0..10).find(|seed| simulate(only(lasting, *seed), Some(bug)).failure.is_some());
        let seed = seed.unwrap_or_else(|| panic!("{lasting:?} does not find {bug:?}"));

        let run = simulate(only(lasting, seed), None);
        assert!(run.failure.is_none(), "{}", report(seed, &run));
    }
}

/// One lasting fault, and no others.
fn only(lasting: Lasting, seed: u64) -> Plan {
    Plan {
        lasting: Some(lasting),
        ..calm(seed)
    }
}

/// Three members with the default timing, and no faults.
pub(super) fn calm(seed: u64) -> Plan {
    let plan = short(seed);
    Plan {
        length: Duration::ZERO,
        timing: Timing::default(),
        tuning: Tuning {
            pre_vote: true,
            ..plan.tuning
        },
        ..plan
    }
}

/// A debug build is slower than real time.
fn short(seed: u64) -> Plan {
    let [length, calm, think_time] = [2000, 700, 100].map(Duration::from_millis);
    let plan = Plan {
        length,
        calm,
        think_time,
        members: 3,
        workload: Workload::Keys,
        lasting: None,
        ..Plan::draw(seed)
    };
    Plan {
        latency: plan.latency.min(Duration::from_millis(3)),
        changes_members: false,
        damages_files: false,
        ..plan
    }
}

fn explore(seeds: impl Iterator<Item = u64>, limit: Duration) {
    let started = Instant::now();
    let mut simulated = Duration::ZERO;
    let mut runs = 0;
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for seed in seeds.take_while(|_| started.elapsed() < limit) {
        let run = simulate(Plan::draw(seed), None);
        assert!(run.failure.is_none(), "{}", report(seed, &run));
        simulated += run.simulated;
        runs += 1;
        run.timeline
            .counts
            .into_iter()
            .for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }

    counts
        .iter()
        .for_each(|(what, count)| println!("{count:9} {what}"));

    let faults = FAULTS.iter().map(|fault| format!("{fault:?}"));
    let faults = faults.chain(LASTING.iter().map(|lasting| format!("{lasting:?}")));
    // A campaign that never injects a fault would pass without proving anything about it.
    let expected = faults.chain(RARE_PATHS.iter().map(|path| (*path).to_owned()));
    let missed: Vec<_> = expected.filter(|what| !counts.contains_key(what)).collect();
    assert!(
        missed.is_empty() || runs < SEEDS_FOR_COVERAGE,
        "{runs} seeds never reached {missed:?}"
    );

    let pace = simulated.div_duration_f64(started.elapsed());
    println!(
        "{runs} seeds passed: {simulated:.0?} simulated, {pace:.0} times as fast as real time"
    );
}

fn is_found(bug: Bug) -> bool {
    let started = Instant::now();
    for seed in 0..PLANTED_SEEDS {
        if let Some(failure) = simulate(Plan::draw(seed), Some(bug)).failure {
            println!(
                "{bug:?}: seed {seed}, after {:.1?}: {}",
                started.elapsed(),
                failure.lines().next().unwrap()
            );
            return true;
        }
    }
    println!("{bug:?}: not found");
    false
}

fn report(seed: u64, run: &Run) -> String {
    let verdict = run.failure.as_deref().unwrap_or("all promises are kept");
    let timeline = run.timeline.lines.join("\n");
    format!(
        "{:?}\n{timeline}\nseed {seed}: {verdict}\nreplay it with `cargo xtask simulate --seed {seed}`",
        run.plan
    )
}
