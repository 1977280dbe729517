//! The node's part in the expansion of a volume: when it is due, and what the claim's status says.
//!
//! A driver's resizer grows the disk, writes the new size into the PersistentVolume, and marks the
//! claim as pending on the node. The node grows the file system, and only then raises the claim's
//! capacity.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
    PersistentVolumeClaimStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{AccessMode, Keyword};
use kontiki_rules::quantity;
use kube::ResourceExt as _;

const STORAGE: &str = "storage";
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";

// Values of `allocatedResourceStatuses`.
const PENDING: &str = "NodeResizePending";
const IN_PROGRESS: &str = "NodeResizeInProgress";
const INFEASIBLE: &str = "NodeResizeInfeasible";

// Types of conditions.
const FILE_SYSTEM_PENDING: &str = "FileSystemResizePending";
const NODE_ERROR: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] = [
    "Resizing",
    FILE_SYSTEM_PENDING,
    "ControllerResizeError",
    NODE_ERROR,
];

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Expansion {
    pub size: Quantity,
    pub size_bytes: i64,
    /// Another node has already raised the capacity of this `ReadWriteMany` claim.
    pub is_reported: bool,
}

/// The capacity in a claim's status.
pub(crate) fn capacity_bytes(claim: &PersistentVolumeClaim) -> i64 {
    bytes(
        claim
            .status
            .as_ref()
            .and_then(|status| status.capacity.as_ref()),
    )
}

/// The capacity of a volume.
pub(crate) fn size_bytes(volume: &PersistentVolume) -> u64 {
    bytes(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref())).unsigned_abs()
}

/// `known_bytes` is the size that the volume had when this node last mounted or expanded it.
pub(crate) fn due(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    known_bytes: i64,
) -> Option<Expansion> {
    let capacity = volume.spec.as_ref()?.capacity.as_ref()?;
    let status = claim.status.as_ref()?;
    let size_bytes = bytes(Some(capacity));

    let is_pending = match stage(status) {
        Some(stage) => stage == PENDING || stage == IN_PROGRESS,
        // Older resizers set only the condition.
        None => status
            .conditions
            .iter()
            .flatten()
            .any(|condition| condition.type_ == FILE_SYSTEM_PENDING),
    };
    let is_shared = status
        .access_modes
        .iter()
        .flatten()
        .any(|mode| AccessMode::ReadWriteMany.is(mode));
    let is_reported = !is_pending
        && is_shared
        && known_bytes < size_bytes
        && size_bytes <= capacity_bytes(claim)
        && !claim.annotations().contains_key(NOT_REQUIRED);

    (is_pending || is_reported).then_some(Expansion {
        size: capacity.get(STORAGE)?.clone(),
        size_bytes,
        is_reported,
    })
}

/// Keeps the resizer from taking the expansion back.
pub(crate) fn begin(status: &mut PersistentVolumeClaimStatus) {
    advance(status, IN_PROGRESS);
}

pub(crate) fn finish(status: &mut PersistentVolumeClaimStatus, size: Quantity) {
    status
        .capacity
        .get_or_insert_default()
        .insert(STORAGE.to_owned(), size);
    if let Some(stages) = &mut status.allocated_resource_statuses {
        stages.remove(STORAGE);
    }
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| !CONDITIONS.contains(&condition.type_.as_str()));
    }
}

/// An infeasible expansion is not tried again until the resizer asks for it.
pub(crate) fn fail(
    status: &mut PersistentVolumeClaimStatus,
    message: &str,
    is_infeasible: bool,
    now: Timestamp,
) {
    if is_infeasible {
        advance(status, INFEASIBLE);
    }

    let conditions = status.conditions.get_or_insert_default();
    let earlier = conditions
        .extract_if(.., |condition| condition.type_ == NODE_ERROR)
        .next();
    let since = earlier.and_then(|condition| condition.last_transition_time);
    conditions.push(PersistentVolumeClaimCondition {
        type_: NODE_ERROR.to_owned(),
        status: "True".to_owned(),
        message: Some(format!("failed to expand pvc with {message}")),
        last_transition_time: since.or(Some(Time(now))),
        ..PersistentVolumeClaimCondition::default()
    });
}

