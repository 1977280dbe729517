//! Keeps the log entries that follow a snapshot for as long as it is being sent.
//!
//! openraft protects only the entries that it is sending. If it purged these too, the follower
//! would need the next snapshot as soon as it had installed one, and on a slow link it would never
//! catch up.

use std::sync::Arc;

use parking_lot::Mutex;

/// The last index of each snapshot in flight. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Retention(Arc<Mutex<Vec<u64>>>);

/// Retains the entries after one snapshot until it is dropped.
pub(super) struct Retained {
    retention: Retention,
    after: u64,
}

impl Retention {
    pub(super) fn retain_after(&self, after: u64) -> Retained {
        self.0.lock().push(after);
        Retained {
            retention: self.clone(),
            after,
        }
    }

    /// The last entry up to `wanted` that may be purged. A snapshot that needs the entry `excess`
    /// retains nothing, so that the log stays bounded.
    pub(super) fn purgeable(&self, wanted: u64, excess: Option<u64>) -> u64 {
        self.0
            .lock()
            .iter()
            .copied()
            .filter(|after| Some(*after) >= excess)
            .fold(wanted, u64::min)
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        let mut in_flight = self.retention.0.lock();
        let own = in_flight
            .iter()
            .position(|after| *after == self.after)
            .expect("a snapshot is listed until its guard is dropped");
        in_flight.swap_remove(own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_snapshot_in_flight_limits_a_purge() {
        let retention = Retention::default();
        let [first, same, newer] = [5, 5, 8].map(|after| retention.retain_after(after));
        assert_eq!(
            (retention.purgeable(3, None), retention.purgeable(10, None)),
            (3, 5)
        );
        assert_eq!(
            [5, 6, 9].map(|excess| retention.purgeable(10, Some(excess))),
            [5, 8, 10]
        );

        for (ended, purgeable) in [(first, 5), (same, 8), (newer, 10)] {
            drop(ended);
            assert_eq!(retention.purgeable(10, None), purgeable);
        }
    }
}
