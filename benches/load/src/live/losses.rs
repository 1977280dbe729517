//! Counts the writes and events that were lost or repeated. The checker names only the first
//! contradiction, and these counts say how large the damage is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_history::{
    Delivery, Event, History, KeyValue, Operation, Outcome, Request, Response, Revision,
};
use serde::Serialize;

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Losses {
    /// Acknowledged, but no watcher that passed their revision saw them, or the store went back
    /// behind them.
    pub lost_writes: usize,
    /// Applied at two revisions.
    pub repeated_writes: usize,
    pub lost_events: usize,
    pub repeated_events: usize,
}

fn puts(deliveries: &[(Duration, Delivery)]) -> impl Iterator<Item = &KeyValue> {
    let events = deliveries.iter().flat_map(|(_, delivery)| match delivery {
        Delivery::Events(events) => events.as_slice(),
        _ => &[],
    });
    events.filter_map(|event| match event {
        Event::Put(kv) => Some(kv),
        Event::Delete { .. } => None,
    })
}

/// The newest revision at which a request has changed a key, or has found one changed.
pub(super) fn newest_change(history: &History) -> Revision {
    let changes = history
        .operations
        .iter()
        .filter_map(|operation| match &operation.outcome {
            Outcome::Done(Response::Written { revision }) => Some(*revision),
            Outcome::Done(Response::Read { found, .. }) => {
                found.iter().map(|kv| kv.mod_revision).max()
            }
            _ => None,
        });
    changes.fold(history.revision, Revision::max)
}

/// The revisions that a watch has got through.
fn span(watch: &kontiki_history::Watch) -> std::ops::Range<Revision> {
    watch.from
        ..puts(&watch.deliveries)
            .map(|kv| kv.mod_revision + 1)
            .fold(watch.from, Revision::max)
}

/// Whether the watches together have passed every revision that a request has seen.
pub(super) fn is_covered(history: &History) -> bool {
    let mut spans: Vec<_> = history.watches.iter().map(span).collect();
    spans.sort_unstable_by_key(|span| span.start);
    let reach = |next: Revision, span: &std::ops::Range<Revision>| {
        if span.start <= next {
            next.max(span.end)
        } else {
            next
        }
    };
    spans.iter().fold(history.revision + 1, reach) > newest_change(history)
}

pub(super) fn count(history: &History) -> Losses {
    let delivered = || {
        history
            .watches
            .iter()
            .flat_map(|watch| puts(&watch.deliveries))
    };
    let applied: BTreeSet<_> = delivered().map(|kv| (kv.value, kv.mod_revision)).collect();
    let values: BTreeSet<_> = applied.iter().map(|(value, _)| *value).collect();
    let revisions: BTreeSet<Revision> = applied.iter().map(|(_, revision)| *revision).collect();
    let spans: Vec<_> = history.watches.iter().map(span).collect();
    let later = LaterRevisions::of(history);
    let first_delivered = first_deliveries(history);

    let is_lost = |operation: &&Operation| match (&operation.request, &operation.outcome) {
        (Request::Put { value, .. }, Outcome::Done(Response::Written { revision })) => {
            // Only a watch that has covered the revision can miss the write. If it was past that
            // revision before, the store has gone back, and the writes from before are the lost
            // ones.
            let is_unseen = !values.contains(value)
                && spans.iter().any(|span| span.contains(revision))
                && first_delivered
                    .get(revision)
                    .is_none_or(|at| *at > operation.invoked);
            is_unseen || later.lowest_after(operation.completed) < *revision
        }
        _ => false,
    };
    let lost_writes = history.operations.iter().filter(is_lost).count();
    let mut losses = Losses {
        lost_writes,
        repeated_writes: applied.len() - values.len(),
        ..Losses::default()
    };

    for (watch, span) in history.watches.iter().zip(spans) {
        let all: Vec<_> = puts(&watch.deliveries).map(|kv| kv.mod_revision).collect();
        let due: BTreeSet<Revision> = all
            .iter()
            .copied()
            .filter(|revision| span.contains(revision))
            .collect();
        losses.repeated_events += all.len() - due.len();
        losses.lost_events += revisions.range(span).count() - due.len();
    }
    losses
}

/// When each revision first arrived at a watcher.
fn first_deliveries(history: &History) -> BTreeMap<Revision, Duration> {
    let mut first = BTreeMap::new();
    for timed in history.watches.iter().flat_map(|watch| &watch.deliveries) {
        let (at, _) = *timed;
        for kv in puts(std::slice::from_ref(timed)) {
            let earliest: &mut Duration = first.entry(kv.mod_revision).or_insert(at);
            *earliest = at.min(*earliest);
        }
    }
    first
}

/// For each time at which a request was sent, the lowest revision at which that or a later request
/// has found the store.
struct LaterRevisions(Vec<(Duration, Revision)>);

impl LaterRevisions {
    fn of(history: &History) -> Self {
        let found = |operation: &Operation| match operation.outcome {
            Outcome::Done(Response::Written { revision }) => {
                Some((operation.invoked, revision - 1))
            }
            _ => Some((operation.invoked, operation.outcome.revision()?)),
        };
        let mut all: Vec<_> = history.operations.iter().filter_map(found).collect();
        all.sort_unstable();

        let mut lowest = Revision::MAX;
        for (_, revision) in all.iter_mut().rev() {
            lowest = lowest.min(*revision);
            *revision = lowest;
        }
        Self(all)
    }

    fn lowest_after(&self, time: Duration) -> Revision {
        let next = self.0.partition_point(|(sent, _)| *sent <= time);
        self.0
            .get(next)
            .map_or(Revision::MAX, |(_, lowest)| *lowest)
    }
}
