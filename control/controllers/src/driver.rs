//! The event loop of the controllers: watch events update the local caches, changes enqueue keys,
//! and plans become requests. A single task owns all state, so there are no locks; requests run
//! concurrently.
//!
//! One odd object must not stop all controllers, here and on every later leader. Controllers change
//! no cache, so a panic in one of them is reported as an Event and the object skipped.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::clock::Clock;
use kontiki_informers::events::EventRecorder;
use kontiki_informers::panics::{contained, contained_async};
use kontiki_informers::shares::{Share, Shares};
use kontiki_informers::watched::Watched;
use kontiki_rules::events::EventRecord;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::burst::Burst;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::io::execute::{Executor, Outcome, Written};
use super::metrics::QueueMetrics;
use super::plan::{Attempt, Plan};
use super::queue::WorkQueue;
use super::{limits, panics};
use crate::queue::WorkKey;

#[cfg(test)]
mod tests;

pub(super) struct Driver {
    cluster: Cluster,
    controllers: Vec<Box<dyn Controller>>,
    /// One for each controller, with its identity.
    executors: Vec<Arc<Executor>>,
    queue: WorkQueue<WorkKey, QueueMetrics>,
    burst: Burst<WorkKey>,
    clock: Clock,
    /// The outcome is `None` after a panic.
    running: JoinSet<(WorkKey, Vec<Share>, Option<Outcome>)>,
    shares: Shares<(WorkKey, Attempt)>,
    /// This recorder is for panics. Not every controller may write Events.
    events: EventRecorder,
    has_started: Arc<AtomicBool>,
    next_resync: Timestamp,
    /// The objects that the current resync has yet to queue.
    resync: Vec<Changed>,
    started: bool,
}

impl Driver {
    pub(super) fn new(
        cluster: Cluster,
        controllers: impl IntoIterator<Item = (Box<dyn Controller>, Executor)>,
        events: EventRecorder,
        clock: Clock,
    ) -> Self {
        let (controllers, executors): (Vec<_>, _) = controllers
            .into_iter()
            .map(|(controller, executor)| (controller, Arc::new(executor)))
            .unzip();
        let metrics = QueueMetrics::new(
            controllers
                .iter()
                .map(|controller| controller.name())
                .collect(),
        );

        Self {
            cluster,
            controllers,
            executors,
            queue: WorkQueue::new(metrics),
            burst: Burst::default(),
            clock,
            running: JoinSet::new(),
            shares: Shares::default(),
            events,
            has_started: Arc::default(),
            next_resync: clock.now() + limits::RESYNC_PERIOD,
            resync: Vec::new(),
            started: false,
        }
    }

