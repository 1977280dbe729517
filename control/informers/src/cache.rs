//! The local cache of one kind, updated by a watch and by the responses to our own writes.
//!
//! Because writes are applied at once, controllers need no "expectations": a reconcile that has
//! created three pods sees them next time, even if the watch lags behind. A lagging watch must not
//! undo newer state, nor a late response. The cache therefore remembers for a while which uids we
//! removed, which uids the watch reported as deleted, and which written objects the watch has yet
//! to confirm.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use self::objects::Objects;
pub use super::index::Index;
use super::index::Indexes;
use super::limits;
use super::object::Object;
use super::recent::RecentUids;
use super::resource::Key;

mod objects;
mod queries;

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
    pub fn object(&self) -> &Arc<K> {
        self.new
            .as_ref()
            .or(self.old.as_ref())
            .expect("a change has an old or a new object")
    }

    /// Whether the object is new or gone, or has another value of `part`.
    pub fn alters<'a, T: PartialEq>(&'a self, part: impl Fn(&'a K) -> T) -> bool {
        self.old.as_deref().map(&part) != self.new.as_deref().map(&part)
    }
}

#[derive(Clone, Debug)]
pub struct ObjectCache<K> {
    objects: Objects<K>,
    index_of: fn(&K) -> Vec<Index>,
    indexes: Indexes,
    listing: Option<Objects<K>>,
    listed: bool,
    /// Uids that we removed, but the watch has not yet reported as deleted.
    removed_locally: HashSet<String>,
    /// Uids that the watch recently reported as deleted.
    deleted: RecentUids<{ limits::REMEMBERED_DELETIONS_MAX }>,
    /// Keys of the objects that were removed last.
    departed: VecDeque<Arc<Key>>,
    unconfirmed: BTreeMap<Key, Unconfirmed>,
    deadlines: BTreeSet<(Timestamp, Key)>,
}

/// A written object that the watch has yet to report.
#[derive(Clone, Debug)]
struct Unconfirmed {
    uid: String,
    deadline: Timestamp,
}

impl<K: Object> Default for ObjectCache<K> {
    fn default() -> Self {
        Self::new(|_| Vec::new())
    }
}

impl<K: Object> ObjectCache<K> {
    pub fn new(index_of: fn(&K) -> Vec<Index>) -> Self {
        Self {
            objects: Objects::default(),
            index_of,
            indexes: Indexes::default(),
            listing: None,
            listed: false,
            removed_locally: HashSet::new(),
            deleted: RecentUids::default(),
            departed: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
            deadlines: BTreeSet::new(),
        }
    }

    /// Whether an initial list is complete.
    pub fn is_listed(&self) -> bool {
        self.listed
    }

    pub fn get(&self, key: &Key) -> Option<&Arc<K>> {
        self.objects.get(key)
    }

    pub fn len(&self) -> usize {
        self.objects.slots().len()
    }

    pub fn is_empty(&self) -> bool {
        self.objects.slots().is_empty()
    }

