//! An in-memory cache of all objects of a resource, fed by a single watch on the store.
//!
//! It serves lists and watches, so the number of clients does not affect the store. Objects are
//! kept as encoded JSON with a small header (name, labels, selectable fields), and are not
//! re-encoded per client. A watcher is a cursor into a shared, bounded window: a slow one gets 410
//! and delays nobody. For consistent reads, the reader asks the store for its revision and waits
//! until the feed has reached it.

mod backfill;
mod entry;
mod feed;
mod holds;
pub(crate) mod index;
mod parsed;
mod past;
mod stall;
mod subscribers;
#[cfg(test)]
mod tests;
mod usage;
mod watcher;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_schema::status::ApiError;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore, watch};

pub(crate) use self::entry::{Entry, check_served, complete, encode, metadata_of};
pub(crate) use self::holds::Hold;
use self::holds::Holds;
use self::stall::Stall;
use self::subscribers::Subscribers;
pub(crate) use self::watcher::{WatchEvent, Watcher};
use super::conversion::Converter;
use crate::limits;
use crate::storage::{Storage, StoreFailure};

/// The field by which each node selects its pods.
const NODE_NAME: &str = "spec.nodeName";

/// Objects by their keys relative to the resource's prefix: `namespace/name` or `name`.
type Items = BTreeMap<Box<str>, Arc<Entry>>;

/// A change to an object.
#[derive(Debug)]
pub(crate) struct Change {
    pub revision: i64,
    /// The new object; `None` for a deletion.
    pub current: Option<Arc<Entry>>,
    /// The previous object at its own revision; `None` for a creation.
    pub previous: Option<Arc<Entry>>,
}

/// What the store's watch has reported about a key.
#[derive(Debug)]
struct Update {
    /// Relative to the resource's prefix.
    key: String,
    revision: i64,
    /// `None` for a deletion.
    current: Result<Option<Arc<Entry>>, Unreadable>,
}

/// Why a stored object cannot be served.
#[derive(Debug)]
enum Unreadable {
    /// Something other than an API server has written it.
    Malformed,
    Undecryptable(StoreFailure),
}

/// Cheap to share.
pub(crate) struct WatchCache {
    kind: Arc<Kind>,
    storage: Storage,
    converter: Converter,
    /// For the lists that read the store instead.
    pub scans: Semaphore,
    state: RwLock<State>,
    /// Locked after `state`.
    subscribers: Mutex<Subscribers>,
    /// The revision that the feed has reached; 0 before the first list.
    reached: watch::Sender<i64>,
    /// Why the first list fails for now, although the store answers.
    obstacle: watch::Sender<Option<StoreFailure>>,
    /// Notified when a reader waits for a revision: the feed then requests a progress notification.
    progress_wanted: Notify,
    /// Set when the feed stops for good.
    has_ended: AtomicBool,
    stall: Stall,
    backfilling: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for WatchCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchCache")
            .field("resource", &self.kind.resource)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct State {
    items: Items,
    /// The size of their JSON.
    items_bytes: usize,
    /// Those that have a [`NODE_NAME`].
    by_node: HashMap<Box<str>, Items>,
    indexes: index::Indexes,
    /// Keys of stored objects that clients could not decode. `items` keeps an earlier state if it
    /// has one: a DELETED event would make the garbage collector delete the dependents.
    unreadable: BTreeMap<String, Unreadable>,
    /// The last revision that has replaced or deleted one of those.
    repaired_revision: i64,
    /// Each with the time of its arrival.
    window: VecDeque<(Instant, Change)>,
    window_bytes: usize,
    holds: Holds,
    /// Position of `window[0]` in the sequence of all changes.
    first_position: u64,
    /// The window is complete after this revision.
    complete_after: i64,
    /// Incremented when a new list replaces the window, which invalidates all cursors.
    epoch: u64,
    /// When that was, and from which of the store's clusters.
    listed: Option<(Instant, u64)>,
    listed_revision: i64,
    /// The window has lost no change since the first list, so it has room for earlier ones.
    may_backfill: bool,
}

impl State {
    fn average_size(&self) -> usize {
        self.items_bytes / self.items.len().max(1)
    }

