//! One log line when the API stops answering, and one when it is back, however many requests fail
//! in between.
//!
//! Only a write ends an outage: a server without a quorum still answers reads from its caches. The
//! node's Lease is written every second.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Belongs to the process, like the log that it keeps quiet.
static IS_ONGOING: AtomicBool = AtomicBool::new(false);
static RECOVERIES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Warns about a failed request to the API, unless the line about an outage explains it.
macro_rules! warn_unless_outage {
    ($($arguments:tt)*) => {
        if $crate::client::outage::is_ongoing() {
            tracing::debug!($($arguments)*);
        } else {
            tracing::warn!($($arguments)*);
        }
    };
}
pub(crate) use warn_unless_outage;

pub(crate) fn is_ongoing() -> bool {
    IS_ONGOING.load(Ordering::Relaxed)
}

/// Changes whenever an outage ends.
pub(crate) fn recoveries() -> watch::Receiver<()> {
    RECOVERIES.subscribe()
}

/// Tells outages from the outcomes of requests. One that was sent before the last change says
/// nothing about the present.
#[derive(Debug, Default)]
pub(super) struct Outage {
    is_ongoing: bool,
    changed_at: Option<Instant>,
}

impl Outage {
    pub(super) fn failed(&mut self, server: &str, cause: &str, sent_at: Instant, now: Instant) {
        if self.change(true, sent_at, now).is_some() {
            tracing::warn!(server, cause, "cannot use the API server");
        }
    }

    pub(super) fn wrote(&mut self, server: &str, sent_at: Instant, now: Instant) {
        if let Some(length) = self.change(false, sent_at, now) {
            tracing::info!(
                server,
                "the API is back after {:.1} s",
                length.as_secs_f64()
            );
            RECOVERIES.send_replace(());
        }
    }

    /// How long the previous state lasted, if this is a change.
    fn change(&mut self, is_ongoing: bool, sent_at: Instant, now: Instant) -> Option<Duration> {
        if self.is_ongoing == is_ongoing
            || self
                .changed_at
                .is_some_and(|changed_at| sent_at < changed_at)
        {
            return None;
        }

        self.is_ongoing = is_ongoing;
        IS_ONGOING.store(is_ongoing, Ordering::Relaxed);
        Some(
            self.changed_at
                .replace(now)
                .map_or(Duration::ZERO, |before| now - before),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_has_one_beginning_and_one_end() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        // Whether it failed, when it was sent, when it ended, and for how long the state before had
        // lasted.
        for (has_failed, sent_s, ended_s, changed_after_s) in [
            (false, 0, 0, None),
            (true, 1, 2, Some(0)),
            (false, 1, 3, None),
            (true, 3, 3, None),
            (false, 8, 9, Some(7)),
            (true, 5, 15, None),
            (true, 19, 20, Some(11)),
        ] {
            let changed = outage.change(has_failed, at(sent_s), at(ended_s));
            assert_eq!(
                changed,
                changed_after_s.map(Duration::from_secs),
                "at {ended_s}"
            );
        }
    }
}
