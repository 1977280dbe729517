//! A sorted map from names whose versions share what they have in common.
//!
//! A clone takes constant time, and a change copies O(log n) nodes. So apply can build the next
//! version of the auth state while readers keep the last. It is a treap whose priorities are hashes
//! of the names.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct SharedMap<V> {
    root: Link<V>,
}

type Link<V> = Option<Arc<Node<V>>>;

#[derive(Clone)]
struct Node<V> {
    name: Arc<str>,
    value: V,
    /// At least that of both children.
    priority: u64,
    left: Link<V>,
    right: Link<V>,
}

impl<V: Clone> SharedMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(super) fn get(&self, name: &str) -> Option<&V> {
        let mut node = self.root.as_ref()?;
        loop {
            node = match name.cmp(&node.name) {
                Ordering::Less => node.left.as_ref()?,
                Ordering::Equal => return Some(&node.value),
                Ordering::Greater => node.right.as_ref()?,
            };
        }
    }

    /// Adds a value, or replaces it.
    pub(super) fn insert(&mut self, name: &str, value: V) {
        let node = Node {
            name: name.into(),
            value,
            priority: BuildHasherDefault::<DefaultHasher>::default().hash_one(name),
            left: None,
            right: None,
        };
        let (before, after) = split(self.root.take(), name);
        self.root = join(join(before, Some(Arc::new(node))), after);
    }

    pub(super) fn remove(&mut self, name: &str) {
        let (before, after) = split(self.root.take(), name);
        self.root = join(before, after);
    }

    /// In the order of the names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        let mut ancestors = Vec::new();
        let mut next = self.root.as_deref();
        std::iter::from_fn(move || {
            while let Some(node) = next {
                ancestors.push(node);
                next = node.left.as_deref();
            }

            let node = ancestors.pop()?;
            next = node.right.as_deref();
            Some((&*node.name, &node.value))
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }
}

/// The nodes before `name`, and those after it.
fn split<V: Clone>(link: Link<V>, name: &str) -> (Link<V>, Link<V>) {
    let Some(mut root) = link else {
        return (None, None);
    };

    let node = Arc::make_mut(&mut root);
    match name.cmp(&node.name) {
        Ordering::Less => {
            let (before, after) = split(node.left.take(), name);
            node.left = after;
            (before, Some(root))
        }
        Ordering::Equal => (node.left.take(), node.right.take()),
        Ordering::Greater => {
            let (before, after) = split(node.right.take(), name);
            node.right = before;
            (Some(root), after)
        }
    }
}

/// All names in `before` sort before those in `after`.
fn join<V: Clone>(before: Link<V>, after: Link<V>) -> Link<V> {
    let (mut before, mut after) = match (before, after) {
        (Some(before), Some(after)) => (before, after),
        (one, other) => return one.or(other),
    };

    if before.priority > after.priority {
        let root = Arc::make_mut(&mut before);
        root.right = join(root.right.take(), Some(after));
        Some(before)
    } else {
        let root = Arc::make_mut(&mut after);
        root.left = join(Some(before), root.left.take());
        Some(after)
    }
}

impl<V> Default for SharedMap<V> {
    fn default() -> Self {
        Self { root: None }
    }
}

impl<V: Clone + PartialEq> PartialEq for SharedMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<V: Clone + Eq> Eq for SharedMap<V> {}

impl<V: Clone + fmt::Debug> fmt::Debug for SharedMap<V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_version_stays_equal_to_a_sorted_map(
            changes in prop::collection::vec(("[a-e]{1,2}", any::<Option<u8>>()), 0..60),
        ) {
            let mut map = SharedMap::default();
            let mut model = BTreeMap::new();
            let mut versions = Vec::new();
            for (name, value) in &changes {
                match value {
                    Some(value) => {
                        map.insert(name, *value);
                        model.insert(name.as_str(), *value);
                    }
                    None => {
                        map.remove(name);
                        model.remove(name.as_str());
                    }
                }
                versions.push((map.clone(), model.clone()));
            }

            for (map, model) in versions {
                prop_assert!(map.iter().eq(model.iter().map(|(name, value)| (*name, value))));
                for (name, _) in &changes {
                    prop_assert_eq!(map.get(name), model.get(name.as_str()));
                }
            }
        }
    }
}
