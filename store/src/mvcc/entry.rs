//! A key in the index: its newest version in full, and the locations of older ones.

use std::mem;

use bytes::Bytes;

use super::record::Stamp;

/// A version of a key, without the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub stamp: Stamp,
    /// Size of the stored record, including its key.
    pub size: u32,
    /// False for a tombstone.
    pub live: bool,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// The location, size and kind of a version: enough to read or remove it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Past {
    pub stamp: Stamp,
    /// The size shifted left by one, with `live` as the lowest bit.
    packed: u32,
}

fn pack(version: &Version) -> u32 {
    assert!(
        version.size < u32::MAX / 2,
        "a record is smaller than 2 GiB"
    );
    version.size << 1 | u32::from(version.live)
}

impl Past {
    pub fn live(&self) -> bool {
        self.packed & 1 == 1
    }

    pub fn size(&self) -> u32 {
        self.packed >> 1
    }
}

/// What only a recently changed key has. Boxed as a whole, so that others spend one word on it.
#[derive(Debug, Default)]
struct Recent {
    /// Oldest first.
    older: Vec<Past>,
    /// The newest version's record.
    cached: Option<Bytes>,
}

/// There is one per key, so it must be small: rare parts are boxed.
#[derive(Debug)]
pub struct Entry {
    pub key: Box<[u8]>,
    main: i64,
    create_revision: i64,
    version: i64,
    lease: i64,
    sub: u32,
    packed: u32,
    recent: Option<Box<Recent>>,
}

impl Entry {
    pub fn new(key: &[u8], newest: Version, cached: Option<Bytes>) -> Self {
        let Version {
            stamp: Stamp { main, sub },
            create_revision,
            version,
            lease,
            ..
        } = newest;
        let packed = pack(&newest);
        let recent = cached.is_some().then(|| {
            Box::new(Recent {
                older: Vec::new(),
                cached,
            })
        });
        Self {
            key: key.into(),
            main,
            create_revision,
            version,
            lease,
            sub,
            packed,
            recent,
        }
    }

    pub fn newest(&self) -> Version {
        let Past { stamp, packed } = self.newest_past();
        let live = packed & 1 == 1;
        let size = packed >> 1;
        let Self {
            create_revision,
            version,
            lease,
            ..
        } = *self;
        Version {
            stamp,
            size,
            live,
            create_revision,
            version,
            lease,
        }
    }

    /// Whether the newest version is not a tombstone.
    pub fn is_live(&self) -> bool {
        self.packed & 1 == 1
    }

    pub fn cached(&self) -> Option<&Bytes> {
        self.recent.as_ref()?.cached.as_ref()
    }

    pub fn evict(&mut self) -> Option<Bytes> {
        let cached = self.recent.as_mut()?.cached.take();
        self.recent.take_if(|recent| recent.older.is_empty());
        cached
    }

    fn older(&self) -> &[Past] {
        self.recent.as_ref().map_or(&[], |recent| &recent.older)
    }

    fn newest_past(&self) -> Past {
        Past {
            stamp: Stamp {
                main: self.main,
                sub: self.sub,
            },
            packed: self.packed,
        }
    }

    /// Adds a newer version; returns the cached record of the previous one.
    pub fn push(&mut self, newest: Version, cached: Option<Bytes>) -> Option<Bytes> {
        let past = self.newest_past();
        assert!(
            newest.stamp > past.stamp,
            "versions of a key are recorded in order"
        );

        let recent = self.recent.get_or_insert_default();
        // Most keys get no second one before a compaction, and a push would reserve four.
        if recent.older.is_empty() {
            recent.older.reserve_exact(1);
        }
        recent.older.push(past);

        let Version {
            stamp: Stamp { main, sub },
            create_revision,
            version,
            lease,
            ..
        } = newest;
        self.main = main;
        self.sub = sub;
        self.packed = pack(&newest);
        self.create_revision = create_revision;
        self.version = version;
        self.lease = lease;
        mem::replace(&mut recent.cached, cached)
    }

    /// The version that was current at `revision`, tombstones included.
    pub fn at(&self, revision: i64) -> Option<Past> {
        if self.main <= revision {
            return Some(self.newest_past());
        }
        let older = self.older();
        let after = older.partition_point(|past| past.stamp.main <= revision);
        after.checked_sub(1).map(|index| older[index])
    }

