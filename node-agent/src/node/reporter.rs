//! Maintains this machine's Node object.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints,
    NodeFeatures, NodeSpec, NodeStatus, Pod,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kontiki_rules::kubelet;
use kontiki_rules::owners::{OWNERS_ANNOTATION, keeps_no_table};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;

use super::eviction::availability;
use super::{disk_probe, holder};
use crate::client::api_backoff::retry;
use crate::client::recorder::{Note, Recorder};
use crate::client::watch::watch_node_or_absence;
use crate::config::{AgentConfig, Mode};
use crate::device::Count;
use crate::eviction::EVICTED;
use crate::eviction::pressure::{Pressure, Texts, refusal};
use crate::eviction::threshold::Signal;
use crate::health::{self, Health};
use crate::image::Images;
use crate::io::{machine, spawn_blocking};
use crate::limits::{
    CNI_POLL_INTERVAL, DISK_PROBE_INTERVAL, NODE_IMAGES_MAX, NODE_READ_TIMEOUT, PODS_MAX_DEFAULT,
    SHUTDOWN_REPORT_TIME,
};
use crate::network::host::driver::Obstacle;
use crate::network::routes::driver::{Outcome, has_bad_link, published_link, wireguard_key};
use crate::network::routes::{LINK, WIREGUARD_KEY};
use crate::pod::admission::{self, forbidden_sysctl};
use crate::pod::driver::handlers;
use crate::pod::driver::pods::OwnNode;
use crate::pod::driver::static_pods;
use crate::spec::resources::Allocatable;
use crate::spec::{apparmor, huge_pages};

/// What pods can request without causing evictions.
pub(crate) fn allocatable(config: &AgentConfig) -> Allocatable {
    let all = capacity(config);
    let thresholds = &config.eviction_hard;
    let left = |resource: &str, usable: i64| {
        let reserved = config
            .reserved
            .iter()
            .filter(|reserved| reserved.resource == resource);
        reserved
            .fold(usable, |left, reserved| {
                left.saturating_sub(reserved.amount)
            })
            .max(0)
    };

    let huge_bytes = machine::HUGE_PAGE_POOLS.values().sum();
    Allocatable {
        cpu_milli: left("cpu", all.cpu_milli),
        memory_bytes: left(
            "memory",
            thresholds
                .usable(Signal::Memory, all.memory_bytes)
                .saturating_sub_unsigned(huge_bytes),
        ),
        ephemeral_storage_bytes: left(
            "ephemeral-storage",
            thresholds.usable(Signal::NodeDisk, all.ephemeral_storage_bytes),
        ),
        ..all
    }
}

/// The process ids that all pods may have together, if any are reserved.
pub(crate) fn pids_of_pods(config: &AgentConfig) -> Option<u64> {
    let reserved = config
        .reserved
        .iter()
        .filter(|reserved| reserved.resource == "pid");
    let reserved = reserved
        .map(|reserved| reserved.amount.unsigned_abs())
        .reduce(u64::saturating_add)?;
    Some(
        availability::process_ids()?
            .capacity
            .saturating_sub(reserved),
    )
}

/// The machine's resources, as detected or overridden.
fn capacity(config: &AgentConfig) -> Allocatable {
    let found = machine::resources(&config.data_dir);
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    Allocatable {
        cpu_milli: signed(config.capacity.cpu_milli.unwrap_or(found.cpu_milli)),
        memory_bytes: signed(config.capacity.memory_bytes.unwrap_or(found.memory_bytes)),
        ephemeral_storage_bytes: signed(found.disk_bytes),
        pods: i64::from(config.capacity.pods.unwrap_or(PODS_MAX_DEFAULT)),
    }
}

/// The condition that says how to open the host's firewall for pods. A Node has it only once that
/// was needed.
const FIREWALL_CONDITION: &str = "FirewallBlocksPods";

