//! The scheduler's event loop: reads pods, nodes and volumes, and writes bindings.
//!
//! A pod is assumed to run on its node while its volumes are being bound and its own binding is in
//! flight. If one of them fails, the assumption is dropped and the pod retried. Concurrent
//! schedulers are safe, because the API binds a pod only once.

#![allow(clippy::disallowed_methods, reason = "the driver supplies randomness")]

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use http::Method;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::clock::Clock;
use kontiki_informers::codec::Codec;
use kontiki_informers::events::EventRecorder;
use kontiki_informers::object::Object;
use kontiki_informers::request::{JSON, MERGE_PATCH, request, send};
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::watched::Watched;
use kontiki_informers::{object, pods, volumes};
use kontiki_rules::annotations::SCHEDULER_TIMELINE;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kube::Client;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::decide::{Decision, schedule};
use super::epoch::Epoch;
use super::metrics::{self, Outcome};
use super::preempt::{Preemption, preempt};
use super::profile::Profiles;
use super::queue::PendingQueue;
use super::view::ClusterView;
use super::{REQUIRE_CLAIMS, limits};
use crate::view::volumes::Progress;

mod changes;
mod devices;
mod panics;
mod preemption;

/// The reason of the condition `PodScheduled` if no node fits.
const UNSCHEDULABLE: &str = "Unschedulable";

/// A completed request.
enum Done {
    Bound {
        pod: Arc<Pod>,
        node: String,
        /// Only the binding of a pod with devices has an epoch.
        epoch: Option<Epoch>,
        result: Result<(), Failure>,
    },
    StatusWritten {
        pod: Key,
        result: Result<(), Failure>,
    },
    Evicted(preemption::Evicted),
    Devices(Box<devices::Completed>),
    /// The pod's volumes are being bound by the controllers. The responses are objects as written.
    VolumesRequested {
        pod: Arc<Pod>,
        node: String,
        result: Result<Vec<(Resource, Value)>, Failure>,
    },
    /// `claim` is `None` if it does not exist.
    ClaimRead {
        pod: Arc<Pod>,
        claim: Option<Value>,
        message: String,
        cycle: u64,
    },
}

pub(super) struct Driver {
    client: Client,
    events: EventRecorder,
    clock: Clock,
    tie: fn(usize) -> usize,
    pods: ObjectCache<Pod>,
    nodes: ObjectCache<Node>,
    view: ClusterView,
    queue: PendingQueue,
    running: JoinSet<Done>,
    /// The number of bindings in flight.
    binding: usize,
    /// The pods with a status write in flight, and the patch that follows it.
    status_writes: BTreeMap<Key, Option<Value>>,
    waiting: BTreeMap<Key, Waiting>,
    allocator: devices::Allocator,
}

/// A pod whose volumes or devices are being bound.
struct Waiting {
    pod: Arc<Pod>,
    node: String,
}

impl Driver {
    pub(super) fn new(
        client: Client,
        events: EventRecorder,
        clock: Clock,
        profiles: Profiles,
        tie: fn(usize) -> usize,
    ) -> Self {
        let mut view = ClusterView::default();
        view.profiles = profiles;
        Self {
            client,
            events,
            clock,
            tie,
            pods: ObjectCache::new(devices::index),
            nodes: ObjectCache::default(),
            view,
            queue: PendingQueue::default(),
            running: JoinSet::new(),
            binding: 0,
            status_writes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            allocator: devices::Allocator::default(),
        }
    }

    /// Runs until `shutdown` or the end of the watches.
    pub(super) async fn run(
        mut self,
        mut watched: mpsc::Receiver<Watched>,
        shutdown: CancellationToken,
    ) {
        loop {
            let has_more = self.decide();
            metrics::set_pending(self.queue.pending());

            // While nothing can be decided, a timer that is due would fire again and again.
            let timer = if self.binding < limits::BINDINGS_AT_ONCE_MAX {
                self.queue.next_timer().map(|at| self.clock.instant(at))
            } else {
                None
            };
            let timer = pin!(async {
                match timer {
                    // Handle pending events before the next decisions.
                    _ if has_more => tokio::task::yield_now().await,
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            });

            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                event = watched.recv() => match event {
                    Some(event) => self.receive(event, &mut watched),
                    None => break,
                },
                Some(done) = self.running.join_next() => match done {
                    Ok(done) => self.complete(done),
                    Err(error) => panic!("a request panicked: {error}"),
                },
                () = timer => {}
            }
        }

        metrics::PENDING.clear();
        self.running.shutdown().await;
    }

