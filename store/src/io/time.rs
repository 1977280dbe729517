//! Timers: tokio's, or the simulator's in a simulation.

use std::pin::Pin;
use std::time::Duration;

#[cfg(not(test))]
pub(crate) use tokio::time::{
    Instant, Sleep, Timeout, error::Elapsed, sleep, sleep_until, timeout, timeout_at,
};

#[cfg(test)]
pub(crate) use crate::simulation::time::{
    Elapsed, Instant, Sleep, Timeout, sleep, sleep_until, timeout, timeout_at,
};

/// Fires one period after it last did.
pub(crate) struct Ticks {
    period: Duration,
    next: Pin<Box<Sleep>>,
}

impl Ticks {
    pub(crate) fn new(period: Duration) -> Self {
        Self {
            period,
            next: Box::pin(sleep(period)),
        }
    }

    /// Cancel-safe.
    pub(crate) async fn tick(&mut self) {
        self.next.as_mut().await;
        self.next.set(sleep(self.period));
    }
}