fn stage(status: &PersistentVolumeClaimStatus) -> Option<&String> {
    status.allocated_resource_statuses.as_ref()?.get(STORAGE)
}

/// Changes nothing for a resizer that does not know of stages.
fn advance(status: &mut PersistentVolumeClaimStatus, next: &str) {
    let stages = status.allocated_resource_statuses.as_mut();
    if let Some(stage) = stages.and_then(|stages| stages.get_mut(STORAGE)) {
        next.clone_into(stage);
    }
}

fn bytes(quantities: Option<&BTreeMap<String, Quantity>>) -> i64 {
    let size = quantities.and_then(|quantities| quantities.get(STORAGE));
    size.and_then(|size| quantity::Quantity::parse(&size.0).ok())
        .map_or(0, quantity::Quantity::units)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Checks a volume that has grown to 2 bytes. Returns whether the expansion is due and already
    /// reported.
    fn check(status: &Value, known_bytes: i64) -> Option<bool> {
        let claim = serde_json::from_value(json!({"status": status})).unwrap();
        let volume = serde_json::from_value(json!({"spec": {"capacity": {STORAGE: "2"}}})).unwrap();
        due(&claim, &volume, known_bytes).map(|expansion| expansion.is_reported)
    }

    fn at_stage(stage: &str) -> Value {
        json!({
            "capacity": {STORAGE: "1"},
            "allocatedResourceStatuses": {STORAGE: stage},
            "conditions": [{"type": FILE_SYSTEM_PENDING, "status": "True"}, {"type": "Other", "status": "True"}],
        })
    }

    #[test]
    fn a_node_expands_only_when_the_resizer_asks() {
        assert_eq!(check(&at_stage(PENDING), 1), Some(false));
        assert_eq!(check(&at_stage(IN_PROGRESS), 1), Some(false));
        assert_eq!(check(&at_stage("ControllerResizeInProgress"), 1), None);
        assert_eq!(check(&json!({"capacity": {STORAGE: "1"}}), 1), None);

        let older = json!({"conditions": [{"type": FILE_SYSTEM_PENDING, "status": "True"}]});
        assert_eq!(check(&older, 1), Some(false));
    }

    #[test]
    fn each_node_of_a_shared_volume_expands_once() {
        let finished = |mode| json!({"capacity": {STORAGE: "2"}, "accessModes": [mode]});

        assert_eq!(check(&finished("ReadWriteMany"), 1), Some(true));
        assert_eq!(check(&finished("ReadWriteMany"), 2), None);
        assert_eq!(check(&finished("ReadWriteOnce"), 1), None);
    }

    #[test]
    fn a_failure_is_retried_unless_infeasible_and_a_success_clears_it() {
        let mut status: PersistentVolumeClaimStatus =
            serde_json::from_value(at_stage(PENDING)).unwrap();
        begin(&mut status);

        fail(&mut status, "busy", false, Timestamp::UNIX_EPOCH);
        assert_eq!(check(&json!(status), 1), Some(false));
        fail(&mut status, "too large", true, Timestamp::MAX);
        assert_eq!(check(&json!(status), 1), None);
        assert_eq!(
            json!(status.conditions.as_ref().unwrap()[2..]),
            json!([{
                "type": NODE_ERROR, "status": "True", "lastTransitionTime": "1970-01-01T00:00:00Z",
                "message": "failed to expand pvc with too large",
            }])
        );

        finish(&mut status, Quantity("2".to_owned()));
        assert_eq!(
            json!(status),
            json!({"capacity": {STORAGE: "2"}, "allocatedResourceStatuses": {}, "conditions": [{"type": "Other", "status": "True"}]})
        );
    }
}