    fn complete(&mut self, done: Done) {
        match done {
            Done::Bound {
                pod,
                node,
                epoch,
                result,
            } => {
                self.check_epoch(epoch, &result);
                self.bound(&pod, &node, result);
            }
            Done::Devices(completed) => self.devices_completed(*completed),
            Done::StatusWritten { pod, result } => self.status_written(&pod, result),
            Done::Evicted(evicted) => self.evicted(evicted),
            Done::VolumesRequested { pod, node, result } => {
                self.volumes_requested(pod, node, result)
            }
            Done::ClaimRead {
                pod,
                claim,
                message,
                cycle,
            } => self.contain(&pod, |driver| {
                driver.claim_read(&pod, claim, message, cycle)
            }),
        }
    }

    /// The latest version of the pod; `None` if it is gone, even if another pod has its name.
    fn current(&self, pod: &Pod) -> Option<&Arc<Pod>> {
        let namesake = self.pods.get(&pod.key())?;
        (namesake.uid() == pod.uid()).then_some(namesake)
    }

    fn receive(&mut self, event: Watched, more: &mut mpsc::Receiver<Watched>) {
        self.feed(event);
        while let Ok(event) = more.try_recv() {
            self.feed(event);
        }
    }

    /// Schedules queued pods. Returns whether more may be left.
    fn decide(&mut self) -> bool {
        let is_listed = self.pods.is_listed() && self.nodes.is_listed() && self.view.is_listed();
        // With a partial view, a full node could look empty.
        if !is_listed {
            return false;
        }

        for _ in 0..limits::DECISIONS_IN_A_ROW_MAX {
            if self.binding >= limits::BINDINGS_AT_ONCE_MAX {
                return false;
            }
            let Some(key) = self.queue.pop(self.clock.now()) else {
                return false;
            };
            let Some(pod) = self.pods.get(&key).cloned() else {
                self.queue.remove(&key);
                continue;
            };
            self.contain(&pod, |driver| driver.decide_on(Arc::clone(&pod)));
        }
        true
    }

    fn decide_on(&mut self, pod: Arc<Pod>) {
        // The pod still has room if the outcome of its last binding is unknown.
        if self.view.displace(&pod.key()) {
            self.queue.cluster_changed(self.clock.now());
        }

        if self.needs_devices(&pod) {
            return self.decide_with_devices(pod);
        }

        let started = self.clock.now();
        let decision = schedule(&self.view, &pod, &mut self.tie);
        metrics::ALGORITHM.observe([], self.clock.now().duration_since(started).as_secs_f64());

        match decision {
            Decision::Bind { node } => self.request_volumes(pod, node),
            Decision::Unschedulable { message } => match self.view.storage.missing_claim(&pod) {
                Some(claim) => self.read_claim(pod, &claim, message),
                None => self.mark_unschedulable(&pod, UNSCHEDULABLE, message, self.queue.cycle()),
            },
        }
    }

    /// Reads a claim that the view lacks. It may have been created just before the pod.
    fn read_claim(&mut self, pod: Arc<Pod>, claim: &Key, message: String) {
        let client = self.client.clone();
        let cycle = self.queue.cycle();
        let path = Target::new(
            Resource::PERSISTENT_VOLUME_CLAIM,
            &claim.namespace,
            &claim.name,
        )
        .path();

        self.running.spawn(async move {
            let claim = request(&client, Method::GET, &path, None, JSON).await.ok();
            Done::ClaimRead {
                pod,
                claim,
                message,
                cycle,
            }
        });
    }

    fn claim_read(&mut self, pod: &Arc<Pod>, claim: Option<Value>, message: String, cycle: u64) {
        if self.current(pod).is_none() {
            return;
        }

        match claim {
            Some(claim) => {
                self.record_volume(&Resource::PERSISTENT_VOLUME_CLAIM, claim);
                self.queue.again(&pod.key());
            }
            // The claim may have been created since.
            None if self.view.storage.missing_claim(pod).is_none() => self.queue.again(&pod.key()),
            None => self.mark_unschedulable(pod, UNSCHEDULABLE, message, cycle),
        }
    }

