//! Runs whole members, with the production code from the gRPC services down, on simulated machines
//! in one thread.
//!
//! A seed decides everything: the cluster and its limits ([`plan`]), the [`faults`], the
//! [`clients`]' requests, and the order of all tasks ([`executor`]). `crate::io` leads here while a
//! simulation runs on the current thread. `docs/design/simulator.md` says what is checked and
//! what is not covered.
//!
//! xtask: slow, guard

use std::cell::RefCell;
use std::rc::Rc;

/// An enum, and a list of its variants.
macro_rules! listed {
    ($visibility:vis enum $name:ident in $list:ident { $($(#[$doc:meta])* $variant:ident,)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $($(#[$doc])* $variant,)*
        }

        pub(super) const $list: &[$name] = &[$($name::$variant,)*];
    };
}

mod campaign;
mod clients;
mod cluster;
mod congestion_tests;
mod contenders;
mod coordination;
mod exclusion;
mod executor;
mod faults;
mod findings;
mod gray_tests;
mod images;
mod lease_tests;
mod lock_tests;
mod membership_tests;
mod network;
mod operator;
mod overload;
mod overload_tests;
mod plan;
mod planted;
mod progress;
mod recall_tests;
mod regrants;
mod renewals;
mod replacement;
mod round_trip_tests;
mod snapshot_tests;
mod stories;
pub(crate) mod task;
pub(crate) mod time;
mod timeline;
mod transfer_tests;

use self::cluster::Cluster;
pub(crate) use self::executor::{
    below, between, disk, draw, exit_if_running, is_running, now, one_in,
};
pub(crate) use self::network::signature;
use self::plan::{Plan, Workload};
pub(crate) use self::planted::{Bug, is_planted};
use self::timeline::Timeline;

/// The allocator is that of the program. Runs are slower with glibc's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// What one seed led to.
struct Run {
    plan: Plan,
    timeline: Timeline,
    history: kontiki_history::History,
    simulated: std::time::Duration,
    /// The first broken promise.
    failure: Option<String>,
}

fn simulate(plan: Plan, bug: Option<Bug>) -> Run {
    let seed = plan.seed;
    let history = Rc::new(RefCell::new(kontiki_history::History {
        revision: 1,
        ..Default::default()
    }));
    let bids = contenders::Bids::default();
    let story = story(plan.clone(), history.clone(), bids.clone());
    let (simulated, timeline) =
        planted::with(bug, || timeline::record(|| executor::run(seed, story)));
    let history = history.take();

    let failure = timeline.failure.clone().or_else(|| {
        let violation = kontiki_history::check(&history).err()?;
        let lines = violation
            .operations
            .iter()
            .map(|index| format!("\n  #{index} {}", history.operations[*index]));
        Some(format!("{violation}{}", lines.collect::<String>()))
    });
    let failure = failure.or_else(|| exclusion::check(&bids.borrow()).err());

    Run {
        plan,
        timeline,
        history,
        simulated,
        failure,
    }
}

async fn story(plan: Plan, history: clients::Record, bids: contenders::Bids) {
    let cluster = Cluster::start(plan);
    if let Some(lasting) = cluster.plan.lasting
        && let Err(complaint) = progress::check(&cluster, &history, lasting).await
    {
        return timeline::fail(format!("{lasting:?}: {complaint}"));
    }

    if cluster.plan.changes_members && cluster.plan.workload == Workload::Keys {
        let replacement = replacement::Replacement::draw(&cluster.plan);
        replacement.check(&cluster).await;
    }

    let last_requests = match cluster.plan.workload {
        Workload::Keys => {
            clients::start(&cluster, &history);
            history
        }
        Workload::Coordination => {
            coordination::begin(&cluster, &history, &bids).await;
            // The history must explain every revision that it has seen, and knows nothing of locks.
            clients::Record::default()
        }
    };
    let operator = task::spawn_local(operator::run(cluster.clone()));
    faults::inject(&cluster).await;
    timeline::note("the faults have stopped");

    let recovered = async {
        operator.await.unwrap();
        clients::read_all_members(&cluster, &last_requests).await;
    };
    if time::timeout(plan::RECOVERY_MAX, recovered).await.is_err() {
        timeline::fail(format!(
            "the cluster does not serve {:?} after the last fault",
            plan::RECOVERY_MAX
        ));
    }
}
