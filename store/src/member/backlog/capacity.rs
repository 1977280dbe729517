//! Estimates what the path to a commit carries, from the latencies of writes under load.
//!
//! Nothing is known of an idle path. The window then starts small, and doubles with each round of
//! commits, as TCP's does.

use std::time::Duration;

use crate::io::time::Instant;
use crate::limits::{PACE_LIFETIME, WRITE_WINDOW_LIFETIME_MIN, WRITE_WINDOW_MAX, WRITE_WINDOW_MIN};

/// The latency of fewer bytes says nothing about the bandwidth.
const LOAD_MIN: usize = WRITE_WINDOW_MIN / 2;

pub(super) struct Capacity {
    window: usize,
    window_expires: Instant,

    /// When the present load began, and when it was last seen.
    loaded_since: Instant,
    loaded_until: Instant,
    /// The best bytes per second of the current period and of the one before. The best, because one
    /// stall is no reason to refuse writes.
    rates: [f64; 2],
    period_began: Instant,
    /// Whether the path has limited the latest rate, rather than the clients.
    is_limiting: bool,
}

impl Capacity {
    pub(super) fn unknown(now: Instant) -> Self {
        Self {
            window: WRITE_WINDOW_MIN,
            window_expires: now,
            loaded_since: now,
            loaded_until: now,
            rates: [0.0; 2],
            period_began: now,
            is_limiting: false,
        }
    }

    /// The bytes that may be in flight.
    pub(super) fn window(&self, now: Instant) -> usize {
        if now < self.window_expires {
            self.window
        } else {
            WRITE_WINDOW_MIN
        }
    }

    /// Bytes per second, while the path is known to carry no more.
    pub(super) fn pace(&self) -> Option<f64> {
        self.is_limiting.then(|| self.rates[0].max(self.rates[1]))
    }

    /// Notes the bytes that have been in flight until now.
    pub(super) fn note_load(&mut self, in_flight: usize, now: Instant) {
        if in_flight >= LOAD_MIN {
            self.loaded_until = now;
        } else if now >= self.loaded_until + PACE_LIFETIME {
            self.is_limiting = false;
            self.loaded_since = now;
        }
    }

    /// Notes that `load` bytes were committed within `latency`.
    pub(super) fn measure(
        &mut self,
        load: usize,
        latency: Duration,
        target: Duration,
        now: Instant,
    ) {
        if load < LOAD_MIN {
            return;
        }

        // At most twice as much: a link's short burst passes faster than a long one would.
        let growth = target.div_duration_f64(latency).min(2.0);
        let window = ((load as f64 * growth) as usize).clamp(WRITE_WINDOW_MIN, WRITE_WINDOW_MAX);
        if window >= self.window(now) || latency > target {
            self.window = window;
            self.window_expires = now + WRITE_WINDOW_LIFETIME_MIN.max(2 * latency);
        }

        let age = now.saturating_duration_since(self.period_began);
        if age >= target {
            let previous = if age < 2 * target { self.rates[0] } else { 0.0 };
            self.rates = [0.0, previous];
            self.period_began = now;
        }
        self.rates[0] = self.rates[0].max(load as f64 / latency.as_secs_f64());

        // A quick commit of a small load shows only that the path carries at least that much.
        let is_full = latency >= target / 4 || load >= WRITE_WINDOW_MAX / 2;
        self.is_limiting = is_full && now >= self.loaded_since + target;
    }
}
