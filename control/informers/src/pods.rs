//! Reads the state of pods.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{ConditionStatus, Keyword};

use crate::object::{self, Object};

/// `status.phase`, `Pending` by default.
pub fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .unwrap_or("Pending")
}

pub fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Neither finished nor terminating.
pub fn is_active(pod: &Pod) -> bool {
    !is_finished(pod) && !pod.is_terminating()
}

pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec
        .as_ref()?
        .node_name
        .as_deref()
        .filter(|n| !n.is_empty())
}

pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|c| c.type_ == kind)
}

pub fn is_ready(pod: &Pod) -> bool {
    readiness(pod).is_some()
}

/// When the pod became ready.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    readiness(pod)?.last_transition_time.as_ref().map(|t| t.0)
}

/// The condition `Ready`, if it is true.
fn readiness(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "Ready").filter(|ready| ConditionStatus::True.is(&ready.status))
}

/// Whether the pod has been ready for this long.
pub fn is_available(pod: &Pod, min_ready: Duration, now: Timestamp) -> bool {
    is_ready(pod)
        && (min_ready.is_zero() || available_at(pod, min_ready).is_some_and(|at| at <= now))
}

/// When the pod will have been ready for this long, if ever.
pub fn available_at(pod: &Pod, min_ready: Duration) -> Option<Timestamp> {
    ready_since(pod)?.checked_add(min_ready).ok()
}

/// The pod's conditions, with this one added or updated. The transition time only changes with the
/// status.
pub fn with_condition(pod: &Pod, mut condition: PodCondition, now: Timestamp) -> Vec<PodCondition> {
    let mut conditions = pod
        .status
        .as_ref()
        .and_then(|s| s.conditions.clone())
        .unwrap_or_default();

    condition.last_transition_time = Some(object::time(now));
    match conditions.iter_mut().find(|c| c.type_ == condition.type_) {
        Some(old) => {
            if old.status == condition.status {
                condition.last_transition_time = old.last_transition_time.take();
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
    conditions
}
