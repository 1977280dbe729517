//! The work of delivering a revision follows the events that are sent, and not the number of
//! watchers times that of the changes.

use kontiki_api::etcdserverpb as pb;
use pb::watch_create_request::FilterType;

use super::{create, from, rest, texts, tiny_ring};
use crate::command::Command;
use crate::limits::INLINE_BATCH_KEYS;
use crate::mvcc::cost::Budget;
use crate::mvcc::interval::Interval;
use crate::mvcc::steps;
use crate::state::testing::{Harness, put, put_op, txn};
use crate::watch::{WatchStream, replay};

const LEASE: i64 = 7;

fn key(number: usize) -> String {
    format!("k{number:05}")
}

fn put_all(harness: &mut Harness, keys: usize) {
    harness.grant(LEASE, 60).unwrap();
    for number in 0..keys {
        let leased = pb::PutRequest {
            lease: LEASE,
            ..put(&key(number), "")
        };
        harness.state.apply(&Command::Put(leased)).unwrap();
    }
    harness.commit();
}

fn watching(
    harness: &Harness,
    requests: impl Iterator<Item = pb::WatchCreateRequest>,
) -> WatchStream {
    let mut stream = harness.reader().watch().stream();
    for request in requests {
        stream.create(request);
        assert!(stream.ready().unwrap().decoded().created);
    }
    stream
}

#[test]
fn a_watcher_visits_only_its_own_keys_of_a_deletion_or_a_lease() {
    let deletions: [fn(&mut Harness); 2] = [
        |harness| assert!(harness.delete("k", "l") > 0),
        |harness| assert!(harness.revoke(LEASE).is_ok()),
    ];
    for keys in [200, INLINE_BATCH_KEYS + 1] {
        for delete_all in deletions {
            let mut harness = Harness::new();
            put_all(&mut harness, keys);
            let mut stream = watching(&harness, (0..keys).map(|n| create(&key(n), "")));
            delete_all(&mut harness);

            let steps = steps::of(|| {
                for _ in 0..keys {
                    let outgoing = stream.ready_within(Some(Budget::BATCH));
                    let response = outgoing.expect("one event is light").unwrap().decoded();
                    let own = key(response.watch_id as usize);
                    assert_eq!(texts(&response), format!("{}:-{own}", keys + 2));
                }
            });
            assert!(steps <= 80 * keys, "{steps} steps for {keys} keys");
        }
    }
}

#[test]
fn the_events_of_a_large_revision_keep_the_order_of_its_changes() {
    let mut harness = Harness::new();
    let mut stream = watching(&harness, [create(&key(10), &key(13))].into_iter());
    let puts = (0..100).rev().map(|n| put_op(&key(n), ""));
    harness.txn(txn(puts.collect())).unwrap();

    let response = stream.ready().unwrap().decoded();
    assert_eq!(texts(&response), "2:k00012= 2:k00011= 2:k00010=");
}

#[test]
fn a_deletion_costs_little_for_wide_watchers_that_filter_it_out() {
    const MANY: usize = 1000;
    let mut harness = Harness::new();
    put_all(&mut harness, MANY);
    let puts_only = |number| pb::WatchCreateRequest {
        filters: vec![FilterType::Nodelete.into()],
        ..create("k", &format!("l{number}"))
    };
    let mut stream = watching(&harness, (0..MANY).map(puts_only));

    let steps = steps::of(|| {
        harness.delete("k", "l");
        assert_eq!(rest(&mut stream), []);
    });
    assert!(steps <= 100 * MANY, "{steps} steps");
}

#[test]
fn a_batch_of_revisions_queues_each_watcher_once() {
    const MANY: usize = 300;
    let mut harness = Harness::new();
    let _stream = watching(&harness, (0..MANY).map(|_| create("k", "l")));

    let steps = steps::of(|| put_all(&mut harness, MANY));
    assert!(steps <= 10 * MANY, "{steps} steps");
}

#[test]
fn a_watcher_that_waits_for_its_replay_keeps_what_others_read() {
    let mut harness = Harness::with(tiny_ring());
    let mut stream = watching(&harness, [create("k", "l")].into_iter());
    put_all(&mut harness, 100);
    assert!(stream.ready_within(Some(Budget::BATCH)).is_err());

    let hub = harness.reader().watch();
    let interval = Interval::of(&"k".into(), &"l".into());
    let read = || replay::slice(hub.hub(), &interval, (2, 101)).ok();
    assert!(read().unwrap().was_read_with(&read().unwrap()));
}

#[test]
fn a_progress_request_does_not_visit_the_watchers() {
    let harness = Harness::new();
    let future = from(50, create("a", ""));
    let others = (0..1000).map(|n| create(&key(n), ""));
    let mut stream = watching(&harness, [future].into_iter().chain(others));
    stream.progress();
    assert_eq!(rest(&mut stream), [], "a watcher has not started");

    stream.cancel(0);
    assert!(stream.ready().unwrap().decoded().canceled);
    let steps = steps::of(|| {
        stream.progress();
        assert_eq!(stream.ready().unwrap().decoded().watch_id, -1);
    });
    assert!(steps <= 10, "{steps} steps");
}
