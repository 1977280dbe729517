//! Watches the pods of this node and runs a worker for each.
//!
//! Pods are identified by uid. Those on the machine that are not in the first complete list are
//! orphans and are removed. Until then, runtime events of pods without a worker are buffered.
//!
//! One task at a time looks after a uid: a worker, a quarantine or the removal of an orphan. A pod
//! that a restore brings back waits for the end of that task, and then starts like a new one.

#![allow(clippy::disallowed_methods)]

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, PodConditionReason, PodConditionType};
use kube::runtime::watcher::{self, Event};
use kube::{Client, ResourceExt as _};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::context::Context;
use super::handover::{Departures, Left};
use super::label_check::LabelCheck;
use super::worker::{Message, Milestones, Worker};
use super::{leftovers, quarantine};
use crate::client::watch::watch_all;
use crate::eviction::{Order, is_static, set_static};
use crate::io::clock;
use crate::io::machine::HUGE_PAGE_POOLS;
use crate::limits::{GRACE_DEFAULT_S, ORPHAN_GRACE_S, POD_QUEUE_LEN};
use crate::network::pod_rules::OwnPod;
use crate::pod::admission::{self, Rejection, rejection};
use crate::pod::allocation::Allocation;
use crate::pod::machine::{Input, Machine, Restored};
use crate::pod::room::{Grant, Room};
use crate::runtime::RuntimeEvent;
use crate::spec::{is_terminal, spec_of};
use crate::supervision::{Panic, contain_async};

struct Handle {
    inbox: mpsc::Sender<Message>,
    /// A pod loses its grant once it is rejected or has ended. That of a pod that is preempted or
    /// gone from the API moves to the [`Departures`].
    grant: Option<Grant>,
    milestones: Milestones,
    /// Whether the pod began as a static pod. It stays static while its manifest changes.
    is_static: bool,
    presence: Presence,
    /// Tells the task, once, that its pod is back.
    returned: Option<oneshot::Sender<Arc<Pod>>>,
}

impl Handle {
    /// Whether the task removes a pod that has left the API.
    fn is_removing(&self) -> bool {
        !matches!(self.presence, Presence::Listed) || self.milestones.gone.is_cancelled()
    }
}

/// Whether the API has the pod of a task.
enum Presence {
    Listed,
    Gone,
    /// A restore has brought the pod back. A task cannot revive its pod, so the next one gets it.
    Back(Arc<Pod>),
}

pub(crate) struct Pods {
    evictions: mpsc::Receiver<Order>,
    node: Arc<dyn OwnNode>,
    context: Arc<Context>,
    capacity: Room,
    workers: HashMap<String, Handle>,
    tasks: JoinSet<String>,
    departures: Departures,
    label_check: LabelCheck,
    /// Pods of a previous agent by uid, until a worker adopts them.
    restored: HashMap<String, Restored>,
    /// Events of pods without a worker, until the first list is complete.
    buffered: Vec<RuntimeEvent>,
    /// The uids in the latest list.
    listed: HashSet<String>,
    /// New pods of a list. They wait for its end, which tells how much room is free.
    arrived: Vec<Pod>,
    is_listed: bool,
    /// The pods that the node controller has marked as not ready. They are corrected only once the
    /// disk works, because until then the controller would mark them again.
    overruled: HashSet<String>,
}

impl Pods {
    pub(crate) fn new(
        context: Arc<Context>,
        restored: HashMap<String, Restored>,
        evictions: mpsc::Receiver<Order>,
        node: Arc<dyn OwnNode>,
    ) -> Self {
        Self {
            evictions,
            node,
            capacity: Room::of_node(&context.allocatable, &HUGE_PAGE_POOLS),
            context,
            restored,
            workers: HashMap::new(),
            tasks: JoinSet::new(),
            departures: Departures::default(),
            label_check: LabelCheck::default(),
            buffered: Vec::new(),
            listed: HashSet::new(),
            arrived: Vec::new(),
            is_listed: false,
            overruled: HashSet::new(),
        }
    }