/// Where the network's drivers and the runtime say what is wrong.
#[derive(Debug)]
pub(crate) struct Reports {
    pub routes: watch::Sender<Outcome>,
    pub firewall: watch::Sender<Obstacle>,
    pub health: Health,
}

pub(crate) struct NodeReporter {
    client: Client,
    config: Arc<AgentConfig>,
    images: Arc<dyn Images>,
    recorder: Recorder,
    allocatable: Allocatable,
    /// Port of the kubelet's API.
    port: u16,
    network: watch::Receiver<Outcome>,
    firewall: watch::Receiver<Obstacle>,
    health: Health,
    pressures: watch::Receiver<Vec<Pressure>>,
    devices: watch::Receiver<BTreeMap<String, Count>>,
    is_shutting_down: AtomicBool,
    /// Why CNI plugins cannot connect pods yet. Once they could, it stays `None`: an upgrade of the
    /// plugins may remove their configuration for a moment, which is no reason to replace pods.
    cni_problem: Mutex<Option<String>>,
    disk_problem: watch::Sender<Option<String>>,
    /// The uid of the Node that this agent has registered.
    uid: OnceLock<Option<String>>,
    /// Name, labels and spec of the Node, as last seen.
    seen: Mutex<Node>,
}

impl NodeReporter {
    pub(crate) fn new(
        client: Client,
        config: Arc<AgentConfig>,
        images: Arc<dyn Images>,
        recorder: Recorder,
        port: u16,
        reports: &Reports,
        (pressures, devices): (
            watch::Receiver<Vec<Pressure>>,
            watch::Receiver<BTreeMap<String, Count>>,
        ),
    ) -> Self {
        let allocatable = allocatable(&config);
        let cni_problem = Mutex::new(cni_problem(&config));

        Self {
            client,
            config,
            images,
            recorder,
            allocatable,
            port,
            network: reports.routes.subscribe(),
            firewall: reports.firewall.subscribe(),
            health: reports.health.clone(),
            pressures,
            devices,
            is_shutting_down: false.into(),
            cni_problem,
            disk_problem: watch::Sender::default(),
            uid: OnceLock::new(),
            seen: Mutex::default(),
        }
    }

    /// Creates or updates the Node object and returns it. Retries until it succeeds.
    pub(crate) async fn register(&self) -> Node {
        let node = retry("register the node", || self.try_register()).await;

        self.uid.get_or_init(|| node.metadata.uid.clone());
        holder::record_address(&self.config);
        node
    }

    /// Why this is no longer the Node that the agent has registered.
    fn why_outdated(&self, node: &Node) -> Option<String> {
        if *self.uid.get()? != node.metadata.uid {
            return Some("the Node has been replaced, as by a restore".to_owned());
        }
        let address = holder::other_address(node, &self.config)?;
        Some(format!("the Node has been registered at {address}"))
    }

    /// Never returns.
    pub(crate) async fn keep_probing_disk(&self) {
        disk_probe::keep_probing(
            &self.config.data_dir,
            DISK_PROBE_INTERVAL,
            &self.disk_problem,
        )
        .await;
    }

