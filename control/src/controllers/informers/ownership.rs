//! The ownership graph: the metadata of all objects by uid, with an index from owners to their dependents.
//!
//! The garbage collector and the namespace controller rely on it. Owners are identified by uid, so a recreated object
//! does not inherit the dependents of its predecessor.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::controllers::limits;
use crate::controllers::resource::{Key, Resource, Target};

#[derive(Clone, Debug, PartialEq)]
pub struct Vertex {
    pub target: Target,
    pub uid: String,
    pub resource_version: String,
    pub owners: Vec<OwnerReference>,
    pub finalizers: Vec<String>,
    pub terminating: bool,
}

impl Vertex {
    #[must_use]
    pub fn of(resource: &Resource, meta: &ObjectMeta) -> Self {
        Self {
            target: Target {
                resource: resource.clone(),
                key: Key::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default()),
            },
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: meta.resource_version.clone().unwrap_or_default(),
            owners: meta.owner_references.clone().unwrap_or_default(),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
            terminating: meta.deletion_timestamp.is_some(),
        }
    }

    #[must_use]
    pub fn has_finalizer(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|f| f == finalizer)
    }

    /// Whether the object is in foreground deletion.
    #[must_use]
    pub fn waits_for_dependents(&self) -> bool {
        self.terminating && self.has_finalizer("foregroundDeletion")
    }
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub struct OwnerGraph {
    /// Boxed, because up to half of the slots of a hash table are empty.
    vertices: HashMap<String, Box<Vertex>>,
    dependents: HashMap<String, BTreeSet<String>>,
    namespaces: HashMap<String, BTreeSet<String>>,
    /// Kinds with a watch, by apiVersion and kind.
    kinds: BTreeMap<(String, String), Resource>,
    deleted: HashSet<String>,
    deleted_order: VecDeque<String>,
}

impl OwnerGraph {
    /// Registers a kind with a watch. Returns whether it is new.
    pub fn add_kind(&mut self, resource: &Resource) -> bool {
        self.kinds.insert((resource.api_version(), resource.kind.to_string()), resource.clone()).is_none()
    }

    pub fn remove_kind(&mut self, resource: &Resource) {
        self.kinds.remove(&(resource.api_version(), resource.kind.to_string()));
    }

    /// The resource of an owner, if there is a watch for its kind.
    #[must_use]
    pub fn resource_of(&self, owner: &OwnerReference) -> Option<&Resource> {
        self.kinds.get(&(owner.api_version.clone(), owner.kind.clone()))
    }

    pub fn kinds(&self) -> impl Iterator<Item = &Resource> {
        self.kinds.values()
    }

    #[must_use]
    pub fn get(&self, uid: &str) -> Option<&Vertex> {
        self.vertices.get(uid).map(Box::as_ref)
    }

    /// Objects with an owner reference to this uid.
    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = &Vertex> {
        self.dependents.get(uid).into_iter().flatten().filter_map(|d| self.get(d))
    }

    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Vertex> {
        self.namespaces.get(namespace).into_iter().flatten().filter_map(|uid| self.get(uid))
    }

    /// Whether a deletion of this uid was observed recently.
    #[must_use]
    pub fn was_deleted(&self, uid: &str) -> bool {
        self.deleted.contains(uid)
    }

    /// Applies a change.
    pub fn apply(&mut self, resource: &Resource, old: Option<&ObjectMeta>, new: Option<&ObjectMeta>) {
        if let Some(old) = old {
            self.remove(old.uid.as_deref().unwrap_or_default());
        }
        if let Some(new) = new {
            self.insert(Vertex::of(resource, new));
        }
        let old_uid = old.and_then(|o| o.uid.as_deref()).unwrap_or_default();
        if !old_uid.is_empty() && !self.vertices.contains_key(old_uid) {
            self.remember_deleted(old_uid);
        }
    }

    fn insert(&mut self, vertex: Vertex) {
        for owner in &vertex.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(vertex.uid.clone());
        }
        self.namespaces.entry(vertex.target.key.namespace.clone()).or_default().insert(vertex.uid.clone());
        self.vertices.insert(vertex.uid.clone(), Box::new(vertex));
    }

    fn remove(&mut self, uid: &str) {
        let Some(vertex) = self.vertices.remove(uid) else { return };
        for owner in &vertex.owners {
            prune(&mut self.dependents, &owner.uid, uid);
        }
        prune(&mut self.namespaces, &vertex.target.key.namespace, uid);
    }

    fn remember_deleted(&mut self, uid: &str) {
        if self.deleted.insert(uid.to_owned()) {
            self.deleted_order.push_back(uid.to_owned());
        }
        if self.deleted_order.len() > limits::REMEMBERED_OWNERS_MAX
            && let Some(oldest) = self.deleted_order.pop_front()
        {
            self.deleted.remove(&oldest);
        }
    }
}

fn prune(sets: &mut HashMap<String, BTreeSet<String>>, of: &str, member: &str) {
    if let Some(set) = sets.get_mut(of) {
        set.remove(member);
        if set.is_empty() {
            sets.remove(of);
        }
    }
}