    /// Applies a watch event.
    pub fn feed(&mut self, event: WatchEvent<K>) -> Vec<Change<K>> {
        match event {
            WatchEvent::Apply(object) => self.upsert(object),
            WatchEvent::Delete(object) => self.delete(&object).into_iter().collect(),
            WatchEvent::Init => {
                self.listing = Some(Objects::default());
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

        // A write of ours may be newer than the list, so an unconfirmed object is not lost.
        let mut lost = Vec::new();
        for (key, slot) in self.objects.slots() {
            let object = self.objects.at(*slot);
            let listed = listing.get(key).map(|listed| listed.uid());
            let unconfirmed = self.unconfirmed.get(key).map(|write| write.uid.as_str());
            if ![listed, unconfirmed].contains(&Some(object.uid())) {
                lost.push(Arc::clone(object));
            }
        }

        self.forget_removals(&listing);

        let mut changes = Vec::new();
        for object in &lost {
            changes.extend(self.delete(object));
        }
        for slot in listing.slots().values() {
            changes.append(&mut self.upsert(Arc::clone(listing.at(*slot))));
        }
        changes
    }

    /// The watch after a list reports no deletion that came before the list.
    fn forget_removals(&mut self, listing: &Objects<K>) {
        if self.removed_locally.is_empty() {
            return;
        }

        let listed = listing.slots().values().map(|slot| listing.at(*slot).uid());
        let written = self.unconfirmed.values().map(|write| write.uid.as_str());
        let expected: HashSet<&str> = listed.chain(written).collect();

        let is_gone = |uid: &String| !expected.contains(uid.as_str());
        for uid in self.removed_locally.extract_if(is_gone) {
            self.deleted.insert(uid.into());
        }
    }

    fn upsert(&mut self, object: Arc<K>) -> Vec<Change<K>> {
        if self.removed_locally.contains(object.uid()) {
            return Vec::new();
        }

        let key = object.key();
        self.confirm(&key, object.uid());

        // After a reconnect, the watch may deliver older versions than our writes returned.
        let is_old = self.objects.get(&key).is_some_and(|old| {
            old.uid() == object.uid()
                && old.resource_version_number() >= object.resource_version_number()
        });
        if is_old {
            Vec::new()
        } else {
            self.replace(key, object)
        }
    }

    /// An object with the name of another, but a different uid, is reported as a deletion and a
    /// creation.
    fn replace(&mut self, key: Key, object: Arc<K>) -> Vec<Change<K>> {
        let predecessor = self
            .objects
            .get(&key)
            .filter(|old| old.uid() != object.uid())
            .cloned();

        let mut changes: Vec<Change<K>> = predecessor
            .and_then(|old| self.remove(&key, old.uid()))
            .into_iter()
            .collect();
        changes.push(self.insert(key, object));
        changes
    }

    fn delete(&mut self, object: &Arc<K>) -> Option<Change<K>> {
        let key = object.key();
        let uid = object.uid();
        self.removed_locally.remove(uid);
        self.confirm(&key, uid);
        self.deleted.insert(uid.into());
        self.remove(&key, uid)
    }

    fn confirm(&mut self, key: &Key, uid: &str) {
        if self
            .unconfirmed
            .get(key)
            .is_some_and(|write| write.uid == uid)
            && let Some((key, write)) = self.unconfirmed.remove_entry(key)
        {
            self.deadlines.remove(&(write.deadline, key));
        }
    }

    /// Whether the response to a write would change the cache. The watch is often faster.
    pub fn is_news(&self, written: &ObjectMeta) -> bool {
        let uid = written.uid();
        // Of any uid: a late response must not replace the successor of its object.
        let known = self.objects.get(&written.key());

        !self.removed_locally.contains(uid)
            && !self.deleted.contains(uid)
            && known
                .is_none_or(|old| old.resource_version_number() < written.resource_version_number())
    }

    /// Applies the response to our own write.
    pub fn record_write(&mut self, object: Arc<K>, now: Timestamp) -> Vec<Change<K>> {
        if !self.is_news(object.metadata()) {
            return Vec::new();
        }

        let key = object.key();
        let uid = object.uid();
        if self.objects.get(&key).is_none_or(|old| old.uid() != uid) {
            let deadline = now + limits::UNCONFIRMED_WRITE_KEPT;
            let write = Unconfirmed {
                uid: uid.to_owned(),
                deadline,
            };
            if let Some(former) = self.unconfirmed.insert(key.clone(), write) {
                self.deadlines.remove(&(former.deadline, key.clone()));
            }
            self.deadlines.insert((deadline, key.clone()));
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
        let mut changes = Vec::new();
        while self.next_expiry().is_some_and(|deadline| deadline <= now)
            && let Some((_, key)) = self.deadlines.pop_first()
        {
            let Unconfirmed { uid, .. } = self
                .unconfirmed
                .remove(&key)
                .expect("a deadline belongs to an unconfirmed write");
            changes.extend(self.remove(&key, &uid));
        }
        changes
    }

    /// When the first unconfirmed write expires.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn insert(&mut self, key: Key, object: Arc<K>) -> Change<K> {
        let (key, slot, old) = self.objects.insert(key, Arc::clone(&object));

        let former = old.as_deref().map(self.index_of).unwrap_or_default();
        let current = (self.index_of)(&object);
        self.indexes.update(&key, slot, &former, current);

        Change {
            old,
            new: Some(object),
        }
    }

    fn remove(&mut self, key: &Key, uid: &str) -> Option<Change<K>> {
        if self.objects.get(key)?.uid() != uid {
            return None;
        }

        let (key, old) = self.objects.remove(key)?;
        self.indexes.remove(&key, &(self.index_of)(&old));

        if self.departed.len() == limits::REMEMBERED_DELETIONS_MAX {
            self.departed.pop_front();
        }
        self.departed.push_back(key);

        Some(Change {
            old: Some(old),
            new: None,
        })
    }
}

#[cfg(test)]
mod tests;