    /// The versions from `revision` on, oldest first.
    pub fn since(&self, revision: i64) -> impl Iterator<Item = Past> {
        let older = self.older();
        let first = older.partition_point(|past| past.stamp.main < revision);
        let newest = (self.main >= revision).then(|| self.newest_past());
        older[first..].iter().copied().chain(newest)
    }

    pub fn live_at(&self, revision: i64) -> bool {
        self.at(revision).is_some_and(|past| past.live())
    }

    /// Moves versions that no read at `floor` or later can see into `removed`; returns false if the
    /// key can be dropped. A tombstone at exactly `floor` is kept for watches that start there.
    pub fn prune(&mut self, floor: i64, removed: &mut Vec<Past>) -> bool {
        if let Some(recent) = &mut self.recent {
            let history = &mut recent.older;
            let visible = history.partition_point(|past| past.stamp.main <= floor);
            let newest_visible = self.main <= floor;
            // The newest version at or below the floor stays visible if it is live. It is the last
            // one counted here, unless the key's newest version is at or below the floor as well
            // and supersedes it.
            let keep_last = !newest_visible
                && visible > 0
                && (history[visible - 1].live() || history[visible - 1].stamp.main == floor);

            removed.extend(history.drain(..visible - usize::from(keep_last)));
            if history.is_empty() && recent.cached.is_none() {
                self.recent = None;
            } else if history.capacity() > 4 * history.len() {
                history.shrink_to_fit();
            }
        }

        let dead = !self.is_live() && self.main < floor;
        if dead {
            assert!(
                self.older().is_empty(),
                "a key whose newest version is below the floor has no older ones left"
            );
            removed.push(self.newest_past());
        }
        !dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(main: i64, live: bool) -> Version {
        Version {
            stamp: Stamp::first(main),
            size: 10,
            live,
            create_revision: 1,
            version: 1,
            lease: 0,
        }
    }

    fn entry(versions: &[(i64, bool)]) -> Entry {
        let mut entry = Entry::new(b"k", version(versions[0].0, versions[0].1), None);
        for &(main, live) in &versions[1..] {
            entry.push(version(main, live), None);
        }
        entry
    }

    /// Prunes at `floor`; returns the removed revisions and whether the key stays.
    fn pruned(versions: &[(i64, bool)], floor: i64) -> (Vec<i64>, bool) {
        let mut removed = Vec::new();
        let stays = entry(versions).prune(floor, &mut removed);
        (removed.iter().map(|past| past.stamp.main).collect(), stays)
    }

    #[test]
    fn reads_see_the_newest_version_up_to_their_revision() {
        let entry = entry(&[(2, true), (5, false), (9, true)]);
        assert_eq!(entry.at(1), None);
        assert!(entry.live_at(2) && entry.live_at(4));
        assert!(!entry.live_at(5) && !entry.live_at(8));
        assert!(entry.live_at(9) && entry.live_at(100));
    }

    #[test]
    fn pruning_keeps_the_version_visible_at_the_floor() {
        assert_eq!(
            pruned(&[(2, true), (5, true), (9, true)], 6),
            (vec![2], true)
        );
        assert_eq!(
            pruned(&[(2, true), (5, true), (9, true)], 9),
            (vec![2, 5], true)
        );
        assert_eq!(
            pruned(&[(2, true), (5, true), (9, true)], 1),
            (vec![], true)
        );
    }

    #[test]
    fn pruning_removes_a_key_that_was_deleted_before_the_floor() {
        assert_eq!(pruned(&[(2, true), (5, false)], 6), (vec![2, 5], false));
        assert_eq!(
            pruned(&[(2, true), (5, false), (9, true)], 6),
            (vec![2, 5], true)
        );
    }

    #[test]
    fn a_tombstone_at_the_floor_is_kept() {
        assert_eq!(pruned(&[(2, true), (5, false)], 5), (vec![2], true));
        assert_eq!(
            pruned(&[(2, true), (5, false), (9, true)], 5),
            (vec![2], true)
        );
    }
}
