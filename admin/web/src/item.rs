//! What the lists of the web view need to know about a node, a workload or a pod. Pure.

use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kontiki_rules::quantity::Quantity;
use kontiki_schema::typed::{apps_v1, batch_v1, core_v1};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::Value;

/// The kinds that the view watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    Node,
    #[default]
    Pod,
    Deployment,
    StatefulSet,
    DaemonSet,
    ReplicaSet,
    CronJob,
    Job,
}

impl Kind {
    /// All kinds, in the order of their discriminants.
    pub(super) const ALL: [Self; 8] = [
        Self::Node,
        Self::Pod,
        Self::Deployment,
        Self::StatefulSet,
        Self::DaemonSet,
        Self::ReplicaSet,
        Self::CronJob,
        Self::Job,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Pod => "Pod",
            Self::Deployment => "Deployment",
            Self::StatefulSet => "StatefulSet",
            Self::DaemonSet => "DaemonSet",
            Self::ReplicaSet => "ReplicaSet",
            Self::CronJob => "CronJob",
            Self::Job => "Job",
        }
    }

    pub(super) fn group(self) -> &'static str {
        match self {
            Self::Node | Self::Pod => "",
            Self::Deployment | Self::StatefulSet | Self::DaemonSet | Self::ReplicaSet => "apps",
            Self::CronJob | Self::Job => "batch",
        }
    }
}

/// The worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Bad,
    Busy,
    #[default]
    Good,
    Done,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Item {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The uid of its controller.
    pub owner: Option<String>,
    pub created: Timestamp,
    pub health: Health,
    /// A word or two, and what more there is to say.
    pub status: String,
    pub message: String,
    /// The ready number of replicas, completions or containers.
    pub ready: i64,
    pub wanted: i64,
    pub restarts: i64,
    pub images: String,
    pub node: String,
    /// What a node can allocate.
    pub allocatable: Amounts,
}

/// What a node or a container has, or uses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amounts {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
}

impl Amounts {
    /// Reads a map of quantities. One that is absent or invalid counts as 0.
    pub(super) fn of(resources: &Value) -> Self {
        let quantity = |name: &str| Quantity::from_json(&resources[name]).ok();
        Self {
            cpu_millis: quantity("cpu").map_or(0, Quantity::millis),
            memory_bytes: quantity("memory").map_or(0, Quantity::units),
        }
    }
}

/// The numbers of a workload's pods.
struct Replicas {
    wanted: i64,
    present: i64,
    updated: i64,
    ready: i64,
}

impl Replicas {
    /// StatefulSets and ReplicaSets name their numbers as Deployments do.
    fn of_deployment(set: apps_v1::Deployment<'_>) -> Self {
        Self {
            wanted: set.spec().replicas().unwrap_or(0),
            present: set.status().replicas(),
            updated: set.status().updated_replicas(),
            ready: set.status().ready_replicas(),
        }
    }

    fn of_daemon_set(set: apps_v1::DaemonSet<'_>) -> Self {
        Self {
            wanted: set.status().desired_number_scheduled(),
            present: set.status().current_number_scheduled(),
            updated: set.status().updated_number_scheduled(),
            ready: set.status().number_ready(),
        }
    }
}

/// Returns the objects of a list.
pub(super) fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// The conditions of all kinds have these fields in common with a pod's.
type Condition<'a> = core_v1::PodCondition<'a>;

fn condition<'a>(object: &'a Value, name: &str, status: &str) -> Option<Condition<'a>> {
    let mut conditions = core_v1::Pod::of(object).status().conditions().iter();
    conditions.find(|one| one.type_() == name && one.status() == status)
}

/// Returns the spec of a pod, or of a workload's pods. A node's has no containers.
fn pod_spec(kind: Kind, object: &Value) -> core_v1::PodSpec<'_> {
    match kind {
        Kind::Node | Kind::Pod => core_v1::Pod::of(object).spec(),
        Kind::CronJob => {
            let job = batch_v1::CronJob::of(object).spec().job_template();
            job.spec().template().spec()
        }
        Kind::Deployment | Kind::StatefulSet | Kind::DaemonSet | Kind::ReplicaSet | Kind::Job => {
            apps_v1::Deployment::of(object).spec().template().spec()
        }
    }
}

