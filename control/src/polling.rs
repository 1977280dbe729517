//! Lets the periodic checks of a server wake it up together.
//!
//! On an idle machine, a wakeup costs more than the check that it is for. So checks do not sleep
//! for their period, but until its next multiple on a clock that they share.

#![allow(clippy::disallowed_methods)]

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, and so for `period` at most.
///
/// # Panics
/// If `period` is zero.
pub async fn tick(period: Duration) {
    let origin = *ORIGIN;
    let now = Instant::now();
    sleep_until(now + until_multiple(now.duration_since(origin), period)).await;
}

fn until_multiple(elapsed: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos_u128(elapsed.as_nanos() % period.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_end_at_different_times_wake_together() {
        let wakes_at_ms = |now_ms, period_ms| {
            let now = Duration::from_millis(now_ms);
            (now + until_multiple(now, Duration::from_millis(period_ms))).as_millis()
        };

        assert_eq!(wakes_at_ms(4_003, 1_000), 5_000);
        assert_eq!(wakes_at_ms(4_501, 500), 5_000);
        assert_eq!(wakes_at_ms(17, 5_000), 5_000);
        assert_eq!(wakes_at_ms(5_000, 1_000), 6_000);
    }
}
