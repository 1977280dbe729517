//! The work of a read follows its answer, however many other keys its range has or had.

use kontiki_api::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

use crate::command::Command;
use crate::mvcc::steps;
use crate::state::testing::{Harness, delete, put, range};

const KEYS: usize = 20_000;
/// The entries of a few leaves of the index.
const FEW_STEPS: usize = 600;

fn key(number: usize) -> String {
    format!("k{number:05}")
}

/// Each key has a revision of its own.
fn filled(numbers: impl Iterator<Item = usize>) -> Harness {
    let mut store = Harness::new();
    for number in numbers {
        let command = Command::Put(put(&key(number), ""));
        store.state.apply(&command).unwrap();
    }
    store.commit();
    store
}

/// The keys of a lock's queue are in the order of their leases, which may or may not be that of
/// their arrival. A coprime step visits every key.
fn arrivals(step: usize) -> impl Iterator<Item = usize> {
    (0..KEYS).map(move |place| place * step % KEYS)
}

fn first_by(target: SortTarget, order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        limit: 1,
        sort_target: target.into(),
        sort_order: order.into(),
        ..range("k", "l")
    }
}

/// Reads as the KV service does, with an estimate first.
#[track_caller]
fn read_lightly(store: &Harness, request: &pb::RangeRequest) -> pb::RangeResponse {
    let reader = store.reader();
    assert!(!reader.is_heavy_range(request), "{request:?}");

    let mut answer = pb::RangeResponse::default();
    let steps = steps::of(|| answer = reader.range(request).unwrap());
    assert!(steps <= FEW_STEPS, "{steps} steps for {request:?}");
    answer
}

/// The steps of reading all keys at `revision` in pages.
fn steps_of_pages(store: &Harness, revision: i64, order: SortOrder) -> usize {
    const PAGE: usize = 500;
    steps::of(|| {
        for read in (0..KEYS).step_by(PAGE) {
            let rest = match order {
                SortOrder::Descend => range("k", &key(KEYS - read)),
                SortOrder::None | SortOrder::Ascend => range(&key(read), "l"),
            };
            let page = pb::RangeRequest {
                revision,
                limit: PAGE as i64,
                sort_order: order.into(),
                ..rest
            };

            let answer = store.reader().range(&page).unwrap();
            assert_eq!(answer.kvs.len(), PAGE);
            assert_eq!(answer.count, (KEYS - read) as i64);
        }
    })
}

#[test]
fn a_page_in_the_past_does_not_walk_the_keys_that_have_stayed() {
    let mut store = filled(0..KEYS);
    let revision = store.revision();
    store.put("other", "");
    store.delete(&key(KEYS / 2), "");
    for number in (1..KEYS).step_by(20) {
        store.put(&key(number), "updated");
    }

    let page = pb::RangeRequest {
        revision,
        limit: 10,
        ..range("k", "l")
    };
    assert_eq!(read_lightly(&store, &page).count, KEYS as i64);
}

#[test]
fn pages_take_linear_work_even_if_every_key_has_gone_since() {
    let mut store = filled(0..KEYS);
    let revision = store.revision();
    store.delete("k", "l");

    for order in [SortOrder::None, SortOrder::Descend] {
        let steps = steps_of_pages(&store, revision, order);
        assert!(steps <= 4 * KEYS, "{steps} steps for {order:?}");
    }
}

#[test]
fn the_answer_to_a_sorted_range_has_no_room_for_the_keys_beyond_its_limit() {
    let store = filled(0..1000);
    for target in [SortTarget::Create, SortTarget::Mod, SortTarget::Value] {
        let request = first_by(target, SortOrder::Descend);
        let kvs = store.reader().range(&request).unwrap().kvs;
        assert!(kvs.capacity() <= 4, "{} for {target:?}", kvs.capacity());
    }
}

#[test]
fn joining_a_lock_does_not_walk_its_queue() {
    for step in [1, 7919] {
        let store = filled(arrivals(step));
        let head = first_by(SortTarget::Create, SortOrder::Ascend);
        assert_eq!(read_lightly(&store, &head).kvs[0].key, key(0));

        let predecessor = pb::RangeRequest {
            max_create_revision: store.revision() - 1,
            ..first_by(SortTarget::Create, SortOrder::Descend)
        };
        let found = read_lightly(&store, &predecessor);
        assert_eq!(found.kvs[0].create_revision, store.revision() - 1);
    }
}

#[test]
fn passing_a_lock_on_does_not_walk_its_queue() {
    for step in [1, 7919] {
        let mut store = filled(arrivals(step));
        for (holder, created) in arrivals(step).zip(2..).take(KEYS - 1) {
            let release = Command::DeleteRange(delete(&key(holder), ""));
            store.state.apply(&release).unwrap();
            if created % 1000 != 0 {
                continue;
            }

            store.commit();
            let predecessor = pb::RangeRequest {
                max_create_revision: created,
                ..first_by(SortTarget::Create, SortOrder::Descend)
            };
            assert_eq!(read_lightly(&store, &predecessor).kvs, []);
        }
    }
}

#[test]
fn a_filtered_page_ends_at_its_limit() {
    let store = filled(0..KEYS);
    let page = pb::RangeRequest {
        limit: 10,
        min_mod_revision: 5,
        ..range("k", "l")
    };
    assert_eq!(read_lightly(&store, &page).kvs[0].key, key(3));
}

#[test]
fn deleted_keys_are_not_walked() {
    let mut store = filled(0..KEYS);
    store.delete("k", &key(KEYS - 1));
    assert_eq!(read_lightly(&store, &range("k", "l")).count, 1);

    let steps = steps::of(|| assert_eq!(store.delete("k", "l"), 1));
    assert!(steps <= FEW_STEPS, "{steps} steps");
}
