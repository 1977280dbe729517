//! Controllers, which reconcile the state of the cluster with its objects.
//!
//! Each controller is a pure function from the cached state to a plan of API writes. The driver
//! feeds it from one watch for each resource, queues its keys and executes the plans. Controllers
//! are ordinary Kubernetes clients, even if the API server runs in the same process. A deposed
//! leader may still run its controllers next to the new leader's. This is safe because writes are
//! conditional on resourceVersion or uid, and names of created pods are derived from the cached
//! state.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;
use kontiki_auth::authentication::user::{CONTROLLER_MANAGER, SCHEDULER};
use kontiki_auth::pki::signer::Signer;
use kontiki_informers::clock::Clock;
use kontiki_informers::events::EventRecorder;
use kontiki_informers::{clock, events};
use kontiki_rules::network::Network;
use kontiki_rules::parts::{Disabled, Part};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::cluster::Cluster;
use self::controller::Controller;
use self::driver::Driver;
use self::io::execute::Executor;
use self::io::watch::{self, Subscribers};
use self::io::{kinds, measure};
use crate::watchdog::Watchdog;

mod burst;
pub mod controller;
mod driver;
#[cfg(test)]
mod extremes;
pub mod io;
pub mod limits;
pub mod metrics;
mod panics;
pub mod plan;
mod pods;
mod queue;
#[cfg(test)]
mod simulation;
#[cfg(test)]
// xtask: needs python3
mod stories;

// The controllers.
mod attach_detach;
pub mod autoscaler;
mod certificate_request;
pub mod cluster;
mod cluster_role;
mod cron_job;
mod daemon_set;
mod deployment;
mod devices;
mod disruption;
mod endpoint_slices;
mod endpoints;
mod ephemeral_volume;
mod garbage_collector;
mod gateway;
mod ingress;
mod job;
mod join_token;
mod load_balancer;
mod namespace;
pub mod node;
mod persistent_volume;
mod pod_gc;
mod policy_status;
mod replication;
mod resource_quota;
mod revisions;
mod service_account;
mod stateful_set;
mod storage_protection;
mod token_secret;
pub mod watchdog;

/// Creates clients that act as [`CONTROLLER_MANAGER`], [`SCHEDULER`], or a controller's service
/// account in `kube-system`.
#[derive(Clone)]
pub struct ClientFactory(Arc<dyn Fn(&str) -> kube::Client + Send + Sync>);

impl ClientFactory {
    pub fn new(client_of: impl Fn(&str) -> kube::Client + Send + Sync + 'static) -> Self {
        Self(Arc::new(client_of))
    }

    pub fn client(&self, name: &str) -> kube::Client {
        (self.0)(name)
    }
}

impl std::fmt::Debug for ClientFactory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientFactory")
    }
}

#[derive(Clone, Debug)]
pub struct ControllersConfig {
    /// CA certificate as PEM, published in the ConfigMap `kube-root-ca.crt` of every namespace.
    /// Nothing is published if empty.
    pub root_ca_pem: String,
    /// Signs CertificateSigningRequests. Without it, none is handled.
    pub signer: Option<Signer>,
    /// Time without a heartbeat after which a node becomes Unknown.
    pub node_grace: Duration,
    /// The store has served without an outage from this revision until the controllers' start.
    /// `None` if it has not, or if that is unknown: all nodes then get time to return.
    pub steady_revision: Option<u64>,
    /// Replaces the default toleration of nodes that are unreachable or not ready, for replicas and
    /// all other pods.
    pub unreachable_toleration_s: Option<i64>,
    /// Time after its deletion at which a pod on an unreachable node is removed without
    /// confirmation by the agent; `None` disables this.
    pub force_remove_after: Option<Duration>,
    /// Initial backoff after a failed pod of a Job, doubled up to `job_backoff_max`.
    pub job_backoff: Duration,
    pub job_backoff_max: Duration,
    /// Addresses for Services of type `LoadBalancer`. Without any, they get those of the nodes.
    pub load_balancer_pool: Vec<Network>,
    pub scheduler_profiles: kontiki_scheduler::profile::Profiles,
    /// The API server follows it too.
    pub disabled: Disabled,
}

impl Default for ControllersConfig {
    fn default() -> Self {
        Self {
            root_ca_pem: String::new(),
            signer: None,
            node_grace: Duration::from_secs(40),
            steady_revision: None,
            unreachable_toleration_s: None,
            force_remove_after: Some(Duration::from_secs(30)),
            job_backoff: Duration::from_secs(10),
            job_backoff_max: Duration::from_secs(600),
            load_balancer_pool: Vec::new(),
            scheduler_profiles: kontiki_scheduler::profile::Profiles::default(),
            disabled: Disabled::default(),
        }
    }
}

/// Runs all controllers and the scheduler until `shutdown`, and returns when they have stopped.
#[inline(never)]
pub fn run(
    clients: ClientFactory,
    config: ControllersConfig,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move { lead(&clients, &config, &Watchdog::default(), &shutdown).await })
}

