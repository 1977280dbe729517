//! Tells `/readyz` whether the controllers and the scheduler of this server work.
//!
//! A server that does not lead runs none, and is ready. A new leader has
//! [`limits::CONTROLLERS_SILENCE_MAX`] to fill its caches, so an election does not show in its
//! readiness. The current time is an argument.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::limits;

/// When the controllers were started or last seen working. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Watchdog(Arc<Mutex<Option<Instant>>>);

impl Watchdog {
    pub fn feed(&self, now: Instant) {
        *self.0.lock() = Some(now);
    }

    /// The controllers have been stopped on purpose.
    pub fn stop(&self) {
        *self.0.lock() = None;
    }

    pub fn check(&self, now: Instant) -> Result<(), String> {
        let silence = self
            .0
            .lock()
            .map(|last| now.saturating_duration_since(last))
            .unwrap_or_default();
        if silence > limits::CONTROLLERS_SILENCE_MAX {
            return Err(format!(
                "controllers and scheduler have not worked for {} s",
                silence.as_secs()
            ));
        }
        Ok(())
    }
}

/// Records that the controllers work now.
#[allow(clippy::disallowed_methods)]
pub(crate) fn feed_now(watchdog: &Watchdog) {
    watchdog.feed(tokio::time::Instant::now().into_std());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_whose_controllers_stay_silent_is_unready() {
        let (watchdog, start) = (Watchdog::default(), Instant::now());
        let late = start + limits::CONTROLLERS_SILENCE_MAX * 2;
        assert_eq!(watchdog.check(late), Ok(()));
        watchdog.feed(start);
        assert_eq!(
            watchdog.check(start + limits::CONTROLLERS_SILENCE_MAX),
            Ok(())
        );
        assert!(watchdog.check(late).unwrap_err().contains("not worked"));
        watchdog.stop();
        assert_eq!(watchdog.check(late), Ok(()));
    }
}
