//! The ordered map from key to [`Entry`]: a B+ tree with a [`Summary`] of each subtree.
//!
//! The summaries let a [search](Tree::search) count a range or find its oldest key in O(log n),
//! where etcd walks it. A single writer modifies the tree in place. Slow work such as pruning and
//! eviction proceeds leaf by leaf, so that the lock is never held for long. Nodes are merged only
//! while pruning, because between compactions no key leaves the tree.

mod search;
mod summary;

use bytes::Bytes;

pub use self::search::{Order, Searched, Visitor};
pub use self::summary::Summary;
use super::entry::{Entry, Version};
use super::heads::Heads;

pub(super) const LEAF_ENTRIES_MAX: usize = 48;
const INNER_CHILDREN_MAX: usize = 48;
/// Capacity grows by this many entries; doubling would waste half of the index's memory.
const LEAF_GROWTH: usize = 4;

#[derive(Debug)]
enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

/// `heads` belong to the entries' keys.
#[derive(Debug, Default)]
struct Leaf {
    heads: Heads,
    entries: Vec<Entry>,
}

/// `separators[i]` is greater than every key of `children[i]` and at most the first key of
/// `children[i + 1]`. `heads` belong to the separators.
#[derive(Debug, Default)]
struct Inner {
    heads: Heads,
    separators: Vec<Box<[u8]>>,
    children: Vec<Child>,
}

#[derive(Debug)]
struct Child {
    summary: Summary,
    /// False only if no entry below has a cached record. In a large tree, few have.
    may_cache: bool,
    node: Box<Node>,
}

#[derive(Debug)]
pub struct Tree {
    root: Node,
}

/// What a change replaced.
#[derive(Debug, Default)]
pub struct Previous {
    pub version: Option<Version>,
    pub cached: Option<Bytes>,
}

struct Recorded {
    previous: Previous,
    /// The new right sibling and its separator, if the node was split.
    split: Option<(Box<[u8]>, Node)>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            root: Node::empty(),
        }
    }
}

impl Tree {
    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.search(key).ok().map(|index| &leaf.entries[index]),
                Node::Inner(inner) => node = &inner.children[inner.child_of(key)].node,
            }
        }
    }

    /// Records a newer version of `key`.
    pub fn record(&mut self, key: &[u8], version: Version, cached: Option<Bytes>) -> Previous {
        let Recorded { previous, split } = self.root.record(key, version, cached);

        if let Some((separator, right)) = split {
            let left = std::mem::replace(&mut self.root, Node::empty());
            let children = [left, right].map(Child::new);
            self.root = Node::Inner(Inner::new(vec![separator], children.into()));
        }
        previous
    }

    /// Evicts the records of the next leaf from `from` on that may have some, and takes their size
    /// off `cached_bytes`. Returns where to go on.
    pub(super) fn evict_leaf(
        &mut self,
        from: &[u8],
        cached_bytes: &mut usize,
    ) -> Option<Box<[u8]>> {
        self.root.evict_leaf(from, cached_bytes)
    }

    /// Visits the entries of one leaf, starting at `from`, and removes those for which `keep`
    /// returns false; they must not be live. Returns the start of the next leaf.
    pub fn retain_leaf(
        &mut self,
        from: &[u8],
        keep: &mut dyn FnMut(&mut Entry) -> bool,
    ) -> Option<Box<[u8]>> {
        let next = self.root.retain_leaf(from, keep);
        // Pruning may have left the root with one child, or none.
        while let Node::Inner(inner) = &mut self.root {
            match inner.children.len() {
                0 => self.root = Node::empty(),
                1 => self.root = *inner.children.remove(0).node,
                _ => break,
            }
        }
        next
    }
}

impl Child {
    fn new(node: Node) -> Self {
        Self {
            summary: node.summary(),
            may_cache: true,
            node: Box::new(node),
        }
    }
}

impl Leaf {
    fn new(entries: Vec<Entry>) -> Self {
        let heads = Heads::of(entries.len(), |index| &entries[index].key);
        Self { heads, entries }
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.search(key, |index| &self.entries[index].key)
    }

