//! Connects apply to the watchers: the ring of recent revisions, and the groups of watchers to
//! wake.
//!
//! Watchers of the same range form a group. Publishing a revision finds the matching groups,
//! records the revision in each, and queues their watchers on their streams. It copies no events
//! and never waits. A watcher that has read everything is in no queue; that is what "synced" means.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::intervals::Intervals;
use super::replay::ReplayCache;
use super::ring::{Block, Ring};
use super::source::Source;
use crate::limits;
use crate::mvcc::interval::Interval;
use crate::mvcc::steps;

pub(crate) struct Hub {
    pub(crate) source: Arc<dyn Source>,
    /// Watchers of at most this many keys replay history through the index.
    pub(crate) replay_keys_max: usize,
    pub(crate) replay_cache: Arc<ReplayCache>,
    inner: Mutex<Inner>,
    /// The newest published revision; updated before any watcher is queued for it.
    newest: AtomicI64,
    /// The number of watchers with `prev_kv`.
    previous_wanted: AtomicUsize,
}

struct Inner {
    ring: Ring,
    groups: HashMap<GroupId, Group>,
    next_id: u64,
    by_interval: HashMap<Interval, GroupId>,
    by_key: HashMap<Bytes, GroupId>,
    by_range: Intervals<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct GroupId(u64);

struct Group {
    interval: Interval,
    watchers: BTreeMap<u64, Arc<Slot>>,
    /// Revisions with a matching change; complete from `complete_from` on.
    matched: VecDeque<i64>,
    complete_from: i64,
}

/// The part of a watcher that is shared with apply.
pub(crate) struct Slot {
    pub(crate) watch_id: i64,
    /// Whether the watcher is in its stream's queue, because it may have events to read.
    pub(crate) queued: AtomicBool,
    /// No revision in `quiet_from..synced_before` matches, so a cursor in that range may skip to
    /// its end. Set when the contents are replaced.
    pub(crate) quiet_from: AtomicI64,
    /// Stored after `quiet_from` and loaded before it, so that a race only narrows the range.
    pub(crate) synced_before: AtomicI64,
    pub(crate) signal: Arc<Signal>,
}

/// Tells a stream which of its watchers may have events. Bounded by their number.
#[derive(Default)]
pub(crate) struct Signal {
    pub(crate) queue: Mutex<VecDeque<i64>>,
    pub(crate) notify: Notify,
    /// How many of them are catching up. Only the stream itself uses it.
    pub(crate) replaying: AtomicUsize,
}

/// A watcher's membership in a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registration {
    pub(super) group: GroupId,
    slot: u64,
    prev_kv: bool,
}

/// Usually a single block.
pub(crate) type Blocks = SmallVec<Arc<Block>, 1>;

/// The result of looking up a watcher's next events.
pub(crate) enum Lookup {
    /// There are none up to and including this revision.
    Synced(i64),
    /// The next matching revisions, in order; `more` if others follow, up to `newest`.
    Blocks {
        blocks: Blocks,
        more: bool,
        newest: i64,
    },
    /// The revisions `from` to `newest` are no longer in memory and must be read from disk.
    Behind { from: i64, newest: i64 },
}

impl Slot {
    pub(crate) fn enqueue(&self) {
        if !self.queued.swap(true, Ordering::SeqCst) {
            self.signal.queue.lock().push_back(self.watch_id);
            self.signal.notify.notify_one();
        }
    }

    /// [`Slot::enqueue`] without waking the stream; the caller must notify the signals in `wakes`.
    fn enqueue_quietly(&self, wakes: &mut Vec<Arc<Signal>>) {
        steps::note();
        if !self.queued.swap(true, Ordering::SeqCst) {
            let mut queue = self.signal.queue.lock();
            queue.push_back(self.watch_id);
            // Otherwise the stream is already about to be woken.
            if queue.len() == 1 {
                wakes.push(self.signal.clone());
            }
        }
    }
}

impl Hub {
    pub(crate) fn new(
        source: Arc<dyn Source>,
        revision: i64,
        ring_bytes_max: usize,
        replay_keys_max: usize,
    ) -> Self {
        let inner = Inner {
            ring: Ring::new(revision, ring_bytes_max),
            groups: HashMap::new(),
            next_id: 0,
            by_interval: HashMap::new(),
            by_key: HashMap::new(),
            by_range: Intervals::default(),
        };
        let replay_cache = Arc::default();
        Self {
            source,
            replay_keys_max,
            replay_cache,
            inner: Mutex::new(inner),
            newest: AtomicI64::new(revision),
            previous_wanted: AtomicUsize::new(0),
        }
    }

