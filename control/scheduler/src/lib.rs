//! The scheduler: assigns pending pods to nodes.
//!
//! [`decide::schedule`] is the pure decision over a [`view::ClusterView`], and [`preempt::preempt`]
//! the one about pods that have to go if there is no room. [`queue`] determines the order of pods
//! and their retries, and the driver writes the bindings. Filters, scores, messages and backoffs
//! are those of upstream's default profile, as far as they apply here. Pods are scheduled as soon
//! as their watch event arrives, without batching.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

use kontiki_informers::clock::Clock;
use kontiki_informers::events::EventRecorder;
use kontiki_informers::watched::Watched;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub mod decide;
pub mod devices;
mod driver;
pub mod epoch;
pub mod explain;
pub mod filter;
mod incoming;
pub mod io;
mod limits;
pub mod metrics;
mod neighbours;
pub mod preempt;
pub mod profile;
mod queue;
mod refusal;
mod resources;
mod score;
mod selection;
pub mod view;

/// `spec.schedulerName` of the default profile.
pub const NAME: &str = "default-scheduler";
/// Query parameter of a binding, which then commits only while no claim of the pod is missing or
/// being deleted.
///
/// A deleted claim loses its finalizer once a list shows no bound pod that uses it. Without this
/// precondition, a binding in flight could start a pod between that list and the claim's removal.
pub const REQUIRE_CLAIMS: &str = "kontiki.requireClaims";

/// Schedules pods until `shutdown`, with `watched` as the source of pods, nodes and all else that
/// matters.
pub async fn run(
    client: kube::Client,
    events: EventRecorder,
    clock: Clock,
    profiles: profile::Profiles,
    watched: mpsc::Receiver<Watched>,
    shutdown: CancellationToken,
) {
    run_with_ties(
        client,
        events,
        clock,
        profiles,
        driver::random_tie,
        watched,
        shutdown,
    )
    .await;
}

/// As [`run`], for simulations that must repeat: `tie` picks one of that many equally good nodes.
pub async fn run_with_ties(
    client: kube::Client,
    events: EventRecorder,
    clock: Clock,
    profiles: profile::Profiles,
    tie: fn(usize) -> usize,
    watched: mpsc::Receiver<Watched>,
    shutdown: CancellationToken,
) {
    driver::Driver::new(client, events, clock, profiles, tie)
        .run(watched, shutdown)
        .await;
}
