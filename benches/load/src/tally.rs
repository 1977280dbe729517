//! What the clients of a run share: its parameters, its window, and the tally of their operations.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tonic::Status;

use crate::clock::Clock;
use crate::measure::{histogram, micros};

/// Timers tick every millisecond, and the wait for a tick is rounded up to another.
pub(crate) const TIMER_SLACK: Duration = Duration::from_millis(2);
/// An open loop that is behind sends nothing later than this after the end of its window.
const OVERTIME_MAX: Duration = Duration::from_secs(1);

/// Parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub duration: Duration,
    pub warm_up: Duration,
    /// Operations per second of an open loop. `None` is a closed loop: each client waits for a
    /// response before its next request.
    pub rate: Option<u32>,
    pub clients: Option<u32>,
    pub value_bytes: usize,
    /// Number of keys of the load `fill`.
    pub keys: u32,
}

/// Start of a run, and the measured interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub begin: Instant,
    pub from: Instant,
    pub until: Instant,
}

impl Window {
    pub(crate) fn starting_now(plan: &Plan) -> Self {
        Self::starting_at(Instant::now(), plan)
    }

    pub(crate) fn starting_at(begin: Instant, plan: &Plan) -> Self {
        let from = begin + plan.warm_up;
        Self {
            begin,
            from,
            until: from + plan.duration,
        }
    }

    pub(crate) fn counts(&self, at: Instant) -> bool {
        at >= self.from && at < self.until
    }

    pub(crate) fn is_overtime_over(&self, now: Instant) -> bool {
        now >= self.until + OVERTIME_MAX
    }
}

/// Results within the window.
pub(crate) struct Tally {
    pub latency: Histogram<u64>,
    pub operations: u64,
    pub errors: u64,
    pub error: Option<String>,
    /// The longest time for which a client got only errors.
    pub gap: Duration,
    /// When the first of the latest operations that failed was due.
    failing_since: Option<Instant>,
    /// The time in which these operations ran.
    pub span: Option<(Instant, Instant)>,
    /// Operations of an open loop that fell due, but were given up at the end of its overtime.
    pub unsent: u64,
    /// When the last operation was sent. An open loop that is behind sends after its window.
    pub last_sent: Option<Instant>,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            latency: histogram(),
            operations: 0,
            errors: 0,
            error: None,
            gap: Duration::ZERO,
            failing_since: None,
            span: None,
            unsent: 0,
            last_sent: None,
        }
    }
}

impl Tally {
    pub(crate) fn over(span: (Instant, Instant)) -> Self {
        Self {
            span: Some(span),
            ..Self::default()
        }
    }

    pub(crate) fn note(&mut self, window: &Window, from: Instant, outcome: Result<(), Status>) {
        if window.counts(from) {
            self.count(from, outcome);
        }
    }

    /// Counts an operation that has just ended.
    pub(crate) fn count(&mut self, from: Instant, outcome: Result<(), Status>) {
        self.count_between(from, Instant::now(), outcome);
    }

    pub(crate) fn count_between(
        &mut self,
        from: Instant,
        until: Instant,
        outcome: Result<(), Status>,
    ) {
        let failing_since = match outcome {
            Ok(()) => {
                self.operations += 1;
                self.latency.saturating_record(micros(until - from));
                self.failing_since.take()
            }
            Err(status) => {
                self.errors += 1;
                self.error
                    .get_or_insert_with(|| status.message().to_owned());
                Some(*self.failing_since.get_or_insert(from))
            }
        };
        self.gap = self
            .gap
            .max(failing_since.map_or(Duration::ZERO, |since| until - since));
    }

    /// Counts an operation that is given up. It has waited until `now`, and the percentiles would
    /// flatter the server without that time.
    pub(crate) fn count_unsent(&mut self, due: Instant, now: Instant) {
        self.unsent += 1;
        self.latency.saturating_record(micros(now - due));
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.latency
            .add(&other.latency)
            .expect("all have the same bounds");
        self.operations += other.operations;
        self.add_failures(other);
    }

    pub(crate) fn add_failures(&mut self, other: &Self) {
        self.errors += other.errors;
        self.unsent += other.unsent;
        self.last_sent = self.last_sent.max(other.last_sent);
        self.gap = self.gap.max(other.gap);
        if self.error.is_none() {
            self.error.clone_from(&other.error);
        }
    }
}

/// One operation of a client.
pub(crate) trait Operate: Send + 'static {
    /// Learns the time from which the next operation is measured.
    fn expect(&mut self, _start: Instant) {}

    fn operate(&mut self) -> impl Future<Output = Result<(), Status>> + Send;
}

/// Schedules the operations of one client of an open loop.
pub(crate) struct Pace {
    next: Instant,
    every: Duration,
}

impl Pace {
    pub(crate) fn of(rate: u32, clients: u32, number: u32, begin: Instant) -> Self {
        let every = Duration::from_secs(1) * clients / rate;
        Self {
            next: begin + every * number / clients,
            every,
        }
    }

    /// Waits until the next operation is due, and returns the time from which to measure it: its
    /// due time, or up to [`TIMER_SLACK`] later if the client has waited for a timer.
    pub(crate) async fn due(&mut self, clock: &impl Clock) -> Instant {
        let due = self.next;
        self.next += self.every;
        if clock.now() > due {
            return due;
        }

        clock.sleep_until(due).await;
        clock.now().min(due + TIMER_SLACK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_lasts_from_the_first_failure_to_the_next_success() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);

        let mut tally = Tally::default();
        tally.count_between(at(0), at(1), Ok(()));
        tally.count_between(at(5), at(6), Err(Status::unavailable("down")));
        tally.count_between(at(7), at(8), Err(Status::unavailable("still down")));
        tally.count_between(at(9), at(10), Ok(()));

        assert_eq!(
            (tally.gap, tally.errors, tally.failing_since),
            (Duration::from_secs(5), 2, None)
        );
    }
}
