//! Exponential back-off without jitter: delays that double up to a limit.
//!
//! A retry loop takes its delays from [`Backoff::next_delay`]. A state machine that counts failures
//! itself asks [`Backoff::delay`].

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    doublings: u32,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            doublings: 0,
        }
    }

    /// The first delay, doubled this many times, up to the limit.
    pub fn delay(&self, doublings: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(doublings))
            .min(self.max)
    }

    /// The delay before the next attempt. Each call doubles it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.doublings);
        self.doublings = self.doublings.saturating_add(1);
        delay
    }

    /// Returns to the first delay.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        assert_eq!(
            [(); 6].map(|()| backoff.next_delay().as_secs()),
            [1, 2, 4, 8, 10, 10]
        );
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }

    #[test]
    fn long_series_do_not_overflow() {
        let backoff = Backoff::new(Duration::from_micros(200), Duration::from_secs(60));
        assert_eq!(
            [31, 32, 64, u32::MAX].map(|doublings| backoff.delay(doublings).as_secs()),
            [60; 4]
        );
    }
}
