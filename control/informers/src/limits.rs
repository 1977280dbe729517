//! Limits of the caches, Events and the clock, and what happens when they are reached.

use std::time::Duration;

/// Deleted objects that each cache remembers, to ignore late responses and to avoid their names;
/// the oldest is forgotten.
pub(crate) const REMEMBERED_DELETIONS_MAX: usize = 1024;
/// Time for the watch to confirm an object that we wrote; then it is dropped from the cache.
pub(crate) const UNCONFIRMED_WRITE_KEPT: Duration = Duration::from_secs(30);
/// Deleted owners that the ownership graph remembers; the API is queried about older ones.
pub(crate) const REMEMBERED_OWNERS_MAX: usize = 4096;

/// Kubernetes events of one namespace waiting to be written; further ones are dropped rather than
/// delay the controllers.
pub(crate) const EVENT_QUEUE_MAX: usize = 1024;
/// The same in all namespaces together.
pub(crate) const EVENTS_WAITING_MAX: usize = 4096;
/// Namespaces in which an event is being written at once.
pub(crate) const EVENTS_AT_ONCE_MAX: usize = 8;
/// Distinct events remembered to count repetitions; the oldest is forgotten.
pub(crate) const EVENT_SERIES_MAX: usize = 4096;
/// After this time, a repetition creates a new event.
pub(crate) const EVENT_SERIES_AGE: Duration = Duration::from_secs(600);
/// Normal events of one component about one object: this many at once, and then one per period.
/// Others are dropped.
pub(crate) const EVENT_BURST_MAX: u32 = 25;
pub(crate) const EVENT_REFILL_PERIOD: Duration = Duration::from_secs(300);
/// The controllers' clock is compared with the wall clock this often.
pub(crate) const CLOCK_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// If they differ by more, the controllers restart at once.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(10);
/// If they differ by more, the controllers restart once they have run for `CLOCK_ERROR_KEPT`.
pub(crate) const CLOCK_ERROR_MAX: Duration = Duration::from_secs(1);
pub(crate) const CLOCK_ERROR_KEPT: Duration = Duration::from_secs(300);
/// Events are written after this, so that they do not compete with the start of the pod that they
/// are about.
pub(crate) const EVENT_DELAY: Duration = Duration::from_millis(30);

/// Characters that are kept of the error message of a webhook, or of a metrics adapter.
pub const FOREIGN_MESSAGE_LENGTH_MAX: usize = 512;
