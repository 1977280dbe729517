//! What faults must not change: which objects exist and since which step, their owners, and their
//! statuses. Generated names, uids, addresses, times and messages may differ.

use std::sync::Arc;

use kontiki_informers::resource::Resource;
use kontiki_schema::typed::{core_v1, discovery_v1, metadata, policy_v1};
use serde_json::Value;

use super::api::{self, Api};
use super::{node, trace};

const COMPARED: [&str; 10] = [
    "/metadata/annotations/deployment.kubernetes.io~1revision",
    "/metadata/finalizers",
    "/metadata/labels/batch.kubernetes.io~1job-completion-index",
    "/spec/claimRef/name",
    "/spec/containers/0/image",
    "/spec/nodeName",
    "/spec/replicas",
    "/status",
    "/subsets",
    "/revision",
];
const IGNORED: [&str; 9] = [
    "containerStatuses",
    "ip",
    "message",
    "observedGeneration",
    "podIP",
    "podIPs",
    "resourceVersion",
    "targetRef",
    "uid",
];
/// Which of these reasons a Deployment shows depends on how its changes were batched.
const PROGRESS: [&str; 3] = [
    "FoundNewReplicaSet",
    "NewReplicaSetCreated",
    "ReplicaSetUpdated",
];

/// A line for each object.
pub(super) struct State(Vec<String>);

impl State {
    pub(super) fn of(objects: &[Arc<Value>]) -> Self {
        Self(objects.iter().map(|object| line(object)).collect())
    }

    /// The lines that `other` lacks or adds.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let mut text = String::new();
        let mut added = other.0.clone();
        for line in &self.0 {
            match added.iter().position(|it| it == line) {
                Some(at) => drop(added.remove(at)),
                None => text += &format!("\n  - {line}"),
            }
        }

        text.extend(added.iter().map(|line| format!("\n  + {line}")));
        (!text.is_empty()).then_some(text)
    }
}

/// Whether unlike pods wait for the scheduler. Their backoffs then decide which gets the next room.
pub(super) fn has_rivals(api: &Api) -> bool {
    let waiting = api.all_of("pods").filter(|pod| !node::is_on_node(pod));
    let bare: Vec<_> = waiting
        .filter(|pod| metadata(pod).owner_references().is_empty())
        .collect();

    // A single one may take the room that a later pod makes by preemption.
    let has_priority = |pod: &Value| core_v1::Pod::of(pod).spec().priority() != Some(0);
    bare.len() > 1 || bare.iter().any(|pod| has_priority(pod))
}

pub(super) fn line(object: &Value) -> String {
    let metadata = metadata(object);
    let kind = trace::kind(object);
    let name = match kind {
        "Pod" => metadata
            .labels()
            .get("apps.kubernetes.io/pod-index")
            .unwrap_or("*"),
        "EndpointSlice" | "PersistentVolume" => "*",
        _ => metadata.name(),
    };
    let mut line = format!("{kind} {name} of step {}", api::birth(object));

    for owner in metadata.owner_references().iter() {
        line += &format!(", owned by {}", owner.name());
    }
    if metadata.deletion_timestamp().is_some() {
        line += ", terminating";
    }
    // As in Kubernetes, a budget that cannot be computed keeps whichever counts it had.
    if trace::is_a(object, &Resource::POD_DISRUPTION_BUDGET) {
        let status = policy_v1::PodDisruptionBudget::of(object).status();
        if status
            .conditions()
            .first()
            .is_some_and(|it| it.reason() == "SyncFailed")
        {
            return format!(
                "{line}, has failed and allows {}",
                status.disruptions_allowed()
            );
        }
    }

    for value in COMPARED.iter().filter_map(|field| object.pointer(field)) {
        line += &format!(", {}", comparable(value));
    }
    let endpoints = discovery_v1::EndpointSlice::of(object).endpoints();
    if endpoints.is_present() {
        let conditions = endpoints.iter().map(|it| it.conditions().json().clone());
        line += &format!(", {}", comparable(&conditions.collect()));
    }
    line
}

/// Formats a value without the ignored fields, and with fields and items in order.
fn comparable(value: &Value) -> String {
    let mut parts: Vec<String> = match value {
        Value::Array(items) => items.iter().map(comparable).collect(),
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, _)| !IGNORED.contains(&name.as_str()) && !name.ends_with("Time"))
            .map(|(name, value)| format!("{name}={}", comparable(value)))
            .collect(),
        Value::String(text) if PROGRESS.contains(&text.as_str()) => return "progress".into(),
        Value::String(text) => return text.clone(),
        _ => return value.to_string(),
    };
    parts.sort();
    format!("({})", parts.join(" "))
}
