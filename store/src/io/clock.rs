//! The store's clock: monotonic, with an arbitrary start.
//!
//! It serves leases, measurements and liveness checks. The time of day is used only for new member
//! ids, signed tokens and the time of the last compaction.

use std::time::Duration;

use super::time::Instant;

/// A monotonic clock.
pub trait Clock: Send + Sync + 'static {
    /// Time since a fixed start.
    fn now(&self) -> Duration;
}

/// Seconds since 1970, or 0 if the machine's clock is set to an earlier time.
pub fn unix_seconds() -> u64 {
    #[cfg(test)]
    if crate::simulation::is_running() {
        return crate::simulation::time::unix_seconds();
    }
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// The machine's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self {
            start: Instant::now(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Measures durations for metrics and logs, never for decisions.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    /// The time since the previous lap, or since the start.
    pub fn lap(&mut self) -> Duration {
        let now = Instant::now();
        now.duration_since(std::mem::replace(&mut self.0, now))
    }
}

/// Throttles long-running work on its own thread to a fraction of a CPU.
#[derive(Debug)]
pub struct Breaks {
    factor: u32,
    since: Instant,
}

impl Breaks {
    /// Each pause lasts `factor` times as long as the work before it.
    pub fn new(factor: u32) -> Self {
        Self {
            factor,
            since: Instant::now(),
        }
    }

    /// Pauses; blocks the thread.
    pub fn rest(&mut self) {
        std::thread::sleep(self.since.elapsed() * self.factor);
        self.since = Instant::now();
    }
}
