//! Access to the metadata that all objects have.

use std::collections::BTreeMap;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, NodeCondition, ObjectReference, PersistentVolume,
    PersistentVolumeClaim, Pod, ReplicationController, ResourceQuota, Secret, Service,
    ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_schema::typed::meta_v1;
use serde_json::{Map, Value, json};

use super::action::Action;
use super::resource::{Key, Resource, Target};

pub trait Object {
    fn metadata(&self) -> &ObjectMeta;

    fn key(&self) -> Key {
        Key::new(self.namespace(), self.name())
    }

    fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }

    fn namespace(&self) -> &str {
        self.metadata().namespace.as_deref().unwrap_or_default()
    }

    fn uid(&self) -> &str {
        self.metadata().uid.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata()
            .resource_version
            .as_deref()
            .unwrap_or_default()
    }

    /// Resource versions are the store's revisions, so they can be compared as numbers.
    fn resource_version_number(&self) -> u64 {
        self.resource_version().parse().unwrap_or(0)
    }

    fn is_terminating(&self) -> bool {
        self.metadata().deletion_timestamp.is_some()
    }

    fn has_finalizer(&self, finalizer: &str) -> bool {
        self.metadata()
            .finalizers
            .iter()
            .flatten()
            .any(|f| f == finalizer)
    }

    fn owners(&self) -> &[OwnerReference] {
        self.metadata()
            .owner_references
            .as_deref()
            .unwrap_or_default()
    }

    /// The owner reference of the controller that manages this object.
    fn controller(&self) -> Option<&OwnerReference> {
        self.owners().iter().find(|o| o.controller == Some(true))
    }

    /// The controller's key, if it is of this kind.
    fn controlled_by(&self, kind: &Resource) -> Option<Key> {
        let owner = self.controller().filter(|owner| owner.kind == kind.kind)?;
        Some(Key::new(self.namespace(), &owner.name))
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.metadata()
            .labels
            .as_ref()?
            .get(name)
            .map(String::as_str)
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata()
            .annotations
            .as_ref()?
            .get(name)
            .map(String::as_str)
    }

    fn created_at(&self) -> Option<Timestamp> {
        self.metadata().creation_timestamp.as_ref().map(|t| t.0)
    }
}

impl Object for ObjectMeta {
    fn metadata(&self) -> &ObjectMeta {
        self
    }
}

/// An object of a custom resource.
#[derive(Clone, Debug)]
pub struct Custom {
    pub metadata: ObjectMeta,
    pub spec: Value,
    pub status: Value,
}

macro_rules! objects {
    ($($type:ty),* $(,)?) => {
        $(impl Object for $type {
            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }
        })*
    };
}
objects!(
    CertificateSigningRequest,
    ClusterRole,
    ValidatingAdmissionPolicy,
    ConfigMap,
    ControllerRevision,
    CronJob,
    Custom,
    DaemonSet,
    Deployment,
    ReplicaSet,
    StatefulSet,
    Endpoints,
    EndpointSlice,
    HorizontalPodAutoscaler,
    Ingress,
    IngressClass,
    Job,
    Lease,
    Namespace,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    PodDisruptionBudget,
    ReplicationController,
    ResourceQuota,
    Secret,
    Service,
    ServiceAccount,
    StorageClass,
    VolumeAttributesClass,
    VolumeAttachment,
    DeviceClass,
    DeviceTaintRule,
    ResourceClaim,
    ResourceClaimTemplate,
    ResourceSlice,
    CSIDriver,
    CSINode,
    CSIStorageCapacity
);

/// The reference by which events refer to an object.
pub fn reference(resource: &Resource, object: &impl Object) -> ObjectReference {
    ObjectReference {
        api_version: Some(resource.api_version()),
        kind: Some(resource.kind.to_string()),
        namespace: object.metadata().namespace.clone(),
        name: object.metadata().name.clone(),
        uid: object.metadata().uid.clone(),
        resource_version: object.metadata().resource_version.clone(),
        field_path: None,
    }
}

pub fn target(resource: &Resource, object: &impl Object) -> Target {
    Target {
        resource: resource.clone(),
        key: object.key(),
    }
}

