//! Races within a cascading deletion. They show only while a finalizer holds one of the objects.

use std::collections::BTreeSet;

use kontiki_schema::typed::metadata;
use serde_json::Value;

use super::{Open, Runs};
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

    let is_race = runs.both(loses_two) && deletion(runs.calm)? != deletion(runs.faulty)?;
    is_race.then(|| cascade(id, runs))
}

/// A dependent that does not block its owner is deleted either before the owner, in the foreground,
/// or after the owner.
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
    let is_race = !is_terminating(object)
        && unblocked.any(|owner| runs.differ_in(|run| is_late(&owner, run)));
    is_race.then(|| cascade(id, runs))
}

/// Leaves open the deletion of the object and of its dependents, and the owners that wait for them.
fn cascade(raced: Id, runs: Runs<'_>) -> Vec<Open> {
    // The objects of both runs count, because the names of pods differ.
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

/// Adds to `found` all that can be reached from it through `neighbours`.
fn closure(mut found: BTreeSet<Id>, neighbours: impl Fn(&Id) -> Vec<Id>) -> BTreeSet<Id> {
    let mut unvisited = found.clone();
    while let Some(id) = unvisited.pop_first() {
        for neighbour in neighbours(&id) {
            if found.insert(neighbour.clone()) {
                unvisited.insert(neighbour);
            }
        }
    }
    found
}

fn blocks(object: &Value, owner: &Id) -> bool {
    let mut references = metadata(object).owner_references().iter();
    references.any(|it| it.name() == owner.name && it.block_owner_deletion() == Some(true))
}

fn waits_for_dependents(object: &Value) -> bool {
    let mut finalizers = metadata(object).finalizers().iter();
    finalizers.any(|it| it == "foregroundDeletion")
}
