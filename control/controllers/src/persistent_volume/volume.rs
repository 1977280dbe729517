//! What to do about a volume: follow its claim, and reclaim the volume when the claim is gone.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Target};
use kontiki_informers::volumes::volume_phase;
use kontiki_informers::{object, volumes};
use kontiki_rules::annotations::VOLUME_USED;
use kontiki_rules::keywords::VolumePhase;
use kontiki_rules::local_volumes::{DELETION_FINALIZER, node_of};
use kontiki_rules::volumes::has_run;
use serde_json::{Value, json};

use super::{CLAIM, VOLUME, claim_event, claim_warning, local, volume_event};
use crate::cluster::Cluster;
use crate::plan::{Attempt, EventText, OutcomeEvents, Plan, Step};

/// What happens to a volume when its claim is gone.
#[derive(Clone, Copy, PartialEq)]
enum ReclaimPolicy {
    Retain,
    Delete,
    Recycle,
}

impl ReclaimPolicy {
    /// An unknown policy keeps the data.
    fn parse(text: &str) -> Self {
        match text {
            "Delete" => Self::Delete,
            "Recycle" => Self::Recycle,
            _ => Self::Retain,
        }
    }
}

pub(crate) fn sync(cluster: &Cluster, volume: &PersistentVolume, attempt: &Attempt) -> Plan {
    // The reclaim policy may have changed.
    let is_kept = is_local(volume) && policy(volume) == ReclaimPolicy::Delete;
    // The API adds no finalizers to a deleted object.
    if is_kept != volume.has_finalizer(DELETION_FINALIZER) && !(is_kept && volume.is_terminating())
    {
        return Plan::one(set_finalizer(volume, is_kept));
    }

    let claim_uid = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref())
        .unwrap_or_default();
    let key = match volumes::claimant(volume) {
        Some(key) if !claim_uid.is_empty() => key,
        // A reference without a uid only reserves the volume.
        _ => {
            return set_phase(volume, VolumePhase::Available, "")
                .map_or_else(Plan::nothing, Plan::one);
        }
    };
    let Some(claim) = cluster
        .claims
        .get(&key)
        .filter(|claim| claim.uid() == claim_uid)
    else {
        // The claim may only be missing in the cache.
        let absent = Action::RequireAbsent {
            target: Target {
                resource: CLAIM,
                key,
            },
            uid: claim_uid.to_owned(),
        };
        return release(cluster, volume, attempt, Some(absent));
    };

    match volumes::volume_name(claim) {
        Some(name) if name == volume.name() => {
            let step = set_phase(volume, VolumePhase::Bound, "")
                .or_else(|| local::finish_restoration(volume))
                .or_else(|| note_use(cluster, volume, key));
            step.map_or_else(|| expand(volume, claim), Plan::one)
        }
        // The claim got another volume, so nobody needs this one.
        Some(_)
            if volume.annotation(volumes::PROVISIONED_BY).is_some()
                && policy(volume) == ReclaimPolicy::Delete =>
        {
            release(cluster, volume, attempt, None)
        }
        Some(_) => Plan::one(unbind(volume)),
        None if volumes::has_volume_mode(volume, claim) => Plan::nothing(),
        None => report_mode(volume, claim),
    }
}

/// Grows a local volume to its claim's request. The node then raises the limit, and the capacity of
/// the claim.
fn expand(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    if !is_local(volume) || volumes::requested_size(claim) <= volumes::capacity(volume) {
        return Plan::nothing();
    }

    let spec = claim.spec.as_ref();
    let size = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let change = json!({"spec": {"capacity": {"storage": size}}});
    let message = "The node finishes the expansion while a pod uses the claim".to_owned();

    let mut plan = Plan::one(patch(volume, None, change));
    plan.then([claim_event(claim, "FileSystemResizeRequired", message).into()]);
    plan
}

/// Whether the node's agent may still create the volume's directory.
pub(super) fn is_unused(volume: &PersistentVolume) -> bool {
    is_local(volume) && volume.annotation(VOLUME_USED).is_none()
}

/// Records that the volume may have data. Its node cannot: it would lose the record together with
/// the data.
fn note_use(cluster: &Cluster, volume: &PersistentVolume, claim: Key) -> Option<Step> {
    let is_news = is_unused(volume)
        && cluster
            .pods
            .by(&Index::Claim(claim))
            .any(|pod| has_run(pod));
    is_news.then(|| {
        patch(
            volume,
            None,
            json!({"metadata": {"annotations": {VOLUME_USED: "true"}}}),
        )
    })
}

fn policy(volume: &PersistentVolume) -> ReclaimPolicy {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.map_or(ReclaimPolicy::Retain, ReclaimPolicy::parse)
}

fn is_in(volume: &PersistentVolume, phase: VolumePhase) -> bool {
    volume_phase(volume) == Some(phase)
}

fn is_local(volume: &PersistentVolume) -> bool {
    volume.annotation(volumes::PROVISIONED_BY) == Some(volumes::LOCAL_PROVISIONER)
}

fn patch(volume: &PersistentVolume, subresource: Option<&'static str>, change: Value) -> Step {
    object::patch(&VOLUME, volume, subresource, change).into()
}

