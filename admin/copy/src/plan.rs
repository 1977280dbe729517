//! Turns what the two clusters have into the writes of a copy, and the facts of its report.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};
use kontiki_rules::keywords::{ClaimPhase, Keyword};

use crate::clusters::{Outlook, Source, Target};
use crate::difference::{Change, Reason};
use crate::loss::Loss;
use crate::object::{Key, Kind, Object};
use crate::order::Stage;
use crate::rewrite::{Rewritten, not_scaled_down, rewrite};
use crate::select::{Selection, select};
use crate::services::Allocations;
use crate::volumes::Volumes;
use crate::{mark, rollout};

/// The field manager of a copy, until the managers of its original are restored.
pub(crate) const FIELD_MANAGER: &str = "kontiki-import";

#[derive(Default)]
pub(crate) struct Decisions {
    /// The identity of the source, as in [`Source::cluster`].
    pub cluster: String,
    /// The steps are in the order of their stages.
    pub steps: Vec<Step>,
    /// Maps the uid of each object that an earlier run has copied to the uid of its copy.
    pub uids: BTreeMap<String, String>,
    pub up_to_date: usize,
    pub changes: Vec<(Key, Change)>,
    pub left_out: BTreeMap<Key, Reason>,
    pub losses: BTreeMap<Loss, Vec<Key>>,
    /// The names that the user has passed to `--accept`.
    pub accepted: BTreeSet<String>,
    pub unread: BTreeMap<String, String>,
    pub aggregated: BTreeSet<String>,
    /// The objects that have not passed their trial in the target.
    pub objections: BTreeMap<Key, Objection>,
}

/// What the target has said against an object on trial, in its own words.
pub(crate) enum Objection {
    Refused(String),
    /// The target has failed, so it may or may not accept the object.
    Unchecked(String),
}

/// The write of one object.
pub(crate) struct Step {
    pub stage: Stage,
    pub action: Action,
    pub copy: Object,
    /// What is created first, and then updated to `copy`. See [`rollout::earlier_state`].
    pub earlier: Option<Object>,
    /// The uid of the original.
    pub uid: String,
    /// The owners that are copied too, with their uids in the source.
    pub owners: Vec<OwnerReference>,
    /// The field managers that the copy gets from its original.
    pub managers: Vec<ManagedFieldsEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Update,
    /// An earlier run has ended before the copy had its owners and field managers.
    Complete,
}

struct Planner<'a> {
    source: &'a Source,
    target: &'a Target,
    outlook: Outlook<'a>,
    volumes: Volumes<'a>,
    allocations: Allocations<'a>,
}

/// The owners of an object, by whether they are copied too.
#[derive(Default)]
struct Owners {
    kept: Vec<OwnerReference>,
    lost: Vec<OwnerReference>,
}

pub(crate) fn decide(source: &Source, target: &Target) -> Decisions {
    let volumes = Volumes::of(&source.objects);
    let Selection { copied, left_out } = select(source, target, &volumes);
    let planner = Planner {
        source,
        target,
        outlook: Outlook::new(source, target, copied.iter().copied()),
        volumes,
        allocations: Allocations::of(&target.objects),
    };

    let mut decisions = Decisions {
        cluster: source.cluster.clone(),
        unread: source.unread.clone(),
        aggregated: source.aggregated.clone(),
        ..Decisions::default()
    };
    for (key, reason) in &left_out {
        if !target.objects.contains_key(key) {
            decisions.lose(key, Loss::by_leaving_out(&source.objects[key], *reason));
        }
    }
    decisions.left_out = left_out;

    for original in copied {
        planner.decide(original, &mut decisions);
    }

    decisions.steps.sort_by_key(|step| step.stage);
    decisions
}