    fn trim_window(&mut self, now: Instant) {
        while let Some((arrived, oldest)) = self.window.front() {
            let length = self.window.len();
            let is_full = length > limits::WATCH_WINDOW_CHANGES_MAX
                || self.window_bytes > limits::WATCH_WINDOW_BYTES_MAX;
            let is_stale = length > limits::WATCH_WINDOW_CHANGES_MIN
                && now - *arrived > limits::WATCH_WINDOW_AGE_MAX;
            let may_go = is_full || is_stale;
            if !may_go || self.holds.keep(oldest.revision, self.window_bytes, now) {
                break;
            }

            self.window_bytes -= change_size(oldest);
            self.first_position += 1;
            self.complete_after = oldest.revision;
            self.window.pop_front();
            self.may_backfill = false;
        }
    }

    /// Moves an object in [`Self::by_node`] from where it was before a change to where it is
    /// afterwards.
    fn index(&mut self, key: &str, before: Option<&Arc<Entry>>, after: Option<&Arc<Entry>>) {
        let [from, to] =
            [before, after].map(|entry| entry?.field(NODE_NAME).filter(|node| !node.is_empty()));
        if from != to
            && let Some(node) = from
            && let Some(items) = self.by_node.get_mut(node)
        {
            items.remove(key);
            if items.is_empty() {
                self.by_node.remove(node);
            }
        }

        if let Some((node, entry)) = to.zip(after) {
            self.by_node
                .entry(node.into())
                .or_default()
                .insert(key.into(), entry.clone());
        }
    }
}

/// Objects at a single revision.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub revision: i64,
    pub items: Vec<Arc<Entry>>,
    /// The last key and the number of objects after it, if `limit` truncated the list.
    pub truncated: Option<(String, usize)>,
}

/// Selects objects of a resource.
#[derive(Debug)]
pub(crate) struct Filter<'a> {
    pub namespace: Option<&'a str>,
    pub labels: &'a LabelSelector,
    pub fields: &'a FieldSelector,
}

impl Filter<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    /// The key of the only object that it can select, if it pins a name.
    fn key(&self, is_namespaced: bool) -> Option<String> {
        let name = self.fields.pinned("metadata.name")?;
        match self.namespace {
            Some(namespace) => Some(format!("{namespace}/{name}")),
            None => (!is_namespaced).then(|| name.to_owned()),
        }
    }

    /// Whether it may select an object of which only the key is known, relative to the resource's
    /// prefix.
    pub(crate) fn may_accept(&self, key: &str) -> bool {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let wanted_namespace = self.namespace.or(self.fields.pinned("metadata.namespace"));

        wanted_namespace.is_none_or(|wanted| wanted == namespace)
            && self
                .fields
                .pinned("metadata.name")
                .is_none_or(|wanted| wanted == name)
    }

    pub(crate) fn accepts(&self, entry: &Entry) -> bool {
        self.namespace.is_none_or(|n| n == &*entry.namespace)
            && (self.labels.is_empty() || self.labels.matches(|key| entry.label(key)))
            && (self.fields.is_empty() || self.fields.matches(|field| entry.field(field)))
    }
}

impl WatchCache {
    pub(crate) fn new(kind: Arc<Kind>, storage: Storage, converter: Converter) -> Self {
        let (reached, _) = watch::channel(0);
        let (obstacle, _) = watch::channel(None);
        Self {
            kind,
            storage,
            converter,
            scans: Semaphore::new(limits::SCAN_PAGES_AT_ONCE),
            state: RwLock::new(State::default()),
            subscribers: Mutex::default(),
            reached,
            obstacle,
            progress_wanted: Notify::new(),
            has_ended: AtomicBool::new(false),
            stall: Stall::default(),
            backfilling: tokio::sync::Mutex::new(()),
        }
    }

    pub(crate) fn kind(&self) -> &Arc<Kind> {
        &self.kind
    }

    /// Key prefix of the resource in the store.
    pub(crate) fn prefix(&self) -> String {
        format!("/registry/{}/", self.kind.storage_prefix)
    }

    /// The revision that the cache has reached.
    pub(crate) fn revision(&self) -> i64 {
        *self.reached.borrow()
    }

    /// Looks up an object by its key relative to the prefix. May be stale.
    pub(crate) fn get(&self, key: &str) -> Option<Arc<Entry>> {
        self.state.read().items.get(key).cloned()
    }

    /// Waits until the cache has reached the store's current revision.
    pub(crate) async fn wait_for_latest(&self) -> Result<(), ApiError> {
        let revision = self.storage.revision().await?;
        self.wait_for(revision).await
    }

