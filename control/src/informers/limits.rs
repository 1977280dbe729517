//! Limits of the caches, and what happens when they are reached.

use std::time::Duration;

/// Deleted objects that each cache remembers, to ignore late responses and to avoid their names;
/// the oldest is forgotten.
pub(crate) const REMEMBERED_DELETIONS_MAX: usize = 1024;
/// Time for the watch to confirm an object that we wrote; then it is dropped from the cache.
pub(crate) const UNCONFIRMED_WRITE_KEPT: Duration = Duration::from_secs(30);
/// Deleted owners that the ownership graph remembers; the API is queried about older ones.
pub(crate) const REMEMBERED_OWNERS_MAX: usize = 4096;
