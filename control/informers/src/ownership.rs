//! The ownership graph: the metadata of all objects by uid, with an index from owners to their
//! dependents.
//!
//! The garbage collector and the namespace controller rely on it. Owners are identified by uid, so
//! a recreated object does not inherit the dependents of its predecessor.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::cache::{Change, WatchEvent};
use super::recent::RecentUids;
use super::resource::{Key, Resource, Target};
use super::{limits, visited};

/// There is one for every object of the cluster, so it is compact.
#[derive(Clone, Debug, PartialEq)]
pub struct Vertex {
    pub resource: Arc<Resource>,
    pub key: Key,
    pub uid: Arc<str>,
    pub resource_version: Box<str>,
    pub owners: Box<[OwnerReference]>,
    pub finalizers: Box<[String]>,
    pub terminating: bool,
}

impl Vertex {
    pub fn of(resource: Arc<Resource>, meta: &ObjectMeta) -> Self {
        Self {
            resource,
            key: Key::new(
                meta.namespace.clone().unwrap_or_default(),
                meta.name.clone().unwrap_or_default(),
            ),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            resource_version: meta.resource_version.as_deref().unwrap_or_default().into(),
            owners: meta.owner_references.as_deref().unwrap_or_default().into(),
            finalizers: meta.finalizers.as_deref().unwrap_or_default().into(),
            terminating: meta.deletion_timestamp.is_some(),
        }
    }

    pub fn target(&self) -> Target {
        Target {
            resource: Resource::clone(&self.resource),
            key: self.key.clone(),
        }
    }

    pub fn has_finalizer(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|f| f == finalizer)
    }

    /// Whether the object is in foreground deletion.
    pub fn waits_for_dependents(&self) -> bool {
        self.terminating && self.has_finalizer("foregroundDeletion")
    }
}

type Uids = BTreeSet<Arc<str>>;

#[derive(Clone, Debug, Default)]
pub struct OwnerGraph {
    vertices: HashMap<Arc<str>, Arc<Vertex>>,
    dependents: HashMap<String, Uids>,
    namespaces: HashMap<String, Uids>,
    /// Kinds with a watch, and their objects.
    kinds: BTreeMap<Arc<Resource>, Kind>,
    deleted: RecentUids<{ limits::REMEMBERED_OWNERS_MAX }>,
}

#[derive(Clone, Debug, Default)]
struct Kind {
    objects: Uids,
    /// Known objects that the current list has not contained yet.
    unlisted: Uids,
}

impl OwnerGraph {
    /// Registers a kind with a watch. Returns whether it is new.
    pub fn add_kind(&mut self, resource: &Resource) -> bool {
        if self.kinds.contains_key(resource) {
            return false;
        }
        self.kinds
            .insert(Arc::new(resource.clone()), Kind::default());
        true
    }

    /// Forgets the objects of a kind. They do not count as deleted: the kind may only have a new
    /// version, or its API server may be down.
    pub fn remove_kind(&mut self, resource: &Resource) -> Vec<Change<Vertex>> {
        let objects = self.kinds.remove(resource).unwrap_or_default().objects;
        objects
            .iter()
            .filter_map(|uid| self.remove(uid))
            .map(|old| Change {
                old: Some(old),
                new: None,
            })
            .collect()
    }

    /// The resource of an owner, if there is a watch for any version of its kind.
    pub fn resource_of(&self, owner: &OwnerReference) -> Option<&Resource> {
        let group = owner
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        self.kinds()
            .find(|resource| resource.kind == owner.kind && resource.group == group)
    }

    pub fn kinds(&self) -> impl Iterator<Item = &Resource> {
        self.kinds.keys().map(Arc::as_ref)
    }

