//! The controllers' work queue. It deduplicates keys, and never hands out a key that is still being
//! processed.
//!
//! Failed keys are retried with exponential backoff, and keys can be scheduled for later. The
//! current time is an argument.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::resource::Key;
use kontiki_rules::backoff::Backoff;

use super::limits;
use super::plan::Attempt;

#[derive(Debug, Default)]
struct Entry {
    queued: bool,
    running: bool,
    /// Added again while running, so it is queued again afterwards.
    dirty: bool,
    /// The earliest scheduled time.
    timer: Option<Timestamp>,
    attempt: Attempt,
}

/// Is told what becomes of the keys.
pub(crate) trait Observer<K> {
    fn queued(&mut self, _key: &K) {}
    fn done(&mut self, _key: &K, _has_failed: bool) {}
}

impl<K> Observer<K> for () {}

#[derive(Debug)]
pub(crate) struct WorkQueue<K, O = ()> {
    pub observer: O,
    ready: VecDeque<K>,
    entries: HashMap<K, Entry>,
    timers: BTreeSet<(Timestamp, K)>,
}

impl<K: Clone + Eq + Hash + Ord> Default for WorkQueue<K> {
    fn default() -> Self {
        Self::new(())
    }
}

impl<K: Clone + Eq + Hash + Ord, O: Observer<K>> WorkQueue<K, O> {
    pub(crate) fn new(observer: O) -> Self {
        Self {
            observer,
            ready: VecDeque::new(),
            entries: HashMap::new(),
            timers: BTreeSet::new(),
        }
    }

    /// Queues a key.
    pub(crate) fn add(&mut self, key: K) {
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.running {
            entry.dirty = true;
        } else if !entry.queued {
            entry.queued = true;
            self.observer.queued(&key);
            self.ready.push_back(key);
        }
    }

    /// Schedules a key, unless it is scheduled earlier.
    pub(crate) fn add_at(&mut self, key: K, at: Timestamp) {
        let entry = self.entries.entry(key.clone()).or_default();
        match entry.timer {
            Some(old) if old <= at => return,
            Some(old) => {
                self.timers.remove(&(old, key.clone()));
            }
            None => {}
        }
        entry.timer = Some(at);
        self.timers.insert((at, key));
    }

    /// The next key and its previous attempts. The caller must call [`Self::done`] afterwards.
    pub(crate) fn pop(&mut self, now: Timestamp) -> Option<(K, Attempt)> {
        while let Some((at, key)) = self.timers.first().cloned() {
            if at > now {
                break;
            }
            self.timers.pop_first();
            self.entries.entry(key.clone()).or_default().timer = None;
            self.add(key);
        }

        let key = self.ready.pop_front()?;
        let entry = self
            .entries
            .get_mut(&key)
            .expect("every queued key has an entry");
        entry.queued = false;
        entry.running = true;
        Some((key, entry.attempt.clone()))
    }

    /// Marks a key as processed, and schedules a retry after a failure.
    pub(crate) fn done(&mut self, key: K, failure: Option<Failure>, now: Timestamp) {
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        entry.running = false;
        self.observer.done(&key, failure.is_some());
        let dirty = std::mem::take(&mut entry.dirty);

        match failure {
            None => entry.attempt = Attempt::default(),
            Some(failure) => {
                let delay = backoff(entry.attempt.failures, &failure);
                entry.attempt.failures += 1;
                entry.attempt.last = Some(failure);
                self.add_at(key.clone(), now + delay);
            }
        }

        // A key that changed while it was processed does not wait for the backoff.
        if dirty {
            self.add(key.clone());
        }
        let entry = &self.entries[&key];
        if !entry.queued && entry.timer.is_none() {
            self.entries.remove(&key);
        }
    }

    /// When the next scheduled key is due.
    pub(crate) fn next_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }
}

/// A stale cache catches up within one watch event, whereas a rejected request needs a change
/// first.
fn backoff(failures: u32, failure: &Failure) -> Duration {
    let first = match failure {
        Failure::NotAllowed(_) | Failure::Rejected { .. } => limits::RETRY_REJECTED_FIRST,
        Failure::NoResponse(_) => limits::RETRY_NO_RESPONSE_FIRST,
        Failure::Conflict(_)
        | Failure::NotFound(_)
        | Failure::AlreadyExists(_)
        | Failure::StillExists(_) => limits::RETRY_STALE_FIRST,
    };
    Backoff::new(first, limits::RETRY_MAX).delay(failures)
}

/// Index of the controller, and a key of it.
pub(crate) type WorkKey = (usize, Key);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_millisecond(ms).unwrap()
    }

    fn stale() -> Option<Failure> {
        Some(Failure::Conflict("x".into()))
    }

    #[test]
    fn a_key_is_queued_once() {
        let mut queue = WorkQueue::default();
        queue.add("a");
        queue.add("b");
        queue.add("a");
        assert_eq!(queue.pop(at(0)).unwrap().0, "a");
        assert_eq!(queue.pop(at(0)).unwrap().0, "b");
        assert!(queue.pop(at(0)).is_none());
    }

    #[test]
    fn a_key_is_not_processed_twice_at_once() {
        let mut queue = WorkQueue::default();
        queue.add("a");
        queue.pop(at(0)).unwrap();
        queue.add("a");
        assert!(queue.pop(at(0)).is_none());
        queue.done("a", None, at(0));
        assert_eq!(queue.pop(at(0)).unwrap().0, "a");
    }

    #[test]
    fn the_backoff_doubles_and_is_reset_by_a_success() {
        let mut queue = WorkQueue::default();
        queue.add("a");
        let mut now = at(0);
        let mut delays = Vec::new();
        for failures in 0..4 {
            let (key, attempt) = queue.pop(now).unwrap();
            assert_eq!(attempt.failures, failures);
            queue.done(key, stale(), now);
            let next = queue.next_timer().unwrap();
            delays.push(next.as_millisecond() - now.as_millisecond());
            assert!(queue.pop(next - Duration::from_millis(1)).is_none());
            now = next;
        }
        let first = i64::try_from(limits::RETRY_STALE_FIRST.as_millis()).unwrap();
        assert_eq!(delays, [first, 2 * first, 4 * first, 8 * first]);

        let (key, _) = queue.pop(now).unwrap();
        queue.done(key, None, now);
        queue.add("a");
        assert_eq!(queue.pop(now).unwrap().1, Attempt::default());
    }

    #[test]
    fn a_change_does_not_wait_for_the_backoff() {
        let mut queue = WorkQueue::default();
        queue.add("a");
        queue.pop(at(0)).unwrap();
        queue.done("a", stale(), at(0));
        queue.add("a");
        assert_eq!(queue.pop(at(0)).unwrap().1.failures, 1);
    }

    #[test]
    fn only_the_earliest_timer_counts() {
        let mut queue = WorkQueue::default();
        queue.add_at("a", at(50));
        queue.add_at("a", at(20));
        queue.add_at("a", at(90));
        assert_eq!(queue.next_timer(), Some(at(20)));
        assert!(queue.pop(at(19)).is_none());
        assert_eq!(queue.pop(at(20)).unwrap().0, "a");
        queue.done("a", None, at(20));
        assert!(queue.next_timer().is_none() && queue.entries.is_empty());
    }
}
