//! Selects in the index the keys whose records a read must load.
//!
//! The index knows the revisions of a key, so filters and limits apply before any value is read,
//! and a walk skips subtrees that cannot contribute. It knows less about older versions. A key that
//! it cannot judge is selected in addition, so the caller still filters, sorts and cuts the result.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use kontiki_api::etcdserverpb::RangeRequest;
use kontiki_api::mvccpb::KeyValue;
use parking_lot::RwLock;

use super::cost::{Budget, Heavy};
use super::entry::{Entry, Past};
use super::index::{At, Index};
use super::interval::Bounds;
use super::record::Stamp;
use super::tree::{Order, Summary, Visitor};
use crate::limits::INDEX_SLICE_KEYS;

/// The keys that a read wants of its range.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub(super) at: At,
    /// Whether to omit values.
    pub(super) bare: bool,
    pub(super) filter: Filter,
    /// Only this many keys are wanted: the first by `rank`.
    pub(super) keys_max: usize,
    pub(super) rank: Rank,
    pub(super) descending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    Key,
    Version,
    Create,
    Mod,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter {
    created: RangeInclusive<i64>,
    modified: RangeInclusive<i64>,
}

/// Where to find a live version.
#[derive(Clone, Debug)]
pub(super) enum Located {
    Cached(Bytes),
    /// Requested without its value, and served from the index.
    Bare(KeyValue),
    Stored(Stamp),
}

impl Filter {
    pub(super) const NONE: Self = Self {
        created: i64::MIN..=i64::MAX,
        modified: i64::MIN..=i64::MAX,
    };

    pub(super) fn of(request: &RangeRequest) -> Self {
        // A bound of 0 is none.
        let or = |bound: i64, none: i64| if bound == 0 { none } else { bound };
        let between = |min, max| or(min, i64::MIN)..=or(max, i64::MAX);
        Self {
            created: between(request.min_create_revision, request.max_create_revision),
            modified: between(request.min_mod_revision, request.max_mod_revision),
        }
    }

    pub(super) fn keeps(&self, kv: &KeyValue) -> bool {
        self.created.contains(&kv.create_revision) && self.modified.contains(&kv.mod_revision)
    }
}

impl Selection {
    /// Every live key, in key order.
    pub(super) fn all(at: At, bare: bool) -> Self {
        Self {
            at,
            bare,
            filter: Filter::NONE,
            keys_max: usize::MAX,
            rank: Rank::Key,
            descending: false,
        }
    }

    /// The selected keys. They are in key order only if that is their rank.
    pub(super) fn locate(&self, index: &RwLock<Index>, bounds: Bounds) -> Vec<Located> {
        let mut order = self.order();
        if matches!(order, Order::Oldest | Order::Newest) {
            let mut walk = Walk::new(self, self.keys_max, locate);
            let locked = index.read();
            let searched = locked
                .tree
                .search(bounds, order, INDEX_SLICE_KEYS, &mut walk);
            if searched.next.is_none() {
                return walk.finish();
            }
            // The writer must not wait any longer, and only a walk in key order can pause.
            order = Order::Ascending;
        }

        let mut walk = Walk::new(self, self.keys_max, locate);
        Index::search_in_slices(index, bounds, order, &mut walk);
        walk.finish()
    }

    /// Charges [`Selection::locate`] and the loading of its records; returns their number.
    pub(super) fn charge(
        &self,
        index: &Index,
        bounds: Bounds,
        budget: &mut Budget,
    ) -> Result<usize, Heavy> {
        let order = self.order();
        let steps_max = match order {
            Order::Ascending | Order::Descending => budget.steps(),
            Order::Oldest | Order::Newest => budget.steps().min(INDEX_SLICE_KEYS),
        };

        let mut walk = Walk::new(self, self.keys_max.min(budget.keys() + 1), loaded_bytes);
        let searched = index.tree.search(bounds, order, steps_max, &mut walk);
        if searched.next.is_some() {
            return Err(Heavy);
        }

        let sizes = walk.finish();
        budget.spend(sizes.len(), sizes.iter().sum())?;
        budget.spend_steps(searched.steps - sizes.len())?;
        Ok(sizes.len())
    }

    /// Whether a result of this many keys has all keys of the range.
    pub(super) fn is_whole(&self, keys: usize) -> bool {
        keys < self.keys_max && self.filter == Filter::NONE
    }

    /// The order that finds the wanted keys soonest.
    fn order(&self) -> Order {
        match (self.rank, self.descending) {
            (Rank::Key, true) => Order::Descending,
            (Rank::Create, false) => Order::Oldest,
            (Rank::Create, true) => Order::Newest,
            (Rank::Key, false) | (Rank::Version | Rank::Mod, _) => Order::Ascending,
        }
    }
}

