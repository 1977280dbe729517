//! A watcher: a cursor into a cache's history.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kontiki_kinds::verbs::selector::{FieldSelector, LabelSelector};
use kontiki_schema::status::ApiError;
use tokio::sync::watch;

use super::{Change, Entry, Filter, WatchCache};

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchEvent {
    Added(Arc<Entry>),
    Modified(Arc<Entry>),
    /// The last matching state, and the revision at which the object was deleted or stopped matching.
    Deleted(Arc<Entry>, i64),
}

/// Reads the changes of a cache at its own pace.
pub(crate) struct Watcher {
    cache: Arc<WatchCache>,
    namespace: Option<String>,
    labels: LabelSelector,
    fields: FieldSelector,
    epoch: u64,
    /// Position of the next change.
    position: u64,
    reached: watch::Receiver<i64>,
    /// The client has seen all changes up to this revision.
    start: i64,
    /// All changes up to this revision have been processed.
    revision: i64,
}

impl Watcher {
    /// Starts at the current state, which it returns.
    #[must_use]
    pub(crate) fn from_now(
        cache: Arc<WatchCache>,
        namespace: Option<String>,
        labels: LabelSelector,
        fields: FieldSelector,
    ) -> (Self, Vec<Arc<Entry>>) {
        let mut reached = cache.reached.subscribe();
        // The lock makes objects and cursor consistent, because changes take it exclusively.
        let state = cache.state.read();
        let filter = Filter { namespace: namespace.as_deref(), labels: &labels, fields: &fields };
        let items = state.items.values().filter(|e| filter.accepts(e)).cloned().collect();
        let (epoch, position) = (state.epoch, state.first_position + state.history.len() as u64);
        let revision = *reached.borrow_and_update();
        drop(state);
        let start = revision;
        (Self { cache, namespace, labels, fields, epoch, position, reached, start, revision }, items)
    }

    /// Starts after `revision`.
    ///
    /// # Errors
    /// 410 if the history no longer covers it.
    pub(crate) fn after(
        cache: Arc<WatchCache>,
        namespace: Option<String>,
        labels: LabelSelector,
        fields: FieldSelector,
        revision: i64,
    ) -> Result<Self, ApiError> {
        let reached = cache.reached.subscribe();
        let state = cache.state.read();
        if revision < state.complete_after {
            return Err(too_old(revision, state.complete_after));
        }
        let skip = state.history.partition_point(|change| change.revision <= revision);
        let (epoch, position) = (state.epoch, state.first_position + skip as u64);
        drop(state);
        let start = revision;
        Ok(Self { cache, namespace, labels, fields, epoch, position, reached, start, revision })
    }

    /// The revision up to which all changes have been delivered, as used in bookmarks.
    #[must_use]
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Waits for matching changes.
    ///
    /// # Errors
    /// 410 if this watcher is too slow for the history, 503 if the cache has stopped.
    pub(crate) async fn next(&mut self) -> Result<Vec<WatchEvent>, ApiError> {
        loop {
            self.reached.borrow_and_update();
            let events = self.take()?;
            if !events.is_empty() {
                return Ok(events);
            }
            if self.cache.has_ended.load(Ordering::SeqCst) {
                return Err(ApiError::unavailable("the watch cache has stopped", 1));
            }
            self.reached.changed().await.expect("the cache has the sender");
        }
    }

    /// Returns pending changes without waiting.
    ///
    /// # Errors
    /// 410 if this watcher is too slow for the history.
    pub(crate) fn pending(&mut self) -> Result<Vec<WatchEvent>, ApiError> {
        let mut events = Vec::new();
        loop {
            let before = self.position;
            events.extend(self.take()?);
            if self.position == before {
                return Ok(events);
            }
        }
    }

    fn take(&mut self) -> Result<Vec<WatchEvent>, ApiError> {
        let cache = self.cache.clone();
        let state = cache.state.read();
        if state.epoch != self.epoch || self.position < state.first_position {
            return Err(too_old(self.revision, state.complete_after));
        }
        let skip = usize::try_from(self.position - state.first_position).expect("the history fits in memory");
        let filter = Filter { namespace: self.namespace.as_deref(), labels: &self.labels, fields: &self.fields };
        let mut events = Vec::new();
        for change in state.history.iter().skip(skip).take(CHANGES_PER_TURN) {
            self.position += 1;
            self.revision = self.revision.max(change.revision);
            // A watcher that moved here from a server further ahead has already seen the first changes.
            if change.revision > self.start {
                events.extend(event(change, &filter));
            }
        }
        if self.position == state.first_position + state.history.len() as u64 {
            self.revision = self.revision.max(*cache.reached.borrow());
        } else if events.is_empty() {
            // More changes are pending, so process them without waiting for a new one.
            self.reached.mark_changed();
        }
        Ok(events)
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