    /// Applies a response to the view, because its watch event may arrive later.
    fn record_volume(&mut self, resource: &Resource, object: Value) {
        let now = self.clock.now();
        if *resource == Resource::PERSISTENT_VOLUME_CLAIM {
            if let Ok(claim) = Codec::from_value(&object) {
                // The watch event will change nothing, so other pods are notified now.
                for change in self.view.storage.claims.record_write(Arc::new(claim), now) {
                    self.claim_changed(&change);
                }
            }
        } else if let Ok(volume) = Codec::from_value(&object) {
            self.view
                .storage
                .volumes
                .record_write(Arc::new(volume), now);
        }
    }

    fn assume_on(&mut self, pod: &Arc<Pod>, node: &str) {
        self.leave_nomination(pod, node);
        self.view.place(pod, node);
    }

    /// Retries other pods if this one goes to another node than it was nominated for.
    fn leave_nomination(&mut self, pod: &Pod, node: &str) {
        if self
            .view
            .nomination(&pod.key())
            .is_some_and(|nominated| nominated != node)
        {
            // The room that was kept for the pod is free.
            self.queue.cluster_changed(self.clock.now());
        }
    }

    /// Has the controllers bind the claims that wait for the pod, and then binds the pod.
    fn request_volumes(&mut self, pod: Arc<Pod>, node: String) {
        self.assume_on(&pod, &node);
        let Some(found) = self.view.node(&node).cloned() else {
            return self.retry(&pod);
        };
        let writes = self.view.storage.binding(&pod, &found);
        if writes.is_empty() {
            return self.bind_when_complete(pod, node);
        }

        self.view.storage.assume(&pod, &found);
        let client = self.client.clone();
        self.running.spawn(async move {
            let result = execute_in_order(&client, writes).await;
            Done::VolumesRequested { pod, node, result }
        });
    }

    fn volumes_requested(
        &mut self,
        pod: Arc<Pod>,
        node: String,
        result: Result<Vec<(Resource, Value)>, Failure>,
    ) {
        let is_wanted = self
            .current(&pod)
            .is_some_and(|current| is_ours(current, &self.view.profiles));
        self.view.storage.forget(&pod);

        match result {
            Ok(written) => {
                for (resource, object) in written {
                    self.record_volume(&resource, object);
                }
                if is_wanted {
                    self.bind_when_complete(pod, node);
                }
            }
            Err(failure) => {
                tracing::debug!(pod = %pod.key(), node, %failure, "cannot request the pod's volumes");
                // Other pods may have been refused the volumes that were assumed for it.
                self.queue.cluster_changed(self.clock.now());
                // Otherwise the name may belong to another pod by now.
                if is_wanted {
                    self.retry(&pod);
                }
            }
        }
    }

    /// Binds the pods whose volumes are complete.
    fn bind_waiting(&mut self) {
        for Waiting { pod, node } in std::mem::take(&mut self.waiting).into_values() {
            self.bind_when_complete(pod, node);
        }
    }

    fn bind_when_complete(&mut self, pod: Arc<Pod>, node: String) {
        let Some(found) = self.view.node(&node) else {
            return self.retry(&pod);
        };

        let volumes = self.view.storage.progress(&pod, found);
        let devices = self.device_progress(&pod, found);
        match (volumes, devices) {
            (Progress::Bound, Progress::Bound) => self.bind(pod, node),
            (Progress::Undone, _) | (_, Progress::Undone) => self.retry(&pod),
            _ => {
                self.waiting.insert(pod.key(), Waiting { pod, node });
            }
        }
    }

    /// Drops the assumption that the pod has a node.
    fn retry(&mut self, pod: &Pod) {
        let key = pod.key();
        let now = self.clock.now();
        self.view.displace(&key);
        self.queue.cluster_changed(now);
        self.queue.failed(&key, now);
    }

