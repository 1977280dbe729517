//! Histories by hand show each rule; histories of a model store show that the rules are sound and
//! have teeth.

mod by_hand;
mod model;

use std::collections::BTreeSet;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedMutRandom as _;

use crate::{
    Delivery, Event, History, KeyValue, Mix, Outcome, Previous, Request, Response, check, findings,
};
use model::Run;

#[test]
fn a_correct_store_is_never_reported() {
    let mut seen = BTreeSet::new();
    for seed in 0..150 {
        let history = Run::drawn(seed).history();
        if let Err(violation) = check(&history) {
            let operations = violation
                .operations
                .iter()
                .map(|index| format!("\n#{index} {}", history.operations[*index]));
            panic!("seed {seed}: {violation}{}", operations.collect::<String>());
        }
        seen.extend(features(&history));
    }
    let all = [
        "compacted watch",
        "conflict",
        "lease ends with several keys",
        "no such lease",
        "past",
        "previous value",
        "range deleted",
        "swap",
        "unknown",
    ];

    assert_eq!(Vec::from_iter(seen), all);
}

fn features(history: &History) -> impl Iterator<Item = &'static str> {
    let outcomes = history.operations.iter().filter_map(|operation| {
        match (&operation.request, &operation.outcome) {
            (_, Outcome::Unknown(_)) => Some("unknown"),
            (_, Outcome::Done(Response::NoSuchLease)) => Some("no such lease"),
            (_, Outcome::Done(Response::Conflict { .. })) => Some("conflict"),
            (Request::Page { revision: 1.., .. }, Outcome::Done(_)) => Some("past"),
            (_, Outcome::Done(Response::Removed { found, .. })) if found.len() > 1 => {
                Some("range deleted")
            }
            (
                Request::Swap {
                    mod_revision: 1.., ..
                },
                Outcome::Done(Response::Written { .. }),
            ) => Some("swap"),
            _ => None,
        }
    });
    let deliveries = history.watches.iter().flat_map(|watch| &watch.deliveries);
    outcomes.chain(deliveries.filter_map(|(_, delivery)| {
        match delivery {
            Delivery::Compacted(_) => Some("compacted watch"),
            Delivery::Events(events) => events
                .windows(2)
                .any(|pair| matches!(pair[0], Event::Delete { revision, .. } if revision == pair[1].revision()))
                .then_some("lease ends with several keys"),
            Delivery::Previous(_) => Some("previous value"),
            Delivery::Progress(_) => None,
        }
    }))
}

#[test]
fn a_correct_store_has_no_finding_in_any_mix() {
    for mix in [Mix::Writes, Mix::Compactions, Mix::Transactions] {
        for seed in 0..30 {
            let run = Run {
                mix,
                ..Run::drawn(seed)
            };
            assert_eq!(findings(&run.history()), [], "{mix:?}, seed {seed}");
        }
    }
}

#[test]
fn thousands_of_unknown_outcomes_need_no_search() {
    let history = Run {
        operations: 20_000,
        unknown_percent: 30,
        watches: 0,
        ..Run::drawn(1)
    }
    .history();
    assert!(
        history
            .operations
            .iter()
            .filter(|operation| operation.outcome.is_unknown())
            .count()
            > 5000
    );
    assert_eq!(check(&history), Ok(()));
}

/// Returns `None` if the place that it drew does not suit it.
type Mutation = fn(&mut History, &mut StdRng) -> Option<()>;

#[test]
fn a_single_wrong_detail_is_reported() {
    let mutations: [(&str, Mutation); 10] = [
        ("a version", |history, random| {
            read(history, random)?.first_mut().map(|kv| kv.version += 1)
        }),
        ("a create revision", |history, random| {
            read(history, random)?
                .first_mut()
                .map(|kv| kv.create_revision += 1)
        }),
        ("a value", |history, random| {
            read(history, random)?.first_mut().map(|kv| kv.value.0 += 1)
        }),
        ("a key that a read misses", |history, random| {
            read(history, random)?.pop().map(drop)
        }),
        ("a key that a replica misses", |history, random| {
            history.replicas.choose_mut(random)?.found.pop().map(drop)
        }),
        ("an event that a watch misses", |history, random| {
            let (_, earlier) = history.watches[0].deliveries.split_last_mut()?;
            let (_, Delivery::Events(events)) = earlier.choose_mut(random)? else {
                return None;
            };
            let put = events
                .iter()
                .position(|event| matches!(event, Event::Put(_)))?;
            events.remove(put);
            Some(())
        }),
        ("a key that a range's deletion misses", |history, random| {
            let Outcome::Done(Response::Removed { found, .. }) =
                &mut history.operations.choose_mut(random)?.outcome
            else {
                return None;
            };
            // Without any key left, a request of unknown outcome could have made the revision.
            (found.len() > 1).then(|| found.truncate(1))
        }),
        ("a previous value that is the new one", |history, random| {
            let deliveries = &mut history.watches[0].deliveries;
            let (at, Delivery::Events(events)) = deliveries.choose_mut(random)?.clone() else {
                return None;
            };
            let Event::Put(kv) = events[0] else {
                return None;
            };
            let previous = Previous {
                key: kv.key,
                revision: kv.mod_revision,
                found: Some(kv),
            };
            deliveries.insert(0, (at, Delivery::Previous(vec![previous])));
            Some(())
        }),
        (
            "the revision of a write",
            |history, random| match &mut history.operations.choose_mut(random)?.outcome {
                Outcome::Done(Response::Written { revision }) => {
                    *revision += 1;
                    Some(())
                }
                _ => None,
            },
        ),
        ("a refused write that took effect", |history, random| {
            let outcome = &mut history.operations.choose_mut(random)?.outcome;
            matches!(outcome, Outcome::Done(Response::Written { .. }))
                .then(|| *outcome = Outcome::Refused("no".into()))
        }),
    ];
    for seed in 0..10 {
        // The first watch sees every revision, so that nothing is in doubt.
        let correct = Run {
            operations: 600,
            unknown_percent: 10,
            watches: 2,
            ..Run::drawn(seed)
        }
        .history();
        let mut random = StdRng::seed_from_u64(seed);
        for (name, mutate) in mutations {
            let mut history = correct.clone();
            assert!(
                (0..1000).any(|_| mutate(&mut history, &mut random).is_some()),
                "seed {seed}: no place for {name}"
            );
            assert!(check(&history).is_err(), "seed {seed}: {name}");
        }
    }
}

fn read<'a>(history: &'a mut History, random: &mut StdRng) -> Option<&'a mut Vec<KeyValue>> {
    match &mut history.operations.choose_mut(random)?.outcome {
        Outcome::Done(Response::Read { found, .. }) => Some(found),
        _ => None,
    }
}
