//! The controllers' clock: the wall clock is read once, and then advanced by the monotonic clock.
//!
//! Within one run of the controllers, time therefore never jumps: not for the silence of nodes, nor
//! for backoffs or scaling histories. When the wall clock is stepped, or the machine wakes from a
//! suspend, [`follow`] starts a new run with a new clock. That is as safe as a change of leader,
//! and no controller has to cope with jumps by itself.

#![allow(clippy::disallowed_methods)]

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limits;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    wall: Timestamp,
    started: Instant,
    simulated: Option<Simulated>,
}

#[derive(Clone, Copy, Debug)]
struct Simulated {
    now: fn() -> Timestamp,
    instant: fn(Timestamp) -> Instant,
}

impl Clock {
    /// A clock that ignores steps of the wall clock. [`follow`] handles them.
    pub fn start() -> Self {
        Self {
            wall: Timestamp::now(),
            started: Instant::now(),
            simulated: None,
        }
    }

    /// A clock for tests, whose two methods call these functions.
    #[doc(hidden)]
    pub fn simulated(now: fn() -> Timestamp, instant: fn(Timestamp) -> Instant) -> Self {
        Self {
            simulated: Some(Simulated { now, instant }),
            ..Self::start()
        }
    }

    pub fn now(&self) -> Timestamp {
        match self.simulated {
            Some(simulated) => (simulated.now)(),
            None => self.wall + self.started.elapsed(),
        }
    }

    /// Converts a timestamp to an instant; the past becomes now.
    pub fn instant(&self, at: Timestamp) -> Instant {
        if let Some(simulated) = self.simulated {
            return (simulated.instant)(at);
        }

        let ahead = Duration::try_from(at.duration_since(self.now())).unwrap_or(Duration::ZERO);
        // Timers have millisecond precision. One that fires early would find nothing due and be set
        // again.
        Instant::now() + ahead + Duration::from_millis(1)
    }

    /// Waits until this clock is too far from the wall clock, and returns how far.
    async fn outdated(&self, wall: fn() -> Timestamp) -> Duration {
        loop {
            tokio::time::sleep(limits::CLOCK_CHECK_PERIOD).await;
            // Read on both sides, because the thread may be suspended in between.
            let before = self.now();
            let wall = wall();
            let after = self.now();
            let error = wall
                .duration_since(wall.clamp(before, after))
                .unsigned_abs();
            if is_outdated(error, self.started.elapsed()) {
                return error;
            }
        }
    }
}

/// Each run gives nodes a new grace period. So small steps, which some virtual machines make all
/// the time, must not start one each.
fn is_outdated(error: Duration, age: Duration) -> bool {
    error > limits::CLOCK_STEP_MAX
        || (error > limits::CLOCK_ERROR_MAX && age > limits::CLOCK_ERROR_KEPT)
}

/// The machine's wall clock.
pub fn wall() -> Timestamp {
    Timestamp::now()
}

/// Calls `run` with a clock and a token that tells it to end, and again after each step of `wall`,
/// until `shutdown`.
pub async fn follow<F: Future<Output = ()>>(
    wall: fn() -> Timestamp,
    shutdown: &CancellationToken,
    mut run: impl FnMut(Clock, CancellationToken) -> F,
) {
    while !shutdown.is_cancelled() {
        let clock = Clock {
            wall: wall(),
            started: Instant::now(),
            simulated: None,
        };
        let stop = shutdown.child_token();

        let watch = async {
            if let Some(step) = stop.run_until_cancelled(clock.outdated(wall)).await {
                tracing::warn!(
                    step_s = step.as_secs(),
                    "the wall clock has jumped, restarting controllers and scheduler"
                );
                stop.cancel();
            }
        };
        tokio::join!(run(clock, stop.clone()), watch);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use k8s_openapi::jiff::SignedDuration;

    use super::*;

    #[tokio::test]
    async fn each_step_of_the_wall_clock_starts_a_run_at_the_new_time() {
        static HOURS: AtomicI64 = AtomicI64::new(0);
        let wall = || Timestamp::now() + SignedDuration::from_hours(HOURS.load(Ordering::Relaxed));
        let (shutdown, mut steps, mut seen) =
            (CancellationToken::new(), [8, -3].into_iter(), Vec::new());
        let run = |clock: Clock, stop: CancellationToken| {
            let hours = || {
                (clock.now().duration_since(Timestamp::now()).as_secs_f64() / 3600.0).round() as i64
            };
            seen.push(hours());
            match steps.next() {
                Some(step) => HOURS.store(step, Ordering::Relaxed),
                None => shutdown.cancel(),
            }
            assert_eq!(
                seen.last(),
                Some(&hours()),
                "within a run, time does not jump"
            );
            stop.cancelled_owned()
        };
        tokio::time::timeout(Duration::from_secs(60), follow(wall, &shutdown, run))
            .await
            .unwrap();

        assert_eq!(seen, [0, 8, -3]);
    }

    #[test]
    fn small_steps_are_followed_rarely() {
        for (error_s, age_s, expected) in [
            (0, 9999, false),
            (3, 30, false),
            (3, 9999, true),
            (60, 1, true),
        ] {
            assert_eq!(
                is_outdated(Duration::from_secs(error_s), Duration::from_secs(age_s)),
                expected,
                "{error_s}"
            );
        }
    }
}
