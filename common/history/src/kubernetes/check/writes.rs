//! Credits each change to one write, and each successful write with its change.

use std::time::Duration;

use super::Evidence;
use super::matching::Matching;
use super::model::{Effect, concerns, effect, makes};
use super::timeline::Change;
use crate::kubernetes::{Guarantee, Object, Operation, Outcome, Response, Uid, Violation};

/// A violation names at most this many writes that could have made a change.
const SUSPECTS_MAX: usize = 4;

/// For each change of the timeline, a time before which it cannot have happened.
pub(super) struct Earliest(pub Vec<Duration>);

/// The successful writes whose answers name one change.
#[derive(Clone, Default)]
struct Claims {
    /// Their answers are true only if they made the change.
    makers: Vec<usize>,
    /// These made it, or came just after it and had nothing to change.
    possible_makers: Vec<usize>,
    /// An answer that names the change has been reported as false.
    is_reported: bool,
}

pub(super) fn check(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) -> Earliest {
    let operations = &evidence.history.operations;
    let claims = collect_claims(evidence, violations);
    let unknown: Vec<usize> = (0..operations.len())
        .filter(|&it| operations[it].request.is_write() && operations[it].outcome.is_unknown())
        .collect();

    let mut matching = Matching::default();
    let mut earliest = Vec::new();
    for (index, (change, claims)) in evidence.timeline.changes.iter().zip(claims).enumerate() {
        let previous = earliest.last().copied().unwrap_or_default();
        if claims.makers.len() > 1 {
            violations.push(credited_twice(evidence, change, &claims.makers));
        }

        let mut candidates = claims.makers;
        if candidates.is_empty() && !claims.is_reported {
            let fits = |it: &&usize| could_make(evidence, &operations[**it], change);
            candidates.extend(unknown.iter().filter(fits));

            if claims.possible_makers.is_empty() && !matching.add(index, candidates.clone()) {
                violations.push(unexplained(evidence, change, previous));
                candidates.clear();
            }
            candidates.extend(claims.possible_makers);
        }

        let invoked = candidates.iter().map(|&it| operations[it].invoked).min();
        earliest.push(previous.max(invoked.unwrap_or_default()));
    }
    Earliest(earliest)
}

/// Returns the claims on each change, and reports the answers that fit none.
fn collect_claims(evidence: &Evidence<'_>, violations: &mut Vec<Violation>) -> Vec<Claims> {
    let mut claims = vec![Claims::default(); evidence.timeline.changes.len()];
    for (index, operation) in evidence.history.operations.iter().enumerate() {
        let claimed = match &operation.outcome {
            _ if !operation.request.is_write() => Ok(()),
            Outcome::Done(Response::Object(object)) => {
                claim_write(evidence, index, object, &mut claims)
            }
            Outcome::Done(Response::Deleted(uid)) => {
                claim_removal(evidence, index, uid, &mut claims)
            }
            Outcome::Done(Response::List(_)) | Outcome::Malformed(_) => {
                let why = "a write has a malformed answer".to_owned();
                Err(evidence.blame(index, Guarantee::Success, why))
            }
            Outcome::Failed(_) | Outcome::Unsent | Outcome::Unanswered(_) => Ok(()),
        };
        violations.extend(claimed.err());
    }
    claims
}

fn claim_write(
    evidence: &Evidence<'_>,
    index: usize,
    object: &Object,
    claims: &mut [Claims],
) -> Result<(), Violation> {
    let operation = &evidence.history.operations[index];
    let Some(origin) = evidence.timeline.origin(object) else {
        let why = format!("a write got {object}, which no watch shows");
        return Err(evidence.blame(index, Guarantee::Success, why));
    };

    let change = &evidence.timeline.changes[origin];
    let claims = &mut claims[origin];
    let may_be_maker = could_make(evidence, operation, change);
    match (may_be_maker, could_be_no_op(evidence, operation, object)) {
        (true, false) => claims.makers.push(index),
        (true, true) => claims.possible_makers.push(index),
        (false, true) => {}
        (false, false) => return Err(false_claim(evidence, index, change, claims)),
    }
    Ok(())
}

