//! The local cache of one kind, updated by a watch and by the responses to our own writes.
//!
//! Because writes are applied at once, controllers need no "expectations": a reconcile that has created three pods sees
//! them next time, even if the watch lags behind. A lagging watch must not undo newer state, nor a late response. The
//! cache therefore remembers for a while which uids we removed, which uids the watch reported as deleted, and which
//! written objects the watch has yet to confirm.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;

use super::limits;
use super::object::Object;
use super::resource::Key;

/// A watch event, shared between subscribers.
#[derive(Clone, Debug)]
pub enum WatchEvent<K> {
    Apply(Arc<K>),
    Delete(Arc<K>),
    /// A list begins; objects that it does not contain are gone.
    Init,
    InitApply(Arc<K>),
    InitDone,
}

/// An object before and after a change; `None` where it does not exist.
#[derive(Clone, Debug)]
pub struct Change<K> {
    pub old: Option<Arc<K>>,
    pub new: Option<Arc<K>>,
}

impl<K> Change<K> {
    /// The new object, or the old one after a deletion.
    #[must_use]
    pub fn object(&self) -> &Arc<K> {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has an old or a new object")
    }
}

/// Secondary indexes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Index {
    /// `spec.nodeName`.
    Node(String),
    /// Uid of the controlling owner.
    Controller(String),
    /// The PersistentVolumeClaim that a pod uses, or that a volume is reserved for.
    Claim(Key),
    /// The PersistentVolume of an attachment.
    Volume(Key),
}

#[derive(Clone, Debug)]
pub struct ObjectCache<K> {
    objects: BTreeMap<Key, Arc<K>>,
    index: HashMap<Index, BTreeMap<Key, Arc<K>>>,
    index_of: fn(&K) -> Vec<Index>,
    listing: Option<BTreeMap<Key, Arc<K>>>,
    listed: bool,
    /// Uids that we removed, but the watch has not yet reported as deleted.
    removed_locally: HashSet<String>,
    /// Uids that the watch recently reported as deleted.
    deleted: VecDeque<String>,
    /// Keys of the objects that were removed last.
    departed: VecDeque<Key>,
    unconfirmed: BTreeMap<Key, (String, Timestamp)>,
}

impl<K: Object> Default for ObjectCache<K> {
    fn default() -> Self {
        Self::new(|_| Vec::new())
    }
}

impl<K: Object> ObjectCache<K> {
    #[must_use]
    pub fn new(index_of: fn(&K) -> Vec<Index>) -> Self {
        Self {
            objects: BTreeMap::new(),
            index: HashMap::new(),
            index_of,
            listing: None,
            listed: false,
            removed_locally: HashSet::new(),
            deleted: VecDeque::new(),
            departed: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
        }
    }

