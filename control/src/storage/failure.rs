//! Store failures, and their mapping to API errors.

use kontiki_schema::status::ApiError;

/// etcd's clients tell its errors apart by their whole text.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// A failure of the store. Lost races are not failures: see [`super::Written`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFailure {
    /// No quorum, no connection, or a timeout. Worth a retry.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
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

impl From<tonic::Status> for StoreFailure {
    fn from(status: tonic::Status) -> Self {
        use tonic::Code;
        let message = status.message();
        match status.code() {
            Code::OutOfRange if message.contains("compacted") => Self::Compacted,
            Code::OutOfRange if message.contains("future") => Self::Future,
            Code::InvalidArgument if message.contains("too large") => {
                Self::TooLarge(message.to_owned())
            }
            // etcd has the same code for too many requests, and gRPC for a large message.
            Code::ResourceExhausted if message == NO_SPACE => Self::NoSpace,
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
