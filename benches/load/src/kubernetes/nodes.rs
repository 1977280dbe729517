//! Simulated nodes: they register, send heartbeats, and notice when they are declared dead.
//!
//! A taint keeps other pods off them. They have no address, so that no real node opens a route or a
//! tunnel to them.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use kontiki_rules::annotations::RENEW_SECONDS;
use kontiki_rules::heartbeat::{PACE_HEADER, Pace, Pacer};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::clean_up::LABEL;
use super::client::{Client, Event, EventType, Status, Verb, WAIT_TIMEOUT, Watch};
use super::turn::{CLIENTS, Record, Turn, concurrently};

pub(crate) const NODES: &str = "/api/v1/nodes";
pub(crate) const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// Heartbeats in flight. More would only spend the generator's time on new connections.
const HEARTBEATS_MAX: usize = 256;
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The simulation ends on drop.
pub(crate) struct Nodes {
    pub shared: Rc<Shared>,
    pub names: Vec<String>,
    pub tasks: JoinSet<()>,
}

/// What the tasks of the simulation have in common.
pub(crate) struct Shared {
    pub client: Client,
    pub run: Record,
    /// Limits the writes of statuses.
    pub writers: Semaphore,
    /// Renewals that have succeeded.
    pub renewals: Cell<u64>,
    /// Signals a change of something that [`Shared::until`] may be waiting for.
    pub progress: Notify,
    /// Why the simulation cannot go on.
    failure: RefCell<Option<anyhow::Error>>,
    heartbeats: Semaphore,
    /// Nodes that are ready and have no taint but ours.
    schedulable: Cell<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fleet {
    pub nodes: u32,
    /// Pods that have to fit on all nodes together.
    pub pods: u32,
    /// Overrides the rate of the cluster's own agents.
    pub heartbeat: Option<Duration>,
}

impl Nodes {
    /// Returns when all nodes have registered, with the time at which each did.
    pub(crate) async fn register(turn: &Turn<'_>, fleet: Fleet) -> Result<(Self, Vec<Instant>)> {
        let shared = Rc::new(Shared {
            client: turn.client.clone(),
            run: turn.run.clone(),
            writers: Semaphore::new(CLIENTS),
            renewals: Cell::new(0),
            progress: Notify::new(),
            failure: RefCell::new(None),
            heartbeats: Semaphore::new(HEARTBEATS_MAX),
            schedulable: Cell::new(0),
        });
        turn.run.0.borrow_mut().nodes_declared_dead = Some(0);

        let tasks = RefCell::new(JoinSet::new());
        let times = RefCell::new(Vec::new());
        let changes = Changes::open(turn.client, NODES, turn.selector()).await?;
        tasks
            .borrow_mut()
            .spawn_local(shared.clone().essential(observe(shared.clone(), changes)));

        let fixed = fleet
            .heartbeat
            .or((!turn.cluster.is_kontiki()).then(|| Pace::SLOWEST.interval()));
        let names = (0..fleet.nodes)
            .map(|number| format!("{}-{number}", turn.name))
            .collect::<Vec<_>>();
        let template = node(turn, fleet).to_string();
        concurrently("registering nodes", fleet.nodes, async |number| {
            let name = &names[number as usize];
            let body = template.replace(NAME, name).into();
            let node: Node = turn.client.exchange(Verb::Create, NODES, body).await?;
            let mut renewer = LeaseRenewer {
                name: name.clone(),
                fixed,
                pacer: Pacer::default(),
            };
            let wait = renewer.start(turn, &node.metadata.uid).await?;
            times.borrow_mut().push(Instant::now());
            tasks
                .borrow_mut()
                .spawn_local(renewer.run(shared.clone(), wait));
            Ok(())
        })
        .await?;

        Ok((
            Self {
                shared,
                names,
                tasks: tasks.into_inner(),
            },
            times.into_inner(),
        ))
    }

