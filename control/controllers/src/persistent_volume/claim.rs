//! What to do about a claim: find a volume, have one made, or wait for a pod that needs it.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Target};
use kontiki_informers::{object, volumes};
use kontiki_rules::events::EventRecord;
use kontiki_rules::quantity::Quantity;
use serde_json::{Value, json};

use super::{CLAIM, VOLUME, claim_event, provision};
use crate::cluster::Cluster;
use crate::plan::{Plan, Step};
use crate::pods;

/// A resizer's note of a volume's size, until a node has grown its file system.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

pub(crate) fn sync(cluster: &Cluster, claim: &PersistentVolumeClaim) -> Plan {
    let is_completed = claim.annotation(volumes::BIND_COMPLETED).is_some();
    match volumes::volume_name(claim) {
        Some(name) if is_completed => bound(cluster, claim, name),
        None if is_completed => lost(
            claim,
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        Some(name) => requested(cluster, claim, name),
        None => unbound(cluster, claim),
    }
}

/// A claim that takes any matching volume.
fn unbound(cluster: &Cluster, claim: &PersistentVolumeClaim) -> Plan {
    let class = volumes::class_of(claim, &cluster.storage_classes);
    let waits = class.is_some_and(|class| volumes::waits_for_consumer(class));
    let reserved = volumes::reserved(claim, cluster.volumes.by(&Index::Claim(claim.key())));
    // If the claim waits for its first consumer, the scheduler chooses the volume.
    let found = reserved.or_else(|| {
        if waits {
            None
        } else {
            volumes::best_match(claim, cluster.volumes.by(&Index::Unbound))
        }
    });
    if let Some(volume) = found {
        return bind(volume, claim);
    }

    if claim.is_terminating() {
        return Plan::nothing();
    }
    if volumes::wanted_class(claim).is_none()
        && let Some(class) = volumes::default_class(&cluster.storage_classes)
    {
        return Plan::one(patch(
            claim,
            None,
            json!({"spec": {"storageClassName": class.name()}}),
        ));
    }

    // No pod can help a claim that has an obstacle, so it is reported at once.
    let obstacle = class.and_then(|class| volumes::local_obstacle(claim, class));
    if waits && claim.annotation(volumes::SELECTED_NODE).is_none() && obstacle.is_none() {
        return pending(claim, Some(waiting(cluster, claim)));
    }
    if volumes::wanted_class(claim).is_some_and(|class| !class.is_empty()) {
        return status(claim, "Pending", None)
            .map_or_else(|| provision::plan(cluster, claim, class), Plan::one);
    }

    let message = "no persistent volumes available for this claim and no storage class is set";
    pending(
        claim,
        Some(claim_event(
            claim,
            false,
            "FailedBinding",
            message.to_owned(),
        )),
    )
}

/// What an unbound claim waits for: a pod, or the scheduling of one.
fn waiting(cluster: &Cluster, claim: &PersistentVolumeClaim) -> EventRecord {
    let pods = cluster.pods.by(&Index::Claim(claim.key()));
    let unscheduled = pods.filter(|pod| !pods::is_finished(pod) && pods::node_name(pod).is_none());
    let names: Vec<&str> = unscheduled.map(|pod| pod.name()).collect();
    let (reason, message) = match names.as_slice() {
        [] => (
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding".to_owned(),
        ),
        [name] => (
            "WaitForPodScheduled",
            format!("waiting for pod {name} to be scheduled"),
        ),
        names => (
            "WaitForPodScheduled",
            format!("waiting for pods {} to be scheduled", names.join(",")),
        ),
    };
    claim_event(claim, false, reason, message)
}

/// A claim that names its volume.
fn requested(cluster: &Cluster, claim: &PersistentVolumeClaim, name: &str) -> Plan {
    let Some(volume) = cluster.volumes.get(&Key::cluster(name)) else {
        return pending(claim, None);
    };
    if volumes::is_for(volume, claim) {
        return bind(volume, claim);
    }
    if volumes::claimant(volume).is_some() {
        let message = format!("volume {name:?} already bound to a different claim.");
        return pending(
            claim,
            Some(claim_event(claim, true, "FailedBinding", message)),
        );
    }

    match volumes::mismatch(volume, claim) {
        Some(why) => {
            let message = format!("Cannot bind to requested volume {name:?}: {why}");
            pending(
                claim,
                Some(claim_event(claim, true, "VolumeMismatch", message)),
            )
        }
        None => bind(volume, claim),
    }
}

/// A claim that has been bound before.
fn bound(cluster: &Cluster, claim: &PersistentVolumeClaim, name: &str) -> Plan {
    let Some(volume) = cluster.volumes.get(&Key::cluster(name)) else {
        // The volume may only be missing in the cache.
        let absent = Action::RequireAbsent {
            target: Target::new(VOLUME, "", name),
            uid: String::new(),
        };
        let lost = lost(
            claim,
            "ClaimLost",
            "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
        );
        let mut plan = Plan::nothing();
        if !lost.batches.is_empty() {
            plan.then([absent.into()]);
            plan.batches.extend(lost.batches);
        }
        return plan;
    };

    if volumes::claimant(volume).is_none() || volumes::is_for(volume, claim) {
        return bind(volume, claim);
    }
    lost(
        claim,
        "ClaimMisbound",
        "Two claims are bound to the same volume, this one is bound incorrectly",
    )
}

/// The next writes that bind both to each other.
fn bind(volume: &Arc<PersistentVolume>, claim: &PersistentVolumeClaim) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(volumes::reserve(volume, claim).map(Step::from));

    let mut annotations = json!({});
    let mut change = json!({});
    if volumes::volume_name(claim) != Some(volume.name()) {
        change["spec"] = json!({"volumeName": volume.name()});
        annotations[volumes::BOUND_BY_CONTROLLER] = "yes".into();
    }
    if claim.annotation(volumes::BIND_COMPLETED).is_none() {
        annotations[volumes::BIND_COMPLETED] = "yes".into();
        change["metadata"] = json!({"annotations": annotations});
        plan.then([patch(claim, None, change).into()]);
    } else {
        plan.then(status(claim, "Bound", Some(volume)));
    }
    plan
}