    /// Waits for the first list.
    pub(crate) async fn wait_ready(&self) -> Result<(), ApiError> {
        if self.revision() > 0 {
            return Ok(());
        }

        let mut obstacle = self.obstacle.subscribe();
        tokio::select! {
            biased;
            ready = self.wait_until(1, limits::STORE_DEADLINE) => {
                if ready { Ok(()) } else { Err(ApiError::unavailable("the watch cache is not ready yet", 1)) }
            }
            Ok(failure) = obstacle.wait_for(Option::is_some) => {
                Err(failure.clone().expect("waited for").into())
            }
        }
    }

    /// Whether the first list has neither succeeded nor met an obstacle outside the store.
    pub(crate) fn is_loading(&self) -> bool {
        self.revision() == 0 && self.obstacle.borrow().is_none()
    }

    /// Waits until the cache has reached `revision`. 504 after a timeout.
    pub(crate) async fn wait_for(&self, revision: i64) -> Result<(), ApiError> {
        let reached = self.wait_until(revision.max(1), limits::CACHE_WAIT).await;
        if reached {
            Ok(())
        } else {
            Err(ApiError::too_large_resource_version(
                revision,
                self.revision(),
            ))
        }
    }

    /// Checks that the store has reached `revision`, which a client has from any server. 504 after
    /// a timeout.
    pub(crate) async fn check_reached(&self, revision: i64) -> Result<(), ApiError> {
        if self.revision() >= revision {
            return Ok(());
        }

        // The cache of a quiet resource lags, and not every etcd reports its progress.
        let in_store = async {
            self.storage
                .revision()
                .await
                .is_ok_and(|current| current >= revision)
        };
        tokio::select! {
            reached = self.wait_for(revision) => reached,
            true = in_store => Ok(()),
        }
    }

    async fn wait_until(&self, revision: i64, time_limit: Duration) -> bool {
        let mut reached = self.reached.subscribe();
        if *reached.borrow_and_update() >= revision {
            return true;
        }

        let deadline = tokio::time::sleep(time_limit);
        tokio::pin!(deadline);
        loop {
            // Repeated, because a request is lost if its watch breaks.
            self.progress_wanted.notify_one();
            let again = tokio::time::sleep(Duration::from_millis(100));
            tokio::select! {
                changed = reached.wait_for(|r| *r >= revision) => return changed.is_ok(),
                () = again => {}
                () = &mut deadline => return false,
            }
        }
    }

    /// Lists matching objects in key order, from `start` (relative to the prefix), up to `limit` (0
    /// for all).
    pub(crate) fn snapshot(&self, filter: &Filter<'_>, start: &str, limit: usize) -> Snapshot {
        self.select(&self.state.read(), filter, start, limit)
    }