    pub(crate) fn previous_wanted(&self) -> bool {
        self.previous_wanted.load(Ordering::Relaxed) > 0
    }

    /// The newest published revision. All watchers with events up to it are in their streams'
    /// queues.
    pub(crate) fn revision(&self) -> i64 {
        self.inner.lock().ring.revision()
    }

    /// The newest revision. If a watcher is not queued and this value has not changed since it last
    /// looked, it has missed nothing, because publishing updates the value before it queues
    /// watchers.
    pub(crate) fn newest(&self) -> i64 {
        self.newest.load(Ordering::SeqCst)
    }

    /// `expose` makes the same revisions readable. It runs under the hub's lock, so that no thread
    /// sees a revision in a read and then an older one in a watch, or the reverse.
    pub(crate) fn publish<T>(&self, blocks: Vec<Block>, expose: impl FnOnce() -> T) -> T {
        let Some(first) = blocks.first().map(|block| block.revision) else {
            return expose();
        };

        let mut wakes = Vec::new();
        let mut inner = self.inner.lock();
        let exposed = expose();
        self.newest
            .store(blocks.last().expect("not empty").revision, Ordering::SeqCst);
        for block in blocks {
            for id in inner.matching(&block) {
                let group = inner.groups.get_mut(&id).expect("a matched group exists");
                // Once is enough: no watcher can read any of these blocks before it can read all.
                if group.matched.back().is_none_or(|last| *last < first) {
                    let slots = group.watchers.values();
                    slots.for_each(|slot| slot.enqueue_quietly(&mut wakes));
                }
                group.note(block.revision);
            }
            inner.ring.push(block);
        }

        // The streams need this lock as soon as they wake.
        drop(inner);
        wakes.iter().for_each(|signal| signal.notify.notify_one());
        exposed
    }

    /// Continues from `revision` with the contents that `expose` makes readable. That runs under the
    /// hub's lock, as in [`Hub::publish`].
    pub(crate) fn reset<T>(&self, revision: i64, expose: impl FnOnce() -> T) -> T {
        let mut inner = self.inner.lock();
        let exposed = expose();
        self.replay_cache.forget();
        self.newest.store(revision, Ordering::SeqCst);
        let synced_before = 1 + if planted!(WatchSkipsSnapshot) {
            revision
        } else {
            inner.ring.revision()
        };
        inner.ring.reset(revision);

        for group in inner.groups.values_mut() {
            let quiet_from = group
                .matched
                .back()
                .map_or(group.complete_from, |last| last + 1);
            group.matched.clear();
            group.complete_from = revision + 1;
            for slot in group.watchers.values() {
                if !slot.queued.load(Ordering::SeqCst) {
                    // It need not be synced: a watcher is also in no queue while it is served.
                    slot.quiet_from.store(quiet_from, Ordering::Release);
                    slot.synced_before.store(synced_before, Ordering::Release);
                    slot.enqueue();
                }
            }
        }
        exposed
    }

    /// Adds a watcher that starts at `start` (0: the next revision); returns the current revision
    /// and the effective start.
    pub(crate) fn register(
        &self,
        interval: &Interval,
        start: i64,
        prev_kv: bool,
        slot: Arc<Slot>,
    ) -> (Registration, i64, i64) {
        // One lock for both steps: no revision is published between choosing the start and joining
        // the group.
        let mut inner = self.inner.lock();
        let revision = inner.ring.revision();
        let start = if start == 0 || (start > revision && planted!(FutureWatchGetsOldEvents)) {
            revision + 1
        } else {
            start
        };

        let group = inner.group(interval, start);
        inner.next_id += 1;
        let id = inner.next_id;
        let watchers = &mut inner
            .groups
            .get_mut(&group)
            .expect("found or created above")
            .watchers;
        watchers.insert(id, slot);

        self.source.metrics().watch.watchers.inc();
        if prev_kv {
            self.previous_wanted.fetch_add(1, Ordering::Relaxed);
        }
        (
            Registration {
                group,
                slot: id,
                prev_kv,
            },
            revision,
            start,
        )
    }

    pub(crate) fn unregister(&self, registration: Registration) {
        self.source.metrics().watch.watchers.dec();
        let mut inner = self.inner.lock();
        if registration.prev_kv {
            self.previous_wanted.fetch_sub(1, Ordering::Relaxed);
        }

        let group = inner
            .groups
            .get_mut(&registration.group)
            .expect("a registered watcher has a group");
        group.watchers.remove(&registration.slot);
        if group.watchers.is_empty() {
            inner.remove_group(registration.group);
        }
    }

