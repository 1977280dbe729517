//! Turns what the two clusters have into the writes of a copy, and the facts of its report.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};

use crate::clusters::{Source, Target};
use crate::difference::{Change, Reason};
use crate::object::{Key, Kind, Object};
use crate::order::Stage;
use crate::select::{self, Selection, select};
use crate::services::Allocations;
use crate::volumes::Volumes;
use crate::{mark, rewrite};

/// The field manager of a copy, until those of its original are restored.
pub(crate) const FIELD_MANAGER: &str = "kontiki-import";

#[derive(Default)]
pub(crate) struct Decisions {
    pub cluster: String,
    /// The steps are in the order of their stages.
    pub steps: Vec<Step>,
    /// The uid in the target for each uid in the source, of what an earlier run has copied.
    pub uids: BTreeMap<String, String>,
    pub up_to_date: usize,
    pub changes: Vec<(Key, Change)>,
    pub left_out: BTreeMap<Key, Reason>,
    pub unread: BTreeMap<String, String>,
    pub aggregated: BTreeSet<String>,
}

pub(crate) struct Step {
    pub stage: Stage,
    pub action: Action,
    pub copy: Object,
    /// The uid of the original.
    pub uid: String,
    /// The owners that are copied too, with their uids in the source.
    pub owners: Vec<OwnerReference>,
    pub managers: Vec<ManagedFieldsEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Update,
    /// An earlier run has ended before the copy had its owners and field managers.
    Complete,
}

pub(crate) fn decide(source: &Source, target: &Target) -> Decisions {
    let volumes = Volumes::of(&source.objects);
    let allocations = Allocations::of(&target.objects);
    let Selection { copied, left_out } = select(source, target, &volumes);
    let coming: BTreeSet<&str> = copied.iter().map(|it| it.uid()).collect();
    let will_have = |key: &Key| {
        let original = source.objects.get(key);
        target.objects.contains_key(key) || original.is_some_and(|it| coming.contains(it.uid()))
    };

    let mut decisions = Decisions {
        cluster: source.cluster.clone(),
        left_out,
        unread: source.unread.clone(),
        aggregated: source.aggregated.clone(),
        ..Decisions::default()
    };
    for original in copied {
        let key = original.key();
        let present = target.objects.get(&key);
        if let Some(present) = present {
            let uids = &mut decisions.uids;
            uids.insert(original.uid().to_owned(), present.uid().to_owned());
        }
        // Reported by every run, until the volume is there.
        if original.kind() == Kind::Claim && present.is_none_or(is_pending) {
            let waiting = volumes.waiting(original, will_have);
            decisions.note(&key, waiting);
        }

        let (owners, lost) = owners(original, &coming);
        let Some(action) = action(original, present, &owners) else {
            if present.is_some_and(|it| is_outdated(it, original)) {
                decisions.left_out.insert(key, Reason::NeverUpdated);
            } else {
                decisions.up_to_date += 1;
            }
            continue;
        };

        let (mut copy, mut changes) = rewrite::rewrite(original, &target.objects);
        let mut stage = Stage::of(original);
        if stage == Stage::Services {
            let lost = allocations.fit(&mut copy, present);
            if !lost.is_empty() {
                stage = Stage::ReaddressedServices;
            }
            changes.extend(lost);
        }
        // Of all that call a Service, only a definition is copied without it.
        let mut called = select::services(original);
        if !called.all(|(namespace, name)| will_have(&Key::core("Service", Some(namespace), name)))
        {
            changes.push(Change::NoConversion);
        }
        mark::set(&mut copy, original, &source.cluster);

        decisions.note(&key, changes.into_iter().chain(lost));
        decisions.steps.push(Step {
            stage,
            action,
            copy,
            uid: original.uid().to_owned(),
            owners,
            managers: managers(original),
        });
    }

    decisions.steps.sort_by_key(|step| step.stage);
    decisions
}

impl Decisions {
    fn note(&mut self, key: &Key, changes: impl IntoIterator<Item = Change>) {
        let changes = changes.into_iter().map(|change| (key.clone(), change));
        self.changes.extend(changes);
    }
}

fn is_pending(claim: &Object) -> bool {
    claim.text("/status/phase") != Some("Bound")
}

/// The references that are kept, and a change for each of the others.
fn owners(original: &Object, coming: &BTreeSet<&str>) -> (Vec<OwnerReference>, Vec<Change>) {
    // A workload adopts its revisions by their labels, and may prune them at once.
    if original.is_revision() {
        return Default::default();
    }

    let owners = original.owners().iter().cloned();
    let (kept, lost): (Vec<_>, Vec<_>) = owners.partition(|it| coming.contains(it.uid.as_str()));
    let change = |owner: OwnerReference| Change::OwnerLost {
        owner: format!("{} {}", owner.kind, owner.name),
    };
    (kept, lost.into_iter().map(change).collect())
}

fn action(
    original: &Object,
    present: Option<&Object>,
    owners: &[OwnerReference],
) -> Option<Action> {
    let Some(present) = present else {
        return Some(Action::Create);
    };
    if original.is_revision() {
        return None;
    }
    if !mark::is_current(present, original) && may_update(original) {
        return Some(Action::Update);
    }

    let has_owner = |owner: &OwnerReference| {
        let mut present = present.owners().iter();
        present.any(|it| it.kind == owner.kind && it.name == owner.name)
    };
    let mut managers = present.metadata.managed_fields.iter().flatten();
    let is_incomplete = managers.any(|it| it.manager.as_deref() == Some(FIELD_MANAGER))
        || !owners.iter().all(has_owner);
    is_incomplete.then_some(Action::Complete)
}

/// The others are immutable, or hold what the target has given them: a binding, or a token.
pub(crate) fn may_update(object: &Object) -> bool {
    let is_fixed = matches!(
        object.kind(),
        Kind::Claim | Kind::Job | Kind::Pod | Kind::Volume
    );
    !is_fixed && !object.is_token()
}

/// A revision changes with each scaling, which is no news.
fn is_outdated(present: &Object, original: &Object) -> bool {
    !original.is_revision() && !mark::is_current(present, original)
}

/// Returns the managers for a copy. With them, a later server-side apply, such as Helm's, meets no
/// conflict and removes old fields.
fn managers(original: &Object) -> Vec<ManagedFieldsEntry> {
    let entries = original.metadata.managed_fields.iter().flatten();
    entries
        .filter(|it| it.subresource.as_deref() != Some("status"))
        .cloned()
        .collect()
}
