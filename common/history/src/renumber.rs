//! Makes a history from a store in use fit for the checker, which expects every revision to be one
//! of the run's own.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::{Delivery, Event, History, KeyValue, Outcome, Request, Response, Revision, Watch};

/// Whether a revision is known to have changed one of the history's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Change,
    Position,
}

impl History {
    /// Numbers the changes of the history's keys consecutively, and drops the compactions of other
    /// clients. That keeps the order of all revisions, and so every contradiction.
    ///
    /// A change that nobody saw is dropped too, and the checker may then report a correct store. So
    /// the watches must cover all revisions.
    #[must_use]
    pub fn without_foreign_revisions(mut self) -> Self {
        let start = self.revision;
        let mut changes = BTreeSet::new();
        self.each_revision(&mut |revision, role| {
            if role == Role::Change && *revision > start {
                changes.insert(*revision);
            }
        });

        let changes = Vec::from_iter(changes);
        let renumbered = |revision: Revision| {
            revision.min(start) + changes.partition_point(|change| *change <= revision) as Revision
        };
        self.each_revision(&mut |revision, _| *revision = renumbered(*revision));
        for watch in &mut self.watches {
            watch.from = renumbered(watch.from - 1) + 1;
            watch.deliveries.retain_mut(|(_, delivery)| {
                // Another client's compaction may have removed a previous value.
                if let Delivery::Previous(all) = delivery {
                    all.retain(|previous| previous.found.is_some());
                }
                !matches!(delivery, Delivery::Compacted(_))
            });
        }
        self
    }

    /// The revision up to which the watches together have left out none.
    pub fn watched_until(&self) -> Revision {
        let mut spans: Vec<_> = self.watches.iter().map(span).collect();
        spans.sort_unstable_by_key(|span| span.start);

        let mut next = self.revision + 1;
        for span in spans {
            if span.start <= next {
                next = next.max(span.end);
            }
        }
        next - 1
    }

    pub(crate) fn each_revision(&mut self, visit: &mut dyn FnMut(&mut Revision, Role)) {
        for operation in &mut self.operations {
            if let Request::Page { revision, .. }
            | Request::Swap {
                mod_revision: revision,
                ..
            }
            | Request::PutAfterRead { revision, .. }
            | Request::Compact { revision } = &mut operation.request
            {
                visit(revision, Role::Position);
            }
            if let Outcome::Done(response) = &mut operation.outcome {
                in_response(response, visit);
            }
        }

        for replica in &mut self.replicas {
            visit(&mut replica.revision, Role::Position);
            replica
                .found
                .iter_mut()
                .for_each(|kv| in_key_value(kv, visit));
        }
        for (_, delivery) in self
            .watches
            .iter_mut()
            .flat_map(|watch| &mut watch.deliveries)
        {
            in_delivery(delivery, visit);
        }
    }
}

/// The revisions that a watch has passed.
fn span(watch: &Watch) -> Range<Revision> {
    let deliveries = watch.deliveries.iter();
    let passed = deliveries.filter_map(|(_, delivery)| match delivery {
        Delivery::Events(events) => events.last().map(Event::revision),
        Delivery::Progress(revision) => Some(*revision),
        Delivery::Previous(_) | Delivery::Compacted(_) => None,
    });
    watch.from
        ..passed
            .max()
            .map_or(watch.from, |last| last.saturating_add(1))
}

fn in_response(response: &mut Response, visit: &mut dyn FnMut(&mut Revision, Role)) {
    let (revision, is_change, found) = match response {
        Response::Read { revision, found } => (revision, false, found.as_mut_slice()),
        Response::Written { revision } => (revision, true, Default::default()),
        Response::Deleted { revision, existed } => (revision, *existed, Default::default()),
        Response::Removed { revision, found } => {
            (revision, !found.is_empty(), found.as_mut_slice())
        }
        Response::Conflict { revision, found } => (revision, false, found.as_mut_slice()),
        Response::Revoked { revision } => (revision, false, Default::default()),
        Response::Leased { .. } | Response::NoSuchLease | Response::Compacted => return,
    };

    visit(
        revision,
        if is_change {
            Role::Change
        } else {
            Role::Position
        },
    );
    found.iter_mut().for_each(|kv| in_key_value(kv, visit));
}