impl Item {
    pub(super) fn of(kind: Kind, object: &DynamicObject) -> Self {
        let metadata = &object.metadata;
        let fields = &object.data;
        let containers = pod_spec(kind, fields).containers().iter();
        let images = containers.map(|container| container.image());
        let owner = object
            .owner_references()
            .iter()
            .find(|owner| owner.controller == Some(true));

        let mut item = Self {
            kind,
            namespace: object.namespace().unwrap_or_default(),
            name: object.name_any(),
            uid: object.uid().unwrap_or_default(),
            owner: owner.map(|owner| owner.uid.clone()),
            created: metadata
                .creation_timestamp
                .as_ref()
                .map(|time| time.0)
                .unwrap_or_default(),
            images: images.collect::<Vec<_>>().join(", "),
            ..Self::default()
        };

        match kind {
            Kind::Node => item.read_node(fields),
            Kind::Pod => item.read_pod(fields),
            Kind::Job => item.read_job(fields),
            Kind::CronJob => item.read_cron_job(fields),
            Kind::DaemonSet => {
                let replicas = Replicas::of_daemon_set(apps_v1::DaemonSet::of(fields));
                item.read_replicas(fields, &replicas);
            }
            Kind::Deployment | Kind::StatefulSet | Kind::ReplicaSet => {
                let replicas = Replicas::of_deployment(apps_v1::Deployment::of(fields));
                item.read_replicas(fields, &replicas);
            }
        }
        if metadata.deletion_timestamp.is_some() {
            item.set(Health::Done, "Terminating", "");
        }
        item
    }

    fn set(&mut self, health: Health, status: &str, message: &str) {
        self.health = health;
        self.status = status.to_owned();
        self.message = message.to_owned();
    }

    fn set_by(&mut self, health: Health, condition: Condition<'_>) {
        self.set(health, condition.reason(), condition.message());
    }

    fn read_node(&mut self, node: &Value) {
        let view = core_v1::Node::of(node);
        self.allocatable = Amounts::of(view.status().allocatable().json());
        let mut conditions = view.status().conditions().iter();
        // `Ready` is healthy when true, the other conditions when false.
        match conditions.find(|one| {
            NodeConditionType::Ready.is(one.type_()) != ConditionStatus::True.is(one.status())
        }) {
            _ if condition(node, "Ready", "True").is_none() => {
                let ready =
                    condition(node, "Ready", "False").or(condition(node, "Ready", "Unknown"));
                self.set(
                    Health::Bad,
                    "NotReady",
                    ready.map_or("", |ready| ready.message()),
                );
            }
            Some(trouble) => self.set(Health::Bad, trouble.type_(), trouble.message()),
            None if view.spec().unschedulable() => self.set(Health::Busy, "Cordoned", ""),
            None => self.set(Health::Good, "Ready", ""),
        }
    }

    fn read_pod(&mut self, pod: &Value) {
        let spec = core_v1::Pod::of(pod).spec();
        let status = core_v1::Pod::of(pod).status();
        let own = status.container_statuses();
        let all = || status.init_container_statuses().iter().chain(own);
        spec.node_name().clone_into(&mut self.node);
        self.wanted = spec.containers().len() as i64;
        self.ready = own.iter().filter(|container| container.ready()).count() as i64;
        self.restarts = all()
            .map(|container| container.restart_count())
            .fold(0, i64::saturating_add);

        let is_starting =
            |reason: &str| matches!(reason, "" | "ContainerCreating" | "PodInitializing");
        let stuck = all()
            .map(|container| container.state().waiting())
            .find(|waiting| !is_starting(waiting.reason()))
            .map(|waiting| (waiting.reason(), waiting.message()));
        let unscheduled =
            condition(pod, "PodScheduled", "False").map(|it| (it.reason(), it.message()));

        match (status.phase(), stuck.or(unscheduled)) {
            ("Succeeded", _) => self.set(Health::Done, "Completed", ""),
            ("Failed", _) if status.reason().is_empty() => self.set(Health::Bad, "Failed", ""),
            ("Failed", _) => self.set(Health::Bad, status.reason(), status.message()),
            (_, Some((reason @ "SchedulingGated", message))) => {
                self.set(Health::Busy, reason, message)
            }
            (_, Some((reason, message))) => self.set(Health::Bad, reason, message),
            ("Running", _) if condition(pod, "Ready", "True").is_some() => {
                self.set(Health::Good, "Running", "")
            }
            ("Running", _) => self.set(Health::Busy, "Not ready", ""),
            _ => self.set(
                Health::Busy,
                if self.node.is_empty() {
                    "Pending"
                } else {
                    "Starting"
                },
                "",
            ),
        }
    }

