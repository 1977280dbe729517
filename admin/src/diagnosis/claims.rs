//! Why a claim has no volume, or no room in it.

use kontiki_rules::keywords::{BindingMode, ClaimPhase, ConditionStatus, Keyword, VolumePhase};
use kontiki_rules::volumes::VOLUME_FULL;
use kontiki_schema::typed::{core_v1, storage_v1};
use serde_json::Value;

use super::culprit::Suspect;
use super::kind::Kind;
use super::snapshot::{Snapshot, is_deleted, name_of};
use super::{Cause, Finding, Name, Trouble};

/// Binding may take so long without a sign of trouble.
const BINDING_MAX_S: i64 = 10;

pub(super) fn findings(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let claims = snapshot.all(Kind::PersistentVolumeClaim);
    claims.filter_map(|claim| {
        let trouble = trouble(snapshot, claim).or_else(|| full(claim))?;
        Some(trouble.at(name_of(claim)))
    })
}

fn full(claim: &Value) -> Option<Trouble> {
    let conditions = core_v1::PersistentVolumeClaim::of(claim)
        .status()
        .conditions();
    let full = conditions
        .iter()
        .find(|it| it.type_() == VOLUME_FULL && ConditionStatus::True.is(it.status()))?;
    Some(Trouble::new(Cause::Quota, full.message()))
}

pub(super) fn used_by(pod: core_v1::Pod<'_>) -> impl Iterator<Item = &str> {
    let volumes = pod.spec().volumes().iter();
    volumes.filter_map(|volume| Some(volume.persistent_volume_claim().present()?.claim_name()))
}

pub(super) fn trouble(snapshot: &Snapshot, json: &Value) -> Option<Trouble> {
    let claim = core_v1::PersistentVolumeClaim::of(json);
    if ClaimPhase::Bound.is(claim.status().phase()) || is_deleted(json) {
        return None;
    }

    let unbound = |sentence: String| {
        Trouble::new(Cause::UnboundClaim, sentence)
            .suspecting([Suspect::Touched(name_of(json), "/spec")])
    };
    let absent = |kind: Kind, name: &str| {
        let trouble = || {
            let kind = kind.name();
            unbound(format!("The {kind} {name} does not exist"))
                .suspecting([Suspect::Deleted(Name::new(kind, "", name))])
        };
        (!name.is_empty() && snapshot.lacks(kind, "", name)).then(trouble)
    };

    let volume = claim.spec().volume_name();
    let class = claim.spec().storage_class_name().unwrap_or_default();
    // Volumes made by hand may name a class that does not exist.
    let is_offered = snapshot
        .all(Kind::PersistentVolume)
        .map(core_v1::PersistentVolume::of)
        .any(|offer| {
            offer.spec().storage_class_name() == class
                && VolumePhase::Available.is(offer.status().phase())
        });
    if let Some(trouble) = absent(Kind::PersistentVolume, volume) {
        return Some(trouble);
    }
    if volume.is_empty()
        && !is_offered
        && let Some(trouble) = absent(Kind::StorageClass, class)
    {
        return Some(trouble);
    }

    let class = snapshot
        .get(Kind::StorageClass, "", class)
        .map(storage_v1::StorageClass::of);
    let waits_for_pod = class
        .is_some_and(|class| BindingMode::WaitForFirstConsumer.is(class.volume_binding_mode()));
    // An Event outlives its cause.
    let is_outdated = |message: &str| class.is_some() && message.starts_with("storageclass");
    if let Some(why) = snapshot.warning(json, |event| !is_outdated(event.message())) {
        return Some(unbound(format!("It gets no volume: {why}")));
    }

    if waits_for_pod
        || !snapshot.has_read(Kind::StorageClass)
        || snapshot.seconds_since(claim.metadata().creation_timestamp()) < BINDING_MAX_S
    {
        return None;
    }

    Some(unbound(match class {
        Some(class) => format!(
            "The provisioner {} has not made its volume",
            class.provisioner()
        ),
        None => "No free volume fits it, and it has no StorageClass that would make one".to_owned(),
    }))
}
