//! The clock and the timers of a port: tokio's, unless a test has paused them.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

use std::time::Duration;

use tokio::time::Instant;

#[cfg(test)]
pub(crate) mod paused;

/// The time since a port was opened.
#[derive(Clone, Copy)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now_ms(self) -> u64 {
        u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn elapsed(self) -> Duration {
        #[cfg(test)]
        if let Some(now) = paused::now() {
            return now;
        }
        self.0.elapsed()
    }
}

/// Sleeps on the clock that [`Clock`] reads.
pub(crate) async fn sleep(length: Duration) {
    #[cfg(test)]
    if paused::now().is_some() {
        return paused::sleep(length).await;
    }
    tokio::time::sleep(length).await;
}
