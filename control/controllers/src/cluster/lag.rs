//! Measures how long a node's heartbeats take to pass the API server, the store and our watch.
//!
//! A renewal carries the time at which it was sent. The clocks differ by an unknown offset, so the
//! quickest renewal serves as zero.

use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::limits::{HEARTBEAT_LAG_MAX, HEARTBEAT_LAG_MEMORY};

/// By how much zero may move with each renewal, so that it follows a clock that drifts or is set
/// back a little.
const DRIFT: SignedDuration = SignedDuration::from_millis(20);

#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// Arrival minus departure, of the quickest renewal.
    zero: Option<SignedDuration>,
    peak: Option<Peak>,
}

/// The longest recent lag.
#[derive(Clone, Copy, Debug)]
struct Peak {
    lag: Duration,
    seen_at: Timestamp,
}

impl Lag {
    pub(super) fn record(&mut self, sent: Timestamp, now: Timestamp) {
        let transit = now.duration_since(sent);
        let zero = self.zero.map_or(transit, |zero| transit.min(zero + DRIFT));
        let lag = (transit - zero).unsigned_abs();
        if lag > HEARTBEAT_LAG_MAX {
            self.zero = Some(transit);
            return;
        }

        self.zero = Some(zero);
        if lag >= self.peak(now) {
            self.peak = Some(Peak { lag, seen_at: now });
        }
    }

    pub(super) fn peak(&self, now: Timestamp) -> Duration {
        self.peak
            .filter(|peak| now < peak.seen_at + HEARTBEAT_LAG_MEMORY)
            .map_or(Duration::ZERO, |peak| peak.lag)
    }
}
