//! The limits of a copy, and what happens at each.

use std::time::Duration;

/// Objects in one page of a list. More take another request.
pub(crate) const PAGE_SIZE: u32 = 250;

/// Requests under way to one cluster. Others wait.
pub(crate) const REQUESTS_AT_ONCE: usize = 8;

/// After this, a request has failed. It exceeds the 30 seconds that a webhook may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Tries of a write that meets a conflict or a busy server. Then its object has failed.
pub(crate) const ATTEMPTS_MAX: u32 = 8;

/// The pause before the second try. It grows by as much with each further one.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A definition that is not established after this has failed.
pub(crate) const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes between two lines of progress within a stage.
pub(crate) const PROGRESS_INTERVAL: usize = 1000;