    /// Processes events of the API and the runtime. Never returns.
    pub(crate) async fn run(
        mut self,
        client: Client,
        node_name: &str,
        mut events: mpsc::Receiver<RuntimeEvent>,
    ) {
        let config = watcher::Config::default().fields(&format!("spec.nodeName={node_name}"));
        let mut watch = watch_all::<Pod>(&client, config);
        let mut clock_steps = std::pin::pin!(clock::steps());

        loop {
            tokio::select! {
                event = watch.try_next() => match event {
                    Ok(Some(event)) => self.handle_watch_event(event).await,
                    Ok(None) => unreachable!("invariant: a watcher never ends"),
                    Err(error) => tracing::debug!(%error, "restarting the watch on pods"),
                },
                Some(event) = events.recv() => self.handle_runtime_event(event).await,
                Some(Order { uid, eviction, stopped }) = self.evictions.recv() => {
                    self.send(&uid, Message::Evicted { eviction, stopped }).await;
                }
                (pods, node) = self.label_check.next(|| self.node.clone().read()) => {
                    for (uid, pod) in pods {
                        let adding = self.add(&uid, pod.clone(), node.as_ref());
                        if let Err(panic) = contain_async(adding).await {
                            self.quarantine(uid, pod, panic);
                        }
                    }
                }
                () = self.node.clone().await_working_disk(), if !self.overruled.is_empty() => {
                    for uid in std::mem::take(&mut self.overruled) {
                        self.send(&uid, Message::StatusOverwritten).await;
                    }
                }
                Some(()) = clock_steps.next() => {
                    for uid in self.workers.keys() {
                        self.send(uid, Message::ClockStepped).await;
                    }
                }
                () = self.departures.next() => self.retry_resizes().await,
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => match ended {
                    Ok(uid) => self.handle_end(&uid).await,
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
            }
        }
    }

    /// Starts the pod's task. Its end removes the handle, which must therefore be its own.
    fn track(
        &mut self,
        uid: String,
        mut handle: Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let ended = handle.milestones.ended.clone();
        let (returned, back) = oneshot::channel();
        handle.returned = Some(returned);
        let replaced = self.workers.insert(uid.clone(), handle);
        assert!(replaced.is_none(), "invariant: a pod has one task");

        let context = self.context.clone();
        let mut task = Box::pin(task);
        self.tasks.spawn(async move {
            tokio::select! {
                () = &mut task => {}
                // As part of this task, so that it cannot overwrite the next one's status.
                Ok(pod) = back => {
                    tokio::join!(task, report_not_ready(&context, pod));
                }
            }
            ended.cancel();
            uid
        });
    }

    async fn handle_end(&mut self, uid: &str) {
        let presence = self.workers.remove(uid).map(|handle| handle.presence);
        if let Some(Presence::Back(pod)) = presence {
            self.apply(Arc::unwrap_or_clone(pod)).await;
        }
        self.retry_resizes().await;
    }

    /// Stops a pod that has left the API, whether or not it is back.
    async fn let_go(&mut self, uid: &str, presence: Presence) {
        let Some(handle) = self.workers.get_mut(uid) else {
            return;
        };
        if let Presence::Back(pod) = &presence
            && let Some(returned) = handle.returned.take()
        {
            let _ = returned.send(pod.clone());
        }
        handle.presence = presence;

        self.revoke(uid, ORPHAN_GRACE_S);
        self.send(uid, Message::Gone).await;
    }

    /// Takes the grant from a pod that has `grace_s` to stop.
    fn revoke(&mut self, uid: &str, grace_s: i64) {
        if let Some(handle) = self.workers.get_mut(uid)
            && let Some(grant) = handle.grant.take()
        {
            let ended = handle.milestones.ended.clone();
            self.departures.add(Some(grant), ended, grace_s);
        }
    }

    #[cfg(test)]
    pub(super) async fn await_end(&mut self) {
        let uid = self.tasks.join_next().await.unwrap().unwrap();
        self.handle_end(&uid).await;
    }

    #[cfg(test)]
    pub(super) async fn await_departure(&mut self) {
        self.departures.next().await;
        self.retry_resizes().await;
    }

    pub(super) async fn handle_watch_event(&mut self, event: Event<Pod>) {
        match event {
            Event::Init => {
                self.listed.clear();
                self.arrived.clear();
            }
            Event::InitApply(pod) => {
                let uid = pod.metadata.uid.clone().unwrap_or_default();
                self.listed.insert(uid.clone());
                if !self.workers.contains_key(&uid) && (self.is_listed || self.is_new(&uid, &pod)) {
                    return self.arrived.push(pod);
                }

                if self.has_outdated_status(&pod) {
                    self.send(&uid, Message::StatusOverwritten).await;
                }
                self.apply(pod).await;
            }
            Event::InitDone => self.finish_list().await,
            Event::Apply(pod) => self.apply(pod).await,
            Event::Delete(pod) => {
                let uid = pod.metadata.uid.unwrap_or_default();
                self.label_check.waiting.remove(&uid);
                self.let_go(&uid, Presence::Gone).await;
            }
        }
    }

    /// Whether the API has another status than this agent. A restored cluster has the status from
    /// the time of its backup.
    fn has_outdated_status(&self, pod: &Pod) -> bool {
        let namespace = pod.metadata.namespace.as_deref();
        let name = pod.metadata.name.as_deref();
        let known = self
            .context
            .pod_table
            .find(namespace.unwrap_or_default(), name.unwrap_or_default());
        known
            .zip(pod.status.as_ref())
            .is_some_and(|((_, own), listed)| {
                let own = own.borrow();
                own.phase != listed.phase || own.container_statuses != listed.container_statuses
            })
    }

    async fn apply(&mut self, mut pod: Pod) {
        // Once parsed, the managed fields take more memory than the rest of the pod.
        pod.metadata.managed_fields = None;
        let Some(uid) = pod.metadata.uid.clone() else {
            return;
        };

        let was_static = self
            .workers
            .get(&uid)
            .is_some_and(|handle| handle.is_static);
        if is_static(&pod) && !was_static && !self.node.has_manifest(&pod).await {
            set_static(&mut pod, false);
        }

        let pod = Arc::new(pod);
        if let Err(panic) = contain_async(self.dispatch(uid.clone(), pod.clone())).await {
            self.quarantine(uid, pod, panic);
        }
    }

    /// Sets a pod aside that has caused a panic. If the pod has a worker, the worker carries on.
    fn quarantine(&mut self, uid: String, pod: Arc<Pod>, panic: Panic) {
        if let Some(handle) = self.workers.get(&uid) {
            quarantine::report(&self.context, &pod, &panic);
            // The worker must still hear of a deletion, or the pod would stay forever.
            if pod.metadata.deletion_timestamp.is_some() {
                let _ = handle.inbox.try_send(Message::Pod(pod));
            }
            return;
        }

        let (inbox, messages) = mpsc::channel(POD_QUEUE_LEN);
        let context = self.context.clone();
        let handle = Handle {
            inbox,
            grant: None,
            milestones: Milestones::default(),
            is_static: is_static(&pod),
            presence: Presence::Listed,
            returned: None,
        };
        self.track(uid, handle, async move {
            quarantine::run(&context, pod, messages, &panic).await;
        });
    }

    async fn dispatch(&mut self, uid: String, pod: Arc<Pod>) {
        if let Some(handle) = self.workers.get(&uid) {
            if handle.is_removing() {
                return self.let_go(&uid, Presence::Back(pod)).await;
            }

            self.context
                .pod_rules
                .tell(OwnPod::Updated(pod.clone()))
                .await;
            // During a shutdown the mark is right, and stays.
            if is_marked_not_ready(&pod) && !self.node.is_shutting_down() {
                self.overruled.insert(uid.clone());
            }

            let before = self.room_of(&uid);
            self.update(&uid, pod).await;
            if before.exceeds(&self.room_of(&uid)) {
                self.retry_resizes().await;
            }
            return;
        }

        if self.is_new(&uid, &pod) && !self.node.matches(&pod) {
            self.label_check.waiting.insert(uid, pod);
        } else {
            self.label_check.waiting.remove(&uid);
            self.add(&uid, pod, None).await;
        }
    }

    /// Whether no agent has admitted or rejected the pod yet.
    fn is_new(&self, uid: &str, pod: &Pod) -> bool {
        pod.status
            .as_ref()
            .is_none_or(|status| status.start_time.is_none())
            && !self.restored.contains_key(uid)
    }

    /// Starts a worker. A new pod must match the `node`, if there is one to check against.
    async fn add(&mut self, uid: &str, pod: Arc<Pod>, node: Option<&Node>) {
        let ips = self
            .restored
            .get(uid)
            .and_then(|restored| restored.sandbox_ips.as_ref());
        if let Some(ips) = ips.filter(|ips| !ips.is_empty()) {
            self.context
                .pod_rules
                .reconnect(
                    pod.clone(),
                    ips.iter().filter_map(|ip| ip.parse().ok()).collect(),
                )
                .await;
        }

        let is_new = self.is_new(uid, &pod);
        let allocation = if is_new {
            Allocation::of(&pod)
        } else {
            Allocation::granted(&pod)
        };
        let is_resized = allocation != Allocation::of(&pod);
        let mut grant = Grant::new(allocation.apply(pod.clone()));

        // A restart of the agent must not fail a running pod. But a deleted pod that a restore of
        // the cluster brings back has given up its room.
        let is_back = self.is_listed && pod.metadata.deletion_timestamp.is_none();
        let admitted = if (is_new || is_back) && !is_terminal(&pod) {
            self.admit(uid, &grant.pod, node).await
        } else {
            Ok(Vec::new())
        };

        // The runtime's journal is exact, whereas a recorded start may not have happened.
        let has_journal = self.restored.contains_key(uid);
        let wants_starts = !has_journal && !is_terminal(&pod);
        let traces = leftovers::traces(&self.context, &pod, wants_starts).await;

        let restored = self.restored.entry(uid.to_owned()).or_default();
        restored.containers.extend(traces.starts);
        restored.log_attempts = traces.log_attempts;
        restored.expulsion = traces.expulsion;

        // A resize arrived, or was still waiting, while no agent ran.
        if is_resized {
            grant = grant.postponed(pod.clone());
        }
        self.spawn(uid, grant, admitted);
        if is_resized {
            self.update(uid, pod).await;
        }

        // The runtime may have reported on this pod before the API did.
        let (own, others) = std::mem::take(&mut self.buffered)
            .into_iter()
            .partition(|event| uid_of(event) == uid);
        self.buffered = others;
        for event in own {
            self.handle_runtime_event(event).await;
        }
    }

    /// Decides about a new pod, and preempts the pods that must make room for it. Returns what
    /// the pod has to wait for.
    async fn admit(
        &mut self,
        uid: &str,
        pod: &Pod,
        node: Option<&Node>,
    ) -> Result<Vec<Left>, Rejection> {
        if self.node.is_shutting_down() {
            let why = "Pod was rejected as the node is shutting down.";
            return Err(rejection("NodeShutdown", why));
        }

        let others = self.grants_except(uid);
        let pods = || others.iter().map(|other| Pod::clone(&other.pod)).collect();
        let refusal = self.node.refusal(pod);
        if let Some(refusal) = refusal.or_else(|| self.context.devices.rejection(pod, pods)) {
            return Err(refusal);
        }

        let displaced = admission::decide(pod, &others, &self.capacity, node)?;
        let victims: Vec<_> = displaced.iter().map(|grant| grant.pod.clone()).collect();
        for victim in victims {
            self.preempt(&victim).await;
        }

        let others = self.grants_except(uid);
        Ok(self.departures.before(pod, &others, &self.capacity))
    }

    async fn preempt(&mut self, pod: &Pod) {
        tracing::warn!(
            pod = pod.metadata.name,
            "preempting a pod for a critical one"
        );
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let grace_s = spec_of(pod).termination_grace_period_seconds;

        self.revoke(uid, grace_s.unwrap_or(GRACE_DEFAULT_S));
        self.send(uid, Message::Preempted).await;
    }

    fn grant(&self, uid: &str) -> Option<&Grant> {
        self.workers.get(uid)?.grant.as_ref()
    }

    fn room_of(&self, uid: &str) -> Room {
        self.grant(uid)
            .map(|grant| grant.room.clone())
            .unwrap_or_default()
    }

    fn grants_except(&self, uid: &str) -> Vec<&Grant> {
        let others = self.workers.iter().filter(|(other, _)| *other != uid);
        others
            .filter_map(|(_, handle)| handle.grant.as_ref())
            .collect()
    }

    /// Passes on a changed pod, with the resources that the node can give it.
    async fn update(&mut self, uid: &str, pod: Arc<Pod>) {
        let old = self.grant(uid).filter(|_| !is_terminal(&pod));
        let new = old.map(|old| {
            // Only the complete list tells how much room is free.
            if !self.is_listed && Room::of_pod(&pod).exceeds(&old.room) {
                return old.postponed(pod.clone());
            }
            let mut others = self.grants_except(uid);
            others.extend(self.departures.grants());
            old.updated(pod.clone(), &others, &self.capacity)
        });
        let before = old.and_then(Grant::why_deferred);
        let after = new.as_ref().and_then(Grant::why_deferred);

        let pod = new.as_ref().map_or(pod, |grant| grant.pod.clone());
        if let Some(handle) = self.workers.get_mut(uid) {
            handle.grant = new;
        }

        self.send(uid, Message::Pod(pod)).await;
        if before != after {
            self.send(uid, Message::ResizeDeferred(after)).await;
        }
    }

    /// Tries again what had to wait for room.
    async fn retry_resizes(&mut self) {
        let deferred = |(uid, handle): (&String, &Handle)| {
            let grant = handle.grant.as_ref()?;
            let resize = grant.deferred.as_ref()?;
            Some((resize.rank(&grant.room), uid.clone(), resize.wanted.clone()))
        };
        let mut waiting: Vec<_> = self.workers.iter().filter_map(deferred).collect();
        waiting.sort_by_key(|(rank, ..)| *rank);

        for (_, uid, pod) in waiting {
            self.update(&uid, pod).await;
        }
    }

    fn spawn(&mut self, uid: &str, grant: Grant, admitted: Result<Vec<Left>, Rejection>) {
        let pod = grant.pod.clone();
        let now = Timestamp::now();
        let mut restored = self.restored.remove(uid).unwrap_or_default();
        // Pods on the host network have the node's addresses.
        if let Some(ips) = restored.sandbox_ips.as_mut().filter(|ips| ips.is_empty()) {
            ips.clone_from(&self.context.host_ips);
        }

        let needs_room = admitted.is_ok() && !is_terminal(&pod);
        let grant = needs_room.then_some(grant);

        // The machine begins with what the pod has, and so goes on with an unfinished resize.
        let mut machine = Machine::new(Allocation::actuated(&pod).apply(pod.clone()), now);
        machine.restore(&restored, now);
        if machine.pod != pod {
            machine.handle(Input::Pod(pod.clone()), now);
        }
        // A first status without the condition would look like a finished resize.
        if let Some(reason) = grant.as_ref().and_then(Grant::why_deferred) {
            machine.handle(Input::ResizeDeferred(Some(reason)), now);
        }

        let predecessors = admitted.unwrap_or_else(|(reason, message)| {
            machine.handle(Input::Rejected { reason, message }, now);
            Vec::new()
        });

        let (inbox, messages) = mpsc::channel(POD_QUEUE_LEN);
        let mut worker = Worker::new(self.context.clone(), machine, messages, now);
        worker.start_after(predecessors);
        let handle = Handle {
            inbox,
            grant,
            milestones: worker.milestones.clone(),
            is_static: is_static(&pod),
            presence: Presence::Listed,
            returned: None,
        };
        self.track(uid.to_owned(), handle, worker.run());
    }

    /// Stops pods that are not in the now complete list and, the first time, removes orphans.
    async fn finish_list(&mut self) {
        self.label_check
            .waiting
            .retain(|uid, _| self.listed.contains(uid));
        // These were deleted while the watch was down.
        let missing = self
            .workers
            .keys()
            .filter(|uid| !self.listed.contains(*uid));
        for uid in missing.cloned().collect::<Vec<_>>() {
            self.let_go(&uid, Presence::Gone).await;
        }
        // Before the new pods, which may have to wait for them.
        if !self.is_listed {
            self.remove_orphans().await;
        }

        self.arrived
            .sort_by_key(|pod| pod.metadata.creation_timestamp.clone());
        for pod in std::mem::take(&mut self.arrived) {
            self.apply(pod).await;
        }

        if self.is_listed {
            return;
        }
        self.is_listed = true;
        self.retry_resizes().await;
        self.context.pod_table.complete();
        self.context.pod_rules.tell(OwnPod::Recovered).await;

        for event in std::mem::take(&mut self.buffered) {
            self.handle_runtime_event(event).await;
        }
    }

    /// Removes what the machine has of pods that the API does not list.
    async fn remove_orphans(&mut self) {
        let on_disk = leftovers::pods(&self.context).await;
        let orphans: HashSet<String> = (self.restored.keys().cloned())
            .chain(on_disk)
            .chain(self.context.csi.pods())
            .chain(self.context.devices.pods())
            .filter(|uid| !self.listed.contains(uid) && !self.workers.contains_key(uid))
            .collect();

        for uid in orphans {
            self.remove_orphan(uid);
        }
        self.restored.clear();
    }

    /// Works in the background: a CSI driver may run in a pod that has yet to start.
    fn remove_orphan(&mut self, uid: String) {
        let milestones = Milestones::default();
        let ended = milestones.ended.clone();
        if self.restored.contains_key(&uid) {
            self.departures.add(None, ended.clone(), 0);
        }

        let handle = Handle {
            // No message could change the removal.
            inbox: mpsc::channel(1).0,
            grant: None,
            milestones,
            is_static: false,
            presence: Presence::Gone,
            returned: None,
        };
        let context = self.context.clone();
        self.track(uid.clone(), handle, async move {
            if let Err(panic) = contain_async(leftovers::remove(&context, &uid, &ended)).await {
                tracing::error!(pod = uid, %panic, "cannot remove an orphan");
            }
        });
    }

    pub(super) async fn handle_runtime_event(&mut self, event: RuntimeEvent) {
        let uid = uid_of(&event).to_owned();
        if !self.workers.contains_key(&uid) && !self.is_listed {
            return self.buffered.push(event);
        }
        match event {
            RuntimeEvent::Exited { container, exit } if self.workers.contains_key(&uid) => {
                self.send(&uid, Message::Exited { container, exit }).await
            }
            // No worker will report this exit, so the runtime need not keep it.
            RuntimeEvent::Exited { container, .. } => {
                let _ = self.context.containers.ack(&container).await;
            }
            RuntimeEvent::ShimLost { .. } => self.send(&uid, Message::SandboxLost).await,
        }
    }

    async fn send(&self, uid: &str, message: Message) {
        if let Some(handle) = self.workers.get(uid) {
            // Fails only if the task has just ended, or removes an orphan.
            let _ = handle.inbox.send(message).await;
        }
    }
}

/// A restored pod has the status of the backup, although its predecessor may take long to leave.
async fn report_not_ready(context: &Context, pod: Arc<Pod>) {
    let ready = json!({"type": "Ready", "status": "False", "reason": "ContainersNotReady"});
    let status = json!({"conditions": [ready]});
    let namespace = pod.namespace().unwrap_or_default();
    let name = pod.name_any();
    let uid = pod.uid().unwrap_or_default();

    let patch = context.api.patch_status(&namespace, &name, &uid, &status);
    if let Err(error) = patch.await {
        tracing::debug!(pod = uid, %error, "cannot report a restored pod as not ready");
    }
}

/// Whether the node controller has overruled the pod's readiness.
fn is_marked_not_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        PodConditionType::Ready.is(&condition.type_)
            && PodConditionReason::NodeNotReady.is(&condition.reason)
    })
}

fn uid_of(event: &RuntimeEvent) -> &str {
    match event {
        RuntimeEvent::Exited { container, .. } => &container.pod_uid,
        RuntimeEvent::ShimLost { pod_uid } => pod_uid,
    }
}

/// What admission needs to know of this node.
#[async_trait]
pub(crate) trait OwnNode: Send + Sync {
    /// The reason and message with which the node rejects a new pod, whatever its labels.
    fn refusal(&self, pod: &Pod) -> Option<Rejection>;
    /// Whether the labels and taints of the Node, as it was last seen, allow the pod.
    fn matches(&self, pod: &Pod) -> bool;
    /// Whether the pod mirrors one of the manifests of static pods.
    async fn has_manifest(&self, pod: &Pod) -> bool;
    fn is_shutting_down(&self) -> bool;
    async fn await_working_disk(self: Arc<Self>);
    /// Reads the current Node, if the API responds in time.
    async fn read(self: Arc<Self>) -> Option<Node>;
}