fn claim_removal(
    evidence: &Evidence<'_>,
    index: usize,
    uid: &Uid,
    claims: &mut [Claims],
) -> Result<(), Violation> {
    let operation = &evidence.history.operations[index];
    let changes = &evidence.timeline.changes;
    let removals = evidence.timeline.removals(uid);

    // A create that was applied twice brings a UID back. That is no fault of the deletions.
    let fitting = removals
        .iter()
        .filter(|&&it| could_make(evidence, operation, &changes[it]))
        .min_by_key(|&&it| claims[it].makers.len());
    match (fitting, removals.last()) {
        (Some(&removal), _) => {
            claims[removal].makers.push(index);
            Ok(())
        }
        (None, Some(&last)) => Err(false_claim(
            evidence,
            index,
            &changes[last],
            &mut claims[last],
        )),
        (None, None) => {
            let why = format!("a deletion of {uid} succeeded, which no watch shows");
            Err(evidence.blame(index, Guarantee::Success, why))
        }
    }
}

/// Whether the request fits the change, and was sent before anybody saw the change.
fn could_make(evidence: &Evidence<'_>, operation: &Operation, change: &Change<'_>) -> bool {
    makes(&operation.request, change)
        && evidence.real_time.seen_before(operation.invoked) < change.version()
}

/// Whether the request leaves the object as it is, and may have found it so.
fn could_be_no_op(evidence: &Evidence<'_>, operation: &Operation, object: &Object) -> bool {
    let request = &operation.request;
    concerns(request, &object.name)
        && effect(request, Some(object)) == Effect::Writes(object.content)
        && evidence.superseded(object, operation.invoked).is_none()
}

fn false_claim(
    evidence: &Evidence<'_>,
    index: usize,
    change: &Change<'_>,
    claims: &mut Claims,
) -> Violation {
    claims.is_reported = true;

    let request = &evidence.history.operations[index].request;
    if effect(request, change.before) == Effect::Conflict {
        let why = format!("a write succeeded although its precondition did not hold: {change}");
        return evidence.blame(index, Guarantee::Precondition, why);
    }

    let why = format!("a write succeeded with a change that it cannot have made: {change}");
    evidence.blame(index, Guarantee::Success, why)
}

fn credited_twice(evidence: &Evidence<'_>, change: &Change<'_>, makers: &[usize]) -> Violation {
    let operations = &evidence.history.operations;
    let answered = makers.iter().map(|&it| operations[it].completed).max();
    Violation {
        guarantee: Guarantee::Success,
        explanation: format!(
            "{} writes succeeded with one change: {change}",
            makers.len()
        ),
        operations: makers.to_vec(),
        at: answered.unwrap_or(change.at),
    }
}

/// Names the guarantee by the writes that fit the change. All of them were refused, or are credited
/// with another change.
fn unexplained(evidence: &Evidence<'_>, change: &Change<'_>, earliest: Duration) -> Violation {
    let operations = &evidence.history.operations;
    let mut suspects: Vec<usize> = (0..operations.len())
        .filter(|&it| could_make(evidence, &operations[it], change))
        .collect();

    // A write that had ended by then is suspected only if none was in flight.
    suspects.sort_by_key(|&it| operations[it].completed);
    let ended = suspects.partition_point(|&it| operations[it].completed < earliest);
    suspects.drain(..ended.min(suspects.len().saturating_sub(1)));

    let is_refused = |it: &usize| {
        let outcome = &operations[*it].outcome;
        !matches!(outcome, Outcome::Done(_)) && !outcome.is_unknown()
    };
    let (guarantee, what) = match suspects.iter().filter(|it| is_refused(it)).count() {
        _ if suspects.is_empty() => (Guarantee::Causality, "no request explains a change"),
        0 => (Guarantee::AtMostOnce, "a write took effect twice"),
        refused if refused == suspects.len() => (Guarantee::Refusal, "a refused write took effect"),
        _ => (
            Guarantee::AtMostOnce,
            "a write took effect twice, or although it was refused",
        ),
    };

    suspects.truncate(SUSPECTS_MAX);
    Violation {
        guarantee,
        explanation: format!("{what}: {change}"),
        operations: suspects,
        at: change.at,
    }
}
