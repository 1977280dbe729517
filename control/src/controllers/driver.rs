//! The event loop of the controllers: watch events update the local caches, changes enqueue keys, and plans become
//! requests. A single task owns all state, so there are no locks; requests run concurrently.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::cluster::{Changed, Cluster, Watched};
use super::controller::Controller;
use super::io::clock::Clock;
use super::io::execute::{Executor, Outcome, Written};
use super::limits;
use super::plan::{Attempt, Failure, Plan};
use super::queue::WorkQueue;
use crate::informers::resource::Key;

/// Index of the controller, and a key of it.
type WorkKey = (usize, Key);

pub(super) struct Driver {
    cluster: Cluster,
    controllers: Vec<Box<dyn Controller>>,
    /// One for each controller, with its identity.
    executors: Vec<Arc<Executor>>,
    queue: WorkQueue<WorkKey>,
    clock: Clock,
    running: JoinSet<(WorkKey, Outcome)>,
    next_resync: Timestamp,
    started: bool,
}

impl Driver {
    pub(super) fn new(
        cluster: Cluster,
        controllers: impl IntoIterator<Item = (Box<dyn Controller>, Executor)>,
        clock: Clock,
    ) -> Self {
        let (controllers, executors) =
            controllers.into_iter().map(|(controller, executor)| (controller, Arc::new(executor))).unzip();
        Self {
            cluster,
            controllers,
            executors,
            queue: WorkQueue::default(),
            clock,
            running: JoinSet::new(),
            next_resync: clock.now() + limits::RESYNC_PERIOD,
            started: false,
        }
    }

    /// Runs until `shutdown` or the end of the watches, and then aborts requests in flight.
    pub(super) async fn run(mut self, mut watched: mpsc::Receiver<Watched>, shutdown: CancellationToken) {
        loop {
            self.start_work();
            let timer = pin!(tokio::time::sleep_until(self.clock.instant(self.next_timer())));
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                Some(done) = self.running.join_next() => match done {
                    Ok((key, outcome)) => self.finish(key, outcome),
                    Err(error) => panic!("the executor panicked: {error}"),
                },
                event = watched.recv() => match event {
                    Some(event) => self.receive(event, &mut watched),
                    None => break,
                },
                () = timer => self.on_timer(),
            }
        }
        self.running.shutdown().await;
    }

    /// Drains the channel before reconciling, so that a burst of changes to one object is handled once.
    fn receive(&mut self, event: Watched, more: &mut mpsc::Receiver<Watched>) {
        let now = self.clock.now();
        let changed = self.cluster.feed(event, now);
        self.enqueue(&changed);
        for _ in 0..limits::WATCHED_QUEUE_MAX {
            let Ok(event) = more.try_recv() else { break };
            let changed = self.cluster.feed(event, now);
            self.enqueue(&changed);
        }
    }

    fn enqueue(&mut self, changed: &[Changed]) {
        let mut keys = Vec::new();
        for change in changed {
            for (index, controller) in self.controllers.iter().enumerate() {
                controller.affected(&self.cluster, change, &mut keys);
                keys.drain(..).for_each(|key| self.queue.add((index, key)));
            }
        }
    }

    fn start_work(&mut self) {
        // With incomplete caches, objects would appear to be missing.
        if !self.started && self.cluster.is_ready() {
            self.started = true;
            tracing::info!(pods = self.cluster.pods.len(), nodes = self.cluster.nodes.len(), "controllers started");
        }
        while self.started && self.running.len() < limits::PLANS_AT_ONCE_MAX {
            let now = self.clock.now();
            let Some((key, attempt)) = self.queue.pop(now) else { break };
            self.reconcile(key, &attempt, now);
        }
    }

    fn reconcile(&mut self, work: WorkKey, attempt: &Attempt, now: Timestamp) {
        let (index, key) = &work;
        let controller = &self.controllers[*index];
        // One odd object must not stop all controllers, here and on every later leader. A reconcile changes no cache.
        let plan = catch_unwind(AssertUnwindSafe(|| controller.reconcile(&self.cluster, key, attempt, now)));
        let plan = plan.unwrap_or_else(|_| {
            tracing::error!(controller = controller.name(), %key, "a reconcile panicked, skipping the object");
            Plan::nothing()
        });
        if let Some(at) = plan.wake_at {
            self.queue.add_at(work.clone(), at);
        }
        if plan.batches.is_empty() {
            self.queue.done(work, None, now);
            return;
        }
        tracing::trace!(controller = self.controllers[*index].name(), %key, ?plan, "executing plan");
        let executor = Arc::clone(&self.executors[*index]);
        self.running.spawn(async move { (work, executor.run(plan).await) });
    }

    fn finish(&mut self, work: WorkKey, outcome: Outcome) {
        let now = self.clock.now();
        let Outcome { written, failure } = outcome;
        for written in written {
            let changed = match written {
                Written::Object(resource, object) => self.cluster.record_write(&resource, object, now),
                Written::Removed { resource, key, uid } => self.cluster.record_removal(&resource, &key, &uid, now),
            };
            self.enqueue(&changed);
        }
        if let Some(failure) = &failure {
            self.report(&work, failure);
        }
        self.queue.done(work, failure, now);
    }

    fn report(&self, (index, key): &WorkKey, failure: &Failure) {
        let controller = self.controllers[*index].name();
        match failure {
            Failure::NotAllowed(_) => tracing::debug!(controller, %key, %failure, "asking again later"),
            _ if failure.is_stale_cache() => tracing::debug!(controller, %key, %failure, "stale cache, retrying"),
            _ => tracing::warn!(controller, %key, %failure, "reconcile failed, retrying"),
        }
    }

    fn next_timer(&self) -> Timestamp {
        let due = if self.started { self.queue.next_timer() } else { None };
        [due, self.cluster.next_expiry()].into_iter().flatten().fold(self.next_resync, Timestamp::min)
    }

    fn on_timer(&mut self) {
        let now = self.clock.now();
        let changed = self.cluster.expire_unconfirmed(now);
        self.enqueue(&changed);
        if now >= self.next_resync {
            self.next_resync = now + limits::RESYNC_PERIOD;
            let all = self.cluster.all_objects();
            self.enqueue(&all);
        }
    }
}
