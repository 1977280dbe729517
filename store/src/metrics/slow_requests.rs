//! Limits the warnings about slow requests. Without a quorum every request is slow, and the log
//! would hold nothing else.

use std::time::Duration;

use crate::limits::SLOW_REQUEST_WARNING_INTERVAL;

#[derive(Debug, Default)]
pub(super) struct SlowRequests {
    quiet_until: Duration,
    skipped: u64,
}

impl SlowRequests {
    /// If this request is to be logged, the number of those since the last line that were not.
    pub(super) fn admit(&mut self, uptime: Duration) -> Option<u64> {
        if uptime < self.quiet_until {
            self.skipped += 1;
            return None;
        }
        self.quiet_until = uptime + SLOW_REQUEST_WARNING_INTERVAL;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_per_interval_counts_the_others() {
        let mut slow = SlowRequests::default();
        let logged =
            [0, 0, 0, 1, 3].map(|intervals| slow.admit(SLOW_REQUEST_WARNING_INTERVAL * intervals));
        assert_eq!(logged, [Some(0), None, None, Some(2), Some(0)]);
    }
}
