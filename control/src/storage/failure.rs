//! Store failures, and their mapping to API errors.

use std::error::Error as _;

use kontiki_api::outcome;
use kontiki_schema::status::ApiError;
use tonic::{Code, Status};

use super::TransportError;

/// etcd's clients tell its errors apart by their whole text.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// A failure of the store. Lost races are not failures: see [`super::Written`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFailure {
    /// No quorum, no connection, or a timeout. A transaction has not taken effect, so it is worth a
    /// retry.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// A transaction may have taken effect, or may still do so. It must not be repeated.
    #[error("the write may or may not have taken effect: {0}")]
    OutcomeUnknown(String),
    /// The store has refused a write that it could not commit in time. Only the client repeats it,
    /// after a pause, or the retries would be the load.
    #[error("the store is overloaded")]
    Overloaded,
    /// The revision is no longer kept.
    #[error("the revision has been compacted")]
    Compacted,
    #[error("the revision is in the future")]
    Future,
    #[error("{0}")]
    TooLarge(String),
    /// The store has reached its quota, and takes only deletions.
    #[error("{NO_SPACE}; `kontiki status` says how to make room")]
    NoSpace,
    /// A stored object cannot be converted to the requested API version, or a new one to that of
    /// the store.
    #[error("{0}")]
    Conversion(String),
    /// A stored object is intact, perhaps, but this server cannot decrypt it.
    #[error("{0}")]
    Undecryptable(String),
    #[error("{0}")]
    Internal(String),
}

impl StoreFailure {
    /// The failure of a transaction. Its outcome is unknown unless something proves otherwise.
    pub(super) fn of_write(status: Status) -> Self {
        let why = status.message().to_owned();
        if outcome::is_not_applied(&status) || is_unsent(&status) {
            return status.into();
        }

        match status.code() {
            Code::InvalidArgument
            | Code::OutOfRange
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::DataLoss
            | Code::PermissionDenied
            | Code::Unauthenticated => status.into(),
            Code::ResourceExhausted if why == NO_SPACE || why == TOO_MANY_REQUESTS => status.into(),
            _ => Self::OutcomeUnknown(why),
        }
    }
}

/// Whether a call has failed for lack of a connection, before any of it was sent.
fn is_unsent(status: &Status) -> bool {
    let transport = status.source().and_then(|source| source.downcast_ref());
    transport.is_some_and(TransportError::is_connect)
}

impl From<Status> for StoreFailure {
    fn from(status: Status) -> Self {
        let message = status.message();
        match status.code() {
            Code::OutOfRange if message.contains("compacted") => Self::Compacted,
            Code::OutOfRange if message.contains("future") => Self::Future,
            Code::InvalidArgument if message.contains("too large") => {
                Self::TooLarge(message.to_owned())
            }
            // etcd has the same code for too many requests, and gRPC for a large message.
            Code::ResourceExhausted if message == NO_SPACE => Self::NoSpace,
            Code::ResourceExhausted if message == TOO_MANY_REQUESTS => Self::Overloaded,
            // Depending on its timing, a broken connection surfaces as Unknown or Cancelled.
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Aborted => Self::Unavailable(message.to_owned()),
            code => Self::Internal(format!("store: {code}: {message}")),
        }
    }
}

impl From<StoreFailure> for ApiError {
    fn from(failure: StoreFailure) -> Self {
        match failure {
            StoreFailure::Unavailable(why) => {
                Self::unavailable(format!("the store is unavailable: {why}"), 1)
            }
            // Without `Retry-After`, with which client-go would send any request again. Kubernetes
            // answers 500 too.
            StoreFailure::OutcomeUnknown(_) => Self::internal(failure),
            StoreFailure::Overloaded => Self::too_many_requests(1),
            StoreFailure::Compacted => {
                Self::expired("The resourceVersion for the provided list is too old.")
            }
            StoreFailure::Future | StoreFailure::NoSpace => Self::internal(failure),
            StoreFailure::TooLarge(why) => Self::new(413, "RequestEntityTooLarge", why),
            StoreFailure::Conversion(why) => Self::new(500, "", why),
            StoreFailure::Undecryptable(why) | StoreFailure::Internal(why) => Self::internal(why),
        }
    }
}
