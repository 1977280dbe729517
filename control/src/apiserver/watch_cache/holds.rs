//! Keeps the window open for the watch that follows a large list.
//!
//! Under load the window covers a few seconds. A client that needs longer for its list would get
//! 410 from its watch, and would list for ever. A hold therefore lets the window grow to the size
//! of the list: beyond that, listing again is cheaper than replaying the changes.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Entry, WatchCache};
use crate::limits;

/// The revision of objects that a client is being sent. If they are a large list, it holds the
/// later changes, until [`limits::WINDOW_HOLD_GRACE`] after it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    cache: Arc<WatchCache>,
    revision: i64,
    /// Whether the list is larger than the window may always be.
    is_large: bool,
}

/// By the revisions of their lists.
#[derive(Default)]
pub(super) struct Holds(BTreeMap<i64, Held>);

struct Held {
    window_bytes_max: usize,
    /// The number of [`Hold`]s.
    readers: usize,
    used_at: Instant,
}

impl WatchCache {
    /// For a list at `revision` that starts with `items`, and has `remaining` more in later pages.
    pub(crate) fn hold(
        self: &Arc<Self>,
        revision: i64,
        items: &[Arc<Entry>],
        remaining: usize,
    ) -> Hold {
        let page: usize = items.iter().map(|entry| entry.json.len()).sum();
        // A client can choose a page of large objects, so the average is that of the whole cache.
        let size = match remaining {
            0 => page,
            _ => page + remaining * self.state.read().average_size(),
        };

        let is_large = size > limits::WATCH_WINDOW_BYTES_MAX;
        if is_large {
            self.state.write().holds.add(revision, size, Instant::now());
        }
        Hold {
            cache: self.clone(),
            revision,
            is_large,
        }
    }

    /// For a later page of a list.
    pub(crate) fn renew_hold(&self, revision: i64) {
        if let Some(held) = self.state.write().holds.0.get_mut(&revision) {
            held.used_at = Instant::now();
        }
    }
}

impl Hold {
    /// Completes when `timeout` is over, and the window has moved past the revision.
    ///
    /// A response keeps objects alive that the cache has replaced. While the window covers the
    /// revision, it has those objects too, so a slow client costs nothing.
    pub(crate) async fn overdue(&self, timeout: Duration) {
        tokio::time::sleep(timeout).await;
        while !self.is_broken() {
            tokio::time::sleep(limits::OVERDUE_LIST_CHECK_INTERVAL).await;
        }
    }

    /// Whether a watch could no longer start at the revision.
    fn is_broken(&self) -> bool {
        self.revision < self.cache.state.read().complete_after
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.is_large
            && let Some(held) = self.cache.state.write().holds.0.get_mut(&self.revision)
        {
            // After a restore, a later list may have the same revision.
            held.readers = held.readers.saturating_sub(1);
            held.used_at = Instant::now();
        }
    }
}

impl Holds {
    fn add(&mut self, revision: i64, size: usize, now: Instant) {
        self.0.retain(|_, held| held.is_active(now));

        let held = self.0.entry(revision).or_insert(Held {
            window_bytes_max: 0,
            readers: 0,
            used_at: now,
        });
        held.window_bytes_max = held.window_bytes_max.max(size);
        held.readers += 1;
    }

    /// Whether the oldest change of a window must stay. Forgets the holds that lose it.
    pub(super) fn keep(&mut self, oldest: i64, window_bytes: usize, now: Instant) -> bool {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() < oldest) {
            let held = first.get();
            if held.is_active(now) && window_bytes <= held.window_bytes_max {
                return true;
            }
            first.remove();
        }
        false
    }
}

impl Held {
    fn is_active(&self, now: Instant) -> bool {
        self.readers > 0 || now - self.used_at <= limits::WINDOW_HOLD_GRACE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_keeps_later_changes_up_to_the_size_of_its_list() {
        let now = Instant::now();
        let mut holds = Holds::default();
        holds.add(10, 100, now);
        holds.add(20, 300, now);

        assert!(!holds.keep(10, 50, now), "the list has this change");
        assert!(holds.keep(11, 100, now));
        assert!(!holds.keep(11, 101, now));
        assert!(!holds.keep(12, 50, now), "the first hold has lost a change");
        assert!(holds.keep(21, 300, now));
    }

    #[test]
    fn a_hold_without_readers_expires() {
        let start = Instant::now();
        let late = start + limits::WINDOW_HOLD_GRACE + Duration::from_secs(1);
        let mut holds = Holds::default();
        holds.add(10, 100, start);
        assert!(holds.keep(11, 50, late));

        holds.0.get_mut(&10).unwrap().readers = 0;
        assert!(holds.keep(11, 50, start + limits::WINDOW_HOLD_GRACE));
        assert!(!holds.keep(11, 50, late));
    }
}
