//! The objects of a cache, by key and by slot.
//!
//! Trees and indexes hold slots instead of objects. Their code is then the same for all kinds, and
//! a new version of an object touches no index unless it is filed differently.

use std::sync::Arc;

use slab::Slab;

use crate::index::{Entries, Slot};
use crate::resource::Key;

#[derive(Clone, Debug)]
pub(super) struct Objects<K> {
    slots: Entries,
    values: Slab<Arc<K>>,
}

impl<K> Default for Objects<K> {
    fn default() -> Self {
        Self {
            slots: Entries::new(),
            values: Slab::new(),
        }
    }
}

impl<K> Objects<K> {
    pub(super) fn slots(&self) -> &Entries {
        &self.slots
    }

    pub(super) fn at(&self, slot: Slot) -> &Arc<K> {
        &self.values[slot]
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Arc<K>> {
        Some(self.at(*self.slots.get(key)?))
    }

    /// Returns the copy of the key that indexes share, the slot, and the replaced object. A key
    /// keeps its slot until it is removed.
    pub(super) fn insert(&mut self, key: Key, object: Arc<K>) -> (Arc<Key>, Slot, Option<Arc<K>>) {
        if let Some((key, &slot)) = self.slots.get_key_value(&key) {
            let old = std::mem::replace(&mut self.values[slot], object);
            return (Arc::clone(key), slot, Some(old));
        }

        let key = Arc::new(key);
        let slot = self.values.insert(object);
        self.slots.insert(Arc::clone(&key), slot);
        (key, slot, None)
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<(Arc<Key>, Arc<K>)> {
        let (key, slot) = self.slots.remove_entry(key)?;
        Some((key, self.values.remove(slot)))
    }
}