fn set_phase(volume: &PersistentVolume, wanted: VolumePhase, message: &str) -> Option<Step> {
    let message = (!message.is_empty()).then_some(message);
    let status = json!({"status": {"phase": wanted, "message": message}});
    (!is_in(volume, wanted)).then(|| patch(volume, Some("status"), status))
}

fn set_finalizer(volume: &PersistentVolume, is_kept: bool) -> Step {
    let others = volume
        .metadata
        .finalizers
        .iter()
        .flatten()
        .map(String::as_str);
    let finalizers = others
        .filter(|name| *name != DELETION_FINALIZER)
        .chain(is_kept.then_some(DELETION_FINALIZER));
    patch(
        volume,
        None,
        json!({"metadata": {"finalizers": finalizers.collect::<Vec<_>>()}}),
    )
}

/// Makes the volume available again. If a user reserved it for the claim, it stays reserved.
fn unbind(volume: &PersistentVolume) -> Step {
    let change = if volume.annotation(volumes::BOUND_BY_CONTROLLER).is_some() {
        json!({"metadata": {"annotations": {volumes::BOUND_BY_CONTROLLER: null}}, "spec": {"claimRef": null}})
    } else {
        json!({"spec": {"claimRef": {"uid": null}}})
    };
    patch(volume, None, change)
}

fn report_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    let volume_name = volume.name();
    let claim_name = claim.name();
    let about_volume = format!(
        "Cannot bind PersistentVolume to requested PersistentVolumeClaim {claim_name:?} due to incompatible volumeMode."
    );
    let about_claim = format!(
        "Cannot bind PersistentVolume {volume_name:?} to requested PersistentVolumeClaim due to incompatible volumeMode."
    );
    let mut plan = Plan::one(volume_event(volume, "VolumeMismatch", about_volume));
    plan.then([claim_warning(claim, "VolumeMismatch", about_claim).into()]);
    plan
}

/// Marks the volume as released, if `condition` holds, and then follows its reclaim policy.
fn release(
    cluster: &Cluster,
    volume: &PersistentVolume,
    attempt: &Attempt,
    condition: Option<Action>,
) -> Plan {
    if !is_in(volume, VolumePhase::Released) && !is_in(volume, VolumePhase::Failed) {
        let mut plan = Plan::nothing();
        plan.then(condition.map(Step::from));
        plan.then(set_phase(volume, VolumePhase::Released, ""));
        return plan;
    }

    let provisioner = volume.annotation(volumes::PROVISIONED_BY);
    match (policy(volume), provisioner) {
        (ReclaimPolicy::Recycle, _) => fail(
            volume,
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!".to_owned(),
        ),
        (ReclaimPolicy::Delete, Some(volumes::LOCAL_PROVISIONER)) if cluster.has_local_storage => {
            delete(cluster, volume, attempt)
        }
        (ReclaimPolicy::Delete, None)
            if volume.spec.as_ref().is_none_or(|spec| spec.csi.is_none()) =>
        {
            let name = volume.name();
            let why = format!(
                "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
            );
            fail(volume, "VolumeFailedDelete", why)
        }
        // The provisioner in the cluster deletes its own volumes.
        _ => Plan::nothing(),
    }
}

fn fail(volume: &PersistentVolume, reason: &'static str, message: String) -> Plan {
    let mut plan = Plan::nothing();
    if let Some(status) = set_phase(volume, VolumePhase::Failed, &message) {
        plan.then([status]);
        plan.then([volume_event(volume, reason, message).into()]);
    }
    plan
}

/// Has the node keep or delete the data, and then deletes the volume.
fn delete(cluster: &Cluster, volume: &PersistentVolume, attempt: &Attempt) -> Plan {
    let mut plan = Plan::nothing();
    if let Some(Failure::Rejected { message, .. } | Failure::NoResponse(message)) = &attempt.last {
        plan.then(set_phase(volume, VolumePhase::Failed, message));
        // Once the status shows the failure, there is nothing to write and the deletion is retried.
        if !plan.batches.is_empty() {
            return plan;
        }
    }

    let path = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.local.as_ref())
        .map_or("", |local| &local.path);
    let directory = path.rsplit('/').next().unwrap_or_default();
    // Without the node, there is no data either.
    let nodes = || cluster.nodes.iter().map(|node| &**node);
    let any = || nodes().find(|node| volumes::is_reachable(volume, node));
    if let Some(node) = node_of(volume, nodes()).or_else(any) {
        let action = local::disposal(cluster, volume, node.name(), directory);
        let outcome_events = OutcomeEvents {
            about: object::reference(&VOLUME, volume),
            component: super::COMPONENT,
            success: None,
            failure: Some(EventText::new("VolumeFailedDelete", "")),
        };
        plan.then([Step {
            action,
            outcome_events: Some(outcome_events),
        }]);
    }
    plan.then(local::removal_of_left_copies(cluster, volume));

    if volume.has_finalizer(DELETION_FINALIZER) {
        plan.then([set_finalizer(volume, false)]);
    }
    if !volume.is_terminating() {
        let target = object::target(&VOLUME, volume);
        let uid = volume.uid().to_owned();
        plan.then([Action::delete(target, uid).into()]);
    }
    plan
}
