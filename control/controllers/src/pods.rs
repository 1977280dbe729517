//! Plans how to create, adopt and delete pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::codec::Codec;
use kontiki_informers::object;
use kontiki_informers::object::Object;
pub(crate) use kontiki_informers::pods::{
    available_at, condition, is_active, is_available, is_finished, is_ready, node_name,
    ready_since, with_condition,
};
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::{catalog, verbs};
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::limits;
use super::plan::{EventText, OutcomeEvents, Step};

pub(crate) mod claims;
pub(crate) mod names;

/// Whether two pod templates differ at most in empty values, such as `readOnly: false`, or in how
/// quantities are spelt. Any write normalises those, but stored objects may still have them. The
/// revisions of Kubernetes before 1.34 have `creationTimestamp: null`.
pub(crate) fn is_same_template(a: &Value, b: &Value) -> bool {
    let kind = catalog::kind("", "podtemplates");
    let [a, b] = [a, b].map(|template| {
        let mut object = json!({"template": template});
        verbs::drop_absent(kind, &mut object);
        object
    });
    a == b
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
    Unknown,
    /// The API stores any text as a phase.
    Other,
}

impl Phase {
    pub(crate) fn parse(text: &str) -> Self {
        match text {
            "Pending" => Self::Pending,
            "Running" => Self::Running,
            "Succeeded" => Self::Succeeded,
            "Failed" => Self::Failed,
            "Unknown" => Self::Unknown,
            _ => Self::Other,
        }
    }
}

pub(crate) fn phase(pod: &Pod) -> Phase {
    Phase::parse(kontiki_informers::pods::phase(pod))
}

/// Returns `None` if the pod has no such condition.
pub(crate) fn condition_status(pod: &Pod, kind: &str) -> Option<ConditionStatus> {
    ConditionStatus::parse(&condition(pod, kind)?.status)
}

/// Returns the condition of this type if it is true.
pub(crate) fn true_condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    condition(pod, kind).filter(|condition| ConditionStatus::True.is(&condition.status))
}

/// Upstream's order for scaling down: pods that are unassigned, not running, not ready, cheap to
/// delete, on a crowded node, recently ready, often restarted or new are deleted first.
pub(crate) fn sort_for_deletion(pods: &mut [Arc<Pod>], pods_per_node: &BTreeMap<String, usize>) {
    pods.sort_by_cached_key(|pod| {
        let phase = match phase(pod) {
            Phase::Pending => 0,
            Phase::Unknown => 1,
            Phase::Running | Phase::Succeeded | Phase::Failed | Phase::Other => 2,
        };
        let node = node_name(pod);
        let cost: i64 = pod
            .annotation("controller.kubernetes.io/pod-deletion-cost")
            .and_then(|c| c.parse().ok())
            .unwrap_or(0);
        let neighbours = node
            .and_then(|n| pods_per_node.get(n))
            .copied()
            .unwrap_or(0);
        let restarts: i32 = pod
            .status
            .iter()
            .flat_map(|s| s.container_statuses.iter().flatten())
            .map(|c| c.restart_count)
            .max()
            .unwrap_or(0);

        // Negated, so that later times sort first.
        let recent = |at: Option<Timestamp>| at.map_or(i64::MIN, |t| -t.as_second());
        (
            (node.is_some(), phase, is_ready(pod), cost),
            (
                -i64::try_from(neighbours).unwrap_or(0),
                recent(ready_since(pod)),
                -i64::from(restarts),
            ),
            (recent(pod.created_at()), pod.name().to_owned()),
        )
    });
}

/// Number of pods on each node.
pub(crate) fn per_node(pods: &[Arc<Pod>]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for node in pods.iter().filter_map(|p| node_name(p)) {
        *counts.entry(node.to_owned()).or_insert(0) += 1;
    }
    counts
}

#[derive(Clone, Copy)]
pub(crate) enum Rounding {
    Down,
    Up,
}

/// A number, or a percentage of `total`.
pub(crate) fn part_of(value: Option<&IntOrString>, total: i64, rounding: Rounding) -> i64 {
    match value {
        None => 0,
        Some(IntOrString::Int(number)) => i64::from(*number),
        Some(IntOrString::String(text)) => {
            let percent: i64 = text.trim_end_matches('%').parse().unwrap_or(0);
            match rounding {
                Rounding::Down => total * percent / 100,
                Rounding::Up => (total * percent + 99) / 100,
            }
        }
    }
}

/// Splits steps into batches of 1, 2, 4, …, so that a persistent error causes few requests.
pub(crate) fn slow_start<T>(steps: Vec<T>) -> Vec<Vec<T>> {
    let mut batches = Vec::new();
    let mut rest = steps.into_iter();
    let mut size = 1;
    loop {
        let batch: Vec<T> = rest.by_ref().take(size).collect();
        if batch.is_empty() {
            return batches;
        }
        size *= 2;
        batches.push(batch);
    }
}

