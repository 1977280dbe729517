//! Watches the pods of this node and runs a worker for each.
//!
//! Pods are identified by uid. Those on the machine that are not in the first complete list are
//! orphans and are removed. Until then, runtime events of pods without a worker are buffered.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::runtime::watcher::{self, Event};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::context::Context;
use super::label_check::LabelCheck;
use super::worker::{Message, Worker};
use super::{leftovers, quarantine};
use crate::client::watch::watch_all;
use crate::eviction::Order;
use crate::io::clock;
use crate::io::machine::HUGE_PAGE_POOLS;
use crate::limits::POD_QUEUE_LEN;
use crate::network::pod_rules::OwnPod;
use crate::pod::admission::{Grant, Usage, other_node, other_os, port_conflict, rejection};
use crate::pod::allocation::Allocation;
use crate::pod::machine::{Input, Machine, Restored};
use crate::runtime::RuntimeEvent;
use crate::spec::{huge_pages, is_terminal};
use crate::supervision::{Panic, contain_async};

struct Handle {
    inbox: mpsc::Sender<Message>,
    grant: Grant,
    /// The pod is gone from the API, so the scheduler considers its host ports free.
    is_deleted: bool,
    /// The pod holds nothing, even before the API says that it has failed.
    is_rejected: bool,
}