    async fn try_register(&self) -> Result<Node, kube::Error> {
        let nodes = Api::<Node>::all(self.client.clone());
        let name = &self.config.node_name;
        let directory = self.config.files().persistent_dir();
        let link = published_link(&self.config).map(|link| link.to_string());
        let key = wireguard_key(&self.config).map(|key| STANDARD.encode(key));
        let annotations = [
            (VOLUME_DIRECTORY, Some(directory.display().to_string())),
            (LINK, link),
            (WIREGUARD_KEY, key),
        ];
        let mut annotations = BTreeMap::from(annotations);

        let present = annotations
            .iter()
            .filter_map(|(name, value)| Some(((*name).to_owned(), value.clone()?)));
        let metadata = ObjectMeta {
            name: Some(name.clone()),
            labels: Some(self.labels()),
            annotations: Some(present.collect()),
            ..ObjectMeta::default()
        };
        let spec = NodeSpec {
            taints: Some(self.config.taints.clone()).filter(|taints| !taints.is_empty()),
            ..NodeSpec::default()
        };
        let node = Node {
            metadata,
            spec: Some(spec),
            ..Node::default()
        };

        match nodes.create(&PostParams::default(), &node).await {
            Ok(_) => {}
            // The Node exists. Its taints stay: as with the kubelet, the configured ones apply only
            // at its creation.
            Err(kube::Error::Api(status)) if status.code == 409 => {
                let existing = nodes.get(name).await?;
                // Keep the result of the earlier link test.
                if self.config.network == Mode::Auto && has_bad_link(&existing) {
                    annotations.remove(LINK);
                }
                // Before the report, after which the table would count again.
                if keeps_no_table(kubelet::runtime(&existing)) {
                    annotations.insert(OWNERS_ANNOTATION, None);
                }

                let metadata =
                    json!({"metadata": {"labels": self.labels(), "annotations": annotations}});
                nodes
                    .patch(name, &PatchParams::default(), &Patch::Merge(metadata))
                    .await?;
            }
            Err(error) => return Err(error),
        }
        self.report(&nodes).await
    }

    /// Reports the Node as not ready from now on, so that it gets no more pods.
    pub(crate) async fn report_shutdown(&self) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        if self.uid.get().is_none() {
            // The Node may be another machine's.
            return;
        }

