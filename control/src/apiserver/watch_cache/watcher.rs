//! A watcher: a cursor into a cache's window.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_schema::status::ApiError;

use super::subscribers::{Cursor, Topic};
use super::{Change, Entry, Filter, State, WatchCache};

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchEvent {
    Added(Arc<Entry>),
    Modified(Arc<Entry>),
    /// The last matching state, and the revision at which the object was deleted or stopped
    /// matching.
    Deleted(Arc<Entry>, i64),
}

impl WatchEvent {
    pub(crate) fn entry(&self) -> &Arc<Entry> {
        let (Self::Added(entry) | Self::Modified(entry) | Self::Deleted(entry, _)) = self;
        entry
    }
}

/// Reads the changes of a cache at its own pace.
pub(crate) struct Watcher {
    cache: Arc<WatchCache>,
    namespace: Option<String>,
    labels: LabelSelector,
    fields: FieldSelector,
    epoch: u64,
    topic: (Topic, Box<str>),
    cursor: Arc<Cursor>,
    /// The client has seen all changes up to this revision.
    start: i64,
    /// All changes up to this revision have been processed.
    revision: i64,
    ends_at_stall: bool,
}

impl Watcher {
    /// Starts at the current state, which it returns.
    pub(crate) fn from_now(
        cache: Arc<WatchCache>,
        namespace: Option<String>,
        labels: LabelSelector,
        fields: FieldSelector,
    ) -> (Self, Vec<Arc<Entry>>) {
        // The lock makes objects and cursor consistent, because changes take it exclusively.
        let state = cache.state.read();
        let filter = Filter {
            namespace: namespace.as_deref(),
            labels: &labels,
            fields: &fields,
        };
        let items = cache.select(&state, &filter, "", 0).items;
        let watcher = Self::subscribe(&cache, &state, &filter, cache.revision(), None);
        (watcher, items)
    }

    /// Starts after `revision`.
    ///
    /// # Errors
    /// 410 if the window no longer covers it.
    pub(crate) fn after(
        cache: Arc<WatchCache>,
        namespace: Option<String>,
        labels: LabelSelector,
        fields: FieldSelector,
        revision: i64,
    ) -> Result<Self, ApiError> {
        let state = cache.state.read();
        if revision < state.complete_after {
            return Err(too_old(revision, state.complete_after));
        }

        let skip = state
            .window
            .partition_point(|(_, change)| change.revision <= revision);
        let unread = (skip < state.window.len()).then_some(state.first_position + skip as u64);
        let filter = Filter {
            namespace: namespace.as_deref(),
            labels: &labels,
            fields: &fields,
        };
        Ok(Self::subscribe(&cache, &state, &filter, revision, unread))
    }

    fn subscribe(
        cache: &Arc<WatchCache>,
        state: &State,
        filter: &Filter<'_>,
        start: i64,
        unread: Option<u64>,
    ) -> Self {
        let topic = Topic::of(filter, cache.kind.namespaced);
        let cursor = Arc::new(Cursor::new(unread));
        cache.subscribers.lock().add(&topic, &cursor);

        Self {
            cache: cache.clone(),
            namespace: filter.namespace.map(str::to_owned),
            labels: filter.labels.clone(),
            fields: filter.fields.clone(),
            epoch: state.epoch,
            topic,
            cursor,
            start,
            revision: start,
            ends_at_stall: false,
        }
    }

    /// Makes it end when the cache [stalls](super::stall).
    pub(crate) fn end_at_stall(&mut self) {
        self.ends_at_stall = true;
    }

    /// The revision after which its changes begin.
    pub(crate) fn start(&self) -> i64 {
        self.start
    }

    /// The revision up to which all changes have been delivered, as used in bookmarks.
    pub(crate) fn revision(&self) -> i64 {
        let state = self.cache.state.read();
        let is_current = state.epoch == self.epoch && self.cursor.unread().is_none();
        if is_current {
            self.revision.max(self.cache.revision())
        } else {
            self.revision
        }
    }

    /// Waits for matching changes.
    ///
    /// # Errors
    /// 410 if this watcher is too slow for the window, 503 if the cache has stopped or stalls.
    pub(crate) async fn next(&mut self) -> Result<Vec<WatchEvent>, ApiError> {
        loop {
            // Read first, so that the last changes before the end are still taken.
            let has_ended = self.cache.has_ended.load(Ordering::SeqCst);
            let events = self.take()?;
            if !events.is_empty() {
                return Ok(events);
            }
            if has_ended && self.cursor.unread().is_none() {
                return Err(ApiError::unavailable("the watch cache has stopped", 1));
            }
            if self.cursor.unread().is_none() {
                if self.ends_at_stall {
                    self.cache.check_following()?;
                }
                self.cursor.wake.notified().await;
            }
        }
    }

    fn take(&mut self) -> Result<Vec<WatchEvent>, ApiError> {
        let state = self.cache.state.read();
        let end = state.first_position + state.window.len() as u64;
        let mut position = self.cursor.unread().unwrap_or(end);
        if state.epoch != self.epoch || position < state.first_position {
            return Err(too_old(self.revision, state.complete_after));
        }

        let skip =
            usize::try_from(position - state.first_position).expect("the window fits in memory");
        let filter = Filter {
            namespace: self.namespace.as_deref(),
            labels: &self.labels,
            fields: &self.fields,
        };

        let mut events = Vec::new();
        for (_, change) in state.window.range(skip..).take(CHANGES_PER_TURN) {
            position += 1;
            self.revision = self.revision.max(change.revision);
            // A watcher that moved here from a server further ahead has already seen the first
            // changes.
            if change.revision > self.start {
                events.extend(event(change, &filter));
            }
        }

        self.cursor.set_unread((position < end).then_some(position));
        Ok(events)
    }

    /// Whether a change has woken it.
    #[cfg(test)]
    pub(super) fn is_woken(&self) -> bool {
        self.cursor.unread().is_some()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.cache
            .subscribers
            .lock()
            .remove(&self.topic, &self.cursor);
    }
}

/// Changes processed per read lock.
const CHANGES_PER_TURN: usize = 256;

fn event(change: &Change, filter: &Filter<'_>) -> Option<WatchEvent> {
    let before = change.previous.as_ref().filter(|e| filter.accepts(e));
    let after = change.current.as_ref().filter(|e| filter.accepts(e));
    match (before, after) {
        (None, Some(entry)) => Some(WatchEvent::Added(entry.clone())),
        (Some(_), Some(entry)) => Some(WatchEvent::Modified(entry.clone())),
        (Some(last), None) => Some(WatchEvent::Deleted(last.clone(), change.revision)),
        (None, None) => None,
    }
}

fn too_old(revision: i64, oldest: i64) -> ApiError {
    ApiError::expired(format!("too old resource version: {revision} ({oldest})"))
}
