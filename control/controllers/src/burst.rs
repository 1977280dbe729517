//! Coalesces the writes that follow from a burst of changes of pods.
//!
//! Each pod that starts changes the status of its ReplicaSet and Deployment, its Endpoints and its
//! EndpointSlice. In a burst, those writes would take more of the API server than the pods do. So a
//! burst is divided into rounds, and a key that has written in this round is held until the next.
//!
//! A fixed delay would slow every rollout, whose next step waits for a status. Here nothing is held
//! outside a burst, the first write of a key is never held, and everything is released as soon as
//! the pods pause.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;

use super::limits::{BURST_CHANGES_MIN, BURST_PAUSE, BURST_ROUND};

#[derive(Debug)]
pub(super) struct Burst<K> {
    /// Changes of pods since the last pause.
    changes: usize,
    /// When the pods will have paused, if none changes before.
    pause_at: Timestamp,
    /// `None` outside a round.
    round_ends: Option<Timestamp>,
    written: BTreeSet<K>,
    held: BTreeSet<K>,
}

impl<K> Default for Burst<K> {
    fn default() -> Self {
        Self {
            changes: 0,
            pause_at: Timestamp::MIN,
            round_ends: None,
            written: BTreeSet::new(),
            held: BTreeSet::new(),
        }
    }
}

impl<K: Clone + Ord> Burst<K> {
    pub(super) fn pod_changed(&mut self, now: Timestamp) {
        self.changes = if now < self.pause_at {
            self.changes + 1
        } else {
            1
        };
        self.pause_at = now + BURST_PAUSE;
        if self.changes >= BURST_CHANGES_MIN {
            self.round_ends.get_or_insert(now + BURST_ROUND);
        }
    }

    /// Notes that a plan of the key has begun.
    pub(super) fn wrote(&mut self, key: &K) {
        if self.round_ends.is_some() {
            self.written.insert(key.clone());
        }
    }

    /// Returns the key if it may be queued now. Otherwise [`Self::release`] does later.
    pub(super) fn admit(&mut self, key: K) -> Option<K> {
        if !self.written.contains(&key) {
            return Some(key);
        }
        self.held.insert(key);
        None
    }

    /// When to call [`Self::release`].
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.round_ends.map(|end| end.min(self.pause_at))
    }

    /// The held keys, if the round is over.
    pub(super) fn release(&mut self, now: Timestamp) -> BTreeSet<K> {
        if self.due().is_none_or(|due| due > now) {
            return BTreeSet::new();
        }

        self.written.clear();
        // The next round begins at once, so that the writes of the released keys count in it.
        self.round_ends = (now < self.pause_at).then(|| now + BURST_ROUND);
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::fixture::now;

    /// The times, in milliseconds, at which a key writes if its pods change at these times.
    fn writes(changes_ms: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (changes_ms, mut burst, mut writes) = (
            BTreeSet::from_iter(changes_ms),
            Burst::default(),
            Vec::new(),
        );
        for ms in 0..2000 {
            let now = now() + Duration::from_millis(ms);
            let mut is_queued = !burst.release(now).is_empty();
            if changes_ms.contains(&ms) {
                burst.pod_changed(now);
                is_queued |= burst.admit("key").is_some();
            }
            if is_queued {
                burst.wrote(&"key");
                writes.push(ms);
            }
        }
        writes
    }

    #[test]
    fn a_few_changes_and_slow_ones_are_written_at_once() {
        assert_eq!(writes(0..10), Vec::from_iter(0..10));
        assert_eq!(
            writes((0..2000).step_by(25)),
            Vec::from_iter((0..2000).step_by(25))
        );
    }

    #[test]
    fn a_burst_is_written_once_a_round_and_when_it_pauses() {
        assert_eq!(
            writes((0..=1200).chain([1300]))[BURST_CHANGES_MIN..],
            [531, 1031, 1220, 1300]
        );
    }

    #[test]
    fn the_first_write_of_a_key_does_not_wait_for_the_burst_of_others() {
        let mut burst = Burst::default();
        (0..BURST_CHANGES_MIN).for_each(|_| burst.pod_changed(now()));
        burst.wrote(&"busy");
        assert_eq!(
            [burst.admit("busy"), burst.admit("calm")],
            [None, Some("calm")]
        );
    }
}