    /// Returns when the scheduler may use all nodes.
    pub(crate) async fn ready(turn: &Turn<'_>, fleet: Fleet) -> Result<Self> {
        let (nodes, _) = Self::register(turn, fleet).await?;
        nodes
            .shared
            .until("the nodes to be ready", || {
                nodes.shared.schedulable.get() == fleet.nodes
            })
            .await?;
        Ok(nodes)
    }
}

impl Shared {
    pub(crate) async fn until(&self, what: &str, condition: impl Fn() -> bool) -> Result<()> {
        loop {
            self.check()?;
            if condition() {
                return Ok(());
            }
            if tokio::time::timeout(WAIT_TIMEOUT, self.progress.notified())
                .await
                .is_err()
            {
                bail!("waited in vain for {what}");
            }
        }
    }

    /// Fails if the simulation has.
    pub(crate) fn check(&self) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Runs a task without which the results would be wrong.
    pub(crate) async fn essential(self: Rc<Self>, task: impl Future<Output = Result<()>>) {
        if let Err(error) = task.await {
            self.failure.replace(Some(error));
            self.progress.notify_one();
        }
    }
}

/// Stands for a node's name in the template.
const NAME: &str = "$NAME";

fn node(turn: &Turn<'_>, fleet: Fleet) -> Value {
    let mut metadata = turn.metadata(NAME);
    metadata["labels"]["kubernetes.io/hostname"] = NAME.into();
    metadata["labels"]["node.kubernetes.io/exclude-from-external-load-balancers"] = "".into();
    // A rollout needs room for more.
    let pods = (2 * u64::from(fleet.pods.div_ceil(fleet.nodes))).max(110);
    let resources = json!({"cpu": pods.div_ceil(14).to_string(), "memory": format!("{}Mi", pods * 300), "pods": pods.to_string()});
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": metadata,
        "spec": {"taints": [{"key": LABEL, "value": turn.owner, "effect": "NoSchedule"}]},
        "status": {
            "capacity": resources, "allocatable": resources, "conditions": healthy(),
            "addresses": [{"type": "Hostname", "address": NAME}],
        },
    })
}

fn healthy() -> Value {
    let now = format!("{:.0}", Timestamp::now());
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
        ("Ready", "True", "KubeletReady"),
    ];
    let condition = |(kind, status, reason): (&str, &str, &str)| json!({"type": kind, "status": status, "reason": reason, "lastHeartbeatTime": now, "lastTransitionTime": now});
    conditions.into_iter().map(condition).collect()
}

/// Renews one node's Lease.
struct LeaseRenewer {
    name: String,
    /// `None` follows the cluster's announcements, as Kontiki's agent does.
    fixed: Option<Duration>,
    pacer: Pacer,
}

