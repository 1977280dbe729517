//! What the lists of the web view need to know about a node, a workload or a pod. Pure.

use k8s_openapi::jiff::Timestamp;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::typed::{batch_v1, core_v1};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::Value;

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
    pub kind: &'static str,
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
    pub cpu_millis: i64,
    pub memory_bytes: i64,
}

pub(super) fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value
        .pointer(pointer)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Millicores and bytes.
pub(super) fn amounts(resources: &Value) -> (i64, i64) {
    let quantity = |name: &str| Quantity::from_json(&resources[name]).ok();
    (
        quantity("cpu").map_or(0, Quantity::millis),
        quantity("memory").map_or(0, Quantity::units),
    )
}

fn condition<'a>(object: &'a Value, name: &str, status: &str) -> Option<&'a Value> {
    list(object, "/status/conditions")
        .iter()
        .find(|one| one["type"] == name && one["status"] == status)
}

impl Item {
    pub(super) fn of(kind: &'static str, object: &DynamicObject) -> Self {
        let metadata = &object.metadata;
        let fields = &object.data;
        let pointers = [
            "/spec/containers",
            "/spec/template/spec/containers",
            "/spec/jobTemplate/spec/template/spec/containers",
        ];
        let images = pointers
            .iter()
            .flat_map(|pointer| list(fields, pointer))
            .map(|container| text(container, "/image"));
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
            "Node" => item.read_node(fields),
            "Pod" => item.read_pod(fields),
            "Job" => item.read_job(fields),
            "CronJob" if batch_v1::CronJob::of(fields).spec().suspend() == Some(true) => {
                item.set(Health::Done, "Suspended", "")
            }
            "CronJob" => {
                let schedule = batch_v1::CronJob::of(fields).spec().schedule();
                item.set(Health::Good, schedule, "")
            }
            _ => item.read_replicas(fields),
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

    fn set_by(&mut self, health: Health, reason: &Value) {
        self.set(health, text(reason, "/reason"), text(reason, "/message"));
    }

    fn read_node(&mut self, node: &Value) {
        let view = core_v1::Node::of(node);
        (self.cpu_millis, self.memory_bytes) = amounts(view.status().allocatable().json());
        let mut conditions = view.status().conditions().iter();
        // `Ready` is healthy when true, the other conditions when false.
        match conditions.find(|one| (one.type_() == "Ready") != (one.status() == "True")) {
            _ if condition(node, "Ready", "True").is_none() => {
                let ready =
                    condition(node, "Ready", "False").or(condition(node, "Ready", "Unknown"));
                self.set(
                    Health::Bad,
                    "NotReady",
                    ready.map_or("", |ready| text(ready, "/message")),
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
            .map(|waiting| waiting.json());

        match (
            status.phase(),
            stuck.or(condition(pod, "PodScheduled", "False")),
        ) {
            ("Succeeded", _) => self.set(Health::Done, "Completed", ""),
            ("Failed", _) if !status.reason().is_empty() => self.set_by(Health::Bad, status.json()),
            ("Failed", _) => self.set(Health::Bad, "Failed", ""),
            (_, Some(reason)) if reason["reason"] == "SchedulingGated" => {
                self.set_by(Health::Busy, reason)
            }
            (_, Some(reason)) => self.set_by(Health::Bad, reason),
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

    fn read_replicas(&mut self, set: &Value) {
        let count = |fields: &[&str]| {
            fields
                .iter()
                .find_map(|field| set["status"][field].as_i64())
        };
        self.wanted = set["spec"]["replicas"]
            .as_i64()
            .or(count(&["desiredNumberScheduled"]))
            .unwrap_or(0);
        self.ready = count(&["readyReplicas", "numberReady"]).unwrap_or(0);

        let present = count(&["replicas", "currentNumberScheduled"]).unwrap_or(0);
        let is_updated = self.kind == "ReplicaSet"
            || count(&["updatedReplicas", "updatedNumberScheduled"]).unwrap_or(0) >= present;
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
            ("Node", condition("Ready", "True"), Health::Good, "Ready"),
            ("Node", json!({}), Health::Bad, "NotReady"),
            (
                "Pod",
                condition("PodScheduled", "False"),
                Health::Bad,
                "Why",
            ),
            ("Pod", waiting("ContainerCreating"), Health::Busy, "Pending"),
            ("Pod", waiting("ErrImagePull"), Health::Bad, "ErrImagePull"),
            ("Job", condition("Failed", "True"), Health::Bad, "Why"),
            (
                "Deployment",
                json!({"replicas": 2, "readyReplicas": 1, "updatedReplicas": 1}),
                Health::Busy,
                "Rolling out",
            ),
            (
                "Deployment",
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
                "{kind} {status}"
            );
        }
    }
}