/// The owner reference for objects controlled by `owner`.
pub fn controller_reference(resource: &Resource, owner: &impl Object) -> OwnerReference {
    OwnerReference {
        api_version: resource.api_version(),
        kind: resource.kind.to_string(),
        name: owner.name().to_owned(),
        uid: owner.uid().to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Makes a merge patch conditional on the object's uid and resourceVersion.
pub fn guarded(object: &impl Object, mut patch: Value) -> Value {
    let map = patch.as_object_mut().expect("a merge patch is an object");
    let metadata = map.entry("metadata").or_insert_with(|| json!({}));

    let mut metadata = meta_v1::ObjectMeta::edit(metadata).create();
    metadata.resource_version().set(object.resource_version());
    metadata.uid().set(object.uid());
    patch
}

/// Patches the object, unless it has changed.
pub fn patch(
    resource: &Resource,
    object: &impl Object,
    subresource: Option<&'static str>,
    patch: Value,
) -> Action {
    Action::Patch {
        target: target(resource, object),
        subresource,
        patch: guarded(object, patch),
    }
}

/// Counts that clients expect even if they are zero.
const ALWAYS_PRESENT: [&str; 11] = [
    // To remove a stored 0 counts as decrementing it, which is refused.
    "collisionCount",
    "replicas",
    "terminatingReplicas",
    "currentNumberScheduled",
    "desiredNumberScheduled",
    "numberMisscheduled",
    "numberReady",
    "currentHealthy",
    "desiredHealthy",
    "disruptionsAllowed",
    "expectedPods",
];

/// The merge patch from the stored status to the wanted one; `None` if they are equal. Zeros and
/// empty lists are absent.
pub fn status_patch(stored: &Value, mut wanted: Value) -> Option<Value> {
    let is_absent = |value: &Value| match value {
        Value::Null => true,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Array(items) => items.is_empty(),
        _ => false,
    };

    let fields = wanted.as_object_mut().expect("a status is an object");
    let mut is_changed = false;
    for (name, value) in fields.iter_mut() {
        let old = stored.get(name).unwrap_or(&Value::Null);
        let is_same = old == value || (is_absent(old) && is_absent(value));
        is_changed |= !is_same;
        if is_absent(value) && !ALWAYS_PRESENT.contains(&name.as_str()) {
            *value = Value::Null;
        }
    }

    is_changed.then_some(wanted)
}

/// The merge patch that turns `old` into `new`.
pub fn merge_patch(old: &Value, new: Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (old, &new) else {
        return new;
    };

    let removed = old
        .keys()
        .filter(|name| !new.contains_key(*name))
        .map(|name| (name.clone(), Value::Null));
    let changed = new
        .iter()
        .filter(|(name, value)| old.get(*name) != Some(value));
    let patched = |(name, value): (&String, &Value)| {
        let old = old.get(name).unwrap_or(&Value::Null);
        (name.clone(), merge_patch(old, value.clone()))
    };

    removed
        .chain(changed.map(patched))
        .collect::<Map<_, _>>()
        .into()
}

/// Whether the labels match the selector. An empty selector matches nothing.
pub fn selects(
    selector: &BTreeMap<String, String>,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    !selector.is_empty()
        && selector
            .iter()
            .all(|(k, v)| labels.and_then(|l| l.get(k)) == Some(v))
}

pub fn node_condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|c| c.type_ == kind)
}

/// Truncates to seconds, the precision of API timestamps.
pub fn time(at: Timestamp) -> Time {
    Time(Timestamp::from_second(at.as_second()).expect("truncation keeps a timestamp in range"))
}

/// Adds seconds from a field of an object. Negative ones count as 0, and the result saturates.
pub fn seconds_after(start: Timestamp, seconds: i64) -> Timestamp {
    start
        .checked_add(SignedDuration::from_secs(seconds.max(0)))
        .unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collision_count_of_zero_stays_in_a_status() {
        let stored = json!({"collisionCount": 0, "readyReplicas": 1});
        let patch = status_patch(&stored, json!({"collisionCount": 0, "readyReplicas": 0}));
        assert_eq!(
            patch,
            Some(json!({"collisionCount": 0, "readyReplicas": null}))
        );
    }
}
