//! The limits of a copy, and what happens at each.

use std::time::Duration;

/// A page of a list has this many objects. Further objects take another request.
pub(crate) const PAGE_SIZE: u32 = 250;

/// This many requests to one cluster are under way at once. The others wait.
pub(crate) const REQUESTS_AT_ONCE: usize = 8;

/// A request fails after this time, which exceeds the 30 seconds that a webhook may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A write that meets a conflict or a busy server is tried this often. Then its object has failed.
pub(crate) const ATTEMPTS_MAX: u32 = 8;

/// The pause before the second try. It grows by as much with each further try.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A definition that is not established after this has failed, and so has a StatefulSet that
/// lacks pods of its old template. The next run goes on with both.
pub(crate) const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Within a stage, a line of progress follows this many writes.
pub(crate) const PROGRESS_INTERVAL: usize = 1000;
