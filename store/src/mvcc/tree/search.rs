//! Visits the entries of a range, except those in subtrees that the visitor rules out.
//!
//! A search holds the index's lock, so it takes a limited number of steps, and says where it has
//! stopped.

use std::cmp::Reverse;
use std::ops::{Bound, ControlFlow};

use super::{Inner, Leaf, Node, Summary, Tree};
use crate::mvcc::entry::Entry;
use crate::mvcc::interval::Bounds;
use crate::mvcc::steps;

pub trait Visitor {
    /// Whether to visit the entries of a subtree. `is_inside` is false if some of them may lie
    /// outside the range.
    fn enters(&mut self, summary: &Summary, is_inside: bool) -> bool;

    /// Deleted keys are visited too.
    fn visit(&mut self, entry: &Entry) -> ControlFlow<()>;
}

/// A function visits every entry.
impl Visitor for dyn FnMut(&Entry) -> ControlFlow<()> + '_ {
    fn enters(&mut self, _: &Summary, _: bool) -> bool {
        true
    }

    fn visit(&mut self, entry: &Entry) -> ControlFlow<()> {
        self(entry)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Ascending,
    Descending,
    /// Among siblings, the subtree with the oldest key first. Such a search cannot be resumed.
    Oldest,
    /// The same with the newest key.
    Newest,
}

#[derive(Debug, Default)]
pub struct Searched {
    /// The number of entries visited.
    pub steps: usize,
    /// The key that was next when the steps ran out.
    pub next: Option<Vec<u8>>,
}

struct Search<'a, V: ?Sized> {
    order: Order,
    steps_max: usize,
    visitor: &'a mut V,
    searched: Searched,
}

impl Tree {
    pub fn search<V: Visitor + ?Sized>(
        &self,
        (start, end): Bounds,
        order: Order,
        steps_max: usize,
        visitor: &mut V,
    ) -> Searched {
        let mut search = Search {
            order,
            steps_max,
            visitor,
            searched: Searched::default(),
        };

        // Most requests name a single key, which takes one lookup instead of two.
        let _ = if end == Bound::Included(start) {
            search.entries(self.get(start).into_iter())
        } else {
            search.node(&self.root, Some(start), end)
        };
        search.searched
    }

    /// Visits all entries of a range in key order, until `visit` breaks.
    pub fn scan(&self, bounds: Bounds, visit: &mut dyn FnMut(&Entry) -> ControlFlow<()>) {
        self.search(bounds, Order::Ascending, usize::MAX, visit);
    }
}

impl<V: Visitor + ?Sized> Search<'_, V> {
    fn node(&mut self, node: &Node, start: Option<&[u8]>, end: Bound<&[u8]>) -> ControlFlow<()> {
        match node {
            Node::Leaf(leaf) => self.leaf(leaf, start, end),
            Node::Inner(inner) => self.inner(inner, start, end),
        }
    }

    fn inner(&mut self, inner: &Inner, start: Option<&[u8]>, end: Bound<&[u8]>) -> ControlFlow<()> {
        let first = start.map_or(0, |start| inner.child_of(start));
        let last = match end {
            Bound::Unbounded => inner.children.len() - 1,
            Bound::Excluded(end) | Bound::Included(end) => inner.child_of(end),
        };

        let order = self.order;
        let enter = |index: usize| {
            // The children between the first and the last lie wholly inside, and need no lookup.
            let start = start.filter(|_| index == first);
            let end = if index == last { end } else { Bound::Unbounded };
            let is_inside = start.is_none() && end == Bound::Unbounded;

            let child = &inner.children[index];
            if self.visitor.enters(&child.summary, is_inside) {
                self.node(&child.node, start, end)?;
            }
            ControlFlow::Continue(())
        };

        let summary = |index: &usize| inner.children[*index].summary;
        match order {
            Order::Ascending => (first..=last).try_for_each(enter),
            Order::Descending => (first..=last).rev().try_for_each(enter),
            Order::Oldest | Order::Newest => {
                let mut children: Vec<usize> = (first..=last).collect();
                if order == Order::Oldest {
                    children.sort_by_key(|index| summary(index).created_min);
                } else {
                    children.sort_by_key(|index| Reverse(summary(index).created_max));
                }
                children.into_iter().try_for_each(enter)
            }
        }
    }

    fn leaf(&mut self, leaf: &Leaf, start: Option<&[u8]>, end: Bound<&[u8]>) -> ControlFlow<()> {
        let first = start.map_or(0, |start| leaf.lower_bound(start));
        let after = match end {
            Bound::Unbounded => leaf.entries.len(),
            Bound::Excluded(end) => leaf.lower_bound(end),
            Bound::Included(end) => leaf.search(end).map_or_else(|at| at, |at| at + 1),
        };

        let entries = leaf.entries[first..after.max(first)].iter();
        match self.order {
            Order::Ascending | Order::Oldest => self.entries(entries),
            Order::Descending | Order::Newest => self.entries(entries.rev()),
        }
    }

    fn entries<'e>(&mut self, entries: impl Iterator<Item = &'e Entry>) -> ControlFlow<()> {
        for entry in entries {
            if self.searched.steps == self.steps_max {
                self.searched.next = Some(entry.key.to_vec());
                return ControlFlow::Break(());
            }
            self.searched.steps += 1;
            steps::note();
            self.visitor.visit(entry)?;
        }
        ControlFlow::Continue(())
    }
}
