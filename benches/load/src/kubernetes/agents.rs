//! What simulated nodes do with their pods: report new ones as running and ready, and remove
//! terminating ones.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::rc::Rc;

use anyhow::Result;
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::task::JoinSet;

use super::clean_up::AT_ONCE;
use super::client::{Event, EventType, Verb};
use super::nodes::{Changes, NODES, Nodes, Shared, write};
use super::turn::{Turn, concurrently};

/// Pods get addresses from here on. They are reserved, so they are nobody else's.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(248, 0, 0, 1);

/// What every agent watches whole, for its routes and the rules of Services.
const ROUTING_INPUTS: [&str; 3] = [
    NODES,
    "/api/v1/services",
    "/apis/discovery.k8s.io/v1/endpointslices",
];

pub(crate) struct Agents {
    shared: Rc<Shared>,
    namespace: String,
    /// By name.
    pods: RefCell<HashMap<String, State>>,
    /// The number of running pods, by their label `version`.
    running: RefCell<HashMap<u8, u32>>,
    addresses: Cell<u32>,
    /// The pieces of a status between which the pod's address goes.
    status: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Starting,
    Running,
    Stopping,
}

/// The little that is read of a pod.
#[derive(Deserialize)]
struct Pod<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    #[serde(borrow)]
    status: Status<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    name: &'a str,
    namespace: &'a str,
    resource_version: &'a str,
    deletion_timestamp: Option<IgnoredAny>,
    #[serde(borrow, default)]
    labels: Labels<'a>,
}

#[derive(Default, Deserialize)]
struct Labels<'a> {
    version: Option<&'a str>,
}

#[derive(Deserialize)]
struct Status<'a> {
    phase: Option<&'a str>,
}

impl Agents {
    /// They work as long as the nodes exist. One watch serves all, unless each is to have its own
    /// like a real agent.
    pub(crate) async fn start(
        turn: &Turn<'_>,
        nodes: &mut Nodes,
        watch_per_node: bool,
    ) -> Result<Rc<Self>> {
        let agents = Rc::new(Self {
            shared: nodes.shared.clone(),
            namespace: turn.name.clone(),
            pods: RefCell::default(),
            running: RefCell::default(),
            addresses: Cell::new(FIRST_ADDRESS.to_bits()),
            status: running_status().split(ADDRESS).map(str::to_owned).collect(),
        });

        let watches = if watch_per_node {
            watch_as_agents(turn, &nodes.names).await?
        } else {
            let bound = "fieldSelector=spec.nodeName!%3D".to_owned();
            vec![Changes::open(turn.client, &turn.path("pods"), bound).await?]
        };

        for changes in watches {
            let task = nodes
                .shared
                .clone()
                .essential(agents.clone().follow(changes));
            nodes.tasks.spawn_local(task);
        }
        Ok(agents)
    }

    /// Waits until the watches show `count` running pods of this version, and no other pod.
    pub(crate) async fn until_running(&self, count: u32, version: u8) -> Result<()> {
        let is_done = || {
            self.running.borrow().get(&version) == Some(&count)
                && self.pods.borrow().len() == count as usize
        };
        self.shared.until("the pods to run", is_done).await
    }

    async fn follow(self: Rc<Self>, mut changes: Changes) -> Result<()> {
        let mut writes = JoinSet::new();
        loop {
            let Event::<Pod<'_>> { kind, object: pod } =
                serde_json::from_slice(changes.next().await?)?;
            // A DaemonSet's pod may tolerate every taint. It must never look as if it ran.
            if pod.metadata.namespace == self.namespace {
                self.act(&pod, kind == EventType::Deleted, &mut writes);
            }
            changes.version = pod.metadata.resource_version.to_owned();
            while writes.try_join_next().is_some() {}
        }
    }

    fn act(&self, Pod { metadata, status }: &Pod<'_>, is_gone: bool, writes: &mut JoinSet<()>) {
        let new = match status.phase {
            _ if is_gone => None,
            _ if metadata.deletion_timestamp.is_some() => Some(State::Stopping),
            Some("Running") => Some(State::Running),
            _ => Some(State::Starting),
        };
        let old = match new {
            Some(state) => self
                .pods
                .borrow_mut()
                .insert(metadata.name.to_owned(), state),
            None => self.pods.borrow_mut().remove(metadata.name),
        };
        if old == new {
            return;
        }

        let version = metadata
            .labels
            .version
            .and_then(|version| version.parse().ok())
            .unwrap_or_default();
        let mut running = self.running.borrow_mut();
        let count = running.entry(version).or_default();
        *count = *count + u32::from(new == Some(State::Running))
            - u32::from(old == Some(State::Running));
        self.shared.progress.notify_one();

        let path = format!(
            "/api/v1/namespaces/{}/pods/{}",
            self.namespace, metadata.name
        );
        if new == Some(State::Starting) {
            let address = Ipv4Addr::from_bits(self.addresses.replace(self.addresses.get() + 1));
            let status = self.status.join(&address.to_string());
            writes.spawn_local(write(
                self.shared.clone(),
                Verb::StrategicPatch,
                path + "/status",
                status,
            ));
        } else if new == Some(State::Stopping) {
            writes.spawn_local(write(self.shared.clone(), Verb::Delete, path, AT_ONCE));
        }
    }
}

/// Opens the watch with which the agent of each of these nodes learns of its pods.
pub(crate) async fn watch_as_agents(turn: &Turn<'_>, nodes: &[String]) -> Result<Vec<Changes>> {
    let watches = RefCell::new(Vec::new());
    concurrently("opening watches", nodes.len() as u32, async |number| {
        let query = format!("fieldSelector=spec.nodeName%3D{}", nodes[number as usize]);
        let changes = Changes::open(turn.client, "/api/v1/pods", query).await?;
        watches.borrow_mut().push(changes);
        Ok(())
    })
    .await?;
    Ok(watches.into_inner())
}

/// Lets `count` of the nodes receive [`ROUTING_INPUTS`], and do nothing with them.
pub(crate) async fn watch_routes(turn: &Turn<'_>, nodes: &mut Nodes, count: u32) -> Result<()> {
    for _ in nodes.names.iter().take(count as usize) {
        for path in ROUTING_INPUTS {
            let changes = Changes::open(turn.client, path, String::new()).await?;
            nodes
                .tasks
                .spawn_local(nodes.shared.clone().essential(discard(changes)));
        }
    }
    Ok(())
}

async fn discard(mut changes: Changes) -> Result<()> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Versioned,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Versioned {
        resource_version: String,
    }

    loop {
        let Event::<Object> { object, .. } = serde_json::from_slice(changes.next().await?)?;
        changes.version = object.metadata.resource_version;
    }
}

/// Stands for the pod's address in the template.
const ADDRESS: &str = "$ADDRESS";

/// The patch that an agent sends once the container has started.
fn running_status() -> String {
    let now = format!("{:.0}", Timestamp::now());
    let conditions = [
        "PodReadyToStartContainers",
        "Initialized",
        "Ready",
        "ContainersReady",
    ]
    .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": now}));
    let digest = "5f".repeat(32);
    let container = json!({
        "name": "main", "image": "bench", "imageID": format!("bench@sha256:{digest}"),
        "containerID": format!("simulated://{digest}"), "ready": true, "started": true, "restartCount": 0,
        "state": {"running": {"startedAt": now}},
    });

    let status = json!({
        "phase": "Running", "conditions": conditions, "startTime": now, "containerStatuses": [container],
        "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}], "podIP": ADDRESS, "podIPs": [{"ip": ADDRESS}],
    });
    json!({"status": status}).to_string()
}
