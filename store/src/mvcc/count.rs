//! Counts the keys that a range had at a revision. Every page of a list reports that number for
//! the whole rest of its range.
//!
//! A subtree in which no key was created or deleted since that revision knows its count, so only
//! the others are walked. If those are many, the result is remembered, and the next page subtracts
//! the keys that it has left behind. A history of counts in every subtree would need no walk
//! at all, but would nearly double the index's memory until each compaction.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use parking_lot::{Mutex, RwLock};

use super::cost::{Budget, Heavy};
use super::entry::Entry;
use super::index::{At, Index};
use super::interval::{Bounds, Interval};
use super::tree::{LEAF_ENTRIES_MAX, Order, Searched, Summary, Visitor};
use crate::limits::COUNTS_KEPT;

/// Steps after which a count turns to the remembered ones. The two ends of a range take up to a
/// leaf each.
const DIRECT_STEPS_MAX: usize = 4 * LEAF_ENTRIES_MAX;
/// The count of a range with longer keys is not remembered.
const KEPT_KEY_BYTES_MAX: usize = 8 << 10;

/// The number of keys in `interval`. It is wrong if compaction overtakes `at`.
pub fn count(index: &RwLock<Index>, interval: &Interval, at: At) -> usize {
    let Some(bounds) = interval.bounds() else {
        return 0;
    };

    let mut counter = Counter::at(at);
    let direct = counter.search(&index.read(), bounds, DIRECT_STEPS_MAX);
    if direct.next.is_none() {
        return counter.live;
    }

    let wider = index.read().counts.nearest(interval, at);
    let live = match &wider {
        Some(wider) => {
            let left_behind = count_in_slices(index, wider.beside(bounds), at);
            wider.live.saturating_sub(left_behind)
        }
        None => count_in_slices(index, bounds, at),
    };
    index.read().counts.remember(interval, at, live, wider);
    live
}

/// Charges [`count`].
pub(super) fn charge(
    index: &Index,
    interval: &Interval,
    at: At,
    budget: &mut Budget,
) -> Result<(), Heavy> {
    let Some(bounds) = interval.bounds() else {
        return Ok(());
    };

    let direct = Counter::at(at).search(index, bounds, DIRECT_STEPS_MAX);
    budget.spend_steps(direct.steps)?;
    if direct.next.is_none() {
        return Ok(());
    }

    let wider = index.counts.nearest(interval, at);
    let walked = wider.as_ref().map_or(bounds, |wider| wider.beside(bounds));
    match Counter::at(at).search(index, walked, budget.steps()) {
        Searched { steps, next: None } => budget.spend_steps(steps),
        Searched { next: Some(_), .. } => Err(Heavy),
    }
}

fn count_in_slices(index: &RwLock<Index>, bounds: Bounds, at: At) -> usize {
    let mut counter = Counter::at(at);
    Index::search_in_slices(index, bounds, Order::Ascending, &mut counter);
    counter.live
}

struct Counter {
    revision: i64,
    live: usize,
}

impl Counter {
    fn at(at: At) -> Self {
        Self {
            revision: at.revision(),
            live: 0,
        }
    }

    fn search(&mut self, index: &Index, bounds: Bounds, steps_max: usize) -> Searched {
        index.tree.search(bounds, Order::Ascending, steps_max, self)
    }
}

impl Visitor for Counter {
    fn enters(&mut self, summary: &Summary, is_inside: bool) -> bool {
        let is_known = is_inside && summary.changed <= self.revision;
        if is_known {
            self.live += summary.live;
        }
        !is_known
    }

    fn visit(&mut self, entry: &Entry) -> ControlFlow<()> {
        self.live += usize::from(entry.live_at(self.revision));
        ControlFlow::Continue(())
    }
}

/// Recent counts that took a long walk, least recently used first. The past does not change, so
/// none is ever outdated.
#[derive(Debug, Default)]
pub(super) struct Counts(Mutex<VecDeque<Counted>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Counted {
    at: At,
    interval: Interval,
    live: usize,
}

impl Counts {
    /// The smallest counted range that covers `interval`, and starts or ends with it.
    fn nearest(&self, interval: &Interval, at: At) -> Option<Counted> {
        let (start, end) = interval.bounds()?;
        let counts = self.0.lock();
        let wider = counts.iter().filter(|counted| {
            counted.at == at
                && counted.interval.covers(interval)
                && (counted.bounds().0 == start || counted.bounds().1 == end)
        });
        wider.min_by_key(|counted| counted.live).cloned()
    }

    /// Drops `replaced`, so that a fast list does not push out the counts of slow ones.
    fn remember(&self, interval: &Interval, at: At, live: usize, replaced: Option<Counted>) {
        assert_ne!(at, At::Newest, "the newest count takes no long walk");
        if interval.key_bytes() > KEPT_KEY_BYTES_MAX {
            return;
        }

        let mut counts = self.0.lock();
        counts.retain(|counted| Some(counted) != replaced.as_ref());
        if counts.len() == COUNTS_KEPT {
            counts.pop_front();
        }
        counts.push_back(Counted {
            at,
            interval: interval.copied(),
            live,
        });
    }
}

impl Counted {
    fn bounds(&self) -> Bounds<'_> {
        self.interval.bounds().expect("no empty range is counted")
    }

    /// The part of this range that lies before or after a narrower one.
    fn beside<'a>(&'a self, (start, end): Bounds<'a>) -> Bounds<'a> {
        let (own_start, own_end) = self.bounds();
        match end {
            Bound::Excluded(key) if end != own_end => (key, own_end),
            _ => (own_start, Bound::Excluded(start)),
        }
    }
}
