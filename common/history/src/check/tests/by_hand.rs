//! Small histories, each beside its nearest neighbour with the other verdict. The store begins at
//! revision 1.

use std::time::Duration;

use crate::Guarantee::{self, Agreement, Durability, Lease, Linearizability, Revisions};
use crate::{
    Delivery, Event, History, Key, KeyValue, Operation, Outcome, Replica, Request, Response,
    Revision, Value, Watch, check,
};

mod anomalies;

const LEASE: i64 = 9;

/// Each step takes a millisecond, and begins a millisecond after the one before.
#[derive(Clone)]
struct Story {
    history: History,
    now: Duration,
}

fn story() -> Story {
    Story {
        history: History {
            revision: 1,
            ..History::default()
        },
        now: Duration::ZERO,
    }
}

impl Story {
    fn step(mut self, request: Request, outcome: Outcome) -> Self {
        let (invoked, completed) = (
            self.now + Duration::from_millis(1),
            self.now + Duration::from_millis(2),
        );
        self.history.operations.push(Operation {
            client: 0,
            member: 0,
            invoked,
            completed,
            request,
            outcome,
        });
        Self {
            now: completed,
            ..self
        }
    }

    fn done(self, request: Request, response: Response) -> Self {
        self.step(request, Outcome::Done(response))
    }

    fn unknown(self, request: Request) -> Self {
        self.step(request, Outcome::Unknown("timeout".into()))
    }

    fn wrote(self, request: Request, revision: Revision) -> Self {
        self.done(request, Response::Written { revision })
    }

    fn listed(self, revision: Revision, found: &[KeyValue]) -> Self {
        self.done(
            Request::List,
            Response::Read {
                revision,
                found: found.to_vec(),
            },
        )
    }

    fn granted(self) -> Self {
        self.done(
            Request::Grant {
                lease: LEASE,
                ttl_s: 2,
            },
            Response::Leased { ttl_s: 2 },
        )
    }

    fn wait_ms(self, ms: u64) -> Self {
        Self {
            now: self.now + Duration::from_millis(ms),
            ..self
        }
    }

    /// The next step is invoked at the instant at which the last one completed.
    fn at_once(self) -> Self {
        Self {
            now: self.now - Duration::from_millis(1),
            ..self
        }
    }

    fn watched(mut self, from: Revision, deliveries: &[Delivery]) -> Self {
        let deliveries = deliveries
            .iter()
            .map(|delivery| (self.now, delivery.clone()))
            .collect();
        self.history.watches.push(Watch {
            client: 1,
            member: 0,
            from,
            deliveries,
        });
        self
    }

    fn replica(mut self, revision: Revision, found: &[KeyValue]) -> Self {
        self.history.replicas.push(Replica {
            member: 1,
            revision,
            found: found.to_vec(),
        });
        self
    }

    #[track_caller]
    fn passes(self) {
        assert_eq!(check(&self.history), Ok(()));
    }

    #[track_caller]
    fn breaks(self, guarantee: Guarantee, operations: &[usize]) {
        let violation = check(&self.history).unwrap_err();
        assert_eq!(
            (violation.guarantee, &*violation.operations),
            (guarantee, operations),
            "{violation}"
        );
    }
}

fn put(key: u16, value: u64) -> Request {
    Request::Put {
        key: Key(key),
        value: Value(value),
        lease: None,
    }
}

fn attach(key: u16, value: u64) -> Request {
    Request::Put {
        key: Key(key),
        value: Value(value),
        lease: Some(LEASE),
    }
}

fn swap(mod_revision: Revision, value: u64) -> Request {
    Request::Swap {
        key: Key(0),
        mod_revision,
        value: Value(value),
    }
}

fn created(key: u16, value: u64, revision: Revision) -> KeyValue {
    let (key, value) = (Key(key), Value(value));
    KeyValue {
        key,
        value,
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: None,
    }
}

fn attached(key: u16, value: u64, revision: Revision) -> KeyValue {
    KeyValue {
        lease: Some(LEASE),
        ..created(key, value, revision)
    }
}

fn puts(found: &[KeyValue]) -> Delivery {
    Delivery::Events(found.iter().copied().map(Event::Put).collect())
}

fn deletes(keys: &[u16], revision: Revision) -> Delivery {
    Delivery::Events(
        keys.iter()
            .map(|key| Event::Delete {
                key: Key(*key),
                revision,
            })
            .collect(),
    )
}

#[test]
fn a_read_sees_every_write_that_completed_before_it() {
    let written = || story().wrote(put(0, 10), 2);
    written().listed(2, &[created(0, 10, 2)]).passes();
    written().at_once().listed(1, &[]).passes();
    written().listed(1, &[]).breaks(Linearizability, &[0, 1]);
    let watched = story()
        .unknown(put(0, 10))
        .watched(2, &[puts(&[created(0, 10, 2)])]);
    watched.listed(1, &[]).breaks(Linearizability, &[1]);
}

