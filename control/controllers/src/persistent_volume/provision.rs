//! Has a volume made for a claim: by the built-in provisioner, or by one that runs in the cluster.
//!
//! The built-in one only creates the PersistentVolume. The node's agent makes the directory when a
//! pod first uses it, and never again.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::annotations::ENFORCE_SIZE;
use kontiki_rules::local_volumes::{HOSTNAME, KEEP_DELETED, forbids_keeping};
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::volume::{DELETION_FINALIZER, ReclaimPolicy};
use super::{CLAIM, COMPONENT, VOLUME, claim_event, claim_warning};
use crate::cluster::Cluster;
use crate::plan::{EventText, OutcomeEvents, Plan, Step};

/// Why a claim gets no local volume.
#[derive(Debug, thiserror::Error)]
enum LocalError {
    #[error("a local volume {0}")]
    Unsuitable(String),
    #[error("no node was selected")]
    NoNode,
    #[error("node {0:?} has no directory for volumes")]
    NoDirectory(String),
}

/// Tell provisioners which claims are theirs.
const PROVISIONER: [&str; 2] = [
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

pub(crate) fn plan(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    class: Option<&Arc<StorageClass>>,
) -> Plan {
    let failed = |why: String| Plan::one(claim_warning(claim, "ProvisioningFailed", why));
    let Some(class) = class else {
        let name = volumes::wanted_class(claim).unwrap_or_default();
        return failed(format!("storageclass.storage.k8s.io {name:?} not found"));
    };

    match class.provisioner.as_str() {
        volumes::LOCAL_PROVISIONER if !cluster.has_local_storage => failed(format!(
            "the provisioner of StorageClass {:?} is turned off by --disable local-storage",
            class.name()
        )),
        volumes::LOCAL_PROVISIONER => match local(cluster, claim, class) {
            Ok(plan) => plan,
            Err(why) => failed(format!(
                "Failed to provision volume with StorageClass {:?}: {why}",
                class.name()
            )),
        },
        // The prefix of upstream's in-tree plugins: no external provisioner would answer.
        provisioner if provisioner.starts_with("kubernetes.io/") => {
            failed(format!("no volume plugin matched name: {provisioner}"))
        }
        provisioner => external(claim, provisioner),
    }
}

/// Tells the provisioner of its claim, and then the user whom the claim waits for.
fn external(claim: &PersistentVolumeClaim, provisioner: &str) -> Plan {
    if let Some(note) = note(claim, provisioner) {
        return Plan::one(note);
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    Plan::one(claim_event(claim, "ExternalProvisioning", message))
}

fn note(claim: &PersistentVolumeClaim, provisioner: &str) -> Option<Step> {
    let is_noted = PROVISIONER
        .iter()
        .all(|name| claim.annotation(name) == Some(provisioner));
    let annotations: Value = PROVISIONER
        .iter()
        .map(|name| ((*name).to_owned(), Value::from(provisioner)))
        .collect();
    (!is_noted).then(|| annotate(claim, &annotations))
}

fn annotate(claim: &PersistentVolumeClaim, annotations: &Value) -> Step {
    let patch = json!({"metadata": {"annotations": annotations}});
    object::patch(&CLAIM, claim, None, patch).into()
}

/// Creates a volume on the selected node. The error says what the provisioner cannot do.
fn local(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Result<Plan, LocalError> {
    if let Some(why) = volumes::local_obstacle(claim, class) {
        return Err(LocalError::Unsuitable(why.to_string()));
    }

    let selected = claim.annotation(volumes::SELECTED_NODE);
    let selected = selected.ok_or(LocalError::NoNode)?;
    let Some(node) = cluster.nodes.get(&Key::cluster(selected)) else {
        // Without the annotation, the scheduler selects another node.
        let message = format!("Failed to get target node: node {selected:?} not found");
        let mut plan = Plan::one(claim_warning(claim, "ProvisioningFailed", message));
        plan.then([annotate(claim, &json!({volumes::SELECTED_NODE: null}))]);
        return Ok(plan);
    };

    let directory = node.annotation(volumes::VOLUME_DIRECTORY);
    let directory = directory.ok_or_else(|| LocalError::NoDirectory(selected.to_owned()))?;

    let mut plan = Plan::nothing();
    plan.then(
        [create(claim, class, node, directory)]
            .into_iter()
            .chain(note(claim, volumes::LOCAL_PROVISIONER)),
    );

    if let Some(mode) = volumes::access_modes(claim)
        .iter()
        .find(|mode| mode.ends_with("Many"))
    {
        let message = format!(
            "{mode}: the volume is a directory on node {selected}, so all its pods run there"
        );
        plan.then([claim_event(claim, "SharedOnOneNode", message).into()]);
    }
    Ok(plan)
}

/// Creates the volume, reserved for the claim.
fn create(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    directory: &str,
) -> Step {
    let spec = claim.spec.clone().unwrap_or_default();
    // Named after the claim, so that a retry cannot make a second volume.
    let name = format!("pvc-{}", claim.uid());
    let policy = class.reclaim_policy.as_deref().unwrap_or("Delete");
    let finalizers: &[&str] = if ReclaimPolicy::parse(policy) == ReclaimPolicy::Delete {
        &[DELETION_FINALIZER]
    } else {
        &[]
    };
    let host = node.label(HOSTNAME).unwrap_or(node.name());
    let on_node =
        json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [host]}]});

    let mut object = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "annotations": {
                volumes::PROVISIONED_BY: volumes::LOCAL_PROVISIONER,
                volumes::BOUND_BY_CONTROLLER: "yes",
            },
            "finalizers": finalizers,
        },
        "spec": {
            "accessModes": spec.access_modes,
            "capacity": {"storage": spec.resources.and_then(|resources| resources.requests?.remove("storage"))},
            "claimRef": volumes::claim_reference(claim),
            "local": {"path": format!("{directory}/{name}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": class.name(),
            "volumeAttributesClassName": spec.volume_attributes_class_name,
            "volumeMode": "Filesystem",
        },
    });

    let mut edited = core_v1::PersistentVolume::edit(&mut object);
    if let Some(choice) = class.annotation(ENFORCE_SIZE) {
        edited
            .metadata()
            .annotations()
            .entry(ENFORCE_SIZE)
            .set(choice);
    }
    // The class may be deleted first, and an ephemeral volume is meant to end with its pod.
    let is_ephemeral = claim.controlled_by(&Resource::POD).is_some();
    if forbids_keeping(&class.metadata) || is_ephemeral {
        edited
            .metadata()
            .annotations()
            .entry(KEEP_DELETED)
            .set("false");
    }

    let failure = format!(
        "Error creating provisioned PV object for claim {}: ",
        claim.key()
    );
    let outcome_events = OutcomeEvents {
        about: object::reference(&CLAIM, claim),
        component: COMPONENT,
        success: Some(EventText::new(
            "ProvisioningSucceeded",
            "Successfully provisioned volume ",
        )),
        failure: Some(EventText::new("ProvisioningFailed", failure)),
    };
    let action = Action::Create {
        resource: VOLUME,
        namespace: String::new(),
        object,
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}