impl Planner<'_> {
    /// Adds the step for a selected object, or counts the object as needing no write.
    fn decide(&self, original: &Object, decisions: &mut Decisions) {
        let key = original.key();
        let present = self.target.objects.get(&key);
        if let Some(present) = present {
            let uids = &mut decisions.uids;
            uids.insert(original.uid().to_owned(), present.uid().to_owned());
        }

        // Every run reports a waiting claim, until its volume is there.
        if original.kind() == Kind::Claim && present.is_none_or(is_pending) {
            decisions.note(&key, self.volumes.waiting(original, &self.outlook));
        }

        let kept = present.and_then(|present| not_scaled_down(original, present));
        decisions.note(&key, kept.is_some().then_some(Change::NotScaledDown));
        let original = kept.as_ref().unwrap_or(original);

        let owners = self.owners(original);
        match action(original, present, &owners.kept) {
            Some(Action::Update)
                if present.is_some_and(|it| mark::is_edited(it, original.uid())) =>
            {
                decisions.lose(&key, Some(Loss::Conflicts));
            }
            Some(action) => self.add_step(action, original, owners, decisions),
            None if present.is_some_and(|it| is_outdated(it, original)) => {
                decisions.left_out.insert(key, Reason::NeverUpdated);
            }
            None => decisions.up_to_date += 1,
        }
    }

    fn add_step(
        &self,
        action: Action,
        original: &Object,
        owners: Owners,
        decisions: &mut Decisions,
    ) {
        let key = original.key();
        let Rewritten {
            mut copy,
            mut changes,
        } = rewrite(original, &self.target.objects);
        changes.retain(|change| action == Action::Create || *change != Change::Suspended);
        decisions.note(&key, changes);

        let mut stage = Stage::of(original);
        if stage == Stage::Services {
            let losses = self
                .allocations
                .fit(&mut copy, self.target.objects.get(&key));
            if !losses.is_empty() {
                stage = Stage::ReaddressedServices;
            }
            decisions.note(&key, losses);
        }

        let source = &self.source.objects;
        if rollout::keeps_replicas(original, source) {
            copy.fields["spec"]["replicas"] = original.fields["spec"]["replicas"].clone();
            stage = Stage::ActiveRevisions;
        }
        // An earlier run may have left the copy in that state.
        let present = self.target.objects.get(&key);
        let earlier = rollout::earlier_state(original, source)
            .filter(|earlier| present.is_none_or(|it| mark::is_current(it, earlier)));
        if action == Action::Create {
            decisions.note(&key, rollout::change(original, source));
            decisions.lose(&key, Loss::by_creating(original));
        }

        // A definition is the only object that is selected without the Service that it calls.
        if !self.outlook.has_services_of(original) {
            decisions.note(&key, [Change::NoConversion]);
        }

        let lost_owners = owners.lost.iter().map(|owner| Change::OwnerLost {
            owner: format!("{} {}", owner.kind, owner.name),
        });
        decisions.note(&key, lost_owners);

        mark::set(&mut copy, original, &self.source.cluster);
        decisions.steps.push(Step {
            stage,
            action,
            copy,
            earlier: earlier.map(|earlier| self.marked_copy(&earlier)),
            uid: original.uid().to_owned(),
            owners: owners.kept,
            managers: managers(original),
        });
    }

    /// The mark is that of the earlier state, so the next run updates a copy that has stayed so.
    fn marked_copy(&self, earlier: &Object) -> Object {
        let mut copy = rewrite(earlier, &self.target.objects).copy;
        mark::set(&mut copy, earlier, &self.source.cluster);
        copy
    }

    fn owners(&self, original: &Object) -> Owners {
        // A workload adopts its revisions by their labels, and may prune them at once.
        if original.is_revision() {
            return Owners::default();
        }

        let owners = original.owners().iter().cloned();
        let (kept, lost) = owners.partition(|owner| self.outlook.is_copied(&owner.uid));
        Owners { kept, lost }
    }
}

impl Decisions {
    fn note(&mut self, key: &Key, changes: impl IntoIterator<Item = Change>) {
        let changes = changes.into_iter().map(|change| (key.clone(), change));
        self.changes.extend(changes);
    }

    fn lose(&mut self, key: &Key, loss: Option<Loss>) {
        if let Some(loss) = loss {
            self.losses.entry(loss).or_default().push(key.clone());
        }
    }
}

fn is_pending(claim: &Object) -> bool {
    !ClaimPhase::Bound.is(claim.text("/status/phase"))
}

/// Returns `None` if the target's object, `present`, needs no write.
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
        let mut references = present.owners().iter();
        references.any(|it| it.kind == owner.kind && it.name == owner.name)
    };
    let mut managers = present.metadata.managed_fields.iter().flatten();
    let is_incomplete = managers.any(|it| it.manager.as_deref() == Some(FIELD_MANAGER))
        || !owners.iter().all(has_owner);
    is_incomplete.then_some(Action::Complete)
}

/// Whether a later run may update the object's copy. Some kinds are immutable, or hold what the
/// target has given them: a binding, or a token.
pub(crate) fn may_update(object: &Object) -> bool {
    let is_fixed = matches!(
        object.kind(),
        Kind::Claim | Kind::Job | Kind::Pod | Kind::Volume
    );
    !is_fixed && !object.is_token()
}

/// Whether the original has changed since it was copied. A revision changes with each scaling,
/// which is not worth a report.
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
