//! The in-memory index of all keys and their versions.
//!
//! The writer records changes while applying them and publishes them on commit. Readers look at a
//! published revision, so until then they see the previous versions. Values are not stored here,
//! except for a bounded cache of small recent ones.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kontiki_api::mvccpb::KeyValue;

use super::cost::{Budget, Heavy};
use super::entry::{Entry, Past, Version};
use super::interval::Interval;
use super::record::{Kind, STAMP_BYTES, Stamp};
use super::tree::{Previous, Tree};
use crate::limits;

/// The point in time that a read sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// Everything recorded, including unpublished changes. For the writer only.
    Newest,
    Revision(i64),
}

/// Where to find a live version.
#[derive(Clone, Debug)]
pub enum Located {
    Cached(Bytes),
    /// Requested without its value, and served from the index.
    Bare(KeyValue),
    Stored(Stamp),
}

/// The accumulated results of a walk.
#[derive(Debug, Default)]
pub struct Found {
    pub located: Vec<Located>,
    /// Live keys seen, including those beyond the limit.
    pub count: usize,
}

/// The parameters of a walk over the index, which proceeds in slices.
#[derive(Clone, Copy, Debug)]
pub struct Walk<'a> {
    pub end: Bound<&'a [u8]>,
    pub at: At,
    /// Whether to omit values.
    pub bare: bool,
    /// The maximum number of keys to locate.
    pub limit: usize,
    /// Whether to continue counting beyond the limit.
    pub count_all: bool,
}

#[derive(Debug)]
pub struct Index {
    tree: Tree,
    revision: i64,
    floor: i64,
    /// Keys changed since the last publication.
    staged: Vec<Bytes>,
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
            revision,
            floor,
            staged: Vec::new(),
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
        self.staged.push(kv.key.clone());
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

    /// Makes all recorded changes visible to readers. Returns their keys, to be freed once the lock
    /// is released.
    pub fn publish(&mut self, revision: i64, floor: i64) -> Vec<Bytes> {
        assert!(
            revision >= self.revision && floor >= self.floor,
            "revision and floor never decrease"
        );
        self.revision = revision;
        self.floor = floor;
        std::mem::take(&mut self.staged)
    }

    /// Whether [`Index::count`] has an answer: at the newest revision, and at the published one
    /// unless very many changes are unpublished.
    pub fn knows_count(&self, at: At) -> bool {
        at == At::Newest
            || (at == At::Revision(self.revision) && self.staged.len() <= limits::INDEX_SLICE_KEYS)
    }

    /// The number of live keys in a range, if it can be determined without a walk.
    pub fn count(&self, interval: &Interval, at: At) -> Option<usize> {
        let Some((start, end)) = interval.bounds() else {
            return Some(0);
        };
        match at {
            At::Newest => Some(self.tree.count(start, end)),
            At::Revision(revision) if self.knows_count(at) => {
                // The tree counts the newest versions, so take back the unpublished changes.
                let staged: BTreeSet<&Bytes> = self
                    .staged
                    .iter()
                    .filter(|key| interval.contains(key))
                    .collect();
                let entries = staged.into_iter().filter_map(|key| self.tree.get(key));
                let mut now = 0;
                let mut then = 0;
                for entry in entries {
                    now += usize::from(entry.is_live());
                    then += usize::from(entry.live_at(revision));
                }
                Some(self.tree.count(start, end) + then - now)
            }
            At::Revision(_) => None,
        }
    }

    /// Walks one slice from `from` on; returns the start of the next one, if any.
    pub fn walk(&self, from: &[u8], walk: Walk, found: &mut Found) -> Option<Vec<u8>> {
        let mut left = limits::INDEX_SLICE_KEYS;
        let mut next = None;
        let _ = self.tree.scan(from, walk.end, &mut |entry| {
            if left == 0 {
                next = Some(entry.key.to_vec());
                return ControlFlow::Break(());
            }
            left -= 1;

            // A response counts all keys of its range, also those beyond the limit.
            let full = found.located.len() >= walk.limit;
            if full && !walk.count_all {
                return ControlFlow::Break(());
            }
            if let Some(located) = locate(entry, walk.at, walk.bare) {
                found.count += 1;
                if !full {
                    found.located.push(located);
                }
            }
            ControlFlow::Continue(())
        });
        next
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
        let _ = self.tree.scan(from, Bound::Unbounded, &mut |entry| {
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

    /// Charges a walk that ends after `keys_max` live keys, and reads no values if `bare`.
    /// Tombstones count as keys.
    ///
    /// # Errors
    /// As soon as `budget` is spent.
    pub fn charge(
        &self,
        interval: &Interval,
        at: At,
        (keys_max, bare): (usize, bool),
        budget: &mut Budget,
    ) -> Result<(), Heavy> {
        budget.spend(1, 0)?;
        let Some((start, end)) = interval.bounds() else {
            return Ok(());
        };

        let revision = if let At::Revision(revision) = at {
            revision
        } else {
            i64::MAX
        };

        let mut charged = Ok(());
        let mut live = 0;
        let _ = self.tree.scan(start, end, &mut |entry| {
            let version = entry.at(revision).filter(Past::live);
            // The index describes only the newest version; of others, even a bare read loads the
            // record.
            let loaded = version.filter(|version| !bare || version.stamp != entry.newest().stamp);
            charged = budget.spend(
                1,
                loaded.map_or(entry.key.len(), |version| version.size() as usize),
            );
            live += usize::from(version.is_some());
            if charged.is_err() || live >= keys_max {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        charged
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
        let (start, end) = interval.bounds()?;
        let mut keys = 0;
        let mut changes = Vec::new();
        let _ = self.tree.scan(start, end, &mut |entry| {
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

fn locate(entry: &Entry, at: At, bare: bool) -> Option<Located> {
    let newest = entry.newest();
    if at == At::Newest || matches!(at, At::Revision(revision) if newest.stamp.main <= revision) {
        return newest.live.then(|| match (entry.cached(), bare) {
            (_, true) => Located::Bare(bare_kv(&entry.key, &newest)),
            (Some(record), false) => Located::Cached(record.clone()),
            (None, false) => Located::Stored(newest.stamp),
        });
    }
    let At::Revision(revision) = at else {
        unreachable!("the newest version is handled above")
    };
    entry
        .at(revision)
        .filter(Past::live)
        .map(|past| Located::Stored(past.stamp))
}

/// A version as a `KeyValue` without its value.
pub fn bare_kv(key: &[u8], version: &Version) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision: version.create_revision,
        mod_revision: version.stamp.main,
        version: version.version,
        value: Bytes::new(),
        lease: version.lease,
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
