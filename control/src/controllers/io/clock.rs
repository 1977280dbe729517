//! A wall clock that never goes back: it is read once, and then advanced by the monotonic clock.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    wall: Timestamp,
    started: Instant,
}

impl Clock {
    #[must_use]
    pub(crate) fn start() -> Self {
        Self { wall: Timestamp::now(), started: Instant::now() }
    }

    #[must_use]
    pub(crate) fn now(&self) -> Timestamp {
        self.wall + self.started.elapsed()
    }

    /// Converts a timestamp to an instant; the past becomes now.
    #[must_use]
    pub(crate) fn instant(&self, at: Timestamp) -> Instant {
        let ahead = Duration::try_from(at.duration_since(self.now())).unwrap_or(Duration::ZERO);
        // Timers have millisecond precision. One that fires early would find nothing due and be set again.
        Instant::now() + ahead + Duration::from_millis(1)
    }
}