    /// The first entry whose key is not less than `key`.
    fn lower_bound(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|index| index)
    }

    fn record(&mut self, key: &[u8], version: Version, cached: Option<Bytes>) -> Recorded {
        match self.search(key) {
            Ok(index) => {
                let entry = &mut self.entries[index];
                let previous = Previous {
                    version: Some(entry.newest()),
                    cached: entry.push(version, cached),
                };
                Recorded {
                    previous,
                    split: None,
                }
            }
            Err(index) => {
                let entries = &mut self.entries;
                // Doubling would leave up to half of each leaf's memory unused.
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(LEAF_GROWTH);
                }
                entries.insert(index, Entry::new(key, version, cached));
                self.heads
                    .insert(index, entries.len(), LEAF_GROWTH, |index| {
                        &entries[index].key
                    });
                Recorded {
                    previous: Previous::default(),
                    split: self.split_if_full(index),
                }
            }
        }
    }

    /// Splits unevenly if keys arrive in order, or nearly so because several clients write them, so
    /// that the left part stays nearly full.
    fn split_if_full(&mut self, inserted: usize) -> Option<(Box<[u8]>, Node)> {
        let len = self.entries.len();
        if len <= LEAF_ENTRIES_MAX {
            return None;
        }

        let at = match inserted {
            last if last + 1 == len => last,
            late if late > len * 3 / 4 => len * 7 / 8,
            _ => len / 2,
        };

        let mut left = std::mem::take(&mut self.entries);
        let right = Leaf::new(left.split_off(at));
        left.shrink_to_fit();
        *self = Leaf::new(left);
        Some((right.entries[0].key.clone(), Node::Leaf(right)))
    }
}

impl Inner {
    fn new(separators: Vec<Box<[u8]>>, children: Vec<Child>) -> Self {
        let heads = Heads::of(separators.len(), |index| &separators[index]);
        Self {
            heads,
            separators,
            children,
        }
    }

    fn child_of(&self, key: &[u8]) -> usize {
        // A key equal to a separator is in the child to its right.
        self.heads
            .search(key, |index| &self.separators[index])
            .map_or_else(|index| index, |index| index + 1)
    }

    fn record(&mut self, key: &[u8], version: Version, cached: Option<Bytes>) -> Recorded {
        let index = self.child_of(key);
        let child = &mut self.children[index];
        child.may_cache |= cached.is_some();
        let Recorded { previous, split } = child.node.record(key, version, cached);
        let followed = match split {
            Some(_) => None,
            None => child.summary.after(previous.version.as_ref(), &version),
        };
        child.summary = followed.unwrap_or_else(|| child.node.summary());

        if let Some((separator, right)) = split {
            let separators = &mut self.separators;
            separators.insert(index, separator);
            self.heads
                .insert(index, separators.len(), LEAF_GROWTH, |index| {
                    &separators[index]
                });
            self.children.insert(index + 1, Child::new(right));
        }

        Recorded {
            previous,
            split: self.split_if_full(index + 1),
        }
    }

    /// Splits unevenly if keys arrive in order, so that the left part stays nearly full.
    fn split_if_full(&mut self, inserted: usize) -> Option<(Box<[u8]>, Node)> {
        if self.children.len() <= INNER_CHILDREN_MAX {
            return None;
        }

        let at = if inserted + 1 >= self.children.len() {
            self.children.len() - 2
        } else {
            self.children.len() / 2
        };

        let Self {
            mut separators,
            mut children,
            ..
        } = std::mem::take(self);
        let right = Self::new(separators.split_off(at), children.split_off(at));
        // The separator between the two halves moves up into the parent.
        let separator = separators
            .pop()
            .expect("one separator between two children");
        *self = Self::new(separators, children);
        Some((separator, Node::Inner(right)))
    }

    fn remove(&mut self, index: usize) {
        self.children.remove(index);
        if !self.separators.is_empty() {
            self.separators.remove(index.saturating_sub(1));
            self.heads.remove(index.saturating_sub(1));
        }
    }

