//! Which requests are too heavy for the store's thread.

use kontiki_api::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

use crate::auth::Caller;
use crate::command::Command;
use crate::ids::LogIndex;
use crate::limits::{INLINE_BATCH_KEYS, INLINE_READ_BYTES};
use crate::mvcc::cost::Budget;
use crate::state::Context;
use crate::state::testing::{Harness, delete, put, put_op, range, range_op, txn, txn_op};

/// Many small keys under `k`, of lease 7, and one large value under `v`.
fn filled() -> Harness {
    let mut store = Harness::new();
    store.grant(7, 60).unwrap();
    for number in 0..=INLINE_BATCH_KEYS {
        store.put_leased(&format!("k{number:05}"), 7).unwrap();
    }
    store.put("v", &"x".repeat(INLINE_READ_BYTES));
    store
}

#[test]
fn a_read_is_heavy_by_what_it_visits_and_not_by_what_it_returns() {
    let store = filled();
    let (reader, page) = (
        store.reader(),
        pb::RangeRequest {
            limit: 10,
            ..range("k", "l")
        },
    );
    let light = [
        range("k00001", ""),
        page.clone(),
        pb::RangeRequest {
            count_only: true,
            ..range("k", "l")
        },
        pb::RangeRequest {
            keys_only: true,
            ..range("v", "")
        },
    ];
    light
        .iter()
        .for_each(|request| assert!(!reader.is_heavy_range(request), "{request:?}"));
    let heavy = [
        range("k", "l"),
        range("v", ""),
        pb::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..page.clone()
        },
        pb::RangeRequest {
            max_mod_revision: 5,
            ..page.clone()
        },
        pb::RangeRequest {
            revision: 5,
            ..page.clone()
        },
    ];
    heavy
        .iter()
        .for_each(|request| assert!(reader.is_heavy_range(request), "{request:?}"));
    assert!(
        reader.is_heavy_txn(&txn(vec![range_op(page.clone()); 128])),
        "pages add up"
    );
}

#[test]
fn a_command_is_heavy_by_the_keys_that_it_touches() {
    let store = filled();
    let context = Context {
        index: LogIndex(0),
        caller: Caller::Anonymous,
    };
    let is_heavy = |command: Command| {
        store
            .state
            .charge(&context, &command, &mut { Budget::BATCH })
            .is_err()
    };

    assert!(!is_heavy(Command::Put(pb::PutRequest {
        lease: 7,
        ..put("k", "v")
    })));
    assert!(!is_heavy(Command::DeleteRange(delete("k", "k00010"))));
    assert!(is_heavy(Command::DeleteRange(delete("k", "l"))));
    assert!(is_heavy(Command::LeaseRevoke(pb::LeaseRevokeRequest {
        id: 7
    })));
    assert!(is_heavy(Command::Txn(txn(vec![
        put_op("a", ""),
        txn_op(txn(vec![range_op(range("k", "l"))]))
    ]))));
    assert!(is_heavy(Command::Txn(txn(vec![
        range_op(range("v", ""));
        16
    ]))));
}

#[test]
fn readers_count_the_published_keys_during_a_large_deletion() {
    let mut store = filled();
    store
        .state
        .apply(&Command::DeleteRange(delete("k", "l")))
        .unwrap();
    let count = pb::RangeRequest {
        count_only: true,
        ..range("k", "l")
    };

    assert!(store.reader().is_heavy_range(&count));
    assert_eq!(
        store.reader().range(&count).unwrap().count,
        INLINE_BATCH_KEYS as i64 + 1
    );
}