    /// Whether there are no watchers.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        let unused =
            inner.groups.is_empty() && inner.by_interval.is_empty() && inner.by_key.is_empty();
        unused && inner.by_range.is_empty() && !self.previous_wanted()
    }

    /// Looks up the next events of a watcher whose next revision is `next`.
    pub(crate) fn lookup(&self, registration: Registration, next: i64) -> Lookup {
        let inner = self.inner.lock();
        let newest = inner.ring.revision();
        let group = &inner.groups[&registration.group];

        // The group does not know which revisions before `complete_from` match.
        if next < group.complete_from {
            return if next > newest {
                Lookup::Synced(newest)
            } else {
                Lookup::Behind { from: next, newest }
            };
        }

        let first = group.first_matched(next);
        let Some(&from) = group.matched.get(first) else {
            return Lookup::Synced(newest);
        };
        // The ring has dropped the next matching revision.
        if from < inner.ring.first() {
            return Lookup::Behind { from, newest };
        }

        let mut blocks = Blocks::new();
        let mut bytes = 0;
        for revision in group.matched.range(first..) {
            if blocks.len() == limits::WATCH_RESPONSE_REVISIONS
                || bytes >= limits::WATCH_RESPONSE_BYTES
            {
                return Lookup::Blocks {
                    blocks,
                    more: true,
                    newest,
                };
            }
            let block = inner.ring.get(*revision).expect("the ring has no gaps");
            bytes += block.bytes();
            blocks.push(block.clone());
        }
        Lookup::Blocks {
            blocks,
            more: false,
            newest,
        }
    }
}

impl Inner {
    /// The groups with a matching change in the block.
    fn matching(&self, block: &Block) -> BTreeSet<GroupId> {
        let mut groups = BTreeSet::new();
        if self.groups.is_empty() {
            return groups;
        }

        let mut ranges_found = 0;
        for (lookups, change) in block.changes.iter().enumerate() {
            // With many changes, or many ranges around each, asking each group is cheaper.
            if lookups + ranges_found > self.groups.len() {
                let all = self.groups.iter();
                let touched = all.filter(|(_, group)| block.touches(&group.interval));
                return touched.map(|(id, _)| *id).collect();
            }

            groups.extend(self.by_key.get(change.key()));
            self.by_range.containing(change.key(), &mut |id| {
                ranges_found += 1;
                groups.insert(*id);
            });
        }
        groups
    }

    /// The group of a range. A new group is backfilled from the ring if `start` is recent enough.
    fn group(&mut self, interval: &Interval, start: i64) -> GroupId {
        if let Some(id) = self.by_interval.get(interval) {
            return *id;
        }

        self.next_id += 1;
        let id = GroupId(self.next_id);

        let next = self.ring.revision() + 1;
        let is_recent =
            start >= self.ring.first() && next - start <= limits::WATCH_BACKFILL_REVISIONS;
        let complete_from = if is_recent { start.min(next) } else { next };
        let matches = |revision: &i64| {
            self.ring
                .get(*revision)
                .expect("the ring has no gaps")
                .touches(interval)
        };
        let matched = (complete_from..next).filter(matches).collect();

        let group = Group {
            interval: interval.clone(),
            watchers: BTreeMap::new(),
            matched,
            complete_from,
        };
        self.groups.insert(id, group);
        self.by_interval.insert(interval.clone(), id);
        match interval.as_single() {
            Some(key) => {
                self.by_key.insert(key.clone(), id);
            }
            None => self.by_range.insert(interval.clone(), id),
        }
        id
    }

    fn remove_group(&mut self, id: GroupId) {
        let group = self.groups.remove(&id).expect("the group exists");
        self.by_interval.remove(&group.interval);
        match group.interval.as_single() {
            Some(key) => {
                self.by_key.remove(key);
            }
            None => self.by_range.remove(&group.interval),
        }
    }
}

impl Group {
    /// The position of the first matching revision from `next` on. Fast path: most watchers lack
    /// only the newest one.
    fn first_matched(&self, next: i64) -> usize {
        match self.matched.len().checked_sub(2) {
            Some(near) if self.matched[near] < next => {
                near + 1 + usize::from(self.matched[near + 1] < next)
            }
            _ => self.matched.partition_point(|revision| *revision < next),
        }
    }

    fn note(&mut self, revision: i64) {
        self.matched.push_back(revision);
        if self.matched.len() > limits::WATCH_GROUP_REVISIONS {
            let forgotten = self
                .matched
                .pop_front()
                .expect("the queue exceeds its limit");
            self.complete_from = forgotten + 1;
        }
    }
}