    fn bind(&mut self, pod: Arc<Pod>, node: String) {
        self.binding += 1;
        self.queue.binding_started(pod.namespace());

        let now = self.clock.now();
        let added_at = self.queue.added_at(&pod.key()).unwrap_or(now);
        let annotations = json!({SCHEDULER_TIMELINE: format!("{added_at:.6} {now:.6}")});
        let client = self.client.clone();
        let clock = self.clock;
        let attempt = self.queue.attempt(&pod.key());
        let epoch = devices::claim_keys(&pod).next().and(self.allocator.epoch);
        let path = binding_path(&pod, epoch);

        self.running.spawn(async move {
            // With the uid, a pod that was recreated under the same name is not bound by mistake.
            let body = json!({
                "apiVersion": "v1",
                "kind": "Binding",
                "metadata": {
                    "name": pod.name(),
                    "namespace": pod.namespace(),
                    "uid": pod.uid(),
                    "annotations": annotations,
                },
                "target": {"apiVersion": "v1", "kind": "Node", "name": node},
            });
            let result = send(&client, Method::POST, &path, Some(&body), JSON)
                .await
                .map(|_| ());

            let outcome = if result.is_ok() {
                Outcome::Scheduled
            } else {
                Outcome::Error
            };
            metrics::attempted(&pod, attempt, outcome, clock.now());
            Done::Bound {
                pod,
                node,
                epoch,
                result,
            }
        });
    }

    fn bound(&mut self, pod: &Pod, node: &str, result: Result<(), Failure>) {
        self.binding -= 1;
        self.queue.binding_ended(pod.namespace());

        let key = pod.key();
        match result {
            Ok(()) => {
                self.record_event(
                    pod,
                    false,
                    "Scheduled",
                    format!("Successfully assigned {key} to {node}"),
                );
            }
            Err(failure) => {
                tracing::debug!(pod = %key, node, %failure, "binding failed, retrying");
                // A deleted pod has left the view, and its name may belong to another by now.
                let Some(current) = self.current(pod) else {
                    return;
                };
                // Another scheduler may have bound the pod, as shown by the watch. If this binding
                // may have done so, the pod keeps its room until its next attempt.
                if pods::node_name(current).is_none() && !failure.is_outcome_unknown() {
                    self.view.displace(&key);
                    self.queue.cluster_changed(self.clock.now());
                }
                self.queue.failed(&key, self.clock.now());
            }
        }
    }

    /// Makes room for the pod by preemption, or puts it aside until the cluster changes. Reports
    /// why it is pending.
    fn mark_unschedulable(
        &mut self,
        pod: &Arc<Pod>,
        reason: &str,
        mut message: String,
        cycle: u64,
    ) {
        let now = self.clock.now();
        let preemption = preempt(&self.view, pod, &mut self.tie);
        metrics::PREEMPTIONS.add([], 1.0);
        metrics::attempted(
            pod,
            self.queue.attempt(&pod.key()),
            Outcome::Unschedulable,
            self.clock.now(),
        );

        if self.view.node_count() > 0 && reason == UNSCHEDULABLE {
            message = format!("{message} {}", preemption.message());
        }

        let mut nominated = nominated_node(pod).map(str::to_owned);
        match preemption {
            Preemption::Victims { node, victims } => {
                nominated = Some(node.clone());
                self.evict(pod, node, victims, cycle);
            }
            Preemption::Ineligible { .. } => self.queue.unschedulable(&pod.key(), cycle, now),
            Preemption::Futile { .. } => {
                nominated = None;
                // The room that was kept for this pod is free for others now.
                if self.view.forget_nomination(&pod.key()) {
                    self.queue.cluster_changed(now);
                }
                // If the pod's claims are the obstacle, a change of nodes or other pods cannot help.
                if self.view.storage.of_pod(pod, |_| false).is_err()
                    || self.device_obstacle(pod).is_some()
                {
                    self.queue.incomplete(&pod.key(), now);
                } else {
                    self.queue.unschedulable(&pod.key(), cycle, now);
                }
            }
        }

        self.record_event(pod, true, "FailedScheduling", message.clone());
        self.report_pending(pod, reason, message, nominated, now);
    }