pub(crate) fn from_template(
    template: &PodTemplateSpec,
    namespace: &str,
    name: &str,
    owner: OwnerReference,
) -> Pod {
    let mut metadata = template.metadata.clone().unwrap_or_default();
    // Templates only define labels, annotations and finalizers.
    metadata.name = Some(name.to_owned());
    // It has no effect beside a name, but webhooks and policies tell a pod's workload by it.
    metadata.generate_name = name.rfind('-').map(|dash| name[..=dash].to_owned());
    metadata.namespace = Some(namespace.to_owned());
    metadata.uid = None;
    metadata.resource_version = None;
    metadata.creation_timestamp = None;
    metadata.deletion_timestamp = None;
    metadata.owner_references = Some(vec![owner]);
    Pod {
        metadata,
        spec: template.spec.clone(),
        status: None,
    }
}

/// Creates the pod, and records `SuccessfulCreate` or `FailedCreate`.
#[must_use]
pub(crate) fn create(pod: &Pod, outcome_events: OutcomeEvents) -> Step {
    let mut object = pod.to_value();
    if let Some(map) = object.as_object_mut() {
        map.insert("apiVersion".into(), "v1".into());
        map.insert("kind".into(), "Pod".into());
    }

    let action = Action::Create {
        resource: Resource::POD,
        namespace: pod.namespace().to_owned(),
        object,
    };
    let events = OutcomeEvents {
        success: Some(EventText::new("SuccessfulCreate", "Created pod: ")),
        failure: Some(EventText::new("FailedCreate", "Error creating: ")),
        ..outcome_events
    };
    Step {
        action,
        outcome_events: Some(events),
    }
}

/// Deletes the pod, and records `SuccessfulDelete` or `FailedDelete`.
#[must_use]
pub(crate) fn delete(pod: &Pod, outcome_events: OutcomeEvents) -> Step {
    let events = OutcomeEvents {
        success: Some(EventText::new("SuccessfulDelete", "Deleted pod: ")),
        failure: Some(EventText::new("FailedDelete", "Error deleting: ")),
        ..outcome_events
    };
    Step {
        action: delete_action(pod, None),
        outcome_events: Some(events),
    }
}

/// Deletes the pod if it still has the same uid.
#[must_use]
pub(crate) fn delete_action(pod: &Pod, grace_period_s: Option<u32>) -> Action {
    Action::Delete {
        target: object::target(&Resource::POD, pod),
        uid: pod.uid().to_owned(),
        resource_version: None,
        grace_period_s,
        propagation: None,
    }
}

/// Removes the pod immediately, for agents that cannot confirm its end.
#[must_use]
pub(crate) fn force_delete(pod: &Pod) -> Action {
    delete_action(pod, Some(0))
}

/// Patches the pod, unless it has changed.
#[must_use]
pub(crate) fn patch(pod: &Pod, subresource: Option<&'static str>, patch: Value) -> Action {
    object::patch(&Resource::POD, pod, subresource, patch)
}

/// Sets a condition, unless the pod has changed.
#[must_use]
pub(crate) fn set_condition(
    pod: &Pod,
    kind: &str,
    status: ConditionStatus,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Action {
    let condition = PodCondition {
        type_: kind.into(),
        status: status.name().into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        ..PodCondition::default()
    };
    patch(
        pod,
        Some("status"),
        json!({"status": {"conditions": with_condition(pod, condition, now)}}),
    )
}

#[must_use]
pub(crate) fn remove_finalizer(pod: &Pod, finalizer: &str) -> Action {
    let remaining: Vec<&String> = pod
        .metadata
        .finalizers
        .iter()
        .flatten()
        .filter(|f| *f != finalizer)
        .collect();
    patch(pod, None, json!({"metadata": {"finalizers": remaining}}))
}

/// Removes the owner reference to this uid.
#[must_use]
pub(crate) fn release(pod: &Pod, owner_uid: &str) -> Action {
    let remaining: Vec<&OwnerReference> =
        pod.owners().iter().filter(|o| o.uid != owner_uid).collect();
    patch(
        pod,
        None,
        json!({"metadata": {"ownerReferences": remaining}}),
    )
}

/// Makes the owner the controller of the pod.
#[must_use]
pub(crate) fn adopt(pod: &Pod, owner: &OwnerReference) -> Action {
    let mut owners: Vec<OwnerReference> = pod
        .owners()
        .iter()
        .filter(|o| o.uid != owner.uid)
        .cloned()
        .collect();
    owners.push(owner.clone());
    patch(pod, None, json!({"metadata": {"ownerReferences": owners}}))
}

pub(crate) fn is_taken(cluster: &Cluster, namespace: &str, name: &str) -> bool {
    cluster.pods.get(&Key::new(namespace, name)).is_some()
}

/// Nothing can be created in a terminating namespace.
pub(crate) fn can_create(cluster: &Cluster, namespace: &str) -> bool {
    cluster
        .namespaces
        .get(&Key::cluster(namespace))
        .is_none_or(|n| !n.is_terminating())
}

/// Limits the number of pods created or deleted in one reconcile.
pub(crate) fn per_sync(wanted: i64) -> usize {
    usize::try_from(wanted)
        .unwrap_or(0)
        .min(limits::PODS_PER_SYNC_MAX)
}

/// How many objects one reconcile may create if each has a copy of `template`.
pub(crate) fn copies_per_sync(template: &impl serde::Serialize) -> usize {
    let size = serde_json::to_vec(template)
        .expect("a template can be written as JSON")
        .len();
    (limits::TEMPLATES_PER_SYNC_SIZE_MAX / size).clamp(1, limits::PODS_PER_SYNC_MAX)
}
