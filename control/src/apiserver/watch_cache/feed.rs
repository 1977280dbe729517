//! Keeps a cache up to date: lists once, then watches. Resumes a broken watch, and lists again if
//! its revision has been compacted, or the store has been restored.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kontiki_api::mvccpb;
use kontiki_rules::backoff::Backoff;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Entry, Unreadable, Update, WatchCache};
use crate::limits;
use crate::storage::encryption::Keys;
use crate::storage::{StoreFailure, StorePosition, StoreWatch, Stored, WatchError};

/// What to do after a watch has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Watch from the next revision.
    Resume,
    /// Events are missing: list again.
    Relist,
}

/// Ends the cache's watchers on drop.
struct EndGuard<'a>(&'a WatchCache);

impl Drop for EndGuard<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::SeqCst);
        self.0.subscribers.lock().wake_all();
    }
}

impl WatchCache {
    /// Runs until `shutdown`.
    pub(crate) async fn feed(self: Arc<Self>, shutdown: CancellationToken) {
        let _ended = EndGuard(&self);
        let stalls = self.detect_stalls(limits::STORE_STALL_MAX);
        let feeding = futures::future::join(self.follow_forever(), stalls);
        shutdown.run_until_cancelled(feeding).await;
    }

    async fn follow_forever(&self) {
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
        let mut next = Next::Relist;
        let mut keys = self.storage.encryption().subscribe();
        let mut is_obstructed = false;

        loop {
            let begun = Instant::now();
            let outcome = tokio::select! {
                outcome = self.follow(next, is_obstructed) => outcome,
                () = self.may_read_more(&mut keys) => Ok(Next::Relist),
            };
            self.stall.set_following(false);

            is_obstructed = matches!(outcome, Err(StoreFailure::Conversion(_)));
            next = match outcome {
                Ok(next) => next,
                Err(failure) => {
                    tracing::debug!(resource = &self.kind.resource, %failure, "cannot read the store, retrying");
                    if let StoreFailure::Conversion(_) = &failure {
                        self.obstacle.send_replace(Some(failure));
                    }
                    next
                }
            };

            // Back off only while watches keep failing at once.
            if begun.elapsed() > Duration::from_secs(1) {
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// For how long the cache has followed the store without a gap.
    pub(crate) fn window_age(&self) -> Duration {
        self.state
            .read()
            .listed
            .map_or(Duration::ZERO, |(time, _)| time.elapsed())
    }

    /// Whether the store does not continue what the cache has. A watch from its revision would miss
    /// changes.
    async fn is_restored(&self, store: StorePosition) -> Result<bool, StoreFailure> {
        let is_other_cluster = self
            .state
            .read()
            .listed
            .is_some_and(|(_, cluster_id)| cluster_id != store.cluster_id);
        let reached = self.revision();
        // A linearizable read tells a restored store from a member that lags.
        Ok(is_other_cluster
            || (store.revision < reached && self.storage.revision().await? < reached))
    }

    /// Waits until the encryption keys have changed while there are unreadable objects.
    async fn may_read_more(&self, keys: &mut watch::Receiver<Arc<Keys>>) {
        while keys.changed().await.is_ok() {
            // A first list may be under way with the earlier keys.
            if self.revision() == 0 || !self.state.read().unreadable.is_empty() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Fills a new cache as of `from`, and applies the changes up to `until` at least.
    pub(super) async fn replay(
        &self,
        cluster_id: u64,
        from: i64,
        until: i64,
    ) -> Result<(), StoreFailure> {
        self.load(cluster_id, from).await?;
        self.catch_up(until).await
    }

    /// Applies the changes up to `until` at least.
    ///
    /// Older etcd reports progress too early during a replay (see [`Self::open`]), so only an event
    /// proves that it has got there. Hence this watches all keys: then each revision has one.
    async fn catch_up(&self, until: i64) -> Result<(), StoreFailure> {
        let prefix = self.prefix();
        let mut watch = self.storage.changes("", self.revision() + 1).await?;
        let mut updates = Vec::new();
        while self.revision() < until {
            let batch = watch.next().await;
            let batch = batch.map_err(|error| match error {
                WatchError::Compacted(_) => StoreFailure::Compacted,
                WatchError::Ended(_) => StoreFailure::Unavailable(error.to_string()),
            })?;

            for event in batch.events {
                if event
                    .kv
                    .as_ref()
                    .is_some_and(|kv| kv.key.starts_with(prefix.as_bytes()))
                {
                    updates.extend(self.update(&prefix, event).await?);
                }
            }
            if let Some(complete_to) = batch.complete_to.filter(|_| !batch.is_progress) {
                self.apply(std::mem::take(&mut updates), complete_to, Instant::now());
            }
        }
        Ok(())
    }

    /// Lists all objects at one revision; 0 for the latest.
    async fn load(&self, cluster_id: u64, mut revision: i64) -> Result<(), StoreFailure> {
        let prefix = self.prefix();
        let mut items = BTreeMap::new();
        let mut unreadable = BTreeMap::new();
        let mut start = prefix.clone();

        loop {
            let page = self
                .storage
                .range(&prefix, &start, limits::STORE_PAGE, revision)
                .await?;
            if revision == 0 {
                revision = page.revision;
            }

            let entries = self.converter.entries(&self.kind, &page.items).await?;
            for (stored, entry) in page.items.iter().zip(entries) {
                let key = String::from_utf8_lossy(&stored.key).into_owned();
                // The smallest key after this one.
                start = format!("{key}\0");
                if let Some(entry) = entry {
                    items.insert(key[prefix.len()..].into(), Arc::new(entry));
                } else {
                    unreadable.insert(key[prefix.len()..].to_owned(), self.why_unreadable(stored));
                }
            }
            if page.remaining == 0 {
                break;
            }
        }

        self.replace(items, unreadable, revision, (Instant::now(), cluster_id));
        Ok(())
    }

    /// Opens the watch: after the cached revision, or else from now on, and then fills the gap.
    ///
    /// The watch comes before a list, because a watch from a past revision replays events. During
    /// such a replay, an older etcd answers progress requests with the store's current revision,
    /// and the cache would skip the remaining events.
    async fn open(&self, next: Next) -> Result<Option<StoreWatch>, StoreFailure> {
        let prefix = self.prefix();
        if next == Next::Resume && self.storage.orders_progress().await? {
            let resumed = self.storage.changes(&prefix, self.revision() + 1).await;
            return resumed.map(Some);
        }

        let mut watch = self.storage.changes(&prefix, 0).await?;
        if !watch.next().await.is_ok_and(|first| first.is_created) {
            self.storage.leave_endpoint_of(&watch);
            return Ok(None);
        }

        // A list ends the watches of all clients, so a short gap is replayed instead.
        let start = watch.position;
        if next == Next::Resume
            && start.revision - self.revision() <= limits::BACKFILL_REVISIONS_MAX
            && !self.is_restored(start).await?
        {
            match self.catch_up(start.revision).await {
                Err(StoreFailure::Compacted) => {}
                caught_up => return caught_up.map(|()| Some(watch)),
            }
        }

        self.load(start.cluster_id, 0).await?;
        Ok(Some(watch))
    }

    /// Applies the events of one watch until it ends. `is_obstructed` says that the last one has
    /// ended at an object that could not be converted.
    async fn follow(&self, next: Next, is_obstructed: bool) -> Result<Next, StoreFailure> {
        let prefix = self.prefix();
        let Some(mut watch) = self.open(next).await? else {
            return Ok(next);
        };

        // A resumed watch meets that object again, and counts only once it has got past it.
        let mut is_following = !is_obstructed || next == Next::Relist;
        self.stall.set_following(is_following);

        // The list already contains events up to this revision.
        let listed = self.revision();
        let mut pending = Vec::new();
        let mut progress = Progress::NotRequested;

        loop {
            let batch = tokio::select! {
                () = self.progress_wanted.notified(), if progress == Progress::NotRequested => {
                    watch.request_progress();
                    progress = Progress::Requested;
                    continue;
                }
                batch = watch.next() => batch,
                () = tokio::time::sleep(Duration::from_secs(1)), if progress != Progress::NotRequested => {
                    // A store that ignores progress requests only sends periodic notifications.
                    progress = Progress::NotRequested;
                    continue;
                }
            };
            let batch = match batch {
                Ok(batch) => batch,
                Err(WatchError::Compacted(_)) => return Ok(Next::Relist),
                Err(WatchError::Ended(why)) => {
                    tracing::debug!(
                        resource = &self.kind.resource,
                        why,
                        "the watch on the store ended"
                    );
                    self.storage.leave_endpoint_of(&watch);
                    return Ok(Next::Resume);
                }
            };

            if batch.is_created && self.is_restored(watch.position).await? {
                return Ok(Next::Relist);
            }

            let events = batch.events.into_iter();
            pending.extend(
                events.filter(|e| e.kv.as_ref().is_some_and(|kv| kv.mod_revision > listed)),
            );
            // A revision may span several responses, and is applied as a whole.
            let Some(complete_to) = batch.complete_to else {
                continue;
            };
            if batch.is_progress {
                if progress == Progress::Requested {
                    watch.request_progress();
                    progress = Progress::RequestedAgain;
                    continue;
                }
                progress = Progress::NotRequested;
            }

            let mut updates = Vec::new();
            for event in std::mem::take(&mut pending) {
                updates.extend(self.update(&prefix, event).await?);
            }
            self.apply(updates, complete_to, Instant::now());

            if !std::mem::replace(&mut is_following, true) {
                self.stall.set_following(true);
            }
        }
    }

    async fn update(
        &self,
        prefix: &str,
        event: mvccpb::Event,
    ) -> Result<Option<Update>, StoreFailure> {
        let is_deleted = event.r#type() == mvccpb::event::EventType::Delete;
        let Some(kv) = event.kv else { return Ok(None) };

        Ok(Some(Update {
            key: String::from_utf8_lossy(&kv.key)[prefix.len()..].into(),
            revision: kv.mod_revision,
            current: if is_deleted {
                Ok(None)
            } else {
                self.entry(kv).await?.map(Some)
            },
        }))
    }

    async fn entry(
        &self,
        kv: mvccpb::KeyValue,
    ) -> Result<Result<Arc<Entry>, Unreadable>, StoreFailure> {
        let stored = Stored {
            key: kv.key,
            value: kv.value,
            mod_revision: kv.mod_revision,
        };
        let entries = self
            .converter
            .entries(&self.kind, std::slice::from_ref(&stored))
            .await?;
        Ok(entries
            .into_iter()
            .flatten()
            .next()
            .map(Arc::new)
            .ok_or_else(|| self.why_unreadable(&stored)))
    }

    fn why_unreadable(&self, stored: &Stored) -> Unreadable {
        self.converter
            .decrypt(&self.kind, stored)
            .map_or_else(Unreadable::Undecryptable, |_| Unreadable::Malformed)
    }
}

/// How far a request for the store's progress has got.
///
/// On older etcd, a progress response may overtake earlier events. The first response therefore
/// only proves that they have been sent. A second one, requested after it, arrives behind them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    NotRequested,
    Requested,
    RequestedAgain,
}
