//! What to do about a claim: find a volume, have one made, or wait for a pod that needs it.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Target};
use kontiki_informers::volumes::claim_phase;
use kontiki_informers::{object, volumes};
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::ClaimPhase;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::typed::core_v1;
use serde::Serialize;
use serde_json::{Value, json};

use super::{CLAIM, VOLUME, claim_event, claim_warning, provision};
use crate::cluster::Cluster;
use crate::plan::{Plan, Step};
use crate::pods;

/// A resizer's note of a volume's size, until a node has grown its file system.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// What this controller writes of a claim's status. In a merge patch, `None` removes a field.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    phase: ClaimPhase,
    access_modes: Option<&'a Vec<String>>,
    /// `None` leaves these fields as they are.
    #[serde(flatten)]
    modifiable: Option<Modifiable<'a>>,
}

/// What may differ between a bound claim and its volume while that is expanded or modified.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Modifiable<'a> {
    capacity: Value,
    current_volume_attributes_class_name: Option<&'a String>,
}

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
        return status(claim, ClaimPhase::Pending, None)
            .map_or_else(|| provision::plan(cluster, claim, class), Plan::one);
    }

    let message = "no persistent volumes available for this claim and no storage class is set";
    pending(
        claim,
        Some(claim_event(claim, "FailedBinding", message.to_owned())),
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
    claim_event(claim, reason, message)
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
        return pending(claim, Some(claim_warning(claim, "FailedBinding", message)));
    }

    match volumes::mismatch(volume, claim) {
        Some(why) => {
            let message = format!("Cannot bind to requested volume {name:?}: {why}");
            pending(claim, Some(claim_warning(claim, "VolumeMismatch", message)))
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

    if claim.annotation(volumes::BIND_COMPLETED).is_none() {
        plan.then([patch(claim, None, completion(volume, claim)).into()]);
    } else {
        plan.then(status(claim, ClaimPhase::Bound, Some(volume)));
    }
    plan
}

/// The merge patch that marks the claim as bound, and names the volume unless the user has.
fn completion(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Value {
    let is_named = volumes::volume_name(claim) == Some(volume.name());

    let mut change = json!({});
    let mut edited = core_v1::PersistentVolumeClaim::edit(&mut change);
    if !is_named {
        edited.spec().create().volume_name().set(volume.name());
    }

    let mut metadata = edited.metadata().create();
    let mut annotations = metadata.annotations().create();
    if !is_named {
        annotations.entry(volumes::BOUND_BY_CONTROLLER).set("yes");
    }
    annotations.entry(volumes::BIND_COMPLETED).set("yes");
    change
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
    phase: ClaimPhase,
    volume: Option<&PersistentVolume>,
) -> Option<Step> {
    let spec = volume.and_then(|volume| volume.spec.as_ref());
    let stays_bound = volume.is_some() && claim_phase(claim) == Some(phase);
    let wanted = Status {
        phase,
        access_modes: spec.and_then(|spec| spec.access_modes.as_ref()),
        modifiable: (!stays_bound).then(|| Modifiable {
            capacity: volume.map(shown_capacity).unwrap_or_default(),
            current_volume_attributes_class_name: spec
                .and_then(|spec| spec.volume_attributes_class_name.as_ref()),
        }),
    };

    let change = object::status_patch(&json!(claim.status), json!(wanted))?;
    Some(patch(claim, Some("status"), json!({"status": change})).into())
}

/// The node grows the file system only if the claim shows less than the volume.
fn shown_capacity(volume: &PersistentVolume) -> Value {
    match volume.annotation(PRE_RESIZE_CAPACITY) {
        Some(size) if Quantity::parse(size).is_ok() => json!({"storage": size}),
        _ => json!(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref())),
    }
}

/// The event follows the change of the status, or it would be recorded twice.
fn pending(claim: &PersistentVolumeClaim, event: Option<EventRecord>) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(status(claim, ClaimPhase::Pending, None).or(event.map(Step::from)));
    plan
}

fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Plan {
    let mut plan = Plan::nothing();
    if let Some(status) = status(claim, ClaimPhase::Lost, None) {
        plan.then([status]);
        plan.then([claim_warning(claim, reason, message.to_owned()).into()]);
    }
    plan
}
