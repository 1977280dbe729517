//! Converts a history for Porcupine, an independent checker of linearizability. The model is in
//! `examples/porcupine`.
//!
//! Each key is a register, and each request becomes a step on each of its keys. Watches, past
//! revisions and the times of leases are left out, as is whether a transaction is atomic.
//!
//! Porcupine's search doubles with each operation that never returns, so no step is left open:
//! - A put of unknown outcome has returned by the time that a response shows its value. If none
//!   does, it explains no read, and is dropped.
//! - A deletion of unknown outcome is an instant that permits the key to vanish once, later on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use crate::{History, Key, KeyValue, Operation, Outcome, Request, Response, Revision, Value};

const VERSION: u32 = 1;

/// The file that the model reads.
#[derive(Debug, Serialize)]
pub struct Registers {
    version: u32,
    steps: Vec<Step>,
}

#[derive(Debug, Serialize)]
struct Step {
    /// The index in the history.
    operation: usize,
    client: usize,
    key: Key,
    call_ns: u128,
    return_ns: u128,
    #[serde(flatten)]
    effect: Effect,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
enum Effect {
    /// Without a value, it found the key absent.
    Read {
        value: Option<Value>,
    },
    Put {
        value: Value,
        revision: Revision,
        /// A key with a lease may vanish at any time.
        leased: bool,
        /// The mod revision that a swap has found. That of an absent key is 0.
        expected: Option<Revision>,
    },
    /// With a value, it found that one.
    Delete {
        value: Option<Value>,
    },
    MayDelete,
}

/// The first response that shows a value.
#[derive(Clone, Copy)]
struct Sighting {
    at: Duration,
    mod_revision: Revision,
}

pub fn convert(history: &History) -> Registers {
    let puts = history.operations.iter().filter_map(|it| it.request.puts());
    let keys: BTreeSet<Key> = puts.flat_map(|(keys, ..)| keys).copied().collect();
    let sightings = sightings(history);

    let mut steps = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let (returned, effects) = match &operation.outcome {
            Outcome::Refused(_) => continue,
            Outcome::Done(response) => (
                operation.completed,
                answered(&operation.request, response, &keys),
            ),
            Outcome::Unknown(_) => unanswered(operation, &sightings, &keys),
        };
        steps.extend(effects.into_iter().map(|(key, effect)| Step {
            operation: index,
            client: operation.client,
            key,
            call_ns: operation.invoked.as_nanos(),
            return_ns: returned.as_nanos(),
            effect,
        }));
    }

    Registers {
        version: VERSION,
        steps,
    }
}

fn sightings(history: &History) -> BTreeMap<Value, Sighting> {
    let mut sightings = BTreeMap::new();
    for operation in &history.operations {
        let Outcome::Done(response) = &operation.outcome else {
            continue;
        };
        for kv in found(response) {
            let first = sightings.entry(kv.value).or_insert(Sighting {
                at: operation.completed,
                mod_revision: kv.mod_revision,
            });
            first.at = first.at.min(operation.completed);
        }
    }
    sightings
}

fn found(response: &Response) -> &[KeyValue] {
    match response {
        Response::Read { found, .. } | Response::Removed { found, .. } => found,
        Response::Conflict { found, .. } => found.as_slice(),
        _ => &[],
    }
}

fn answered(request: &Request, response: &Response, keys: &BTreeSet<Key>) -> Vec<(Key, Effect)> {
    let value_of = |key: &Key| {
        let kv = found(response).iter().find(|kv| kv.key == *key);
        kv.map(|kv| kv.value)
    };
    let read = |key: &Key| {
        let value = value_of(key);
        (*key, Effect::Read { value })
    };
    let take = |key: &Key| match value_of(key) {
        None => read(key),
        value => (*key, Effect::Delete { value }),
    };

    match (request, response) {
        (_, Response::Written { revision }) => put(request, *revision),
        (Request::Delete { key }, Response::Deleted { existed: true, .. }) => {
            vec![(*key, Effect::Delete { value: None })]
        }
        (Request::Get { key } | Request::Swap { key, .. } | Request::Delete { key }, _) => {
            vec![read(key)]
        }
        (Request::List | Request::Page { revision: 0, .. }, _) => keys.iter().map(read).collect(),
        (Request::DeleteRange { first, last }, _) => keys.range(first..=last).map(take).collect(),
        _ => Vec::new(),
    }
}

/// Returns the time by which the effects have taken place, and those.
fn unanswered(
    operation: &Operation,
    sightings: &BTreeMap<Value, Sighting>,
    keys: &BTreeSet<Key>,
) -> (Duration, Vec<(Key, Effect)>) {
    let request = &operation.request;
    if let Some(seen) = request
        .puts()
        .and_then(|(_, value, _)| sightings.get(&value))
    {
        // The step of a pair on the other key has happened by then too.
        let returned = seen.at.max(operation.invoked);
        return (returned, put(request, seen.mod_revision));
    }

    let may_vanish = match request {
        // A value that nobody saw may have ended with its lease.
        Request::Delete { key }
        | Request::Put {
            key,
            lease: Some(_),
            ..
        } => vec![*key],
        Request::DeleteRange { first, last } => keys.range(first..=last).copied().collect(),
        _ => Vec::new(),
    };
    let effects = may_vanish.into_iter().map(|key| (key, Effect::MayDelete));
    (operation.invoked, effects.collect())
}

fn put(request: &Request, revision: Revision) -> Vec<(Key, Effect)> {
    let Some((keys, value, lease)) = request.puts() else {
        return Vec::new();
    };
    let effect = Effect::Put {
        value,
        revision,
        leased: lease.is_some(),
        expected: match request {
            Request::Swap { mod_revision, .. } => Some(*mod_revision),
            _ => None,
        },
    };
    keys.iter().map(|key| (*key, effect)).collect()
}