/// A selection in progress, which keeps a `T` for each key.
struct Walk<'a, T> {
    selection: &'a Selection,
    keys_max: usize,
    keep: fn(&Entry, Past, bool) -> T,
    /// The keys that no later one can displace.
    found: Vec<T>,
    /// How many of them are sure to pass the filter.
    certain: usize,
    /// The best keys so far by another rank than the key, which breaks ties.
    best: BTreeMap<(i64, Vec<u8>), T>,
}

impl<'a, T> Walk<'a, T> {
    fn new(selection: &'a Selection, keys_max: usize, keep: fn(&Entry, Past, bool) -> T) -> Self {
        Self {
            selection,
            keys_max,
            keep,
            found: Vec::new(),
            certain: 0,
            best: BTreeMap::new(),
        }
    }

    fn finish(mut self) -> Vec<T> {
        self.found.extend(self.best.into_values());
        self.found
    }

    /// Lower is better.
    fn place(&self, value: i64) -> i64 {
        if self.selection.descending {
            -value
        } else {
            value
        }
    }

    /// Whether there are enough keys that are better than this one.
    fn is_beaten(&self, place: i64, key: &[u8]) -> bool {
        self.best.len() == self.keys_max
            && self
                .best
                .last_key_value()
                .is_some_and(|(worst, _)| (worst.0, &worst.1[..]) < (place, key))
    }

    fn offer(&mut self, value: i64, entry: &Entry, past: Past) {
        let place = self.place(value);
        if self.is_beaten(place, &entry.key) {
            return;
        }

        let kept = (self.keep)(entry, past, self.selection.bare);
        self.best.insert((place, entry.key.to_vec()), kept);
        if self.best.len() > self.keys_max {
            self.best.pop_last();
        }
    }
}

impl<T> Visitor for Walk<'_, T> {
    fn enters(&mut self, summary: &Summary, _: bool) -> bool {
        let selection = self.selection;
        if summary.changed > selection.at.revision() {
            return true;
        }

        // Without live keys, the least create revision is above the greatest.
        let oldest = summary.created_min.max(*selection.filter.created.start());
        let newest = summary.created_max.min(*selection.filter.created.end());
        if oldest > newest {
            return false;
        }

        let best = if selection.descending { newest } else { oldest };
        selection.rank != Rank::Create || !self.is_beaten(self.place(best), &[])
    }

    fn visit(&mut self, entry: &Entry) -> ControlFlow<()> {
        let selection = self.selection;
        let filter = &selection.filter;
        let revision = selection.at.revision();
        let Some(past) = entry.at(revision).filter(Past::live) else {
            return ControlFlow::Continue(());
        };

        // The newest version tells the create revision of an older one, unless the key was deleted
        // in between.
        let newest = entry.newest();
        let created =
            (newest.live && newest.create_revision <= revision).then_some(newest.create_revision);
        if !filter.modified.contains(&past.stamp.main)
            || created.is_some_and(|created| !filter.created.contains(&created))
        {
            return ControlFlow::Continue(());
        }

        let is_certain = created.is_some() || filter.created == Filter::NONE.created;
        let value = match selection.rank {
            Rank::Key => None,
            Rank::Version => (past.stamp == newest.stamp).then_some(newest.version),
            Rank::Create => created,
            Rank::Mod => Some(past.stamp.main),
        };
        match value.filter(|_| is_certain) {
            Some(value) => self.offer(value, entry, past),
            None => self.found.push((self.keep)(entry, past, selection.bare)),
        }

        self.certain += usize::from(is_certain && selection.rank == Rank::Key);
        if self.certain == self.keys_max {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

fn locate(entry: &Entry, past: Past, bare: bool) -> Located {
    // The index describes only the newest version; of others, even a bare read loads the record.
    let newest = entry.newest();
    if past.stamp != newest.stamp {
        return Located::Stored(past.stamp);
    }

    match (entry.cached(), bare) {
        (_, true) => Located::Bare(KeyValue {
            key: Bytes::copy_from_slice(&entry.key),
            create_revision: newest.create_revision,
            mod_revision: newest.stamp.main,
            version: newest.version,
            value: Bytes::new(),
            lease: newest.lease,
        }),
        (Some(record), false) => Located::Cached(record.clone()),
        (None, false) => Located::Stored(past.stamp),
    }
}

fn loaded_bytes(entry: &Entry, past: Past, bare: bool) -> usize {
    if bare && past.stamp == entry.newest().stamp {
        entry.key.len()
    } else {
        past.size() as usize
    }
}
