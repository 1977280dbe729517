//! The in-memory index of all keys and their versions.
//!
//! The writer records changes while applying them and publishes them on commit. Readers look at a
//! published revision, so until then they see the previous versions. Values are not stored here,
//! except for a bounded cache of small recent ones.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kontiki_api::mvccpb::KeyValue;
use parking_lot::RwLock;

use super::count::Counts;
use super::entry::{Entry, Past, Version};
use super::interval::{Bounds, Interval};
use super::record::{Kind, STAMP_BYTES, Stamp};
use super::tree::{Order, Previous, Tree, Visitor};
use crate::limits;

/// The point in time that a read sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// Everything recorded, including unpublished changes. For the writer only.
    Newest,
    Revision(i64),
}

impl At {
    /// The last revision whose changes are visible.
    pub(super) fn revision(self) -> i64 {
        match self {
            Self::Newest => i64::MAX,
            Self::Revision(revision) => revision,
        }
    }
}

#[derive(Debug)]
pub struct Index {
    pub(super) tree: Tree,
    pub(super) counts: Counts,
    revision: i64,
    floor: i64,
    cached_bytes: usize,
    cache_bytes_max: usize,
    /// The key at which the next eviction starts, like a clock hand.
    hand: Box<[u8]>,
    record_bytes: u64,
}

impl Index {
    pub fn new(revision: i64, floor: i64, cache_bytes_max: usize) -> Self {
        Self {
            tree: Tree::default(),
            counts: Counts::default(),
            revision,
            floor,
            cached_bytes: 0,
            cache_bytes_max,
            hand: Box::default(),
            record_bytes: 0,
        }
    }

    /// The newest published revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The published compaction floor; -1 before the first compaction.
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// Total size of all stored records.
    pub fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.tree.get(key)
    }

    /// Records a change; `record` is the encoded form of `kv`.
    pub fn record(&mut self, stamp: Stamp, kind: Kind, kv: &KeyValue, record: Bytes) -> Previous {
        let cacheable = kind == Kind::Put
            && record.len() <= limits::CACHED_RECORD_BYTES_MAX
            && self.cache_bytes_max > 0;
        let version = version(stamp, kind, kv, record.len());
        let cached = cacheable.then_some(record);

        self.cached_bytes += cached.as_ref().map_or(0, Bytes::len);
        let previous = self.tree.record(&kv.key, version, cached);
        self.cached_bytes -= previous.cached.as_ref().map_or(0, Bytes::len);
        self.record_bytes += u64::from(version.size);

        self.evict();
        previous
    }

    /// Adds a record read from disk while the state is loaded.
    pub fn restore(
        &mut self,
        stamp: Stamp,
        kind: Kind,
        kv: &KeyValue,
        record_bytes: usize,
    ) -> Previous {
        let version = version(stamp, kind, kv, record_bytes);
        self.record_bytes += u64::from(version.size);
        self.tree.record(&kv.key, version, None)
    }

    /// Makes all recorded changes visible to readers.
    pub fn publish(&mut self, revision: i64, floor: i64) {
        assert!(
            revision >= self.revision && floor >= self.floor,
            "revision and floor never decrease"
        );
        self.revision = revision;
        self.floor = floor;
    }

    /// Searches in ascending or descending key order, and lets the writer in between two slices.
    pub(super) fn search_in_slices(
        index: &RwLock<Self>,
        (start, end): Bounds,
        order: Order,
        visitor: &mut impl Visitor,
    ) {
        let mut next: Option<Vec<u8>> = None;
        loop {
            let rest = match (&next, order) {
                (None, _) => (start, end),
                (Some(key), Order::Ascending) => (&key[..], end),
                (Some(key), Order::Descending) => (start, Bound::Included(&key[..])),
                (Some(_), Order::Oldest | Order::Newest) => {
                    unreachable!("only a search in key order is resumed")
                }
            };

            let locked = index.read();
            let steps_max = limits::INDEX_SLICE_KEYS;
            next = locked.tree.search(rest, order, steps_max, visitor).next;
            if next.is_none() {
                return;
            }
        }
    }

    /// Visits a slice of keys, each with the size of all its versions; returns the start of the
    /// next one, if any.
    pub(crate) fn visit_sizes(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], u64),
    ) -> Option<Vec<u8>> {
        let mut versions = 0;
        let mut next = None;
        self.tree.scan((from, Bound::Unbounded), &mut |entry| {
            if versions >= limits::INDEX_SLICE_KEYS {
                next = Some(entry.key.to_vec());
                return ControlFlow::Break(());
            }

            let sizes = entry.since(0).map(|past| u64::from(past.size()));
            visit(&entry.key, sizes.inspect(|_| versions += 1).sum());
            ControlFlow::Continue(())
        });
        next
    }

    /// The changes of a range's keys at the revisions `from` to `newest`, in order; `None` if the
    /// range holds more than `keys_max` keys. The result is complete up to the revision of the
    /// `count`-th change; later changes may be missing.
    pub fn changes(
        &self,
        interval: &Interval,
        (from, newest): (i64, i64),
        keys_max: usize,
        count: usize,
    ) -> Option<Vec<Past>> {
        let bounds = interval.bounds()?;
        let mut keys = 0;
        let mut changes = Vec::new();
        self.tree.scan(bounds, &mut |entry| {
            keys += 1;
            if keys > keys_max {
                return ControlFlow::Break(());
            }

            let mut last = None;
            for (taken, past) in entry
                .since(from)
                .take_while(|past| past.stamp.main <= newest)
                .enumerate()
            {
                changes.push(past);
                // Include one more revision than needed, so that the caller knows where to
                // continue.
                if taken > count && last != Some(past.stamp.main) {
                    break;
                }
                last = Some(past.stamp.main);
            }
            ControlFlow::Continue(())
        });

        if keys > keys_max {
            return None;
        }
        changes.sort_unstable_by_key(|past| past.stamp);
        Some(changes)
    }

    /// Prunes a slice of keys; returns the start of the next one. The caller deletes the records in
    /// `removed` from disk.
    pub fn prune_slice(
        &mut self,
        from: &[u8],
        floor: i64,
        removed: &mut Vec<Past>,
    ) -> Option<Box<[u8]>> {
        assert!(
            floor <= self.floor,
            "only versions below the published floor are pruned"
        );

        let first = removed.len();
        let next = self
            .tree
            .retain_leaf(from, &mut |entry| entry.prune(floor, removed));
        self.record_bytes -= removed[first..]
            .iter()
            .map(|past| u64::from(past.size()))
            .sum::<u64>();
        next
    }

    /// Evicts cached values leaf by leaf, round robin, until the cache is within its budget.
    fn evict(&mut self) {
        while self.cached_bytes > self.cache_bytes_max {
            let next = self.tree.evict_leaf(&self.hand, &mut self.cached_bytes);
            self.hand = next.unwrap_or_default();
        }
    }
}