        let nodes = Api::all(self.client.clone());
        let reported = tokio::time::timeout(SHUTDOWN_REPORT_TIME, self.report(&nodes)).await;
        if !matches!(reported, Ok(Ok(_))) {
            tracing::warn!("cannot tell the cluster that the node is shutting down");
        }
    }

    async fn report(&self, nodes: &Api<Node>) -> Result<Node, kube::Error> {
        let name = &self.config.node_name;
        loop {
            let existing = nodes.get(name).await?;
            if self.why_outdated(&existing).is_some() {
                // Not this agent's to write any more. `keep_reporting` then ends.
                return Ok(existing);
            }

            let status = self
                .status(existing.status.as_ref(), Timestamp::now())
                .await;
            // The patch repeats the conditions of other components, which must not have changed
            // since.
            let patch = json!({"metadata": {"resourceVersion": existing.metadata.resource_version}, "status": status});
            let reported = match nodes
                .patch_status(name, &PatchParams::default(), &Patch::Merge(patch))
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 409 => continue,
                result => result?,
            };
            changes(&existing, &reported).for_each(|note| self.recorder.record_node(name, note));
            return Ok(reported);
        }
    }

    /// Updates the Node's status periodically, and at once if the network or the devices change,
    /// the node runs short of something or the cluster took it for dead. Returns, with the reason,
    /// once the Node is no longer the one that this agent has registered.
    pub(crate) async fn keep_reporting(&self) -> String {
        let mut disk = self.disk_problem.subscribe();
        let mut network = self.network.clone();
        let mut firewall = self.firewall.clone();
        let mut health = self.health.subscribe();
        if matches!(self.health.state(), health::State::Failed(_)) {
            // The part has failed since the registration.
            health.mark_changed();
        }
        let mut pressures = self.pressures.clone();
        let mut devices = self.devices.clone();
        let nodes = Api::<Node>::all(self.client.clone());

        let updates = watch_node_or_absence(&self.client, &self.config.node_name);
        let mut needs_report = pin!(updates.filter(|node| {
            let Some(node) = node else {
                return std::future::ready(true);
            };
            self.seen.lock().spec.clone_from(&node.spec);
            self.seen.lock().metadata = ObjectMeta {
                name: node.metadata.name.clone(),
                labels: node.metadata.labels.clone(),
                ..ObjectMeta::default()
            };

            let is_unready = !is_ready(node) && self.why_not_ready().is_none();
            std::future::ready(is_unready || self.why_outdated(node).is_some())
        }));

        loop {
            tokio::select! {
                () = tokio::time::sleep(self.config.status_interval) => {}
                _ = needs_report.next() => {}
                // The agent keeps the senders.
                Ok(()) = network.changed() => {}
                Ok(()) = firewall.changed() => {}
                Ok(()) = health.changed() => {}
                Ok(()) = pressures.changed() => {}
                Ok(()) = devices.changed() => {}
                Ok(()) = disk.changed() => {}
                () = self.cni_problem_changed() => {}
            }

            // Until it succeeds: nothing else would make the node ready again before the next
            // interval.
            let report = || async {
                match self.report(&nodes).await {
                    // The Node was deleted although its machine is alive.
                    Err(kube::Error::Api(status)) if status.code == 404 => {
                        self.try_register().await
                    }
                    result => result,
                }
            };
            let node = retry("update the node's status", report).await;
            if let Some(why) = self.why_outdated(&node) {
                return why;
            }
        }
    }

    fn why_not_ready(&self) -> Option<String> {
        let shutdown = self
            .is_shutting_down()
            .then(|| "node is shutting down".to_owned());
        shutdown
            .or_else(|| self.disk_problem.borrow().clone())
            .or_else(|| self.cni_problem.lock().clone())
    }

    /// Polls, because the directory of the configuration may not exist yet.
    async fn cni_problem_changed(&self) {
        while self.cni_problem.lock().is_some() {
            tokio::time::sleep(CNI_POLL_INTERVAL).await;

            let config = Arc::clone(&self.config);
            let Ok(problem) = spawn_blocking(move || cni_problem(&config)).await else {
                continue;
            };
            if std::mem::replace(&mut *self.cni_problem.lock(), problem.clone()) != problem {
                return;
            }
        }
        std::future::pending().await
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let arch = machine::architecture();
        let defaults = [
            ("kubernetes.io/hostname", self.config.node_name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", arch),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", arch),
        ];
        let defaults = defaults.map(|(key, value)| (key.to_owned(), value.to_owned()));
        defaults
            .into_iter()
            .chain(self.config.labels.clone())
            .collect()
    }

    fn with_devices(
        &self,
        machine: &Allocatable,
        which: fn(&Count) -> usize,
    ) -> BTreeMap<String, Quantity> {
        let amount =
            |(name, count): (&String, &Count)| (name.clone(), Quantity(which(count).to_string()));
        amounts(machine)
            .into_iter()
            .chain(self.devices.borrow().iter().map(amount))
            .collect()
    }

    /// `None` if the disk hangs, which must not hold up the report that says so.
    async fn largest_images(&self) -> Option<Vec<ContainerImage>> {
        let mut disk = self.disk_problem.subscribe();
        let mut images = tokio::select! {
            biased;
            _ = disk.wait_for(Option::is_some) => return None,
            images = self.images.list() => images,
        };

        images.sort_by_key(|image| std::cmp::Reverse(image.size_bytes));
        let image = |image: crate::image::Image| ContainerImage {
            names: Some(
                image
                    .repo_tags
                    .into_iter()
                    .chain(image.repo_digests)
                    .collect(),
            ),
            size_bytes: i64::try_from(image.size_bytes).ok(),
        };
        Some(
            images
                .into_iter()
                .take(NODE_IMAGES_MAX)
                .map(image)
                .collect(),
        )
    }

    async fn status(&self, existing: Option<&NodeStatus>, now: Timestamp) -> NodeStatus {
        let images = self.largest_images().await;
        let version = self.config.version;
        let node_info = spawn_blocking(move || machine::system_info(version)).await;
        let runtime_handlers = spawn_blocking(handlers::status).await;

        NodeStatus {
            addresses: Some(addresses(&self.config)),
            allocatable: Some(self.with_devices(&self.allocatable, |count| count.healthy)),
            capacity: Some(self.with_devices(&capacity(&self.config), |count| count.all)),
            conditions: Some(conditions(
                existing,
                &self.network.borrow(),
                &self.firewall.borrow(),
                &self.health.state(),
                &self.pressures.borrow(),
                self.why_not_ready().as_deref(),
                now,
            )),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint {
                    port: i32::from(self.port),
                }),
            }),
            images,
            features: Some(NodeFeatures {
                supplemental_groups_policy: Some(true),
            }),
            runtime_handlers: runtime_handlers.ok(),
            node_info: node_info.ok(),
            ..NodeStatus::default()
        }
    }
}

