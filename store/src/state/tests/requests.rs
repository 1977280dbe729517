use kontiki_api::etcdserverpb as pb;
use proptest::prelude::*;

use crate::error::StoreError;
use crate::mvcc::steps;
use crate::state::check;
use crate::state::testing::{delete_op, put, put_op, range, range_op, txn, txn_op};

const MAX_OPS: usize = 128;

#[track_caller]
fn rejected(request: &pb::TxnRequest, error: StoreError) {
    assert_eq!(check::txn(request, MAX_OPS), Err(error));
}

#[track_caller]
fn accepted(request: &pb::TxnRequest) {
    assert_eq!(check::txn(request, MAX_OPS), Ok(()));
}

#[test]
fn empty_keys_are_rejected() {
    assert_eq!(check::range(&range("", "")), Err(StoreError::EmptyKey));
    assert_eq!(check::put(&put("", "1")), Err(StoreError::EmptyKey));
    assert_eq!(
        check::delete_range(&pb::DeleteRangeRequest::default()),
        Err(StoreError::EmptyKey)
    );

    rejected(&txn(vec![put_op("", "1")]), StoreError::EmptyKey);
    let compare = vec![pb::Compare::default()];
    rejected(
        &pb::TxnRequest {
            compare,
            ..pb::TxnRequest::default()
        },
        StoreError::EmptyKey,
    );
}

#[test]
fn contradictory_puts_are_rejected() {
    let request = pb::PutRequest {
        ignore_value: true,
        ..put("a", "1")
    };
    assert_eq!(check::put(&request), Err(StoreError::ValueProvided));
    let request = pb::PutRequest {
        ignore_lease: true,
        lease: 1,
        ..put("a", "1")
    };
    assert_eq!(check::put(&request), Err(StoreError::LeaseProvided));
}

#[test]
fn unknown_sort_options_are_rejected() {
    for request in [
        pb::RangeRequest {
            sort_order: 3,
            ..range("a", "")
        },
        pb::RangeRequest {
            sort_target: 5,
            ..range("a", "")
        },
    ] {
        assert_eq!(check::range(&request), Err(StoreError::InvalidSortOption));
        rejected(&txn(vec![range_op(request)]), StoreError::InvalidSortOption);
    }
}

#[test]
fn an_operation_without_a_request_fails_with_key_not_found() {
    rejected(
        &txn(vec![pb::RequestOp::default()]),
        StoreError::KeyNotFound,
    );
}

#[test]
fn the_longest_list_counts_and_nested_transactions_share_the_limit() {
    let many = |count: usize| {
        (0..count)
            .map(|n| put_op(&format!("{n}"), ""))
            .collect::<Vec<_>>()
    };
    accepted(&txn(many(128)));
    rejected(&txn(many(129)), StoreError::TooManyOps);
    accepted(&txn(vec![txn_op(txn(many(127)))]));
    rejected(&txn(vec![txn_op(txn(many(128)))]), StoreError::TooManyOps);
    let failure = many(129);
    rejected(
        &pb::TxnRequest {
            failure,
            ..pb::TxnRequest::default()
        },
        StoreError::TooManyOps,
    );
}

#[test]
fn no_path_may_put_a_key_twice() {
    rejected(
        &txn(vec![put_op("a", "1"), put_op("a", "2")]),
        StoreError::DuplicateKey,
    );
    rejected(
        &txn(vec![put_op("b", "1"), delete_op("a", "c")]),
        StoreError::DuplicateKey,
    );
    rejected(
        &txn(vec![delete_op("b", "\0"), put_op("c", "1")]),
        StoreError::DuplicateKey,
    );
    rejected(
        &txn(vec![put_op("a", "1"), txn_op(txn(vec![put_op("a", "2")]))]),
        StoreError::DuplicateKey,
    );
    let failing = pb::TxnRequest {
        failure: vec![delete_op("a", "")],
        ..pb::TxnRequest::default()
    };
    rejected(
        &txn(vec![txn_op(failing), put_op("a", "1")]),
        StoreError::DuplicateKey,
    );
    rejected(
        &pb::TxnRequest {
            failure: vec![put_op("a", "1"), put_op("a", "2")],
            ..txn(vec![])
        },
        StoreError::DuplicateKey,
    );
}

#[test]
fn exclusive_branches_may_change_the_same_key() {
    accepted(&pb::TxnRequest {
        failure: vec![put_op("a", "2")],
        ..txn(vec![put_op("a", "1")])
    });
    let nested = pb::TxnRequest {
        failure: vec![delete_op("a", "c")],
        ..txn(vec![put_op("b", "1")])
    };
    accepted(&txn(vec![txn_op(nested)]));
    accepted(&txn(vec![delete_op("a", "c"), delete_op("b", "d")]));
    accepted(&txn(vec![put_op("a", "1"), delete_op("b", "a")]));
    accepted(&txn(vec![put_op("a", "1"), range_op(range("a", ""))]));
}

#[test]
fn only_top_level_ranges_make_a_txn_read_only() {
    assert!(check::is_read_only(&txn(vec![range_op(range("a", ""))])));
    assert!(!check::is_read_only(&txn(vec![txn_op(txn(vec![
        range_op(range("a", ""))
    ]))])));
    assert!(!check::is_read_only(&txn(vec![put_op("a", "")])));

    let serializable = pb::RangeRequest {
        serializable: true,
        ..range("a", "")
    };
    assert!(check::is_serializable(&txn(vec![range_op(
        serializable.clone()
    )])));
    assert!(!check::is_serializable(&txn(vec![
        range_op(serializable),
        range_op(range("a", ""))
    ])));
}

#[test]
fn checking_a_transaction_takes_linear_work() {
    const EACH: usize = 2000;
    let deletes = (0..EACH).map(|n| delete_op(&format!("{n:04}a"), &format!("{n:04}b")));
    let puts = (0..EACH).map(|n| put_op(&format!("{n:04}b"), ""));
    let request = txn(deletes.chain(puts).collect());

    let steps = steps::of(|| assert_eq!(check::txn(&request, usize::MAX), Ok(())));
    assert!(steps <= 10 * EACH, "{steps} steps");
}

proptest! {
    #[test]
    fn a_put_conflicts_with_exactly_the_deletions_that_contain_it(
        deletions in prop::collection::vec(("[a-h]", "[a-h\\x00]?"), 0..6),
        key in "[a-h]a?",
        place in 0..6_usize,
    ) {
        let is_deleted = deletions.iter().any(|(start, end)| match end.as_str() {
            "" => key == *start,
            "\0" => key >= *start,
            _ => key >= *start && key < *end,
        });

        let mut ops: Vec<_> = deletions.iter().map(|(start, end)| delete_op(start, end)).collect();
        ops.insert(place.min(ops.len()), put_op(&key, ""));
        let refusal = check::txn(&txn(ops), MAX_OPS).err();
        prop_assert_eq!(refusal, is_deleted.then_some(StoreError::DuplicateKey));
    }
}