    /// Becomes true once the caches are complete.
    pub(super) fn has_started(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_started)
    }

    /// Runs until `shutdown` or the end of the watches, and then aborts requests in flight.
    pub(super) async fn run(
        mut self,
        mut watched: mpsc::Receiver<Watched>,
        shutdown: CancellationToken,
    ) {
        loop {
            self.start_work();
            let timer = pin!(tokio::time::sleep_until(
                self.clock.instant(self.next_timer())
            ));
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                Some(done) = self.running.join_next() => {
                    let (work, shares, outcome) = done.expect("plans are not aborted, and their panics are contained");
                    self.shares.finish(shares);
                    let outcome = outcome.unwrap_or_else(|| {
                        self.report_panic(&work);
                        Outcome::default()
                    });
                    self.finish(work, outcome);
                }
                event = watched.recv() => match event {
                    Some(event) => self.receive(event, &mut watched),
                    None => break,
                },
                () = timer => self.on_timer(),
            }
        }
        self.running.shutdown().await;
    }

    /// Drains the channel before reconciling, so that a burst of changes to one object is handled
    /// once.
    fn receive(&mut self, event: Watched, more: &mut mpsc::Receiver<Watched>) {
        let now = self.clock.now();
        let waiting = std::iter::from_fn(|| more.try_recv().ok()).take(limits::WATCHED_QUEUE_MAX);
        for event in std::iter::once(event).chain(waiting) {
            if matches!(
                event,
                Watched::Pod(WatchEvent::Apply(_) | WatchEvent::Delete(_))
            ) {
                self.burst.pod_changed(now);
            }
            let changed = self.cluster.feed(event, now);
            self.enqueue(&changed);
        }
    }

    fn enqueue(&mut self, changed: &[Changed]) {
        let mut keys = Vec::new();
        for change in changed {
            for (index, controller) in self.controllers.iter().enumerate() {
                if contained(|| controller.affected(&self.cluster, change, &mut keys)).is_none() {
                    tracing::error!(
                        controller = controller.name(),
                        "a controller panicked, skipping a change"
                    );
                    self.record(panics::of_change(controller.as_ref(), change));
                }

                let can_wait = !keys.is_empty() && controller.can_wait(change);
                for work in keys.drain(..).map(|key| (index, key)) {
                    if !can_wait {
                        self.queue.add(work);
                    } else if let Some(work) = self.burst.admit(work) {
                        self.queue.add(work);
                    }
                }
            }
        }
    }

    fn start_work(&mut self) {
        // With incomplete caches, objects would appear to be missing.
        if !self.started && self.cluster.is_ready() {
            self.started = true;
            self.has_started.store(true, Ordering::Relaxed);
            tracing::info!(
                pods = self.cluster.pods.len(),
                nodes = self.cluster.nodes.len(),
                "controllers started"
            );
        }

        for work in self.burst.release(self.clock.now()) {
            self.queue.add(work);
        }

        while self.started && self.running.len() < limits::PLANS_AT_ONCE_MAX {
            let now = self.clock.now();
            let Some((shares, (work, attempt))) = self.next_work(now) else {
                break;
            };
            self.reconcile(work, shares, &attempt, now);
        }
    }

    /// The next key whose shares have room.
    fn next_work(&mut self, now: Timestamp) -> Option<(Vec<Share>, (WorkKey, Attempt))> {
        let mut next = self.shares.pop();
        while next.is_none() {
            let (work, attempt) = self.queue.pop(now)?;
            let shares = self.shares_of(&work);
            next = self.shares.admit(shares, (work, attempt));
        }
        next
    }

    fn shares_of(&self, (index, key): &WorkKey) -> Vec<Share> {
        // The garbage collector's keys are uids.
        let namespace = &self
            .cluster
            .graph
            .get(&key.name)
            .map_or(key, |vertex| &vertex.key)
            .namespace;

        let controller = Share {
            name: format!("{index}/"),
            size: limits::PLANS_PER_CONTROLLER_MAX,
        };
        if namespace.is_empty() {
            return vec![controller];
        }
        vec![
            Share {
                name: format!("{index}/{namespace}"),
                size: limits::PLANS_PER_CONTROLLER_AND_NAMESPACE_MAX,
            },
            Share {
                name: format!("/{namespace}"),
                size: limits::PLANS_PER_NAMESPACE_MAX,
            },
            controller,
        ]
    }

    fn reconcile(&mut self, work: WorkKey, shares: Vec<Share>, attempt: &Attempt, now: Timestamp) {
        self.queue.observer.started(&work);
        let (index, key) = &work;
        let controller = &self.controllers[*index];
        let plan = contained(|| controller.reconcile(&self.cluster, key, attempt, now))
            .unwrap_or_else(|| {
                self.report_panic(&work);
                Plan::nothing()
            });

        if let Some(at) = plan.wake_at {
            self.queue.add_at(work.clone(), at);
        }
        if plan.batches.is_empty() && plan.scale_reads.is_empty() {
            self.queue.done(work, None, now);
            return;
        }

        tracing::trace!(controller = self.controllers[*index].name(), %key, batches = plan.batches.len(), "executing plan");
        let executor = Arc::clone(&self.executors[*index]);
        self.burst.wrote(&work);
        self.shares.start(&shares);
        self.running
            .spawn(async move { (work, shares, contained_async(executor.run(plan)).await) });
    }

    fn report_panic(&self, (index, key): &WorkKey) {
        let controller = self.controllers[*index].as_ref();
        tracing::error!(controller = controller.name(), %key, "a reconcile panicked, skipping the object");
        self.record(panics::of_key(&self.cluster, controller, key));
    }

    fn record(&self, event: Option<EventRecord>) {
        if let Some(event) = event {
            self.events.record(event);
        }
    }

    fn finish(&mut self, work: WorkKey, outcome: Outcome) {
        let now = self.clock.now();
        let Outcome {
            written,
            scales,
            failure,
        } = outcome;
        for written in written {
            let changed = match written {
                Written::Object(resource, object) => {
                    self.cluster.record_write(&resource, *object, now)
                }
                Written::Removed { resource, key, uid } => {
                    self.cluster.record_removal(&resource, &key, &uid, now)
                }
            };
            self.enqueue(&changed);
        }

        for read in scales {
            let changed = self.cluster.record_scale(read, now);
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
            Failure::NotAllowed(_) => {
                tracing::debug!(controller, %key, %failure, "asking again later")
            }
            _ if failure.is_stale_cache() => {
                tracing::debug!(controller, %key, %failure, "stale cache, retrying")
            }
            _ => tracing::warn!(controller, %key, %failure, "reconcile failed, retrying"),
        }
    }

    fn next_timer(&self) -> Timestamp {
        // Without room for another plan, a timer that is due would fire again and again.
        let has_room = self.started && self.running.len() < limits::PLANS_AT_ONCE_MAX;
        let due = if has_room {
            self.queue.next_timer()
        } else {
            None
        };
        let resync = (!self.resync.is_empty()).then(|| self.clock.now());
        [due, resync, self.burst.due(), self.cluster.next_expiry()]
            .into_iter()
            .flatten()
            .fold(self.next_resync, Timestamp::min)
    }

    fn on_timer(&mut self) {
        let now = self.clock.now();
        let changed = self.cluster.expire_unconfirmed(now);
        self.enqueue(&changed);

        if now >= self.next_resync {
            self.next_resync = now + limits::RESYNC_PERIOD;
            self.resync = self.cluster.all_objects();
        }

        let batch = self
            .resync
            .split_off(self.resync.len().saturating_sub(limits::RESYNC_BATCH));
        self.enqueue(&batch);
        if self.resync.is_empty() {
            self.resync.shrink_to_fit();
        }
    }
}
