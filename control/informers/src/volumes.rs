//! Reads the state of PersistentVolumeClaims and PersistentVolumes, and finds volumes for claims.
//!
//! The controllers and the scheduler share these rules, because both bind claims to volumes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
pub use kontiki_rules::annotations::{BOUND_BY_CONTROLLER, VOLUME_DIRECTORY};
use kontiki_rules::keywords::{BindingMode, ClaimPhase, Keyword, VolumeMode, VolumePhase};
use kontiki_rules::{affinity, quantity};
use kontiki_schema::selector::LabelSelector;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::action::Action;
use crate::cache::{Index, ObjectCache};
use crate::object::Object;
use crate::resource::{Key, Resource};
use crate::{object, pods};

/// Present on a claim once it is bound, also in `spec`.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The node that the scheduler has selected for a volume.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The provisioner of a volume.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The predecessor of `spec.storageClassName`.
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// A provisioner that makes no volumes: they are created by hand.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The built-in provisioner, which makes directories on nodes.
pub const LOCAL_PROVISIONER: &str = "kontiki/local-path";

/// Returns `None` if the phase is absent or unknown.
pub fn claim_phase(claim: &PersistentVolumeClaim) -> Option<ClaimPhase> {
    ClaimPhase::parse(&claim.status.as_ref()?.phase)
}

/// Returns `None` if the phase is absent or unknown.
pub fn volume_phase(volume: &PersistentVolume) -> Option<VolumePhase> {
    VolumePhase::parse(&volume.status.as_ref()?.phase)
}

/// The name of the claim that backs a volume of the pod.
fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name(), volume.name)),
        (None, None) => None,
    }
}

/// Whether the volume is certain to keep nothing beyond its pod. A type that is new is not.
pub fn ends_with_pod(volume: &Volume) -> bool {
    volume.empty_dir.is_some()
        || volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
        || volume.image.is_some()
}

/// The pod's volumes that are backed by claims, with the claims' keys.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = (&Volume, Key)> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some((volume, Key::new(pod.namespace(), claim_name(pod, volume)?))))
}

/// Why the claim does not back this volume of the pod: that of an ephemeral volume must belong to
/// the pod.
pub fn foreign_claim(pod: &Pod, volume: &Volume, claim: &PersistentVolumeClaim) -> Option<String> {
    let is_owned = claim
        .controller()
        .is_some_and(|owner| owner.uid == pod.uid());
    let claim = claim.key();
    let pod = pod.key();
    (volume.ephemeral.is_some() && !is_owned)
        .then(|| format!("PVC {claim} was not created for pod {pod} (pod is not owner)"))
}

/// Whether the pod is on a node and uses the claim.
pub fn is_using(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    // The agent has removed the pod, or somebody else has by force. The claim must not wait for the
    // pod's finalizers.
    let is_over = pod.is_terminating() && pod.metadata.deletion_grace_period_seconds == Some(0);
    let uses = |(volume, key): (&Volume, Key)| {
        key == claim.key()
            && foreign_claim(pod, volume, claim).is_none()
            && !(volume.ephemeral.is_some() && is_over)
    };
    pods::node_name(pod).is_some() && claims_of(pod).any(uses)
}

/// The claim that the volume is reserved for or bound to.
pub fn claimant(volume: &PersistentVolume) -> Option<Key> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(
        claim.namespace.clone().unwrap_or_default(),
        claim.name.clone().unwrap_or_default(),
    ))
}

/// Indexes volumes by their claim.
pub fn index(volume: &PersistentVolume) -> Vec<Index> {
    let phase = volume_phase(volume);
    let is_released = matches!(phase, Some(VolumePhase::Released | VolumePhase::Failed));
    [claimant(volume).map_or(Index::Unbound, Index::Claim)]
        .into_iter()
        .chain(is_released.then_some(Index::Released))
        .collect()
}

/// Whether the volume is reserved for or bound to this claim, and not to a predecessor of the same
/// name.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let uid = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref())
        .unwrap_or_default();
    claimant(volume) == Some(claim.key()) && (uid.is_empty() || uid == claim.uid())
}

/// `spec.volumeName`.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim
        .spec
        .as_ref()?
        .volume_name
        .as_deref()
        .filter(|name| !name.is_empty())
}

/// Whether pods can use the claim.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && claim.annotation(BIND_COMPLETED).is_some()
}

/// The class that the claim asks for; `None` if it does not say. An empty class means volumes
/// without one.
pub fn wanted_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim
        .annotation(CLASS)
        .or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref())
}

pub fn class_name(volume: &PersistentVolume) -> &str {
    let class = volume
        .annotation(CLASS)
        .or_else(|| volume.spec.as_ref()?.storage_class_name.as_deref());
    class.unwrap_or_default()
}

/// The claim's class, if it exists.
pub fn class_of<'a>(
    claim: &PersistentVolumeClaim,
    classes: &'a ObjectCache<StorageClass>,
) -> Option<&'a Arc<StorageClass>> {
    classes.get(&Key::cluster(wanted_class(claim)?))
}

/// Whether claims of the class are bound once a pod needs them.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    BindingMode::WaitForFirstConsumer.is(&class.volume_binding_mode)
}

