//! The parts of a state that a race leaves open, and how they are taken out of the comparison.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::label_selector;
use kontiki_schema::typed::apps_v1::{DeploymentCondition, ReplicaSet};
use kontiki_schema::typed::core_v1::{PersistentVolume, ResourceQuota, Service};
use kontiki_schema::typed::metadata;
use kontiki_schema::typed::policy_v1::PodDisruptionBudget;
use serde_json::{Value, json};

use crate::cluster::fixture::edit_metadata;
use crate::cluster::services::SERVICE_NAME;
use crate::stories::node;
use crate::stories::trace::{Id, Trace, is_a, is_terminating, revision_number};

/// A part of the end state that may differ between two correct runs.
pub(super) enum Open {
    /// The ages and nodes of this workload's pods, but not their number.
    Survivors(Id),
    /// The statuses of this workload's pods.
    Readiness(Id),
    /// Which of this workload's pods exist on these nodes.
    Pods(Id, BTreeSet<String>),
    /// Whether the pods of these names exist.
    NamedPods(BTreeSet<String>),
    /// The status of this workload, and what quotas and the Services and budgets that select its
    /// pods make of them.
    Counts(Id),
    /// Whether this workload's revisions below this number are still kept.
    RevisionsBelow(Id, i64),
    /// Whether this revision is still kept.
    Revision(Id),
    /// The condition `Progressing` of this Deployment.
    Progress(Id),
    /// The conditions of this Job.
    Verdict(Id),
    /// The node of this pod.
    Node(Id),
    /// Whether this claim has a volume.
    Binding(Id),
    /// How far the deletion of this object has come, as long as something holds it up.
    Deletion(Id),
    /// Whether this owner, once it is deleted, still waits for its dependents.
    Wait(Id),
}

/// The objects at the end of a step, without what is open.
pub(super) fn remainder(run: &Trace, open: &[Open]) -> Vec<Arc<Value>> {
    let mut objects = run.after.clone();
    for part in open {
        objects.retain(|object| !part.covers(object, run));
    }
    for part in open {
        for object in &mut objects {
            part.erase_fields(Arc::make_mut(object), run);
        }
    }
    objects
}

impl Open {
    /// Whether even the existence of the object is open.
    fn covers(&self, object: &Value, run: &Trace) -> bool {
        let id = Id::of(object);
        match self {
            Self::Pods(owner, nodes) => {
                owner.owns_pod(object) && nodes.contains(node::name(object))
            }
            Self::NamedPods(names) => is_a(object, &Resource::POD) && names.contains(&id.name),
            // A slice is replaced when it loses its last endpoint.
            Self::Counts(workload) => {
                is_a(object, &Resource::ENDPOINT_SLICE) && follows(object, workload, run)
            }
            Self::RevisionsBelow(owner, latest) => {
                owner.owns(object) && revision_number(object).is_some_and(|it| it < *latest)
            }
            Self::Revision(revision) => *revision == id,
            Self::Deletion(raced) if *raced == id => {
                let has_owner = run.after.iter().any(|it| Id::of(it).owns(object));
                is_terminating(object) || has_owner
            }
            Self::Wait(owner) => *owner == id && is_terminating(object),
            Self::Survivors(_)
            | Self::Readiness(_)
            | Self::Progress(_)
            | Self::Verdict(_)
            | Self::Node(_)
            | Self::Binding(_)
            | Self::Deletion(_) => false,
        }
    }

    /// Gives the open fields of the object a value that is the same in all runs.
    fn erase_fields(&self, object: &mut Value, run: &Trace) {
        let id = Id::of(object);
        match (self, id.kind.as_str()) {
            (Self::Survivors(owner), "Pod") if owner.owns(object) => {
                // A uid begins with the step that has created the object.
                edit_metadata(object).uid().set("**");
                object["spec"]["nodeName"] = Value::Null;
            }
            (Self::Survivors(workload), "Endpoints") if follows(object, workload, run) => {
                for subset in items(object, "/subsets") {
                    for list in ["/addresses", "/notReadyAddresses"] {
                        items(subset, list).for_each(|it| it["nodeName"] = Value::Null);
                    }
                }
            }
            (Self::Readiness(owner), "Pod") if owner.owns(object) => object["status"] = Value::Null,
            (Self::Counts(workload), "Endpoints") if follows(object, workload, run) => {
                object["subsets"] = Value::Null
            }
            (Self::Counts(workload), "PodDisruptionBudget") if follows(object, workload, run) => {
                object["status"] = Value::Null
            }
            (Self::Counts(_), "ResourceQuota")
                if ResourceQuota::of(object).status().used().is_present() =>
            {
                object["status"]["used"]["pods"] = Value::Null
            }
            (Self::Counts(workload), _) if *workload == id => object["status"] = Value::Null,
            (Self::Progress(deployment), _) if *deployment == id => {
                let conditions = items(object, "/status/conditions");
                conditions
                    .filter(|it| DeploymentCondition::of(it).type_() == "Progressing")
                    .for_each(|it| *it = Value::Null);
            }
            (Self::Verdict(job), _) if *job == id => object["status"]["conditions"] = Value::Null,
            (Self::Node(pod), _) if *pod == id => object["spec"]["nodeName"] = Value::Null,
            (Self::Binding(claim), _) if *claim == id => object["status"] = Value::Null,
            (Self::Binding(claim), "PersistentVolume")
                if PersistentVolume::of(object).spec().claim_ref().name() == claim.name =>
            {
                object["spec"]["claimRef"] = Value::Null
            }
            _ => {}
        }
    }
}

/// Whether a budget, or the Service of endpoints or of a slice, selects the workload's pods.
fn follows(object: &Value, workload: &Id, run: &Trace) -> bool {
    let find = |id: &Id| {
        let mut objects = run.after.iter().chain(&run.before);
        objects.find(|it| Id::of(it) == *id)
    };
    let selector_of_service = |name: &str| {
        let service = find(&Id {
            kind: "Service".into(),
            name: name.into(),
        })?;
        Some(json!({"matchLabels": Service::of(service).spec().selector().json()}))
    };

    let about = metadata(object);
    let selector = match Id::of(object).kind.as_str() {
        "Endpoints" => selector_of_service(about.name()),
        "EndpointSlice" => about
            .labels()
            .get(SERVICE_NAME)
            .and_then(selector_of_service),
        _ => Some(
            PodDisruptionBudget::of(object)
                .spec()
                .selector()
                .json()
                .clone(),
        ),
    };
    selector
        .zip(find(workload))
        .is_some_and(|(selector, workload)| {
            // All workloads have their template in the same place.
            let template = ReplicaSet::of(workload).spec().template();
            label_selector::matches(&selector, template.metadata().labels().json())
        })
}

fn items<'a>(object: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> {
    object
        .pointer_mut(list)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}
