//! Has a volume made for a claim: by the built-in provisioner, or by one that runs in the cluster.
//!
//! The built-in one only creates the PersistentVolume. The node's agent makes the directory when a
//! pod first uses it, and never again.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_informers::{object, volumes};
use kontiki_rules::local_volumes::NewVolume;
use serde_json::{Value, json};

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

    // Named after the claim, so that a retry cannot make a second volume.
    let name = format!("pvc-{}", claim.uid());
    let volume = NewVolume {
        name: &name,
        claim,
        class: Some(class),
        node,
        directory: &name,
        is_used: false,
        former: None,
    };
    let volume = volume.build();
    let volume = volume.ok_or_else(|| LocalError::NoDirectory(selected.to_owned()))?;

    let mut plan = Plan::nothing();
    plan.then(
        [create(claim, volume)]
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

fn create(claim: &PersistentVolumeClaim, object: Value) -> Step {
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