fn patch(
    claim: &PersistentVolumeClaim,
    subresource: Option<&'static str>,
    change: Value,
) -> Action {
    object::patch(&CLAIM, claim, subresource, change)
}

/// Sets the phase, and what the claim has got: the access modes, capacity and attributes class of
/// its volume.
fn status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<Step> {
    let old = json!(claim.status);
    let spec = volume.and_then(|volume| volume.spec.as_ref());
    let mut wanted =
        json!({"phase": phase, "accessModes": spec.and_then(|spec| spec.access_modes.as_ref())});
    // Those of a bound claim may differ while its volume is being expanded or modified.
    if volume.is_none() || old["phase"] != phase {
        wanted["capacity"] = json!(spec.and_then(|spec| spec.capacity.as_ref()));
        wanted["currentVolumeAttributesClassName"] =
            json!(spec.and_then(|spec| spec.volume_attributes_class_name.as_ref()));

        // The node grows the file system only if the claim shows less than the volume.
        let before = volume.and_then(|volume| volume.annotation(PRE_RESIZE_CAPACITY));
        if let Some(size) = before.filter(|size| Quantity::parse(size).is_ok()) {
            wanted["capacity"] = json!({"storage": size});
        }
    }

    let change = object::status_patch(&old, wanted)?;
    Some(patch(claim, Some("status"), json!({"status": change})).into())
}

/// The event follows the change of the status, or it would be recorded twice.
fn pending(claim: &PersistentVolumeClaim, event: Option<EventRecord>) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(status(claim, "Pending", None).or(event.map(Step::from)));
    plan
}

fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Plan {
    let mut plan = Plan::nothing();
    if let Some(status) = status(claim, "Lost", None) {
        plan.then([status]);
        plan.then([claim_event(claim, true, reason, message.to_owned()).into()]);
    }
    plan
}
