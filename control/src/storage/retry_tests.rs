//! Which failed transactions are repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use kontiki_api::{etcdserverpb as pb, outcome};
use kontiki_schema::status::ApiError;
use tonic::Status;

use super::{Storage, StoreFailure, Written};

/// Deletes a key in a store whose first answer is `first`, and whose second is a success.
/// Also returns the number of attempts.
async fn delete_after(first: Status) -> (Result<Written, StoreFailure>, usize) {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = attempts.clone();
    let txn = move |_| {
        let success = pb::TxnResponse {
            succeeded: true,
            ..Default::default()
        };
        let answer = match counted.fetch_add(1, Ordering::SeqCst) {
            0 => Err(first.clone()),
            _ => Ok(tonic::Response::new(success)),
        };
        std::future::ready(answer).boxed()
    };

    let no_grpc = tower::service_fn(|_| async { Err::<http::Response<_>, _>("not needed") });
    let deleted = Storage::with_typed_txn(no_grpc, txn).delete("key", 1).await;
    (deleted, attempts.load(Ordering::SeqCst))
}

#[tokio::test]
async fn a_write_that_may_be_in_the_log_is_neither_repeated_nor_invites_a_repeat() {
    let doubtful = [
        Status::unavailable("etcdserver: request timed out"),
        Status::unavailable("etcdserver: server stopped"),
        Status::unavailable("etcdserver: leader changed"),
        Status::unknown("transport error"),
        Status::cancelled("operation was canceled"),
        Status::deadline_exceeded("context deadline exceeded"),
        Status::internal("h2 protocol error"),
    ];

    for first in doubtful {
        let (deleted, attempts) = delete_after(first.clone()).await;

        let error = ApiError::from(deleted.unwrap_err());
        assert!(
            error.message.contains("may or may not"),
            "{first:?}: {error}"
        );
        assert_eq!((attempts, error.code, error.details), (1, 500, None));
    }
}

#[tokio::test]
async fn a_write_that_is_certainly_not_in_the_log_is_repeated() {
    let certain = [
        outcome::not_applied(Status::unavailable("etcdserver: request timed out")),
        Status::unavailable("etcdserver: no leader"),
        Status::unknown("raft proposal dropped"),
    ];

    for first in certain {
        let (deleted, attempts) = delete_after(first).await;

        assert!(matches!(deleted, Ok(Written::Done(_))), "{deleted:?}");
        assert_eq!(attempts, 2);
    }
}

#[tokio::test]
async fn a_refusal_keeps_its_cause() {
    let full = "etcdserver: mvcc: database space exceeded";
    let (deleted, attempts) = delete_after(Status::resource_exhausted(full)).await;

    assert_eq!((deleted.unwrap_err(), attempts), (StoreFailure::NoSpace, 1));
}

#[tokio::test]
async fn an_overloaded_store_is_not_asked_again_and_the_client_is_told_to_pause() {
    let refusal = Status::resource_exhausted("etcdserver: too many requests");
    let (deleted, attempts) = delete_after(refusal).await;

    let error = ApiError::from(deleted.unwrap_err());
    assert_eq!((attempts, error.code), (1, 429));
    assert_eq!(error.details.unwrap()["retryAfterSeconds"], 1);
}