    pub fn get(&self, uid: &str) -> Option<&Vertex> {
        self.vertices.get(uid).map(Arc::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Vertex>> {
        self.kinds
            .values()
            .flat_map(|kind| &kind.objects)
            .filter_map(|uid| self.vertices.get(uid))
            .map(visited)
    }

    /// Objects with an owner reference to this uid.
    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = &Vertex> {
        self.dependents
            .get(uid)
            .into_iter()
            .flatten()
            .filter_map(|d| self.get(d))
            .map(visited)
    }

    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Vertex> {
        self.namespaces
            .get(namespace)
            .into_iter()
            .flatten()
            .filter_map(|uid| self.get(uid))
            .map(visited)
    }

    /// The number of objects in a namespace.
    pub fn size_of(&self, namespace: &str) -> usize {
        self.namespaces.get(namespace).map_or(0, Uids::len)
    }

    /// Whether a deletion of this uid was observed recently.
    pub fn was_deleted(&self, uid: &str) -> bool {
        self.deleted.contains(uid)
    }

    /// Applies a watch event of a kind that has no cache of its own.
    pub fn feed(
        &mut self,
        resource: &Resource,
        event: WatchEvent<ObjectMeta>,
    ) -> Vec<Change<Vertex>> {
        let Some(kind) = self.kinds.get_mut(resource) else {
            return Vec::new();
        };

        match event {
            WatchEvent::Init => {
                kind.unlisted.clone_from(&kind.objects);
                Vec::new()
            }
            WatchEvent::Apply(meta) | WatchEvent::InitApply(meta) => {
                let uid = meta.uid.as_deref().unwrap_or_default();
                kind.unlisted.remove(uid);
                // The watch may lag behind a deletion of ours.
                if self.was_deleted(uid) {
                    Vec::new()
                } else {
                    Vec::from_iter(self.put(resource, &meta))
                }
            }
            WatchEvent::Delete(meta) => {
                Vec::from_iter(self.delete(meta.uid.as_deref().unwrap_or_default()))
            }
            WatchEvent::InitDone => std::mem::take(&mut kind.unlisted)
                .iter()
                .filter_map(|uid| self.delete(uid))
                .collect(),
        }
    }

    /// Adds or replaces an object of a registered kind.
    pub fn put(&mut self, resource: &Resource, meta: &ObjectMeta) -> Option<Change<Vertex>> {
        let mut vertex = Vertex::of(Arc::clone(self.kinds.get_key_value(resource)?.0), meta);

        // Most updates leave the edges as they are.
        if let Some(known) = self.vertices.get_mut(&vertex.uid)
            && (&known.resource, &known.key, &known.owners)
                == (&vertex.resource, &vertex.key, &vertex.owners)
        {
            // Keeps one allocation of the uid, shared with the indexes.
            vertex.uid = Arc::clone(&known.uid);
            let old = std::mem::replace(known, Arc::new(vertex));
            return Some(Change {
                old: Some(old),
                new: Some(Arc::clone(known)),
            });
        }

        let vertex = Arc::new(vertex);
        let old = self.remove(&vertex.uid);
        let uid = || Arc::clone(&vertex.uid);
        self.kinds.get_mut(resource)?.objects.insert(uid());
        for owner in &vertex.owners {
            self.dependents
                .entry(owner.uid.clone())
                .or_default()
                .insert(uid());
        }
        self.namespaces
            .entry(vertex.key.namespace.clone())
            .or_default()
            .insert(uid());
        self.vertices.insert(uid(), Arc::clone(&vertex));

        Some(Change {
            old,
            new: Some(vertex),
        })
    }

    pub fn delete(&mut self, uid: &str) -> Option<Change<Vertex>> {
        let old = self.remove(uid)?;
        self.deleted.insert(Arc::clone(&old.uid));
        Some(Change {
            old: Some(old),
            new: None,
        })
    }

    fn remove(&mut self, uid: &str) -> Option<Arc<Vertex>> {
        let vertex = self.vertices.remove(uid)?;

        for owner in &vertex.owners {
            prune(&mut self.dependents, &owner.uid, uid);
        }
        prune(&mut self.namespaces, &vertex.key.namespace, uid);
        if let Some(kind) = self.kinds.get_mut(&vertex.resource) {
            kind.objects.remove(uid);
        }

        Some(vertex)
    }
}

fn prune(sets: &mut HashMap<String, Uids>, of: &str, member: &str) {
    if let Some(set) = sets.get_mut(of) {
        set.remove(member);
        if set.is_empty() {
            sets.remove(of);
        }
    }
}