fn version(stamp: Stamp, kind: Kind, kv: &KeyValue, record_bytes: usize) -> Version {
    Version {
        stamp,
        size: u32::try_from(STAMP_BYTES + record_bytes).expect("a record is smaller than 2 GiB"),
        live: kind == Kind::Put,
        create_revision: kv.create_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts the given keys at consecutive revisions, starting at 2.
    fn index(keys: &[&'static str]) -> Index {
        let mut index = Index::new(1, -1, 0);
        for (key, main) in keys.iter().zip(2..) {
            let kv = KeyValue {
                key: Bytes::from_static(key.as_bytes()),
                ..KeyValue::default()
            };
            index.record(Stamp::first(main), Kind::Put, &kv, Bytes::new());
        }
        index
    }

    #[test]
    fn changes_of_several_keys_are_merged_in_revision_order() {
        let index = index(&["a", "b", "a", "c", "a", "b", "a", "a"]);
        let changes = |end: &'static str, revisions, keys_max, count| {
            let interval = Interval::of(
                &Bytes::from_static(b"a"),
                &Bytes::from_static(end.as_bytes()),
            );
            let changes = index.changes(&interval, revisions, keys_max, count)?;
            Some(
                changes
                    .iter()
                    .map(|past| past.stamp.main)
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(changes("d", (2, 9), 3, 100), Some((2..=9).collect()));
        assert_eq!(changes("d", (2, 9), 2, 100), None);
        assert_eq!(changes("c", (4, 8), 2, 100), Some(vec![4, 6, 7, 8]));
        assert_eq!(changes("", (10, 12), 1, 100), Some(vec![]));

        // The first change beyond the limit is included, so that the caller knows where to
        // continue.
        assert_eq!(changes("", (2, 9), 1, 2), Some(vec![2, 4, 6, 8]));
        assert_eq!(
            changes("d", (2, 9), 3, 1).map(|mut some| some.drain(..3).collect()),
            Some(vec![2, 3, 4])
        );
    }
}