impl LeaseRenewer {
    /// Creates the Lease, and returns the wait before its first renewal.
    async fn start(&mut self, turn: &Turn<'_>, node_uid: &str) -> Result<Duration> {
        let mut lease: Value = serde_json::from_str(&self.renewal())?;
        lease["metadata"]["name"] = self.name.as_str().into();
        lease["metadata"]["labels"] = json!({LABEL: turn.owner});
        lease["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": node_uid}]);

        let answer = turn
            .client
            .send(Verb::Create, LEASES, lease.to_string())
            .await?;
        // Real nodes do not start within the same second.
        Ok(self.wait(&answer).mul_f64(rand::random_range(0.5..1.0)))
    }

    async fn run(mut self, shared: Rc<Shared>, mut wait: Duration) {
        let path = format!("{LEASES}/{}", self.name);
        loop {
            tokio::time::sleep(wait).await;
            let _permit = shared.heartbeats.acquire().await;
            wait = match shared
                .client
                .send(Verb::MergePatch, &path, self.renewal())
                .await
            {
                Ok(answer) => {
                    shared.renewals.update(|renewals| renewals + 1);
                    self.wait(&answer)
                }
                Err(error) => {
                    shared.run.count_error(&error);
                    RETRY_INTERVAL
                }
            };
        }
    }

    fn renewal(&self) -> String {
        let name = &self.name;
        let pace = self.pacer.pace();
        let now = Timestamp::now();
        let (annotations, duration) = match self.fixed {
            Some(interval) => (String::new(), (interval * 4).max(Pace::FASTEST.duration())),
            None => (
                format!(r#""annotations":{{"{RENEW_SECONDS}":"{pace}"}}"#),
                pace.duration(),
            ),
        };

        let duration_s = duration.as_secs();
        let spec = format!(
            r#""holderIdentity":"{name}","leaseDurationSeconds":{duration_s},"renewTime":"{now:.6}""#
        );
        format!(r#"{{"metadata":{{{annotations}}},"spec":{{{spec}}}}}"#)
    }

    fn wait(&mut self, answer: &http::HeaderMap) -> Duration {
        let announced = answer
            .get(PACE_HEADER)
            .and_then(|value| value.to_str().ok());
        self.fixed
            .unwrap_or_else(|| self.pacer.answered(announced, rand::random()))
    }
}

#[derive(Deserialize)]
struct Node {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    uid: String,
    resource_version: String,
}

#[derive(Default, Deserialize)]
struct Spec {
    #[serde(default)]
    taints: Vec<serde::de::IgnoredAny>,
}

#[derive(Default)]
struct NodeState {
    is_schedulable: bool,
    is_dead: bool,
    was_dead: bool,
}

/// Counts the nodes that are schedulable or declared dead. The latter report that they are ready,
/// as an agent would.
async fn observe(shared: Rc<Shared>, mut changes: Changes) -> Result<()> {
    let mut nodes = HashMap::<String, NodeState>::new();
    let mut reports = JoinSet::new();
    loop {
        let Event::<Node> { kind, object } = serde_json::from_slice(changes.next().await?)?;
        let Node {
            metadata:
                Metadata {
                    name,
                    resource_version,
                    ..
                },
            spec,
            status,
        } = object;
        anyhow::ensure!(
            kind != EventType::Deleted,
            "somebody has deleted the simulated node {name}"
        );
        changes.version = resource_version;

        let is_dead = !status.is_true("Ready");
        // The one taint is the benchmark's own.
        let is_schedulable = !is_dead && spec.taints.len() == 1;

        let seen = nodes.entry(name.clone()).or_default();
        if is_dead && !seen.was_dead {
            *shared
                .run
                .0
                .borrow_mut()
                .nodes_declared_dead
                .get_or_insert(0) += 1;
        }
        if is_dead && !seen.is_dead {
            let patch = json!({"status": {"conditions": healthy()}}).to_string();
            reports.spawn_local(write(
                shared.clone(),
                Verb::StrategicPatch,
                format!("{NODES}/{name}/status"),
                patch,
            ));
        }

        if is_schedulable != seen.is_schedulable {
            shared
                .schedulable
                .update(|count| if is_schedulable { count + 1 } else { count - 1 });
            shared.progress.notify_one();
        }

        *seen = NodeState {
            is_schedulable,
            is_dead,
            was_dead: seen.was_dead || is_dead,
        };
    }
}

/// Repeats a write until it succeeds or its object is gone, and counts the failures.
pub(crate) async fn write(
    shared: Rc<Shared>,
    verb: Verb,
    path: String,
    body: impl Into<bytes::Bytes>,
) {
    let body = body.into();
    let _permit = shared.writers.acquire().await;
    while let Err(error) = shared.client.send(verb, &path, body.clone()).await {
        if super::client::is_not_found(&error) {
            return;
        }
        shared.run.count_error(&error);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// A watch that resumes when the server ends it, which a server does with those that fall behind.
pub(crate) struct Changes {
    client: Client,
    path: String,
    query: String,
    watch: Watch,
    /// Of the last event. The reader sets it, because it parses the event anyway.
    pub version: String,
}

impl Changes {
    pub(crate) async fn open(client: &Client, path: &str, query: String) -> Result<Self> {
        let watch = client.watch(path, &query).await?;
        Ok(Self {
            client: client.clone(),
            path: path.to_owned(),
            query,
            watch,
            version: String::new(),
        })
    }

    pub(crate) async fn next(&mut self) -> Result<&[u8]> {
        while self
            .watch
            .next()
            .await
            .with_context(|| format!("watch {}", self.path))?
            .is_none()
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let query = format!("{}&resourceVersion={}", self.query, self.version);
            self.watch = self.client.watch(&self.path, &query).await?;
        }
        Ok(self.watch.last())
    }
}
