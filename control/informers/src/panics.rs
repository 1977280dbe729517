//! Contains a panic to the object that has caused it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt as _;

/// Runs work on one object. `None` if it panics; the panic hook has printed where.
pub fn contained<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}

/// [`contained`] for a future.
pub async fn contained_async<T>(work: impl Future<Output = T>) -> Option<T> {
    AssertUnwindSafe(work).catch_unwind().await.ok()
}

/// Reason of the Events that report a contained panic.
pub const PANIC_REASON: &str = "InternalError";