pub(crate) struct Pods {
    evictions: mpsc::Receiver<Order>,
    node: Arc<dyn OwnNode>,
    context: Arc<Context>,
    workers: HashMap<String, Handle>,
    tasks: JoinSet<String>,
    label_check: LabelCheck,
    /// Pods of a previous agent by uid, until a worker adopts them.
    restored: HashMap<String, Restored>,
    /// Events of pods without a worker, until the first list is complete.
    buffered: Vec<RuntimeEvent>,
    listed: HashSet<String>,
    /// New pods of a repeated list. They wait for its end, which tells whose host ports are free.
    arrived: Vec<Pod>,
    is_listed: bool,
    /// Pods that the node controller has marked as not ready. While the disk hangs, it would do so
    /// again after each correction.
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
            context,
            restored,
            workers: HashMap::new(),
            tasks: JoinSet::new(),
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
                        if let Err(panic) = contain_async(self.add(&uid, pod.clone(), node.as_ref())).await {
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
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => match ended {
                    Ok(uid) => {
                        self.workers.remove(&uid);
                        self.retry_resizes().await;
                    }
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
            }
        }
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
                if self.is_listed && !self.workers.contains_key(&uid) {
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
                if let Some(handle) = self.workers.get_mut(&uid) {
                    handle.is_deleted = true;
                }
                self.send(&uid, Message::Gone).await;
            }
        }
    }

    /// A restored cluster has the status from the time of its backup.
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
        // Parsed, they take more memory than the rest of the pod.
        pod.metadata.managed_fields = None;
        let Some(uid) = pod.metadata.uid.clone() else {
            return;
        };
        let pod = Arc::new(pod);
        if let Err(panic) = contain_async(self.dispatch(uid.clone(), pod.clone())).await {
            self.quarantine(uid, pod, panic);
        }
    }

    /// After a panic over this pod. If it has a worker, that carries on.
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
            grant: Grant::default(),
            is_deleted: false,
            is_rejected: false,
        };
        self.workers.insert(uid.clone(), handle);
        self.tasks.spawn(async move {
            quarantine::run(&context, pod, messages, &panic).await;
            uid
        });
    }

    async fn dispatch(&mut self, uid: String, pod: Arc<Pod>) {
        if self.workers.contains_key(&uid) {
            self.context
                .pod_rules
                .tell(OwnPod::Updated(pod.clone()))
                .await;
            // During a shutdown the mark is right, and stays.
            if is_marked_not_ready(&pod) && !self.node.is_shutting_down() {
                self.overruled.insert(uid.clone());
            }

            let before = self.workers[&uid].grant.usage;
            self.update(&uid, pod).await;
            let after = self.workers[&uid].grant.usage;
            if after.cpu_milli < before.cpu_milli || after.memory_bytes < before.memory_bytes {
                self.retry_resizes().await;
            }
            return;
        }

        if self.is_new(&uid, &pod) && !self.node.is_selected_by(&pod) {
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

    /// Starts a worker. A new pod must select the `node`, if there is one to check against.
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

        // Admission runs once: a restart of the agent must not fail a running pod.
        let is_new = self.is_new(uid, &pod);
        let usage = if is_terminal(&pod) {
            Usage::default()
        } else {
            Usage::of(&pod)
        };
        let rejected = if is_new {
            self.reject(uid, &pod, usage, node)
        } else {
            None
        };
        let allocation = if is_new {
            Allocation::of(&pod)
        } else {
            Allocation::reported(&pod)
        };
        let is_resized = allocation != Allocation::of(&pod);

        // The runtime's journal is exact, whereas a recorded start may not have happened.
        let has_journal = self.restored.contains_key(uid);
        let wants_starts = !has_journal && !is_terminal(&pod);
        let traces = leftovers::traces(&self.context, &pod, wants_starts).await;

        let restored = self.restored.entry(uid.to_owned()).or_default();
        restored.containers.extend(traces.starts);
        restored.log_attempts = traces.log_attempts;

        self.spawn(
            uid,
            allocation.apply(pod.clone()),
            Grant {
                usage,
                allocation,
                deferred: None,
            },
            rejected,
        );
        // A resize arrived, or was still waiting, while no agent ran.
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

    /// Reason and message, if the node cannot run this new pod.
    fn reject(
        &self,
        uid: &str,
        pod: &Pod,
        usage: Usage,
        node: Option<&Node>,
    ) -> Option<(&'static str, String)> {
        let refusal = self.node.refusal(pod).or_else(|| other_node(pod, node?));
        let is_live = |uid: &String| {
            self.workers
                .get(uid)
                .is_some_and(|handle| !handle.is_deleted && !handle.is_rejected)
        };
        let is_active =
            |other: &Pod| !is_terminal(other) && other.metadata.uid.as_ref().is_some_and(is_live);
        let others = || {
            self.context
                .pod_table
                .all()
                .into_iter()
                .filter(is_active)
                .collect::<Vec<_>>()
        };

        let conflict = port_conflict(pod, others)
            .or_else(|| self.context.devices.rejection(pod, others))
            .or_else(|| huge_pages::rejection(pod, others, &HUGE_PAGE_POOLS));

        let shortage = || rejection(usage, self.used_by_others(uid), &self.context.allocatable);
        other_os(pod).or(refusal).or(conflict).or_else(shortage)
    }

    fn used_by_others(&self, uid: &str) -> Usage {
        let others = self
            .workers
            .iter()
            .filter(|(other, handle)| *other != uid && !handle.is_rejected);
        others.fold(Usage::default(), |sum, (_, handle)| {
            sum.plus(handle.grant.usage)
        })
    }

    /// Passes on a changed pod, with the resources that the node can give it.
    async fn update(&mut self, uid: &str, pod: Arc<Pod>) {
        let used = self.used_by_others(uid);
        let Some(handle) = self.workers.get_mut(uid) else {
            return;
        };
        if handle.is_rejected || is_terminal(&pod) {
            handle.grant.usage = Usage::default();
            handle.grant.deferred = None;
            return self.send(uid, Message::Pod(pod)).await;
        }

        let reason = |grant: &Grant| grant.deferred.as_ref().map(|(_, reason)| reason.clone());
        let before = reason(&handle.grant);
        let pod = handle.grant.update(pod, used, &self.context.allocatable);
        let after = reason(&handle.grant);

        self.send(uid, Message::Pod(pod)).await;
        if before != after {
            self.send(uid, Message::ResizeDeferred(after)).await;
        }
    }

    /// Tries again what had to wait for room.
    async fn retry_resizes(&mut self) {
        let deferred = |(uid, handle): (&String, &Handle)| {
            Some((uid.clone(), handle.grant.deferred.clone()?.0))
        };
        let waiting: Vec<(String, Arc<Pod>)> = self.workers.iter().filter_map(deferred).collect();
        for (uid, pod) in waiting {
            self.update(&uid, pod).await;
        }
    }

    fn spawn(
        &mut self,
        uid: &str,
        pod: Arc<Pod>,
        grant: Grant,
        rejected: Option<(&'static str, String)>,
    ) {
        let now = Timestamp::now();
        let mut restored = self.restored.remove(uid).unwrap_or_default();
        // Pods on the host network have the node's addresses.
        if let Some(ips) = restored.sandbox_ips.as_mut().filter(|ips| ips.is_empty()) {
            ips.clone_from(&self.context.host_ips);
        }

        let mut machine = Machine::new(pod, now);
        machine.restore(&restored, now);
        let is_rejected = rejected.is_some();
        if let Some((reason, message)) = rejected {
            machine.handle(Input::Rejected { reason, message }, now);
        }

        let (inbox, messages) = mpsc::channel(POD_QUEUE_LEN);
        let worker = Worker::new(self.context.clone(), machine, messages, now);
        let name = uid.to_owned();
        self.tasks.spawn(async move {
            worker.run().await;
            name
        });
        self.workers.insert(
            uid.to_owned(),
            Handle {
                inbox,
                grant,
                is_deleted: false,
                is_rejected,
            },
        );
    }

    /// Stops pods that are not in the now complete list and, the first time, removes orphans.
    async fn finish_list(&mut self) {
        self.label_check
            .waiting
            .retain(|uid, _| self.listed.contains(uid));
        // These were deleted while the watch was down.
        for (uid, handle) in &mut self.workers {
            if !self.listed.contains(uid) {
                handle.is_deleted = true;
                let _ = handle.inbox.send(Message::Gone).await;
            }
        }
        for pod in std::mem::take(&mut self.arrived) {
            self.apply(pod).await;
        }

        if self.is_listed {
            return;
        }
        self.is_listed = true;
        self.context.pod_table.complete();
        self.context.pod_rules.tell(OwnPod::Recovered).await;

        let on_disk = leftovers::pods(&self.context).await;
        let orphans: HashSet<String> = self
            .restored
            .drain()
            .map(|(uid, _)| uid)
            .chain(on_disk)
            .chain(self.context.csi.pods())
            .chain(self.context.devices.pods())
            .filter(|uid| !self.listed.contains(uid))
            .collect();

        for uid in orphans {
            // In the background: there may be many files, and a CSI driver may run in a pod that
            // has yet to start.
            let context = self.context.clone();
            self.tasks.spawn(async move {
                if let Err(panic) = contain_async(leftovers::remove(&context, &uid)).await {
                    tracing::error!(pod = uid, %panic, "cannot remove an orphan");
                }
                uid
            });
        }

        for event in std::mem::take(&mut self.buffered) {
            self.handle_runtime_event(event).await;
        }
    }

    async fn handle_runtime_event(&mut self, event: RuntimeEvent) {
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
                drop(self.context.containers.ack(&container).await)
            }
            RuntimeEvent::ShimLost { .. } => self.send(&uid, Message::SandboxLost).await,
        }
    }

    async fn send(&self, uid: &str, message: Message) {
        if let Some(handle) = self.workers.get(uid) {
            // Fails only if the worker has just ended.
            let _ = handle.inbox.send(message).await;
        }
    }
}

/// Whether the node controller has overruled the pod's readiness.
fn is_marked_not_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        condition.type_ == "Ready" && condition.reason.as_deref() == Some("NodeNotReady")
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
    fn refusal(&self, pod: &Pod) -> Option<(&'static str, String)>;
    /// Whether the pod selects the Node as it was last seen.
    fn is_selected_by(&self, pod: &Pod) -> bool;
    fn is_shutting_down(&self) -> bool;
    async fn await_working_disk(self: Arc<Self>);
    /// The current Node, if the API responds in time.
    async fn read(self: Arc<Self>) -> Option<Node>;
}