/// Works like [`run`], with only the controllers of these [`names`]. Kubernetes' integration tests
/// start the controllers that they test, and play the part of the others.
#[inline(never)]
pub fn run_only(
    names: Vec<String>,
    clients: ClientFactory,
    config: ControllersConfig,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let selection = Selection::Only(&names);
        lead_selected(
            &clients,
            &config,
            selection,
            &Watchdog::default(),
            &shutdown,
        )
        .await;
    })
}

/// What [`run_only`] can run: the controllers and the scheduler.
pub fn names() -> Vec<&'static str> {
    let controllers = controllers(&ControllersConfig::default());
    let others = [
        certificate_request::CertificateRequests.name(),
        kontiki_scheduler::NAME,
    ];
    controllers
        .iter()
        .map(|controller| controller.selection_name())
        .chain(others)
        .collect()
}

#[derive(Clone, Copy)]
enum Selection<'a> {
    All,
    Only(&'a [String]),
}

impl Selection<'_> {
    fn includes(self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.iter().any(|selected| selected == name),
        }
    }
}

/// Works like [`run`], and shows through `watchdog` that they work.
///
/// # Panics
/// If a watch or an event loop ends before `shutdown`.
pub async fn lead(
    clients: &ClientFactory,
    config: &ControllersConfig,
    watchdog: &Watchdog,
    shutdown: &CancellationToken,
) {
    lead_selected(clients, config, Selection::All, watchdog, shutdown).await;
}

async fn lead_selected(
    clients: &ClientFactory,
    config: &ControllersConfig,
    selection: Selection<'_>,
    watchdog: &Watchdog,
    shutdown: &CancellationToken,
) {
    crate::watchdog::feed_now(watchdog);

    // Only the first run gets it: a jump of the clock may be the end of a suspend.
    let mut steady_revision = config.steady_revision;
    let run = |clock, stop| {
        let config = ControllersConfig {
            steady_revision: steady_revision.take(),
            ..config.clone()
        };
        run_boxed(clients, config, selection, watchdog, clock, stop)
    };

    clock::follow(clock::wall, shutdown, run).await;
    watchdog.stop();
}

/// The future holds all caches, so its copies in the callers' frames would overflow a worker's stack
/// in a debug build. Unboxed, it would also be compiled again in the crate that awaits it.
#[inline(never)]
fn run_boxed<'a>(
    clients: &'a ClientFactory,
    config: ControllersConfig,
    selection: Selection<'a>,
    watchdog: &'a Watchdog,
    clock: Clock,
    shutdown: CancellationToken,
) -> BoxFuture<'a, ()> {
    Box::pin(async move { run_with(clients, &config, selection, watchdog, clock, shutdown).await })
}

async fn run_with(
    clients: &ClientFactory,
    config: &ControllersConfig,
    selection: Selection<'_>,
    watchdog: &Watchdog,
    clock: Clock,
    shutdown: CancellationToken,
) {
    let client = clients.client(CONTROLLER_MANAGER);
    let cluster = Cluster::new(config);
    let mut tasks = JoinSet::new();

    let (events, records) = events::queue();
    tasks.spawn(events::write_queued(clock, records));

    // One watch for each resource feeds all three.
    let (controllers_tx, controller_events) = mpsc::channel(limits::WATCHED_QUEUE_MAX);
    let (scheduler_tx, scheduler_events) = mpsc::channel(limits::WATCHED_QUEUE_MAX);
    let (autoscalers, autoscaler_events) = mpsc::channel(limits::WATCHED_QUEUE_MAX);
    let subscribers = Subscribers {
        controllers: controllers_tx.clone(),
        scheduler: scheduler_tx,
        autoscalers,
    };
    watch::start(&client, &subscribers, &mut tasks);

    // Further kinds come and go with definitions and aggregated APIs.
    let cached = cluster.graph.kinds().cloned().collect();
    let (kinds_tx, served) = tokio::sync::watch::channel(measure::Kinds::default());
    tasks.spawn(kinds::follow(client.clone(), cached, subscribers, kinds_tx));
    tasks.spawn(measure::follow(
        clients.client(autoscaler::NAME),
        served,
        autoscaler_events,
        controllers_tx,
    ));

    let mut controllers = controllers(config);
    controllers.retain(|controller| selection.includes(controller.selection_name()));

    // Each controller writes under its own service account, so that RBAC and audit tell it apart.
    let controllers = controllers.into_iter().map(|controller| {
        let client = clients.client(controller.name());
        let executor = Executor::new(
            client.clone(),
            EventRecorder::new(client, &events),
            config.signer.clone(),
        );
        (controller, executor)
    });
    let driver = Driver::new(
        cluster,
        controllers,
        EventRecorder::new(client, &events),
        clock,
    );
    let has_started = driver.has_started();

    let scheduler = clients.client(SCHEDULER);
    let recorder = EventRecorder::new(scheduler.clone(), &events);
    let profiles = config.scheduler_profiles.clone();
    let scheduler = if selection.includes(kontiki_scheduler::NAME) {
        let shutdown = shutdown.clone();
        kontiki_scheduler::run(
            scheduler,
            recorder,
            clock,
            profiles,
            scheduler_events,
            shutdown,
        )
        .left_future()
    } else {
        discard(scheduler_events, shutdown.clone()).right_future()
    };

    // This task asks and the scheduler's feeds the watchdog, so it starves when either event loop
    // is stuck.
    let wants_feed = Arc::new(Notify::new());
    let supervise = async {
        while tokio::time::timeout(limits::WATCHDOG_PERIOD, tasks.join_next())
            .await
            .is_err()
        {
            if has_started.load(Ordering::Relaxed) {
                wants_feed.notify_one();
            }
        }
        assert!(
            shutdown.is_cancelled(),
            "the watches and the writer of Events run as long as the controllers"
        );
    };

    tokio::join!(
        driver.run(controller_events, shutdown.clone()),
        run_in_own_task(scheduler, Arc::clone(&wants_feed), watchdog.clone()),
        shutdown.run_until_cancelled(supervise),
    );
    tasks.shutdown().await;
}