    fn select(&self, state: &State, filter: &Filter<'_>, start: &str, limit: usize) -> Snapshot {
        let scope = filter
            .namespace
            .map(|n| format!("{n}/"))
            .unwrap_or_default();
        let from = if start > scope.as_str() {
            start
        } else {
            scope.as_str()
        };

        let revision = self.revision();
        if let Some(key) = filter.key(self.kind.namespaced) {
            let found = state
                .items
                .get(key.as_str())
                .filter(|e| filter.accepts(e))
                .cloned();
            return Snapshot {
                revision,
                items: found.into_iter().collect(),
                truncated: None,
            };
        }

        // Every node lists its own pods, which must not cost a walk through all.
        let none = Items::new();
        let candidates = match filter.fields.pinned(NODE_NAME) {
            None | Some("") => &state.items,
            Some(node) => state.by_node.get(node).unwrap_or(&none),
        };

        let mut items = Vec::new();
        let mut last = None;
        let mut range = candidates
            .range::<str, _>((Bound::Included(from), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(&scope));
        for (key, entry) in range.by_ref() {
            if !filter.accepts(entry) {
                continue;
            }

            // Truncate only on finding another match, so that the last page has no continue token.
            if limit > 0 && items.len() == limit {
                let rest = 1 + range.count();
                return Snapshot {
                    revision,
                    items,
                    truncated: last.map(|key: &str| (key.to_owned(), rest)),
                };
            }

            items.push(entry.clone());
            last = Some(&**key);
        }

        Snapshot {
            revision,
            items,
            truncated: None,
        }
    }

    pub(crate) fn object_count(&self) -> usize {
        self.state.read().items.len()
    }

    /// The keys, relative to the prefix, of the objects that cannot be read.
    pub(crate) fn unreadable(&self, namespace: Option<&str>) -> Vec<String> {
        let scope = namespace
            .map(|namespace| format!("{namespace}/"))
            .unwrap_or_default();
        self.state
            .read()
            .unreadable
            .keys()
            .filter(|key| key.starts_with(&scope))
            .cloned()
            .collect()
    }

    /// # Errors
    /// For the first object that cannot be decrypted, among those whose key `is_wanted`.
    pub(crate) fn check_decryptable(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), StoreFailure> {
        self.state
            .read()
            .unreadable
            .iter()
            .try_for_each(|(key, why)| match why {
                Unreadable::Undecryptable(failure) if is_wanted(key) => Err(failure.clone()),
                Unreadable::Undecryptable(_) | Unreadable::Malformed => Ok(()),
            })
    }

    /// All objects of the resource.
    pub(crate) fn all(&self) -> Vec<Arc<Entry>> {
        self.state.read().items.values().cloned().collect()
    }

    /// Applies the changes of complete revisions, in order.
    fn apply(&self, updates: Vec<Update>, complete_to: i64, now: Instant) {
        let mut state = self.state.write();
        let subscribers = self.subscribers.lock();

        for Update {
            key,
            revision,
            current,
        } in updates
        {
            let current = match current {
                Ok(current) => current,
                Err(why) => {
                    state.unreadable.insert(key, why);
                    continue;
                }
            };
            if state.unreadable.remove(&key).is_some() {
                state.repaired_revision = revision;
            }

            let previous = match &current {
                Some(entry) => state.items.insert(key.as_str().into(), entry.clone()),
                None => state.items.remove(key.as_str()),
            };
            if current.is_none() && previous.is_none() {
                continue;
            }

            state.items_bytes += entry_size(current.as_ref());
            state.items_bytes -= entry_size(previous.as_ref());
            state.index(&key, previous.as_ref(), current.as_ref());
            state
                .indexes
                .change(&self.kind, previous.as_ref(), current.as_ref());

            let change = Change {
                revision,
                current,
                previous,
            };
            let position = state.first_position + state.window.len() as u64;
            subscribers.announce(&key, &change, position);
            state.window_bytes += change_size(&change);
            state.window.push_back((now, change));
        }

        state.trim_window(now);
        // Under the lock, so that readers never see objects newer than the revision.
        self.reached.send_if_modified(|reached| {
            let newer = complete_to > *reached;
            *reached = (*reached).max(complete_to);
            newer
        });
    }

    /// Replaces all objects by a list at `revision`. Existing watchers get 410.
    fn replace(
        &self,
        items: Items,
        unreadable: BTreeMap<String, Unreadable>,
        revision: i64,
        listed: (Instant, u64),
    ) {
        let mut state = self.state.write();

        // Revisions go backwards only after a restore.
        let is_newer = |(key, old): (&str, &Entry)| {
            items
                .get(key)
                .is_some_and(|new| new.revision < old.revision)
        };
        let is_restored =
            revision < self.revision() || state.items.iter().any(|(key, old)| is_newer((key, old)));

        state.may_backfill = state.listed.is_none();
        state.listed = Some(listed);
        state.listed_revision = revision;
        state.unreadable = unreadable;
        state.indexes = index::Indexes::default();
        state.by_node.clear();
        for (key, entry) in &items {
            state.index(key, None, Some(entry));
        }
        state.items_bytes = items.values().map(|entry| entry.json.len()).sum();
        state.items = items;

        // The changes between the old list and this one are unknown, so no watch can go on.
        state.first_position += state.window.len() as u64 + backfill::ROOM;
        state.window.clear();
        state.window_bytes = 0;
        state.holds = Holds::default();
        state.complete_after = revision;
        state.epoch += 1;

        self.reached.send_modify(|reached| *reached = revision);
        self.subscribers.lock().wake_all();

        if is_restored {
            tracing::warn!(
                resource = &self.kind.resource,
                revision,
                "the store has been restored to an earlier state"
            );
            self.storage.restores().send_replace(());
        }
    }
}

fn change_size(change: &Change) -> usize {
    // The constant is a rough allowance for the bookkeeping.
    entry_size(change.current.as_ref()) + entry_size(change.previous.as_ref()) + 128
}

fn entry_size(entry: Option<&Arc<Entry>>) -> usize {
    entry.map_or(0, |entry| entry.json.len())
}
