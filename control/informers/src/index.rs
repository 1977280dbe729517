//! Secondary indexes of a cache, so that the work for one object does not grow with the objects
//! around it.
//!
//! Selectors are indexed in both directions. Objects are filed under each of their labels, which
//! finds what a selector matches. Objects with a selector are filed under all labels that it
//! requires together, which finds the selectors that match a pod. Filing them under one label would
//! not do: Services often share all of them but one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use kontiki_schema::selector::LabelSelector;

use super::object::Object;
use super::resource::Key;

/// What objects are filed under. Each cache has a function that lists the indexes of an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Index {
    /// `spec.nodeName`.
    Node(String),
    /// Uid of the controlling owner.
    Controller(String),
    /// The namespace of objects without a controller.
    Orphan(String),
    /// The PersistentVolumeClaim that a pod uses, or that a volume is reserved for.
    Claim(Key),
    /// The PersistentVolume of an attachment or a claim.
    Volume(Key),
    /// See [`Index::label`].
    Label(String),
    /// The labels that the object's selector requires.
    Selector {
        namespace: String,
        keys: Vec<String>,
        values: Vec<String>,
    },
    /// The Job that has yet to count a pod.
    Tracked(Key),
    /// Pods that have ended and are not being deleted.
    Finished,
    /// Pods with host ports, and Services with ports on the addresses of nodes.
    Exposed,
    /// Services that our load balancer serves.
    Balanced,
    /// Claims without a volume, and volumes without a claim.
    Unbound,
    /// Volumes whose claim is gone.
    Released,
    /// Nodes with the taint of a failure.
    Failed,
    /// The ResourceClaim of a bound pod, or in the scheduler, of a pending one.
    ResourceClaim(Key),
    /// The ResourceClaimTemplate that a pod names.
    ClaimTemplate(Key),
    /// The driver and the pool of a ResourceSlice, or of a device that a claim has.
    Pool(String, String),
    /// The same for slices with a `NoExecute` taint.
    TaintedPool(String, String),
}

impl Index {
    /// What a Service is filed under, so that its pods find it. `None` without a selector.
    pub fn of_selector(service: &Service) -> Option<Self> {
        let selector = service
            .spec
            .as_ref()?
            .selector
            .as_ref()
            .filter(|labels| !labels.is_empty())?;
        Some(Self::requiring(
            service,
            selector
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str())),
        ))
    }

    pub fn label(namespace: &str, key: &str, value: &str) -> Self {
        Self::Label([namespace, " ", key, "=", value].concat())
    }

    pub fn labels(object: &impl Object) -> impl Iterator<Item = Self> {
        let labels = object.metadata().labels.iter().flatten();
        labels.map(|(key, value)| Self::label(object.namespace(), key, value))
    }

    pub fn owner(object: &impl Object) -> Self {
        match object.controller() {
            Some(controller) => Self::Controller(controller.uid.clone()),
            None => Self::Orphan(object.namespace().to_owned()),
        }
    }

    /// Makes the index for an object that selects by equality. `labels` are ordered by key.
    pub(crate) fn requiring<'a>(
        object: &impl Object,
        labels: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let (keys, values) = labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .unzip();
        Self::Selector {
            namespace: object.namespace().to_owned(),
            keys,
            values,
        }
    }

    pub fn selector(object: &impl Object, selector: &LabelSelector) -> Self {
        let single = selector
            .all_pinned()
            .filter(|(_, values)| values.len() == 1);
        Self::requiring(
            object,
            single.filter_map(|(key, values)| Some((key, values.first()?.as_str()))),
        )
    }
}

/// Where a cache keeps an object.
pub(super) type Slot = usize;

/// Objects in the order of their keys.
pub(super) type Entries = BTreeMap<Arc<Key>, Slot>;

#[derive(Clone, Debug, Default)]
pub(super) struct Indexes {
    /// An index is removed with its last object.
    entries: HashMap<Index, Entries>,
    /// By namespace: each combination of keys that selectors require, and with how many
    /// combinations of values.
    shapes: HashMap<String, BTreeMap<Vec<String>, usize>>,
}

impl Indexes {
    pub(super) fn get(&self, index: &Index) -> Option<&Entries> {
        self.entries.get(index)
    }

    /// The indexes of all selectors whose required labels the object has.
    pub(super) fn matched_by(&self, object: &impl Object) -> Vec<Index> {
        let namespace = object.namespace();
        let index = |keys: &Vec<String>| {
            let values = keys
                .iter()
                .map(|key| object.label(key).map(str::to_owned))
                .collect::<Option<_>>()?;
            Some(Index::Selector {
                namespace: namespace.to_owned(),
                keys: keys.clone(),
                values,
            })
        };

        self.shapes
            .get(namespace)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .filter_map(index)
            .collect()
    }

    /// Files an object under its `current` indexes instead of its `former` ones.
    pub(super) fn update(
        &mut self,
        key: &Arc<Key>,
        slot: Slot,
        former: &[Index],
        current: Vec<Index>,
    ) {
        if former == current {
            return;
        }

        self.remove(key, former);
        for index in current {
            // A shape counts distinct indexes, not the objects filed under them.
            if let Index::Selector {
                namespace, keys, ..
            } = &index
                && !self.entries.contains_key(&index)
            {
                *self
                    .shapes
                    .entry(namespace.clone())
                    .or_default()
                    .entry(keys.clone())
                    .or_default() += 1;
            }
            self.entries
                .entry(index)
                .or_default()
                .insert(Arc::clone(key), slot);
        }
    }

    pub(super) fn remove(&mut self, key: &Key, former: &[Index]) {
        for index in former {
            self.remove_from(index, key);
        }
    }

    fn remove_from(&mut self, index: &Index, key: &Key) {
        let Some(entries) = self.entries.get_mut(index) else {
            return;
        };
        entries.remove(key);
        if !entries.is_empty() {
            return;
        }

        self.entries.remove(index);

        let Index::Selector {
            namespace, keys, ..
        } = index
        else {
            return;
        };

        let shapes = self
            .shapes
            .get_mut(namespace)
            .expect("an indexed selector has a shape");
        let uses = shapes
            .get_mut(keys)
            .expect("an indexed selector has a shape");
        *uses -= 1;
        if *uses == 0 {
            shapes.remove(keys);
        }
        if shapes.is_empty() {
            self.shapes.remove(namespace);
        }
    }
}