    /// Whether an initial list is complete.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.listed
    }

    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Arc<K>> {
        self.objects.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<K>> {
        self.objects.values()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// The objects of a namespace, ordered by name.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<K>> {
        self.objects
            .range(Key::new(namespace, "")..)
            .take_while(move |(key, _)| key.namespace == namespace)
            .map(|(_, o)| o)
    }

    /// The names in a namespace, with those of objects that have just been removed.
    pub(crate) fn recent_names<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a str> {
        let departed = self.departed.iter().filter(move |key| key.namespace == namespace);
        self.in_namespace(namespace).map(|object| object.name()).chain(departed.map(|key| key.name.as_str()))
    }

    pub fn by<'a>(&'a self, index: &Index) -> impl Iterator<Item = &'a Arc<K>> + use<'a, K> {
        self.index.get(index).into_iter().flat_map(BTreeMap::values)
    }

    /// Applies a watch event.
    pub fn feed(&mut self, event: WatchEvent<K>) -> Vec<Change<K>> {
        match event {
            WatchEvent::Apply(object) => self.upsert(object),
            WatchEvent::Delete(object) => self.delete(&object).into_iter().collect(),
            WatchEvent::Init => {
                self.listing = Some(BTreeMap::new());
                Vec::new()
            }
            WatchEvent::InitApply(object) => {
                if let Some(listing) = &mut self.listing {
                    listing.insert(object.key(), object);
                }
                Vec::new()
            }
            WatchEvent::InitDone => self.list_done(),
        }
    }

    fn list_done(&mut self) -> Vec<Change<K>> {
        let listing = self.listing.take().unwrap_or_default();
        self.listed = true;
        let lost: Vec<Arc<K>> = self
            .objects
            .iter()
            .filter(|(key, object)| {
                let listed = listing.get(*key).is_some_and(|l| l.uid() == object.uid());
                let unconfirmed = self.unconfirmed.get(*key).is_some_and(|(uid, _)| uid == object.uid());
                !listed && !unconfirmed
            })
            .map(|(_, object)| Arc::clone(object))
            .collect();
        let mut changes: Vec<Change<K>> = lost.iter().filter_map(|object| self.delete(object)).collect();
        changes.extend(listing.into_values().flat_map(|object| self.upsert(object)));
        changes
    }

    fn upsert(&mut self, object: Arc<K>) -> Vec<Change<K>> {
        if self.removed_locally.contains(object.uid()) {
            return Vec::new();
        }
        let key = object.key();
        if self.unconfirmed.get(&key).is_some_and(|(uid, _)| uid == object.uid()) {
            self.unconfirmed.remove(&key);
        }
        // After a reconnect, the watch may deliver older versions than our writes returned.
        let is_old = self.objects.get(&key).is_some_and(|old| {
            old.uid() == object.uid() && old.resource_version_number() >= object.resource_version_number()
        });
        if is_old { Vec::new() } else { self.replace(key, object) }
    }

    /// An object with the name of another, but a different uid, is reported as a deletion and a creation.
    fn replace(&mut self, key: Key, object: Arc<K>) -> Vec<Change<K>> {
        let predecessor = self.objects.get(&key).filter(|old| old.uid() != object.uid()).cloned();
        let mut changes: Vec<Change<K>> =
            predecessor.and_then(|old| self.remove(&key, old.uid())).into_iter().collect();
        changes.push(self.insert(key, object));
        changes
    }

    fn delete(&mut self, object: &Arc<K>) -> Option<Change<K>> {
        let uid = object.uid().to_owned();
        self.removed_locally.remove(&uid);
        let key = object.key();
        if self.unconfirmed.get(&key).is_some_and(|(written, _)| *written == uid) {
            self.unconfirmed.remove(&key);
        }
        if !self.deleted.contains(&uid) {
            self.deleted.push_back(uid);
        }
        if self.deleted.len() > limits::REMEMBERED_DELETIONS_MAX {
            self.deleted.pop_front();
        }
        self.remove(&key, object.uid())
    }

    /// Applies the response to our own write.
    pub fn record_write(&mut self, object: Arc<K>, now: Timestamp) -> Vec<Change<K>> {
        let uid = object.uid();
        if self.removed_locally.contains(uid) || self.deleted.iter().any(|b| b == uid) {
            return Vec::new();
        }
        let key = object.key();
        let known = self.objects.get(&key).filter(|old| old.uid() == uid);
        if known.is_some_and(|old| old.resource_version_number() >= object.resource_version_number()) {
            return Vec::new();
        }
        if known.is_none() {
            let deadline = now + limits::UNCONFIRMED_WRITE_KEPT;
            self.unconfirmed.insert(key.clone(), (uid.to_owned(), deadline));
        }
        self.replace(key, object)
    }

    /// Applies a deletion of ours that removed the object.
    pub fn record_removal(&mut self, key: &Key, uid: &str) -> Option<Change<K>> {
        let change = self.remove(key, uid);
        // Only an object that the watch knows can reappear in an event.
        if change.is_some() {
            self.removed_locally.insert(uid.to_owned());
        }
        change
    }

    /// Drops written objects that the watch never confirmed because they were deleted immediately.
    pub fn expire_unconfirmed(&mut self, now: Timestamp) -> Vec<Change<K>> {
        let late: Vec<(Key, String)> = self
            .unconfirmed
            .iter()
            .filter(|(_, (_, deadline))| *deadline <= now)
            .map(|(key, (uid, _))| (key.clone(), uid.clone()))
            .collect();
        late.into_iter()
            .filter_map(|(key, uid)| {
                self.unconfirmed.remove(&key);
                self.remove(&key, &uid)
            })
            .collect()
    }

    /// When the first unconfirmed write expires.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.unconfirmed.values().map(|(_, deadline)| *deadline).min()
    }

    fn insert(&mut self, key: Key, object: Arc<K>) -> Change<K> {
        let old = self.objects.insert(key.clone(), Arc::clone(&object));
        if let Some(old) = &old {
            self.unindex(&key, old);
        }
        for index in (self.index_of)(&object) {
            self.index.entry(index).or_default().insert(key.clone(), Arc::clone(&object));
        }
        Change { old, new: Some(object) }
    }

    fn remove(&mut self, key: &Key, uid: &str) -> Option<Change<K>> {
        if self.objects.get(key)?.uid() != uid {
            return None;
        }
        let old = self.objects.remove(key)?;
        self.unindex(key, &old);
        if self.departed.len() == limits::REMEMBERED_DELETIONS_MAX {
            self.departed.pop_front();
        }
        self.departed.push_back(key.clone());
        Some(Change { old: Some(old), new: None })
    }

    fn unindex(&mut self, key: &Key, object: &K) {
        for index in (self.index_of)(object) {
            if let Some(entries) = self.index.get_mut(&index) {
                entries.remove(key);
                if entries.is_empty() {
                    self.index.remove(&index);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
