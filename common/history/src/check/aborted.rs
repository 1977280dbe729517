//! Looks for the value of a write that was refused.
//!
//! The evidence shows that too, but such a write also shifts all later revisions, and the evidence
//! stops at the first of those. This rule needs no revisions.

use std::collections::BTreeMap;

use super::source::{Source, violation};
use crate::{
    Anomaly, Delivery, Event, Finding, Guarantee, History, KeyValue, Outcome, Response, Value,
};

pub(super) fn check(history: &History) -> Option<Finding> {
    let mut refused = BTreeMap::<Value, usize>::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let may_have_written = matches!(
            operation.outcome,
            Outcome::Done(Response::Written { .. }) | Outcome::Unknown(_)
        );
        if let Some((_, value, _)) = operation.request.puts()
            && !may_have_written
        {
            refused.insert(value, index);
        }
    }

    let (kv, source) = sightings(history).find(|(kv, _)| refused.contains_key(&kv.value))?;
    let writer = Source::Operation(refused[&kv.value]);
    let explanation = format!("{source} has {kv}, although {writer} failed");
    Some(Finding {
        anomaly: Anomaly::AbortedRead,
        violation: violation(
            history,
            Guarantee::Linearizability,
            &[source, writer],
            explanation,
        ),
    })
}

/// Each value in a response or an event.
fn sightings(history: &History) -> impl Iterator<Item = (&KeyValue, Source)> {
    let operations = history.operations.iter().enumerate();
    let in_responses = operations.flat_map(|(index, operation)| {
        let found = match &operation.outcome {
            Outcome::Done(Response::Read { found, .. } | Response::Removed { found, .. }) => found,
            Outcome::Done(Response::Conflict { found, .. }) => found.as_slice(),
            _ => &[],
        };
        found.iter().map(move |kv| (kv, Source::Operation(index)))
    });

    let in_events = history.watches.iter().flat_map(|watch| {
        watch.deliveries.iter().flat_map(|(at, delivery)| {
            let source = Source::watch(watch, *at);
            let events = match delivery {
                Delivery::Events(events) => events.as_slice(),
                _ => &[],
            };
            events.iter().filter_map(move |event| match event {
                Event::Put(kv) => Some((kv, source)),
                Event::Delete { .. } => None,
            })
        })
    });
    in_responses.chain(in_events)
}