#[async_trait]
impl OwnNode for NodeReporter {
    fn refusal(&self, pod: &Pod) -> Option<(&'static str, String)> {
        let shortage = refusal(pod, &self.pressures.borrow()).map(|message| (EVICTED, message));
        shortage
            .or_else(|| forbidden_sysctl(pod, &self.config.unsafe_sysctls))
            .or_else(|| apparmor::rejection(pod, crate::runtime::apparmor::obstacle()))
    }

    fn matches(&self, pod: &Pod) -> bool {
        admission::matches(pod, &self.seen.lock())
    }

    async fn has_manifest(&self, pod: &Pod) -> bool {
        let Some(dir) = &self.config.manifest_dir else {
            return false;
        };
        static_pods::has_manifest(dir, &self.config.node_name, pod).await
    }

    fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Relaxed)
    }

    async fn await_working_disk(self: Arc<Self>) {
        // Cannot fail: `self` holds the sender.
        let _ = self
            .disk_problem
            .subscribe()
            .wait_for(Option::is_none)
            .await;
    }

    async fn read(self: Arc<Self>) -> Option<Node> {
        let nodes = Api::<Node>::all(self.client.clone());
        tokio::time::timeout(
            NODE_READ_TIMEOUT,
            Box::pin(nodes.get(&self.config.node_name)),
        )
        .await
        .ok()?
        .ok()
    }
}

/// Describes the problem in the words of a kubelet, for which people search.
fn cni_problem(config: &AgentConfig) -> Option<String> {
    let error = (config.network == Mode::Cni)
        .then(|| config.cni.check())?
        .err()?;

    Some(format!(
        "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{error}"
    ))
}

fn addresses(config: &AgentConfig) -> Vec<NodeAddress> {
    let address = |type_: &str, address: String| NodeAddress {
        type_: type_.to_owned(),
        address,
    };
    let mut addresses = vec![address("InternalIP", config.internal_address().to_string())];
    if config.internal_address() != config.address {
        addresses.push(address("ExternalIP", config.address.to_string()));
    }
    addresses.push(address("Hostname", config.node_name.clone()));
    addresses
}

/// The Events that a new status causes.
fn changes(old: &Node, new: &Node) -> impl Iterator<Item = Note> {
    let name = new.metadata.name.as_deref().unwrap_or_default();
    let note = |is_warning, reason, message| Note {
        is_warning,
        reason,
        message,
        field_path: None,
    };

    let boot = |node: &Node| {
        Some(node.status.as_ref()?.node_info.as_ref()?.boot_id.clone()).filter(|id| !id.is_empty())
    };
    let rebooted = boot(old).zip(boot(new)).filter(|(old, new)| old != new);
    let rebooted = rebooted.map(|(_, id)| {
        note(
            true,
            "Rebooted",
            format!("Node {name} has been rebooted, boot id: {id}"),
        )
    });

    let ready = (is_ready(new) && !is_ready(old)).then(|| {
        note(
            false,
            "NodeReady",
            format!("Node {name} status is now: NodeReady"),
        )
    });
    rebooted.into_iter().chain(ready)
}

fn is_ready(node: &Node) -> bool {
    let conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| {
        NodeConditionType::Ready.is(&condition.type_) && ConditionStatus::True.is(&condition.status)
    })
}