    /// Merges a child with its right neighbour if both would fill at most half a node.
    fn merge_right(&mut self, index: usize) {
        if index + 1 >= self.children.len() {
            return;
        }

        let fits = match (&*self.children[index].node, &*self.children[index + 1].node) {
            (Node::Leaf(left), Node::Leaf(right)) => {
                left.entries.len() + right.entries.len() <= LEAF_ENTRIES_MAX / 2
            }
            (Node::Inner(left), Node::Inner(right)) => {
                left.children.len() + right.children.len() <= INNER_CHILDREN_MAX / 2
            }
            _ => unreachable!("all leaves have the same depth"),
        };
        if !fits {
            return;
        }

        let right = self.children.remove(index + 1);
        let separator = self.separators.remove(index);
        self.heads.remove(index);
        let left = &mut self.children[index];
        left.summary = left.summary.merged(right.summary);
        left.may_cache |= right.may_cache;
        match (&mut *left.node, *right.node) {
            (Node::Leaf(left), Node::Leaf(mut right)) => {
                let mut entries = std::mem::take(&mut left.entries);
                entries.append(&mut right.entries);
                *left = Leaf::new(entries);
            }
            (Node::Inner(left), Node::Inner(mut right)) => {
                let Inner {
                    mut separators,
                    mut children,
                    ..
                } = std::mem::take(left);
                // The parent's separator moves down, between the two lists of children.
                separators.push(separator);
                separators.append(&mut right.separators);
                children.append(&mut right.children);
                *left = Inner::new(separators, children);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl Node {
    fn empty() -> Self {
        Self::Leaf(Leaf::default())
    }

    fn summary(&self) -> Summary {
        match self {
            Self::Leaf(leaf) => {
                let keys = leaf
                    .entries
                    .iter()
                    .map(|entry| Summary::of(&entry.newest()));
                keys.fold(Summary::EMPTY, Summary::merged)
            }
            Self::Inner(inner) => {
                let children = inner.children.iter().map(|child| child.summary);
                children.fold(Summary::EMPTY, Summary::merged)
            }
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.entries.is_empty(),
            Self::Inner(inner) => inner.children.is_empty(),
        }
    }

    fn record(&mut self, key: &[u8], version: Version, cached: Option<Bytes>) -> Recorded {
        match self {
            Self::Leaf(leaf) => leaf.record(key, version, cached),
            Self::Inner(inner) => inner.record(key, version, cached),
        }
    }

    fn evict_leaf(&mut self, from: &[u8], cached_bytes: &mut usize) -> Option<Box<[u8]>> {
        match self {
            Self::Leaf(leaf) => {
                let records = leaf.entries.iter_mut().filter_map(Entry::evict);
                *cached_bytes -= records.map(|record| record.len()).sum::<usize>();
                None
            }
            Self::Inner(inner) => {
                let first = inner.child_of(from);
                let mut later = inner.children.iter_mut().enumerate().skip(first);
                let (index, child) = later.find(|(_, child)| child.may_cache)?;

                let next = child.node.evict_leaf(from, cached_bytes);
                child.may_cache = match &*child.node {
                    Self::Leaf(_) => false,
                    Self::Inner(below) => below.children.iter().any(|child| child.may_cache),
                };
                next.or_else(|| inner.separators.get(index).cloned())
            }
        }
    }

    fn retain_leaf(
        &mut self,
        from: &[u8],
        keep: &mut dyn FnMut(&mut Entry) -> bool,
    ) -> Option<Box<[u8]>> {
        match self {
            Self::Leaf(leaf) => {
                let before = leaf.entries.len();
                leaf.entries.retain_mut(|entry| {
                    let kept = *entry.key < *from || keep(entry);
                    assert!(kept || !entry.is_live(), "live keys are never removed");
                    kept
                });
                if leaf.entries.len() < before {
                    *leaf = Leaf::new(std::mem::take(&mut leaf.entries));
                }
                None
            }
            Self::Inner(inner) => {
                let index = inner.child_of(from);
                let next = inner.children[index].node.retain_leaf(from, keep);
                // Taken before a merge can remove that separator.
                let next = next.or_else(|| inner.separators.get(index).cloned());

                if inner.children[index].node.is_empty() {
                    inner.remove(index);
                } else {
                    inner.merge_right(index);
                }
                next
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::{Bound, ControlFlow};

    use proptest::prelude::*;

    use super::*;
    use crate::mvcc::record::Stamp;

    fn version(main: i64, live: bool) -> Version {
        Version {
            stamp: Stamp::first(main),
            size: 1,
            live,
            create_revision: main,
            version: 1,
            lease: 0,
        }
    }

    fn keys(tree: &Tree) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        tree.scan((b"", Bound::Unbounded), &mut |entry| {
            keys.push(entry.key.to_vec());
            ControlFlow::Continue(())
        });
        keys
    }

    /// Counts live keys, by their summaries where it can.
    struct Live(usize);

    impl Visitor for Live {
        fn enters(&mut self, summary: &Summary, is_inside: bool) -> bool {
            self.0 += if is_inside { summary.live } else { 0 };
            !is_inside
        }

        fn visit(&mut self, entry: &Entry) -> ControlFlow<()> {
            self.0 += usize::from(entry.is_live());
            ControlFlow::Continue(())
        }
    }

    impl Tree {
        fn count(&self, start: &[u8], end: Bound<&[u8]>) -> usize {
            let mut live = Live(0);
            self.search((start, end), Order::Ascending, usize::MAX, &mut live);
            live.0
        }
    }

    /// Removes all keys that are not live, leaf by leaf.
    fn prune(tree: &mut Tree) {
        let mut next = Some(Box::from(&b""[..]));
        while let Some(from) = next {
            next = tree.retain_leaf(&from, &mut |entry| entry.is_live());
        }
    }

    #[test]
    fn keys_inserted_in_order_are_found_and_counted() {
        let mut tree = Tree::default();
        for n in 0..10_000_u32 {
            tree.record(&n.to_be_bytes(), version(i64::from(n) + 2, true), None);
        }
        assert_eq!(tree.count(b"", Bound::Unbounded), 10_000);

        let (low, high) = (100_u32.to_be_bytes(), 9_000_u32.to_be_bytes());
        assert_eq!(tree.count(&low, Bound::Excluded(&high)), 8_900);
        assert_eq!(tree.count(&low, Bound::Included(&high)), 8_901);
        assert_eq!(tree.count(&high, Bound::Excluded(&low)), 0);
        assert_eq!(
            tree.get(&low).map(|entry| entry.newest().stamp.main),
            Some(102)
        );
    }

    #[test]
    fn eviction_skips_leaves_without_cached_records() {
        let mut tree = Tree::default();
        let mut sweep = |revision, step| {
            let mut cached_bytes = 0;
            for key in (0..20_000_u32).step_by(step) {
                tree.record(
                    &key.to_be_bytes(),
                    version(revision, true),
                    Some("x".into()),
                );
                cached_bytes += 1;
            }

            let hands = std::iter::successors(Some(Box::default()), |hand| {
                tree.evict_leaf(hand, &mut cached_bytes)
            });
            (hands.count(), cached_bytes)
        };

        assert!(matches!(sweep(1, 1), (400.., 0)));
        assert!(matches!(sweep(2, 7000), (..10, 0)));
    }

    fn leaves(node: &Node, visit: &mut dyn FnMut(&Vec<Entry>)) {
        match node {
            Node::Leaf(leaf) => visit(&leaf.entries),
            Node::Inner(inner) => inner
                .children
                .iter()
                .for_each(|child| leaves(&child.node, visit)),
        }
    }

    #[test]
    fn keys_inserted_nearly_in_order_waste_little_memory() {
        let mut tree = Tree::default();
        for n in 0..20_000_u32 {
            // Eight writers that are slightly out of step.
            let key = n / 8 * 8 + (n * 5) % 8;
            tree.record(&key.to_be_bytes(), version(i64::from(n) + 2, true), None);
        }
        let (mut used, mut held) = (0, 0);
        leaves(&tree.root, &mut |entries| {
            used += entries.len();
            held += entries.capacity();
        });

        assert_eq!(used, 20_000);
        assert!(
            held <= used * 5 / 4,
            "capacity for {held} entries, but only {used} are used"
        );
    }

    proptest! {
        #[test]
        fn the_tree_matches_a_sorted_map(
            changes in prop::collection::vec((0_u16..600, prop::bool::weighted(0.6), prop::bool::weighted(0.002)), 1..3000),
            ranges in prop::collection::vec((0_u16..600, 0_u16..600), 20),
        ) {
            let mut tree = Tree::default();
            let mut model: BTreeMap<[u8; 2], bool> = BTreeMap::new();
            for (main, (key, live, pruned)) in changes.into_iter().enumerate() {
                let key = key.to_be_bytes();
                let previous = tree.record(&key, version(i64::try_from(main)? + 2, live), None);
                prop_assert_eq!(previous.version.map(|version| version.live), model.insert(key, live));
                if pruned {
                    prune(&mut tree);
                    model.retain(|_, live| *live);
                }
            }
            prop_assert_eq!(keys(&tree), model.keys().map(|key| key.to_vec()).collect::<Vec<_>>());
            for (start, end) in ranges {
                let (start, end) = (start.to_be_bytes(), end.to_be_bytes());
                let expected = model.iter().filter(|(key, live)| **live && start <= **key && **key < end).count();
                prop_assert_eq!(tree.count(&start, Bound::Excluded(&end)), expected);
            }
            prune(&mut tree);
            model.retain(|_, live| *live);
            prop_assert_eq!(keys(&tree), model.keys().map(|key| key.to_vec()).collect::<Vec<_>>());
            prop_assert_eq!(tree.count(b"", Bound::Unbounded), model.len());
        }
    }
}
