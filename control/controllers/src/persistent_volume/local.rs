//! The controller's part in keeping, restoring and moving the volumes of the built-in provisioner.

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_informers::{object, volumes};
use kontiki_rules::keywords::{Keyword, ReclaimPolicy};
use kontiki_rules::local_volumes::{
    self, MOVE, MOVE_EXPIRES, Move, RESTORES, STAYS_RETAINED, forbids_keeping, left_copies,
};
use serde_json::{Value, json};

use super::VOLUME;
use crate::cluster::{Cluster, nodes};
use crate::limits::VOLUME_MOVE_LEASE;
use crate::plan::{Plan, Step};

/// Decides whether the node keeps or removes the directory `name` of a deleted volume.
pub(super) fn disposal(
    cluster: &Cluster,
    volume: &PersistentVolume,
    node: &str,
    name: &str,
) -> Action {
    let node = node.to_owned();
    let name = name.to_owned();

    if !may_keep(cluster, volume) {
        return Action::RemoveDirectory { node, name };
    }
    let claim = local_volumes::claim_of(volume).unwrap_or_default();
    Action::KeepDirectory { node, name, claim }
}

/// Removes the copies that moves have left of a deleted volume whose data must be gone at once. A
/// node that is down deletes its copy when the day is over.
pub(super) fn removal_of_left_copies(cluster: &Cluster, volume: &PersistentVolume) -> Vec<Step> {
    if may_keep(cluster, volume) {
        return Vec::new();
    }

    let is_up = |copy: &Move| {
        let node = cluster.nodes.get(&Key::cluster(&copy.node));
        node.is_some_and(|node| nodes::is_ready(node))
    };
    let copies = left_copies(volume).into_iter().filter(is_up);
    let remove = |Move { node, directory }| Action::RemoveDirectory {
        node,
        name: directory,
    };
    copies.map(remove).map(Step::from).collect()
}

fn may_keep(cluster: &Cluster, volume: &PersistentVolume) -> bool {
    let class = cluster
        .storage_classes
        .get(&Key::cluster(volumes::class_name(volume)));
    !forbids_keeping(&volume.metadata)
        && !class.is_some_and(|class| forbids_keeping(&class.metadata))
}

/// Gives a bound volume that an undo has brought back its reclaim policy again. The undo creates
/// the volume before its claim, so only `Retain` has kept the volume until now.
pub(super) fn finish_restoration(volume: &PersistentVolume) -> Option<Step> {
    volume.annotation(RESTORES)?;
    let policy = match volume.annotation(STAYS_RETAINED) {
        Some(_) => ReclaimPolicy::Retain,
        None => ReclaimPolicy::Delete,
    };
    let change = json!({
        "metadata": {"annotations": {RESTORES: null, STAYS_RETAINED: null}},
        "spec": {"persistentVolumeReclaimPolicy": policy.name()},
    });
    Some(object::patch(&VOLUME, volume, None, change).into())
}

/// Ends a move once its mover stops renewing it. Pods then start with the volume where it was.
///
/// Returns `otherwise` if the move needs no write, with a wake-up at the move's expiry.
pub(super) fn watch_move(volume: &PersistentVolume, now: Timestamp, mut otherwise: Plan) -> Plan {
    if volume.annotation(MOVE).is_none() {
        return otherwise;
    }

    let annotate = |annotations: Value| {
        let change = json!({"metadata": {"annotations": annotations}});
        Plan::one(object::patch(&VOLUME, volume, None, change))
    };
    let expiry = volume
        .annotation(MOVE_EXPIRES)
        .and_then(|time| time.parse::<Timestamp>().ok());
    let latest = now + VOLUME_MOVE_LEASE;

    match expiry {
        Some(expiry) if expiry <= now => annotate(json!({MOVE: null, MOVE_EXPIRES: null})),
        Some(expiry) if expiry <= latest => {
            otherwise.wake(expiry);
            otherwise
        }
        // The expiry is missing, or comes from a clock that was ahead.
        _ => annotate(json!({MOVE_EXPIRES: latest.to_string()})),
    }
}