#[test]
fn an_unknown_write_takes_effect_later_or_never_but_only_once() {
    let unknown = || story().unknown(put(0, 10)).listed(1, &[]);
    unknown().passes();
    unknown().listed(2, &[created(0, 10, 2)]).passes();
    unknown()
        .listed(2, &[created(0, 10, 2)])
        .listed(3, &[created(0, 10, 3)])
        .breaks(Linearizability, &[0, 2, 3]);
    story()
        .listed(2, &[created(0, 10, 2)])
        .unknown(put(0, 10))
        .breaks(Revisions, &[0, 1]);
    let refused = story().step(put(0, 10), Outcome::Refused("no".into()));
    refused
        .listed(2, &[created(0, 10, 2)])
        .breaks(Linearizability, &[0, 1]);
}

#[test]
fn a_value_that_nobody_wrote_is_reported() {
    story()
        .wrote(put(0, 10), 2)
        .listed(2, &[created(0, 11, 2)])
        .breaks(Linearizability, &[1]);
    story()
        .wrote(put(0, 10), 2)
        .listed(2, &[created(1, 10, 2)])
        .breaks(Linearizability, &[0, 1]);
    story()
        .unknown(put(0, 10))
        .watched(2, &[deletes(&[5], 2)])
        .breaks(Guarantee::Watch, &[]);
}

#[test]
fn a_swap_succeeds_exactly_if_its_comparison_holds() {
    let written = || story().wrote(put(0, 10), 2);
    let conflict = || Response::Conflict {
        revision: 2,
        found: Some(created(0, 10, 2)),
    };
    written().wrote(swap(2, 11), 3).passes();
    written().done(swap(0, 11), conflict()).passes();
    written()
        .done(swap(2, 11), conflict())
        .breaks(Linearizability, &[1]);
    written()
        .wrote(swap(2, 11), 3)
        .wrote(swap(2, 12), 4)
        .breaks(Linearizability, &[1, 2]);
    written().wrote(swap(0, 11), 3).breaks(Durability, &[0, 1]);
}

#[test]
fn an_acknowledged_write_is_never_lost() {
    let written = || story().wrote(put(0, 10), 2);
    written().wrote(put(1, 11), 2).breaks(Durability, &[0, 1]);
    written().listed(2, &[]).breaks(Durability, &[0, 1]);
    written()
        .wrote(put(0, 11), 3)
        .listed(3, &[created(0, 10, 2)])
        .breaks(Durability, &[1, 2]);
    written()
        .unknown(put(1, 11))
        .listed(3, &[])
        .breaks(Durability, &[0, 2]);
    written()
        .unknown(Request::Delete { key: Key(0) })
        .listed(3, &[])
        .passes();
}

#[test]
fn a_delete_removes_one_existing_key_once() {
    let (delete, deleted) = (Request::Delete { key: Key(0) }, |revision| {
        Response::Deleted {
            revision,
            existed: true,
        }
    });
    let gone = story()
        .wrote(put(0, 10), 2)
        .done(delete.clone(), deleted(3));
    gone.clone().listed(3, &[]).passes();
    gone.clone()
        .listed(3, &[created(0, 10, 2)])
        .breaks(Durability, &[1, 2]);
    gone.done(delete.clone(), deleted(4))
        .breaks(Linearizability, &[1, 2]);
    let unknown = story()
        .unknown(put(1, 12))
        .wrote(put(0, 10), 2)
        .unknown(delete)
        .listed(3, &[]);
    unknown
        .wrote(put(0, 11), 4)
        .listed(5, &[])
        .breaks(Durability, &[4, 5]);
}

#[test]
fn a_replica_may_be_stale_but_not_different() {
    let written = || story().wrote(put(0, 10), 2).wrote(put(1, 11), 3);
    written()
        .replica(1, &[])
        .replica(2, &[created(0, 10, 2)])
        .passes();
    written()
        .replica(3, &[created(0, 10, 2)])
        .breaks(Agreement, &[1]);
    let other_version = KeyValue {
        version: 2,
        ..created(0, 10, 2)
    };
    written()
        .replica(2, &[created(0, 10, 2)])
        .replica(2, &[other_version])
        .breaks(Agreement, &[]);
}

#[test]
fn each_change_takes_the_next_revision() {
    story().unknown(put(0, 10)).wrote(put(1, 11), 3).passes();
    story()
        .listed(1, &[])
        .wrote(put(1, 11), 3)
        .breaks(Revisions, &[1]);
    story()
        .wrote(put(1, 11), 3)
        .unknown(put(0, 10))
        .breaks(Revisions, &[0]);
    story()
        .wrote(put(0, 10), 3)
        .wrote(put(1, 11), 2)
        .breaks(Revisions, &[0, 1]);
    story()
        .wrote(put(0, 10), Revision::MAX)
        .breaks(Revisions, &[0]);
    story()
        .wrote(put(0, 10), Revision::MIN)
        .breaks(Durability, &[0]);
}