/// The watches wait for each subscriber, also for a scheduler that does not run.
async fn discard<T>(mut events: mpsc::Receiver<T>, shutdown: CancellationToken) {
    while let Some(Some(_)) = shutdown.run_until_cancelled(events.recv()).await {}
}

/// Runs an event loop in a task of its own, which feeds the watchdog on request. Its panic is the
/// caller's, and it ends with the caller.
async fn run_in_own_task(
    event_loop: impl Future<Output = ()> + Send + 'static,
    wants_feed: Arc<Notify>,
    watchdog: Watchdog,
) {
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut event_loop = std::pin::pin!(event_loop);
        loop {
            tokio::select! {
                () = &mut event_loop => return,
                () = wants_feed.notified() => crate::watchdog::feed_now(&watchdog),
            }
        }
    });

    if let Some(Err(error)) = task.join_next().await
        && let Ok(panic) = error.try_into_panic()
    {
        std::panic::resume_unwind(panic);
    }
}

/// The controllers that decide which pods exist, and what they can mount.
pub fn of_workloads(config: &ControllersConfig) -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(replication::Replication::<ReplicationController>::default()),
        Box::new(replication::Replication::<ReplicaSet>::default()),
        Box::new(deployment::Deployments),
        Box::new(stateful_set::StatefulSets),
        Box::new(daemon_set::DaemonSets),
        Box::new(job::Jobs::new(config)),
        Box::new(persistent_volume::PersistentVolumes),
        Box::new(ephemeral_volume::EphemeralVolumes),
    ]
}

/// All controllers that run with this configuration.
pub fn controllers(config: &ControllersConfig) -> Vec<Box<dyn Controller>> {
    let certificates = config
        .signer
        .iter()
        .map(|_| Box::new(certificate_request::CertificateRequests) as _);
    let others: Vec<Box<dyn Controller>> = vec![
        Box::new(cron_job::CronJobs::default()),
        Box::new(disruption::Budgets),
        Box::new(resource_quota::Quotas::default()),
        Box::new(autoscaler::Autoscalers::default()),
        Box::new(job::FinishedJobs),
        Box::new(namespace::Namespaces),
        Box::new(service_account::ServiceAccounts),
        Box::new(service_account::RootCa::new(config)),
        Box::new(token_secret::TokenSecrets::new(config)),
        Box::new(join_token::TokenCleaner),
        Box::new(cluster_role::AggregatedRoles),
        Box::new(policy_status::PolicyStatus),
        Box::new(endpoints::ServiceEndpoints),
        Box::new(endpoint_slices::Slices),
        Box::new(node::NodeHealth),
        Box::new(node::StrandedReplicas::new(config)),
        Box::new(node::Evictions::new(config)),
        Box::new(devices::ClaimGeneration),
        Box::new(devices::Reservations::default()),
        Box::new(devices::DeviceEvictions),
        Box::new(devices::TaintRules::default()),
        Box::new(attach_detach::AttachDetach),
        Box::new(storage_protection::Protection::Claims),
        Box::new(storage_protection::Protection::Volumes),
        Box::new(storage_protection::Protection::AttributesClasses),
        Box::new(pod_gc::PodGarbageCollector::default()),
        Box::new(garbage_collector::GarbageCollector),
    ];

    let pool = config.load_balancer_pool.clone();
    let optional: [(Part, Box<dyn Controller>); 3] = [
        (
            Part::LoadBalancer,
            Box::new(load_balancer::LoadBalancers { pool }),
        ),
        (Part::Ingress, Box::new(ingress::Ingresses)),
        (Part::Ingress, Box::new(gateway::Gateways)),
    ];
    let enabled = optional
        .into_iter()
        .filter_map(|(part, controller)| (!config.disabled.contains(part)).then_some(controller));

    of_workloads(config)
        .into_iter()
        .chain(others)
        .chain(enabled)
        .chain(certificates)
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_informers::panics::contained_async;

    use super::*;

    #[tokio::test]
    async fn the_panic_of_a_loop_that_runs_apart_ends_the_caller() {
        let running = run_in_own_task(
            async { panic!("a bug") },
            Arc::default(),
            Watchdog::default(),
        );
        assert_eq!(contained_async(running).await, None);
    }
}