fn amounts(allocatable: &Allocatable) -> BTreeMap<String, Quantity> {
    let cpu = if allocatable.cpu_milli % 1000 == 0 {
        (allocatable.cpu_milli / 1000).to_string()
    } else {
        format!("{}m", allocatable.cpu_milli)
    };

    let amounts = [
        ("cpu", cpu),
        ("memory", format!("{}Ki", allocatable.memory_bytes / 1024)),
        (
            "ephemeral-storage",
            format!("{}Ki", allocatable.ephemeral_storage_bytes / 1024),
        ),
        ("pods", allocatable.pods.to_string()),
        ("hugepages-1Gi", "0".to_owned()),
        ("hugepages-2Mi", "0".to_owned()),
    ];
    amounts
        .into_iter()
        .map(|(name, amount)| (name.to_owned(), Quantity(amount)))
        .chain(huge_pages::capacity(&machine::HUGE_PAGE_POOLS))
        .collect()
}

/// The conditions of a kubelet and those of the agent's other parts, plus the existing ones of
/// other components.
fn conditions(
    existing: Option<&NodeStatus>,
    network: &Outcome,
    firewall: &Obstacle,
    parts: &health::State,
    pressures: &[Pressure],
    why_not_ready: Option<&str>,
    now: Timestamp,
) -> Vec<NodeCondition> {
    let existing = existing
        .and_then(|status| status.conditions.clone())
        .unwrap_or_default();
    let network = network.as_ref().map(|outcome| match outcome {
        Ok(()) => (
            "NetworkUnavailable",
            "False",
            "RouteCreated",
            "the node has routes to the pods of all others",
        ),
        Err(why) => ("NetworkUnavailable", "True", "NoRouteCreated", why.as_str()),
    });

    // The condition appears only on a Node whose firewall has blocked pods at some time.
    let was_blocked = existing
        .iter()
        .any(|condition| condition.type_ == FIREWALL_CONDITION);
    let firewall = match firewall {
        Some(remedy) => Some((FIREWALL_CONDITION, "True", "NoRuleForPods", remedy.as_str())),
        None => was_blocked.then_some((
            FIREWALL_CONDITION,
            "False",
            "FirewallOpen",
            "the firewall lets pods pass",
        )),
    };

    let degraded = match parts {
        health::State::Failed(why) => (health::CONDITION, "True", "PartFailed", why.as_str()),
        health::State::Working | health::State::Starting(_) => (
            health::CONDITION,
            "False",
            "NoPartFailed",
            "no part of the node agent has failed",
        ),
    };

    let pressure = |pressure: Pressure| {
        let is_present = pressures.contains(&pressure);
        let Texts {
            reason, message, ..
        } = pressure.texts(is_present);
        (
            pressure.condition(),
            if is_present { "True" } else { "False" },
            reason,
            message,
        )
    };
    let ready = if let Some(why) = why_not_ready {
        ("Ready", "False", "KubeletNotReady", why)
    } else {
        (
            "Ready",
            "True",
            "KubeletReady",
            "kubelet is posting ready status",
        )
    };

    let own: Vec<_> = Pressure::ALL
        .map(pressure)
        .into_iter()
        .chain([ready])
        .chain(network)
        .chain(firewall)
        .chain([degraded])
        .collect();

    let condition = |(type_, status, reason, message): (&str, &str, &str, &str)| {
        let before = existing
            .iter()
            .find(|condition| condition.type_ == type_ && condition.status == status);
        NodeCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: before
                .and_then(|before| before.last_transition_time.clone())
                .or(Some(Time(now))),
        }
    };

    let mut out: Vec<NodeCondition> = own.iter().copied().map(condition).collect();
    let of_others =
        |condition: &NodeCondition| own.iter().all(|(type_, ..)| condition.type_ != *type_);
    out.extend(
        existing
            .iter()
            .filter(|condition| of_others(condition))
            .cloned(),
    );
    out
}