fn in_delivery(delivery: &mut Delivery, visit: &mut dyn FnMut(&mut Revision, Role)) {
    match delivery {
        Delivery::Events(events) => events.iter_mut().for_each(|event| match event {
            Event::Put(kv) => in_key_value(kv, visit),
            Event::Delete { revision, .. } => visit(revision, Role::Change),
        }),
        Delivery::Previous(all) => all.iter_mut().for_each(|previous| {
            visit(&mut previous.revision, Role::Change);
            previous
                .found
                .iter_mut()
                .for_each(|kv| in_key_value(kv, visit));
        }),
        Delivery::Progress(revision) | Delivery::Compacted(revision) => {
            visit(revision, Role::Position)
        }
    }
}

fn in_key_value(kv: &mut KeyValue, visit: &mut dyn FnMut(&mut Revision, Role)) {
    visit(&mut kv.create_revision, Role::Change);
    visit(&mut kv.mod_revision, Role::Change);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Guarantee, Key, Operation, Previous, Value, check};

    /// Two puts at revisions 10 and 20 of a busy store, and then a read.
    fn history(read: KeyValue, read_at: Revision) -> History {
        let put = |value| Request::Put {
            key: Key(0),
            value: Value(value),
            lease: None,
        };
        let steps = [
            (put(1), Response::Written { revision: 10 }),
            (put(2), Response::Written { revision: 20 }),
            (
                Request::List,
                Response::Read {
                    revision: read_at,
                    found: vec![read],
                },
            ),
        ];
        let operations = steps
            .into_iter()
            .zip(0..)
            .map(|((request, response), second)| {
                let (invoked, completed) = (
                    Duration::from_secs(2 * second),
                    Duration::from_secs(2 * second + 1),
                );
                Operation {
                    client: 0,
                    member: 0,
                    invoked,
                    completed,
                    request,
                    outcome: Outcome::Done(response),
                }
            });
        let deliveries = [
            Delivery::Progress(19),
            Delivery::Events(vec![Event::Put(version(2))]),
            Delivery::Compacted(30),
        ];
        let deliveries = deliveries
            .map(|delivery| (Duration::from_secs(9), delivery))
            .into();
        let watches = vec![Watch {
            client: 0,
            member: 0,
            from: 15,
            deliveries,
        }];
        History {
            revision: 3,
            operations: operations.collect(),
            watches,
            replicas: Vec::new(),
        }
    }

    fn version(version: i64) -> KeyValue {
        let value = Value(version.unsigned_abs());
        KeyValue {
            key: Key(0),
            value,
            create_revision: 10,
            mod_revision: 10 * version,
            version,
            lease: None,
        }
    }

    #[test]
    fn the_writes_of_other_clients_are_no_violation() {
        assert!(check(&history(version(2), 25)).is_err());
        assert_eq!(
            check(&history(version(2), 25).without_foreign_revisions()),
            Ok(())
        );
    }

    #[test]
    fn the_compactions_of_other_clients_excuse_a_missing_previous_value() {
        let mut history = history(version(2), 25);
        let missing = Previous {
            key: Key(0),
            revision: 20,
            found: None,
        };
        let delivery = (Duration::from_secs(9), Delivery::Previous(vec![missing]));
        history.watches[0].deliveries.insert(2, delivery);

        assert_eq!(check(&history.without_foreign_revisions()), Ok(()));
    }

    #[test]
    fn watches_cover_neither_what_precedes_them_nor_what_is_compacted() {
        let mut history = history(version(2), 25);
        assert_eq!(history.watched_until(), 3);

        history.watches[0].from = 4;
        assert_eq!(history.watched_until(), 20);
    }

    #[test]
    fn a_stale_read_stays_one() {
        let violation = check(&history(version(1), 19).without_foreign_revisions()).unwrap_err();
        assert_eq!(violation.guarantee, Guarantee::Linearizability);
    }
}