    /// Writes the condition `PodScheduled` and the nominated node, unless the pod has both already.
    fn report_pending(
        &mut self,
        pod: &Arc<Pod>,
        reason: &str,
        message: String,
        nominated: Option<String>,
        now: Timestamp,
    ) {
        let is_known = pods::condition(pod, "PodScheduled").is_some_and(|known| {
            ConditionStatus::False.is(&known.status)
                && known.message.as_ref() == Some(&message)
                && known.observed_generation == pod.metadata.generation
        });
        if is_known && nominated.as_deref() == nominated_node(pod) {
            return;
        }

        let condition = PodCondition {
            type_: "PodScheduled".into(),
            status: "False".into(),
            reason: Some(reason.into()),
            message: Some(message),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        };
        let conditions = pods::with_condition(pod, condition, now);
        let status = json!({"conditions": conditions, "nominatedNodeName": nominated});
        self.patch_status(
            pod,
            object::guarded(pod.as_ref(), json!({"status": status})),
        );
    }

    fn patch_status(&mut self, pod: &Pod, patch: Value) {
        // A write may wait long for its share. Meanwhile, each attempt would queue another one.
        match self.status_writes.get_mut(&pod.key()) {
            Some(next) => *next = Some(patch),
            None => self.write_status(&pod.key(), patch),
        }
    }

    fn write_status(&mut self, pod: &Key, patch: Value) {
        self.status_writes.insert(pod.clone(), None);

        let target = Target::new(Resource::POD, &pod.namespace, &pod.name);
        let client = self.client.clone();
        self.running.spawn(async move {
            let path = format!("{}/status", target.path());
            let result = send(&client, Method::PATCH, &path, Some(&patch), MERGE_PATCH).await;
            Done::StatusWritten {
                pod: target.key,
                result: result.map(drop),
            }
        });
    }

    fn status_written(&mut self, pod: &Key, result: Result<(), Failure>) {
        if let Some(next) = self.status_writes.remove(pod).flatten() {
            self.write_status(pod, next);
        }

        let Err(failure) = result else { return };
        tracing::debug!(%pod, %failure, "cannot write the status");

        // The next attempt writes it again. Node autoscalers wait for the condition.
        if matches!(failure, Failure::Conflict(_)) || failure.is_outcome_unknown() {
            self.queue.retry_early(pod, self.clock.now());
        }
    }

    fn record_event(&self, pod: &Pod, warning: bool, reason: &'static str, message: String) {
        let about = object::reference(&Resource::POD, pod);
        self.events.record(EventRecord {
            about,
            component: self.view.profiles.name_for(pod),
            warning,
            reason,
            message,
        });
    }
}

/// Returns the path of the pod's binding, with the binding's preconditions in the query.
fn binding_path(pod: &Pod, epoch: Option<Epoch>) -> String {
    let path = format!("{}/binding", object::target(&Resource::POD, pod).path());
    let path = epoch.map(|epoch| epoch.guard(&path)).unwrap_or(path);
    if volumes::claims_of(pod).next().is_none() {
        return path;
    }

    let separator = if epoch.is_some() { '&' } else { '?' };
    format!("{path}{separator}{REQUIRE_CLAIMS}=true")
}

/// Stops at the first write that fails: a pod that loses its first claim to another pod must not go
/// on to win the second.
async fn execute_in_order(
    client: &Client,
    writes: Vec<Action>,
) -> Result<Vec<(Resource, Value)>, Failure> {
    let mut written = Vec::new();
    for write in writes {
        written.push(execute(client, write).await?);
    }
    Ok(written)
}

async fn execute(client: &Client, write: Action) -> Result<(Resource, Value), Failure> {
    let Action::Patch {
        target,
        subresource: None,
        patch,
    } = write
    else {
        panic!("volumes are requested by patches")
    };
    let written = request(
        client,
        Method::PATCH,
        &target.path(),
        Some(&patch),
        MERGE_PATCH,
    )
    .await?;
    Ok((target.resource, written))
}

pub(super) fn random_tie(count: usize) -> usize {
    if count > 1 {
        rand::rng().random_range(0..count)
    } else {
        0
    }
}

fn nominated_node(pod: &Pod) -> Option<&str> {
    pod.status
        .as_ref()?
        .nominated_node_name
        .as_deref()
        .filter(|node| !node.is_empty())
}

/// Whether the pod is pending, has no scheduling gates and requests this scheduler.
fn is_ours(pod: &Pod, profiles: &Profiles) -> bool {
    let Some(spec) = &pod.spec else { return false };
    pods::node_name(pod).is_none()
        && pods::is_active(pod)
        && spec.scheduling_gates.iter().flatten().next().is_none()
        && profiles.serves(pod)
}
