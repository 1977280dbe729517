//! Races within a cascading deletion. They show only while a finalizer holds one of the objects.

use std::collections::BTreeSet;

use kontiki_schema::typed::metadata;
use serde_json::Value;

use super::{Open, Runs, differs};
use crate::stories::trace::{Id, Trace, is_terminating, owners};

/// One cascade deletes two owners of an object, in either order. The object loses its reference to
/// the first, and is deleted in the manner of the last.
pub(super) fn two_owners(object: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = Id::of(object);
    let loses_two = |run: &Trace| {
        let is_deleted = |owner: &Id| {
            run.writes_to(owner)
                .any(|it| it.change.new.as_deref().is_none_or(is_terminating))
        };
        owners(object).into_iter().filter(is_deleted).count() > 1
    };
    let deletion = |run: &Trace| {
        let deleted = run.writes_to(&id).find(|write| write.deletes())?.object();
        Some((owners(deleted), waits_for_dependents(deleted)))
    };

    let is_race = runs.into_iter().all(loses_two) && deletion(runs[0])? != deletion(runs[1])?;
    is_race.then(|| cascade(id, runs))
}

/// A dependent that does not block its owner is deleted before it, in the foreground, or after it.
pub(super) fn non_blocking_dependent(object: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = Id::of(object);
    let is_late = |owner: &Id, run: &Trace| {
        let is_attached = |it: &Value| Id::of(it) == id && owner.owns(it) && !is_terminating(it);
        let mut earlier = run
            .writes
            .iter()
            .take_while(|write| !write.ends(is_attached));
        earlier.any(|write| write.ends(|it| Id::of(it) == *owner && waits_for_dependents(it)))
    };

    let mut unblocked = owners(object)
        .into_iter()
        .filter(|owner| !blocks(object, owner));
    let is_race =
        !is_terminating(object) && unblocked.any(|owner| differs(runs, |run| is_late(&owner, run)));
    is_race.then(|| cascade(id, runs))
}

/// The object, all that depends on it, and the owners that may be waiting for any of these.
fn cascade(raced: Id, runs: Runs<'_>) -> Vec<Open> {
    // Of both runs, because the names of pods differ.
    let objects = || runs.iter().flat_map(|run| &run.before);

    let dependents = closure([raced].into(), |id| {
        objects()
            .filter(|it| id.owns(it))
            .map(|it| Id::of(it))
            .collect()
    });
    let blocked = closure(dependents.clone(), |id| {
        let copies = objects().filter(|it| Id::of(it) == *id);
        copies
            .flat_map(|it| owners(it).into_iter().filter(|owner| blocks(it, owner)))
            .collect()
    });

    let deletions = dependents.into_iter().map(Open::Deletion);
    deletions
        .chain(blocked.into_iter().map(Open::Wait))
        .collect()
}

fn closure(mut found: BTreeSet<Id>, neighbours: impl Fn(&Id) -> Vec<Id>) -> BTreeSet<Id> {
    let mut unvisited = found.clone();
    while let Some(id) = unvisited.pop_first() {
        unvisited.extend(
            neighbours(&id)
                .into_iter()
                .filter(|it| found.insert(it.clone())),
        );
    }
    found
}

fn blocks(object: &Value, owner: &Id) -> bool {
    let mut references = metadata(object).owner_references().iter();
    references.any(|it| it.name() == owner.name && it.json()["blockOwnerDeletion"] == true)
}

fn waits_for_dependents(object: &Value) -> bool {
    let mut finalizers = metadata(object).finalizers().iter();
    finalizers.any(|it| it == "foregroundDeletion")
}