/// Why the built-in provisioner can never make a volume for the claim.
pub fn local_obstacle(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let obstacles = [
        (
            is_block(spec.volume_mode.as_deref()),
            "cannot be a block device",
        ),
        (spec.selector.is_some(), "cannot be selected by labels"),
        (
            spec.data_source.is_some() || spec.data_source_ref.is_some(),
            "cannot be created from a data source",
        ),
        (
            class.mount_options.iter().flatten().next().is_some(),
            "has no mount options",
        ),
        (
            !waits_for_consumer(class),
            "needs volumeBindingMode WaitForFirstConsumer",
        ),
    ];

    let is_local = class.provisioner == LOCAL_PROVISIONER;
    obstacles
        .into_iter()
        .find(|(applies, _)| is_local && *applies)
        .map(|(_, obstacle)| obstacle)
}

/// The class for claims that name none: of several, the newest.
pub fn default_class(classes: &ObjectCache<StorageClass>) -> Option<&Arc<StorageClass>> {
    let annotations = [
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ];
    let is_default = |class: &&Arc<StorageClass>| {
        annotations
            .iter()
            .any(|name| class.annotation(name) == Some("true"))
    };

    classes
        .iter()
        .filter(is_default)
        .min_by_key(|class| (Reverse(class.created_at()), class.name().to_owned()))
}

/// Bytes of `storage`.
fn size(quantities: Option<&BTreeMap<String, Quantity>>) -> i64 {
    let storage = quantities.and_then(|quantities| quantities.get("storage"));
    storage
        .and_then(|storage| quantity::Quantity::parse(&storage.0).ok())
        .map_or(0, quantity::Quantity::units)
}

pub fn capacity(volume: &PersistentVolume) -> i64 {
    size(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

pub fn requested_size(claim: &PersistentVolumeClaim) -> i64 {
    size(
        claim
            .spec
            .as_ref()
            .and_then(|spec| spec.resources.as_ref()?.requests.as_ref()),
    )
}

pub fn access_modes(claim: &PersistentVolumeClaim) -> &[String] {
    claim
        .spec
        .as_ref()
        .and_then(|spec| spec.access_modes.as_deref())
        .unwrap_or_default()
}

pub(crate) fn is_block(volume_mode: Option<&str>) -> bool {
    VolumeMode::Block.is(volume_mode)
}

pub fn has_volume_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let wanted = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_mode.as_deref());
    is_block(
        volume
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_mode.as_deref()),
    ) == is_block(wanted)
}

fn has_access_modes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let modes = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.access_modes.as_deref())
        .unwrap_or_default();
    access_modes(claim).iter().all(|mode| modes.contains(mode))
}

fn has_attributes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let wanted = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let class = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_attributes_class_name.as_deref());
    wanted.unwrap_or_default() == class.unwrap_or_default()
}

/// Why a volume cannot be bound to a claim that names it.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let why = if volume.is_terminating() {
        return Some(format!(
            "the volume is marked for deletion {:?}",
            volume.name()
        ));
    } else if capacity(volume) < requested_size(claim) {
        "requested PV is too small"
    } else if class_name(volume) != wanted_class(claim).unwrap_or_default() {
        "storageClassName does not match"
    } else if !has_attributes(volume, claim) {
        "volumeAttributesClassName does not match"
    } else if !has_volume_mode(volume, claim) {
        "incompatible volumeMode"
    } else if !has_access_modes(volume, claim) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// Whether pods on the node can use the volume.
pub fn is_reachable(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    affinity.is_none_or(|required| affinity::satisfies(required, node))
}

/// The volume that is reserved for the claim.
pub fn reserved<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>>,
) -> Option<&'a Arc<PersistentVolume>> {
    let is_usable = |volume: &&Arc<PersistentVolume>| {
        is_for(volume, claim)
            && !volume.is_terminating()
            && capacity(volume) >= requested_size(claim)
            && has_volume_mode(volume, claim)
            && has_attributes(volume, claim)
            && has_access_modes(volume, claim)
    };
    volumes.into_iter().find(is_usable)
}

/// The best of the available volumes for the claim: the smallest of those with the fewest access
/// modes.
pub fn best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>>,
) -> Option<&'a Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.map(LabelSelector::of_object);
    let is_selected = |volume: &PersistentVolume| match &selector {
        Some(Some(selector)) => selector.matches(|key| volume.label(key)),
        // An invalid selector matches nothing.
        Some(None) => false,
        None => true,
    };
    let is_available = |volume: &PersistentVolume| {
        claimant(volume).is_none() && volume_phase(volume) == Some(VolumePhase::Available)
    };

    let matching = volumes.filter(|volume| {
        is_available(volume) && mismatch(volume, claim).is_none() && is_selected(volume)
    });
    matching.min_by_key(|volume| {
        let modes = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.access_modes.as_ref())
            .map_or(0, Vec::len);
        (modes, capacity(volume), volume.name().to_owned())
    })
}

/// Reserves the volume for the claim; `None` if it already is.
#[must_use]
pub fn reserve(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Action> {
    let uid = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    if is_for(volume, claim) && uid == Some(claim.uid()) {
        return None;
    }

    let mut change = json!({"spec": {"claimRef": claim_reference(claim)}});
    if !is_for(volume, claim) {
        let mut change = core_v1::PersistentVolume::edit(&mut change);
        let mut metadata = change.metadata().create();
        metadata
            .annotations()
            .create()
            .entry(BOUND_BY_CONTROLLER)
            .set("yes");
    }
    let target = object::target(&Resource::PERSISTENT_VOLUME, volume);
    Some(Action::Patch {
        target,
        subresource: None,
        patch: object::guarded(volume, change),
    })
}

/// `spec.claimRef` of a volume for this claim.
pub fn claim_reference(claim: &PersistentVolumeClaim) -> Value {
    json!(object::reference(&Resource::PERSISTENT_VOLUME_CLAIM, claim))
}
