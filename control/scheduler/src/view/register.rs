//! What pods on nodes have in common, such as their labels, and how many pods of each node have it.
//!
//! Deployments make thousands of equal pods. The scheduler looks at what they share once, and only
//! at what a label selector can select.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::NodeId;

/// Where to look for an entry: in a namespace or in all, by a label or without one.
pub(crate) type Handle = (Option<String>, Option<(String, String)>);

pub(crate) trait Registered: Ord {
    /// All handles by which the entry can be found.
    fn handles(&self) -> Vec<Handle>;
}

#[derive(Clone, Debug)]
pub struct Shared<K> {
    pub what: Arc<K>,
    /// The number of pods on each node.
    pub pods: BTreeMap<NodeId, usize>,
}

#[derive(Clone, Debug)]
pub(crate) struct Register<K> {
    numbers: BTreeMap<Arc<K>, u64>,
    entries: BTreeMap<u64, Shared<K>>,
    found_by: HashMap<Handle, BTreeSet<u64>>,
    last: u64,
}

impl<K> Default for Register<K> {
    fn default() -> Self {
        Self {
            numbers: BTreeMap::new(),
            entries: BTreeMap::new(),
            found_by: HashMap::new(),
            last: 0,
        }
    }
}

impl<K: Registered> Register<K> {
    pub(crate) fn find(&self, handle: &Handle) -> impl Iterator<Item = &Shared<K>> {
        self.found_by
            .get(handle)
            .into_iter()
            .flatten()
            .map(|number| &self.entries[number])
    }

    /// Adds a pod on the node. Returns the one copy that all pods share.
    pub(crate) fn add(&mut self, shared: &Arc<K>, node: NodeId) -> Arc<K> {
        let number = self
            .numbers
            .get(shared)
            .copied()
            .unwrap_or_else(|| self.insert(shared));
        let entry = self
            .entries
            .get_mut(&number)
            .expect("every number has an entry");
        *entry.pods.entry(node).or_insert(0) += 1;
        Arc::clone(&entry.what)
    }

    fn insert(&mut self, shared: &Arc<K>) -> u64 {
        self.last += 1;
        for handle in shared.handles() {
            self.found_by.entry(handle).or_default().insert(self.last);
        }
        self.numbers.insert(Arc::clone(shared), self.last);
        self.entries.insert(
            self.last,
            Shared {
                what: Arc::clone(shared),
                pods: BTreeMap::new(),
            },
        );
        self.last
    }

    /// Removes a pod that was added before.
    pub(crate) fn remove(&mut self, shared: &K, node: NodeId) {
        let number = self.numbers[shared];
        let entry = self
            .entries
            .get_mut(&number)
            .expect("every number has an entry");
        let pods = entry
            .pods
            .get_mut(&node)
            .expect("the pod was added on this node");
        *pods -= 1;
        if *pods == 0 {
            entry.pods.remove(&node);
        }
        if !entry.pods.is_empty() {
            return;
        }

        self.numbers.remove(shared);
        self.entries.remove(&number);
        for handle in shared.handles() {
            if let Some(numbers) = self.found_by.get_mut(&handle) {
                numbers.remove(&number);
                if numbers.is_empty() {
                    self.found_by.remove(&handle);
                }
            }
        }
    }
}
