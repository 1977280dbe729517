//! Builds the PersistentVolume for a claim, with all that it takes from its class.
//!
//! The provisioner calls it for an empty directory, and `kontiki volume restore` for one with data.

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::{
    ClaimRequest, HOSTNAME, KEEP_DELETED, PROVISIONED_BY, PROVISIONER, annotation, forbids_keeping,
};
use crate::annotations::{BOUND_BY_CONTROLLER, ENFORCE_SIZE, VOLUME_DIRECTORY, VOLUME_USED};
use crate::keywords::{Keyword, ReclaimPolicy};

/// Keeps a volume until its data is deleted.
pub const DELETION_FINALIZER: &str = "kubernetes.io/pv-controller";

pub struct NewVolume<'a> {
    pub name: &'a str,
    pub claim: &'a PersistentVolumeClaim,
    /// `None` if the cluster lacks the claim's class, as it may after a restore.
    pub class: Option<&'a StorageClass>,
    pub node: &'a Node,
    /// The directory's name in the node's `volumes/`.
    pub directory: &'a str,
    /// Whether the directory has data already.
    pub is_used: bool,
    /// What the node has noted of the volume that had this data.
    pub former: Option<&'a ClaimRequest>,
}

impl NewVolume<'_> {
    /// Returns the volume, reserved for the claim. `None` if the node has no directory for volumes.
    pub fn build(&self) -> Option<Value> {
        let parent = annotation(&self.node.metadata, VOLUME_DIRECTORY)?;
        let labels = self.node.metadata.labels.as_ref();
        let host = labels.and_then(|labels| labels.get(HOSTNAME));
        let host = host.or(self.node.metadata.name.as_ref())?;
        let on_node =
            json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [host]}]});

        let policy = self.reclaim_policy();
        let finalizer = (policy == ReclaimPolicy::Delete).then_some(DELETION_FINALIZER);
        let claim = &self.claim.metadata;
        let spec = self.claim.spec.clone().unwrap_or_default();
        let size = spec.resources.and_then(|it| it.requests?.remove("storage"));
        let class_name = self.class.and_then(|class| class.metadata.name.clone());

        Some(json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {
                "name": self.name,
                "annotations": self.annotations(),
                "finalizers": finalizer.as_slice(),
            },
            "spec": {
                "accessModes": spec.access_modes,
                "capacity": {"storage": size},
                "claimRef": {
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "namespace": claim.namespace,
                    "name": claim.name,
                    "uid": claim.uid,
                    "resourceVersion": claim.resource_version,
                },
                "local": {"path": format!("{parent}/{}", self.directory)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
                "persistentVolumeReclaimPolicy": policy.name(),
                "storageClassName": class_name.or(spec.storage_class_name),
                "volumeAttributesClassName": spec.volume_attributes_class_name,
                "volumeMode": "Filesystem",
            },
        }))
    }

    /// Where the policy is in doubt, the data stays.
    fn reclaim_policy(&self) -> ReclaimPolicy {
        let was_retained = self.former.is_some_and(|it| it.is_retained);
        let Some(class) = self.class.filter(|_| !was_retained) else {
            return ReclaimPolicy::Retain;
        };
        match class.reclaim_policy.as_deref() {
            None => ReclaimPolicy::Delete,
            Some(policy) => ReclaimPolicy::parse(policy).unwrap_or(ReclaimPolicy::Retain),
        }
    }

    fn annotations(&self) -> Value {
        let mut annotations = json!({PROVISIONED_BY: PROVISIONER});
        // If its claim gets another volume, the controller frees for any claim what it has bound
        // itself. That must not happen to data.
        if self.is_used {
            annotations[VOLUME_USED] = "true".into();
        } else {
            annotations[BOUND_BY_CONTROLLER] = "yes".into();
        }

        let class = self.class.map(|class| &class.metadata);
        let of_former = self.former.filter(|it| it.is_size_enforced).map(|_| "true");
        if let Some(choice) = of_former.or(class.and_then(|it| annotation(it, ENFORCE_SIZE))) {
            annotations[ENFORCE_SIZE] = choice.into();
        }

        // The class may be deleted first, and an ephemeral volume is meant to end with its pod.
        let mut owners = self.claim.metadata.owner_references.iter().flatten();
        let is_ephemeral =
            owners.any(|owner| owner.controller == Some(true) && owner.kind == "Pod");
        if class.is_some_and(forbids_keeping) || is_ephemeral {
            annotations[KEEP_DELETED] = "false".into();
        }
        annotations
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    /// The volume for a directory with data.
    fn restored(class: Option<Value>, former: Option<&ClaimRequest>) -> Value {
        let node = json!({"metadata": {"name": "n", "annotations": {VOLUME_DIRECTORY: "/v"}}});
        let class: Option<StorageClass> = class.map(|class| from_value(class).unwrap());
        let volume = NewVolume {
            name: "pvc-a",
            claim: &PersistentVolumeClaim::default(),
            class: class.as_ref(),
            node: &from_value(node).unwrap(),
            directory: "pvc-a-0000000b",
            is_used: true,
            former,
        };
        volume.build().unwrap()
    }

    #[test]
    fn data_is_retained_unless_its_class_and_its_former_volume_say_delete() {
        for (of_class, is_retained, expected) in [
            (Some("Delete"), false, "Delete"),
            (Some("Delete"), true, "Retain"),
            (Some("Retain"), false, "Retain"),
            (None, false, "Retain"),
        ] {
            let class = of_class.map(|policy| json!({"reclaimPolicy": policy}));
            let former = ClaimRequest {
                is_retained,
                ..ClaimRequest::default()
            };
            let volume = restored(class, Some(&former));

            assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], expected);
        }
    }

    #[test]
    fn a_size_stays_enforced_without_the_class() {
        let former = ClaimRequest {
            is_size_enforced: true,
            ..ClaimRequest::default()
        };
        let volume = restored(None, Some(&former));

        assert_eq!(volume["metadata"]["annotations"][ENFORCE_SIZE], "true");
    }

    #[test]
    fn a_volume_with_data_has_the_annotations_of_its_class() {
        let annotations = json!({ENFORCE_SIZE: "true", KEEP_DELETED: "false"});
        let volume = restored(
            Some(json!({"metadata": {"annotations": annotations}})),
            None,
        );

        assert_eq!(
            volume["metadata"]["annotations"],
            json!({
                PROVISIONED_BY: PROVISIONER,
                VOLUME_USED: "true",
                ENFORCE_SIZE: "true",
                KEEP_DELETED: "false",
            })
        );
    }
}
