//! Keeps a rollout where it is in the source. A partition, a pause or a broken template may hold
//! it, and then the old template is what serves.

use serde::Deserialize;

use crate::difference::Change;
use crate::object::{Key, Kind, Object, Objects};

/// The fields of a workload's status that tell how far its rollout is. Each kind has some of them.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Progress<'a> {
    replicas: i64,
    updated_replicas: i64,
    current_number_scheduled: i64,
    updated_number_scheduled: i64,
    current_revision: Option<&'a str>,
}

impl<'a> Progress<'a> {
    fn of(workload: &'a Object) -> Self {
        workload.read("/status").unwrap_or_default()
    }
}

/// Whether a ReplicaSet has pods for a Deployment whose rollout is unfinished. Its copy keeps them.
pub(crate) fn keeps_replicas(set: &Object, source: &Objects) -> bool {
    let owner = set
        .controller()
        .filter(|_| set.kind() == Kind::ReplicaSet && set.is_revision());
    let deployment = owner.and_then(|owner| source.get(&sibling(set, &owner.kind, &owner.name)));
    let replicas = set.read::<i64>("/spec/replicas").unwrap_or(0);
    replicas > 0 && deployment.is_some_and(is_unfinished)
}

/// Returns a StatefulSet as it was before its unfinished rollout. Its status cannot be copied, so
/// the target learns the current revision by running it first.
pub(crate) fn earlier_state(set: &Object, source: &Objects) -> Option<Object> {
    if set.kind() != Kind::StatefulSet || !is_unfinished(set) {
        return None;
    }

    let name = Progress::of(set).current_revision?;
    let revision = source.get(&sibling(set, "ControllerRevision", name))?;
    let mut template = revision.fields.pointer("/data/spec/template")?.clone();
    template.as_object_mut()?.shift_remove("$patch");

    let mut earlier = set.clone();
    earlier.fields["spec"]["template"] = template;
    Some(earlier)
}

/// What the report says about a workload.
pub(crate) fn change(workload: &Object, source: &Objects) -> Option<Change> {
    if !is_unfinished(workload) {
        return None;
    }

    let updated = Progress::of(workload).updated_replicas;
    let is_by_hand = workload.text("/spec/updateStrategy/type") == Some("OnDelete");
    if is_by_hand && updated > 0 && earlier_state(workload, source).is_some() {
        return Some(Change::RolloutReverted { pods: updated });
    }

    let is_kept = workload.kind() == Kind::Deployment || earlier_state(workload, source).is_some();
    Some(if is_kept {
        Change::RolloutKept
    } else {
        Change::RolloutCompleted
    })
}

fn is_unfinished(workload: &Object) -> bool {
    let progress = Progress::of(workload);
    match workload.kind() {
        Kind::Deployment | Kind::StatefulSet => progress.updated_replicas < progress.replicas,
        Kind::DaemonSet => progress.updated_number_scheduled < progress.current_number_scheduled,
        _ => false,
    }
}

/// The key of another object of the same group and namespace.
fn sibling(object: &Object, kind: &str, name: &str) -> Key {
    Key {
        kind: kind.to_owned(),
        name: name.to_owned(),
        ..object.key()
    }
}