#[test]
fn versions_count_the_puts_since_the_creation() {
    let second = |create_revision, version| {
        [KeyValue {
            create_revision,
            version,
            ..created(0, 11, 3)
        }]
    };
    let twice = || story().wrote(put(0, 10), 2).wrote(put(0, 11), 3);
    twice().listed(3, &second(2, 2)).passes();
    twice().listed(3, &second(2, 1)).breaks(Revisions, &[2]);
    twice().listed(3, &second(2, 3)).breaks(Revisions, &[2]);
    twice().listed(3, &second(3, 1)).breaks(Revisions, &[0, 2]);
    let maybe_twice = || story().unknown(put(0, 10)).wrote(put(0, 11), 3);
    maybe_twice().listed(3, &second(2, 2)).passes();
    maybe_twice()
        .listed(3, &second(1, 2))
        .breaks(Revisions, &[2]);
}

#[test]
fn a_watch_delivers_each_revision_once_whole_and_in_order() {
    let pair = Request::PutPair {
        keys: [Key(1), Key(2)],
        value: Value(11),
    };
    let written = || story().wrote(put(0, 10), 2).wrote(pair.clone(), 3);
    let (first, second) = (
        puts(&[created(0, 10, 2)]),
        puts(&[created(1, 11, 3), created(2, 11, 3)]),
    );
    written()
        .watched(2, &[first.clone(), Delivery::Progress(2), second.clone()])
        .passes();
    written().watched(3, std::slice::from_ref(&second)).passes();
    written()
        .watched(3, &[puts(&[created(1, 11, 3)])])
        .breaks(Guarantee::Watch, &[1]);
    for (from, deliveries) in [
        (2, vec![second.clone()]),
        (3, vec![first.clone(), second.clone()]),
        (2, vec![first.clone(), first.clone()]),
        (2, vec![first, Delivery::Progress(3), second]),
    ] {
        written()
            .watched(from, &deliveries)
            .breaks(Guarantee::Watch, &[]);
    }
}

#[test]
fn only_a_compaction_cancels_a_watch() {
    let written = || story().wrote(put(0, 10), 2).wrote(put(0, 11), 3);
    let compacted = || written().unknown(Request::Compact { revision: 3 });
    compacted().watched(2, &[Delivery::Compacted(3)]).passes();
    compacted()
        .watched(3, &[Delivery::Compacted(3)])
        .breaks(Guarantee::Watch, &[]);
    written()
        .watched(2, &[Delivery::Compacted(3)])
        .breaks(Guarantee::Watch, &[]);
}

#[test]
fn a_lease_lasts_for_its_ttl_after_the_last_keep_alive() {
    let (held, keep_alive) = (
        || story().granted().wrote(attach(0, 10), 2),
        || Request::KeepAlive { lease: LEASE },
    );
    held().wait_ms(2000).listed(3, &[]).passes();
    held()
        .wait_ms(1900)
        .listed(3, &[])
        .breaks(Lease, &[0, 1, 2]);
    held()
        .wait_ms(1900)
        .watched(3, &[deletes(&[0], 3)])
        .breaks(Lease, &[0, 1]);
    held()
        .wait_ms(1000)
        .unknown(keep_alive())
        .wait_ms(1000)
        .listed(3, &[])
        .passes();
    let renewed = || {
        held()
            .wait_ms(1000)
            .done(keep_alive(), Response::Leased { ttl_s: 2 })
            .wait_ms(1000)
    };
    renewed().listed(3, &[]).breaks(Lease, &[1, 2, 3]);
    renewed()
        .done(keep_alive(), Response::NoSuchLease)
        .breaks(Lease, &[2, 3]);
    renewed()
        .wait_ms(1000)
        .done(keep_alive(), Response::NoSuchLease)
        .passes();
    held()
        .unknown(Request::Revoke { lease: LEASE })
        .done(keep_alive(), Response::Leased { ttl_s: 2 })
        .listed(3, &[])
        .passes();
    story()
        .wrote(attach(0, 10), 2)
        .granted()
        .breaks(Lease, &[0]);
}

#[test]
fn the_keys_of_a_lease_end_with_it_in_one_revision() {
    let held = || {
        story()
            .granted()
            .wrote(attach(0, 10), 2)
            .wrote(attach(1, 11), 3)
    };
    held()
        .wait_ms(2000)
        .watched(4, &[deletes(&[0, 1], 4)])
        .passes();
    held()
        .wait_ms(2000)
        .listed(4, &[attached(1, 11, 3)])
        .breaks(Lease, &[1, 2, 3]);
    let revoked = |revision| {
        held().done(
            Request::Revoke { lease: LEASE },
            Response::Revoked { revision },
        )
    };
    revoked(4).listed(4, &[]).passes();
    revoked(3).breaks(Lease, &[1, 3]);
    let detached = held().wrote(put(1, 12), 4).wait_ms(2000);
    detached.listed(5, &[]).breaks(Durability, &[3, 4]);
}
