//! Delays before restarts of crashing containers, image pulls and other retries.
//!
//! [`Backoff`] starts at 10 s, doubles up to 5 min and resets after 10 min without a new attempt.
//! [`Retry`] has shorter delays, for failures that are likely to be transient.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_rules::backoff;

use crate::limits::{BACKOFF_FIRST, BACKOFF_MAX, CLOCK_STEP_MAX, RETRY_FIRST, RETRY_MAX};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backoff {
    attempts: u32,
    updated: Option<Timestamp>,
}

impl Backoff {
    /// The end of a delay that began at `since`, if it is in the future.
    pub fn until(&self, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let until = after(since, self.delay());
        let was_clock_set_back = since.duration_since(now) > signed(CLOCK_STEP_MAX);
        (!self.is_expired(now) && !was_clock_set_back && until > now).then_some(until)
    }

    pub fn delay(&self) -> SignedDuration {
        let delays = backoff::Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
        self.attempts
            .checked_sub(1)
            .map_or(SignedDuration::ZERO, |doublings| {
                signed(delays.delay(doublings))
            })
    }

    /// Counts an attempt, which increases the next delay.
    pub fn step(&mut self, now: Timestamp) {
        self.attempts = if self.is_expired(now) {
            1
        } else {
            self.attempts.saturating_add(1)
        };
        self.updated = Some(now);
    }

    fn is_expired(&self, now: Timestamp) -> bool {
        self.updated
            .is_none_or(|updated| now.duration_since(updated) > signed(BACKOFF_MAX * 2))
    }
}

/// Delays between attempts at an operation that should succeed soon.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Retry {
    failures: u32,
    not_before: Option<Timestamp>,
}

impl Retry {
    pub fn failed(&mut self, now: Timestamp) {
        let delay = signed(backoff::Backoff::new(RETRY_FIRST, RETRY_MAX).delay(self.failures));
        self.failures += 1;
        self.not_before = Some(after(now, delay));
    }

    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// The time of the next attempt, if it is in the future.
    pub fn until(&self, now: Timestamp) -> Option<Timestamp> {
        // It is further away only after the clock was set back.
        let latest = after(now, signed(RETRY_MAX));
        self.not_before
            .filter(|until| now < *until && *until <= latest)
    }
}

/// `instant` plus `delay`, saturating.
pub(crate) fn after(instant: Timestamp, delay: SignedDuration) -> Timestamp {
    instant.checked_add(delay).unwrap_or(Timestamp::MAX)
}

fn signed(duration: std::time::Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_first_restart_is_immediate_and_delays_double_up_to_five_minutes() {
        let mut backoff = Backoff::default();
        let mut now = 0;
        let mut delays = Vec::new();
        for _ in 0..8 {
            let exit = at(now + 1);
            let go = backoff.until(exit, exit).unwrap_or(exit);
            delays.push(go.as_second() - exit.as_second());
            backoff.step(go);
            now = go.as_second();
        }
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn the_delay_resets_after_ten_minutes() {
        let mut backoff = Backoff::default();
        backoff.step(at(0));
        backoff.step(at(20));
        assert_eq!(backoff.until(at(620), at(620)), Some(at(640)));
        assert_eq!(backoff.until(at(621), at(621)), None);
        backoff.step(at(621));
        assert_eq!(backoff.delay().as_secs(), 10);
    }

    #[test]
    fn retry_delays_grow_and_reset() {
        let mut retry = Retry::default();
        assert_eq!(retry.until(at(0)), None);
        retry.failed(at(0));
        retry.failed(at(1));
        assert_eq!(retry.until(at(1)), Some(at(2)));
        retry.succeeded();
        assert_eq!(retry, Retry::default());
    }

    #[test]
    fn a_clock_that_is_set_back_ends_the_delays() {
        let mut backoff = Backoff::default();
        backoff.step(at(9000));
        assert_eq!(backoff.until(at(9000), at(0)), None);

        let mut retry = Retry::default();
        retry.failed(at(9000));
        assert_eq!(retry.until(at(0)), None);
    }
}
