//! Limits of the caches, Events and the clock, and what happens when they are reached.

use std::time::Duration;

/// Deleted objects that each cache remembers, to ignore late responses and to avoid their names;
/// the oldest is forgotten.
pub(crate) const REMEMBERED_DELETIONS_MAX: usize = 1024;
/// Time for the watch to confirm an object that we wrote; then it is dropped from the cache.
pub(crate) const UNCONFIRMED_WRITE_KEPT: Duration = Duration::from_secs(30);
/// Deleted owners that the ownership graph remembers; the API is queried about older ones.
pub(crate) const REMEMBERED_OWNERS_MAX: usize = 4096;

/// The controllers' clock is compared with the wall clock this often.
pub(crate) const CLOCK_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// If they differ by more, the controllers restart at once.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(10);
/// If they differ by more, the controllers restart once they have run for `CLOCK_ERROR_KEPT`.
pub(crate) const CLOCK_ERROR_MAX: Duration = Duration::from_secs(1);
pub(crate) const CLOCK_ERROR_KEPT: Duration = Duration::from_secs(300);

/// Characters that are kept of the error message of a webhook, or of a metrics adapter.
pub const FOREIGN_MESSAGE_LENGTH_MAX: usize = 512;
