//! Compares with the timeline what requests say about the state: gets, lists, initial events, and
//! the answers 404 and 409.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Evidence;
use super::model::{Effect, effect};
use super::writes::Earliest;
use crate::kubernetes::record::{CONFLICT, NOT_FOUND};
use crate::kubernetes::{
    Delivery, Guarantee, List, ListForm, Name, Object, Operation, Outcome, Request, Response,
    Violation,
};

/// A list, or the initial events of a watch.
struct Listing<'a> {
    list: &'a List,
    form: ListForm,
    operation: Option<usize>,
    server: usize,
    invoked: Duration,
    completed: Duration,
}

pub(super) fn check(evidence: &Evidence<'_>, earliest: &Earliest, violations: &mut Vec<Violation>) {
    for (index, operation) in evidence.history.operations.iter().enumerate() {
        let fault = match (&operation.request, &operation.outcome) {
            (Request::Get { name }, Outcome::Done(Response::Object(object))) => {
                get_fault(evidence, operation, name, object)
            }
            (request, Outcome::Malformed(_)) if !request.is_write() => Some((
                Guarantee::Snapshot,
                "a read has a malformed answer".to_owned(),
            )),
            (_, Outcome::Failed(status)) => {
                refusal_fault(evidence, earliest, operation, status.code)
            }
            _ => None,
        };
        violations.extend(fault.map(|(guarantee, why)| evidence.blame(index, guarantee, why)));
    }

    check_lists(evidence, violations);
}

fn get_fault(
    evidence: &Evidence<'_>,
    operation: &Operation,
    name: &Name,
    object: &Object,
) -> Option<(Guarantee, String)> {
    if object.name != *name || evidence.timeline.origin(object).is_none() {
        let why = format!("a get of {name} returned {object}, which no watch shows");
        return Some((Guarantee::Snapshot, why));
    }

    let missed = evidence.superseded(object, operation.invoked)?;
    Some((Guarantee::Freshness, format!("a get missed {missed}")))
}

fn refusal_fault(
    evidence: &Evidence<'_>,
    earliest: &Earliest,
    operation: &Operation,
    code: u16,
) -> Option<(Guarantee, String)> {
    let request = &operation.request;
    let reason = match code {
        NOT_FOUND => Effect::NotFound,
        CONFLICT => Effect::Conflict,
        _ => return None,
    };

    let states = request.name().map_or_else(Vec::new, |name| {
        states_during(evidence, earliest, operation, name)
    });
    if states.iter().any(|it| effect(request, *it) == reason) {
        return None;
    }

    let guarantee = if request.is_write() {
        Guarantee::Precondition
    } else {
        Guarantee::Freshness
    };
    let why = format!("no state during the request justifies its {code}");
    Some((guarantee, why))
}

/// Every state that the object may have had during the operation.
fn states_during<'a>(
    evidence: &Evidence<'a>,
    earliest: &Earliest,
    operation: &Operation,
    name: &Name,
) -> Vec<Option<&'a Object>> {
    let timeline = &evidence.timeline;
    let seen = evidence.real_time.seen_before(operation.invoked);

    let later = timeline
        .later_changes(name, seen)
        .iter()
        .take_while(|&&index| earliest.0[index] <= operation.completed)
        .map(|&index| timeline.changes[index].after());
    std::iter::once(timeline.state(name, seen))
        .chain(later)
        .collect()
}

/// Replays the timeline once, and compares each list at its version.
fn check_lists(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) {
    let mut listings = listings(evidence);
    listings.sort_by_key(|listing| listing.list.version);

    let mut changes = evidence.timeline.changes.iter().peekable();
    let mut state = BTreeMap::new();
    for listing in listings {
        while let Some(change) = changes.next_if(|it| it.version() <= listing.list.version) {
            match change.after() {
                Some(object) => state.insert(change.name(), object),
                None => state.remove(change.name()),
            };
        }

        let fault = content_fault(listing.list, &state).or_else(|| age_fault(evidence, &listing));
        let Some((guarantee, why)) = fault else {
            continue;
        };
        let what = match listing.operation {
            Some(_) => "a list",
            None => "the initial state of a watch",
        };
        let Listing { list, server, .. } = listing;
        violations.push(Violation {
            guarantee,
            explanation: format!("{what} at {} from server {server} {why}", list.version),
            operations: listing.operation.into_iter().collect(),
            at: listing.completed,
        });
    }
}

fn listings<'a>(evidence: &Evidence<'a>) -> Vec<Listing<'a>> {
    let mut listings = Vec::new();
    for (index, operation) in evidence.history.operations.iter().enumerate() {
        if let Request::List(form) = operation.request
            && let Outcome::Done(Response::List(list)) = &operation.outcome
        {
            listings.push(Listing {
                list,
                form,
                operation: Some(index),
                server: operation.server,
                invoked: operation.invoked,
                completed: operation.completed,
            });
        }
    }

    for watch in &evidence.history.watches {
        if let Some((at, Delivery::Initial(list))) = watch.deliveries.first() {
            listings.push(Listing {
                list,
                form: ListForm::Latest,
                operation: None,
                server: watch.server,
                invoked: watch.invoked,
                completed: *at,
            });
        }
    }
    listings
}

fn content_fault(list: &List, state: &BTreeMap<&Name, &Object>) -> Option<(Guarantee, String)> {
    let mut unlisted = state.clone();
    for object in &list.objects {
        if unlisted.remove(&object.name) != Some(object) {
            return Some((Guarantee::Snapshot, format!("wrongly has {object}")));
        }
    }

    let (_, missing) = unlisted.pop_first()?;
    Some((Guarantee::Snapshot, format!("lacks {missing}")))
}

fn age_fault(evidence: &Evidence<'_>, listing: &Listing<'_>) -> Option<(Guarantee, String)> {
    let version = listing.list.version;
    match listing.form {
        ListForm::Latest | ListForm::Paged { .. } => {
            let next = evidence.timeline.after(version).first()?;
            let is_stale = next.version() <= evidence.real_time.seen_before(listing.invoked);
            is_stale.then(|| (Guarantee::Freshness, format!("missed {next}")))
        }
        ListForm::Exact(wanted) => {
            (version != wanted).then(|| (Guarantee::Snapshot, format!("is not at {wanted}")))
        }
        ListForm::NotOlderThan(wanted) => {
            (version < wanted).then(|| (Guarantee::Freshness, format!("is older than {wanted}")))
        }
    }
}