    fn read_job(&mut self, job: &Value) {
        let view = batch_v1::Job::of(job);
        self.ready = view.status().succeeded();
        self.wanted = view.spec().completions().unwrap_or(1);
        match condition(job, "Failed", "True") {
            Some(failed) => self.set_by(Health::Bad, failed),
            None if condition(job, "Complete", "True").is_some() => {
                self.set(Health::Done, "Complete", "")
            }
            None if view.spec().suspend() == Some(true) => self.set(Health::Done, "Suspended", ""),
            None => self.set(Health::Busy, "Running", ""),
        }
    }

    fn read_cron_job(&mut self, job: &Value) {
        let spec = batch_v1::CronJob::of(job).spec();
        if spec.suspend() == Some(true) {
            self.set(Health::Done, "Suspended", "");
        } else {
            self.set(Health::Good, spec.schedule(), "");
        }
    }

    fn read_replicas(&mut self, set: &Value, replicas: &Replicas) {
        self.wanted = replicas.wanted;
        self.ready = replicas.ready;

        let is_updated = self.kind == Kind::ReplicaSet || replicas.updated >= replicas.present;
        match condition(set, "ReplicaFailure", "True").or(condition(set, "Progressing", "False")) {
            Some(failure) => self.set_by(Health::Bad, failure),
            None if !is_updated => self.set(Health::Busy, "Rolling out", ""),
            None if self.ready != self.wanted => self.set(Health::Busy, "Waiting for pods", ""),
            None if self.wanted == 0 => self.set(Health::Done, "No replicas", ""),
            None => self.set(Health::Good, "Ready", ""),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_names_what_is_wrong() {
        let condition = |name: &str, status: &str| json!({"conditions": [{"type": name, "status": status, "reason": "Why"}]});
        let waiting = |reason: &str| json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
        let table = [
            (
                Kind::Node,
                condition("Ready", "True"),
                Health::Good,
                "Ready",
            ),
            (Kind::Node, json!({}), Health::Bad, "NotReady"),
            (
                Kind::Pod,
                condition("PodScheduled", "False"),
                Health::Bad,
                "Why",
            ),
            (
                Kind::Pod,
                waiting("ContainerCreating"),
                Health::Busy,
                "Pending",
            ),
            (
                Kind::Pod,
                waiting("ErrImagePull"),
                Health::Bad,
                "ErrImagePull",
            ),
            (Kind::Job, condition("Failed", "True"), Health::Bad, "Why"),
            (
                Kind::Deployment,
                json!({"replicas": 2, "readyReplicas": 1, "updatedReplicas": 1}),
                Health::Busy,
                "Rolling out",
            ),
            (
                Kind::Deployment,
                json!({"replicas": 1, "readyReplicas": 1, "updatedReplicas": 1}),
                Health::Good,
                "Ready",
            ),
        ];
        for (kind, status, health, word) in table {
            let object =
                json!({"metadata": {"name": "a"}, "spec": {"replicas": 1}, "status": status});
            let item = Item::of(kind, &serde_json::from_value(object).unwrap());
            assert_eq!(
                (item.health, item.status.as_str()),
                (health, word),
                "{kind:?} {status}"
            );
        }
    }
}
