//! The parts of a state that a race leaves open, and how they are taken out of the comparison.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use crate::stories::node;
use crate::stories::trace::{Id, Trace, is_terminating};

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
    /// The status of this workload, and what Services, budgets and quotas make of its pods.
    Counts(Id),
    /// Whether the revisions below this number are still kept.
    RevisionsBelow(i64),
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
            part.erase_fields(Arc::make_mut(object));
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
            Self::NamedPods(names) => id.kind == "Pod" && names.contains(&id.name),
            // A slice is replaced when it loses its last endpoint.
            Self::Counts(_) => id.kind == "EndpointSlice",
            Self::RevisionsBelow(latest) => {
                object["revision"].as_i64().is_some_and(|it| it < *latest)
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
    fn erase_fields(&self, object: &mut Value) {
        let id = Id::of(object);
        match (self, id.kind.as_str()) {
            (Self::Survivors(owner), "Pod") if owner.owns(object) => {
                // A uid begins with the step that has created the object.
                object["metadata"]["uid"] = "**".into();
                object["spec"]["nodeName"] = Value::Null;
            }
            (Self::Survivors(_), "Endpoints") => {
                for subset in items(object, "/subsets") {
                    for list in ["/addresses", "/notReadyAddresses"] {
                        items(subset, list).for_each(|it| it["nodeName"] = Value::Null);
                    }
                }
            }
            (Self::Readiness(owner), "Pod") if owner.owns(object) => object["status"] = Value::Null,
            (Self::Counts(_), "Endpoints") => object["subsets"] = Value::Null,
            (Self::Counts(_), "PodDisruptionBudget" | "ResourceQuota") => {
                object["status"] = Value::Null
            }
            (Self::Counts(workload), _) if *workload == id => object["status"] = Value::Null,
            (Self::Progress(deployment), _) if *deployment == id => {
                let conditions = items(object, "/status/conditions");
                conditions
                    .filter(|it| it["type"] == "Progressing")
                    .for_each(|it| *it = Value::Null);
            }
            (Self::Verdict(job), _) if *job == id => object["status"]["conditions"] = Value::Null,
            (Self::Node(pod), _) if *pod == id => object["spec"]["nodeName"] = Value::Null,
            (Self::Binding(claim), _) if *claim == id => object["status"] = Value::Null,
            (Self::Binding(claim), "PersistentVolume")
                if object["spec"]["claimRef"]["name"] == claim.name =>
            {
                object["spec"]["claimRef"] = Value::Null
            }
            _ => {}
        }
    }
}

fn items<'a>(object: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> {
    object
        .pointer_mut(list)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}
