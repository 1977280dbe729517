//! Events that a watch has taken from the cache, and has not encoded yet.
//!
//! They are encoded a chunk at a time, as the client reads. Meanwhile they keep objects alive that
//! the cache may have replaced, so they expire like a list, and at the end of the watch.

use tokio::time::Instant;

use crate::apiserver::http::expiring::Expiring;
use crate::apiserver::watch_cache::{Hold, WatchEvent};
use crate::limits;

pub(super) struct Backlog(Expiring<Box<dyn Iterator<Item = WatchEvent> + Send>>);

impl Backlog {
    /// `None` without events.
    pub(super) fn new(
        events: impl ExactSizeIterator<Item = WatchEvent> + Send + 'static,
        hold: Hold,
        watch_ends: Instant,
    ) -> Option<Self> {
        if events.len() == 0 {
            return None;
        }

        let expiry = async move {
            let overdue = hold.overdue(limits::REQUEST_TIMEOUT_MAX);
            let _ = tokio::time::timeout_at(watch_ends, overdue).await;
        };
        Some(Self(Expiring::new(Box::new(events), expiry)))
    }

    /// Takes the events of the next chunk, which are none at the end. `None` if it has expired.
    pub(super) fn next_chunk(&self) -> Option<Vec<WatchEvent>> {
        self.0.with(take_chunk)
    }
}

/// Takes events until they fill a chunk. The last one may exceed its size.
pub(super) fn take_chunk(events: &mut impl Iterator<Item = WatchEvent>) -> Vec<WatchEvent> {
    let mut chunk = Vec::new();
    let mut size = 0;
    while size < limits::WATCH_CHUNK_SIZE
        && let Some(event) = events.next()
    {
        size += event.entry().json.len();
        chunk.push(event);
    }
    chunk
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)]

    use std::sync::Arc;

    use kontiki_eventually::wait_until;
    use serde_json::json;

    use super::*;
    use crate::apiserver::watch_cache::WatchCache;

    #[tokio::test]
    async fn a_backlog_yields_a_chunk_at_a_time_and_frees_the_rest_when_its_watch_ends() {
        let cache = WatchCache::detached("", "configmaps");
        let text = "x".repeat(limits::WATCH_CHUNK_SIZE / 2);
        for name in ["a", "b", "c", "d"] {
            cache.store(&json!({"metadata": {"name": name}, "data": {"text": text}}));
        }
        let last = Arc::downgrade(cache.all().last().unwrap());
        let events = cache.all().into_iter().map(WatchEvent::Added);
        let hold = cache.hold(cache.revision(), &[], 0);
        drop(cache);

        // Its timer cannot run before the test waits.
        let backlog = Backlog::new(events, hold, Instant::now()).unwrap();
        assert_eq!(backlog.next_chunk().unwrap().len(), 2);

        wait_until("the objects are freed", || last.strong_count() == 0).await;
        assert_eq!(backlog.next_chunk(), None);
    }
}
