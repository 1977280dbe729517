//! What has been read of the two clusters.

use std::collections::{BTreeMap, BTreeSet};

use crate::object::{Key, Object, Objects, Resource};
use crate::origin;

pub(crate) struct Clusters {
    pub source: Source,
    pub target: Target,
}

#[derive(Default)]
pub(crate) struct Source {
    /// The uid of `kube-system`, which identifies the cluster.
    pub cluster: String,
    /// The namespaces that the user has named.
    pub chosen: BTreeSet<String>,
    pub objects: Objects,
    /// The kinds and groups that could not be listed, each with the error.
    pub unread: BTreeMap<String, String>,
    /// The groups of aggregated APIs, whose objects another program keeps.
    pub aggregated: BTreeSet<String>,
}

impl Source {
    /// Whether the objects of this namespace are copied.
    pub(crate) fn includes(&self, namespace: &str) -> bool {
        if self.chosen.is_empty() {
            return !origin::is_system_namespace(namespace);
        }
        self.chosen.contains(namespace)
    }
}

#[derive(Default)]
pub(crate) struct Target {
    pub served: Vec<Resource>,
    /// The target's Services and ServiceCIDRs, and its objects of each kind that the source uses.
    pub objects: Objects,
}

/// What the target will have once some objects of the source are copied.
pub(crate) struct Outlook<'a> {
    source: &'a Source,
    target: &'a Target,
    /// The uids that the copied objects have in the source.
    copied: BTreeSet<&'a str>,
}

impl<'a> Outlook<'a> {
    pub(crate) fn new(
        source: &'a Source,
        target: &'a Target,
        copied: impl IntoIterator<Item = &'a Object>,
    ) -> Self {
        Self {
            source,
            target,
            copied: copied.into_iter().map(Object::uid).collect(),
        }
    }

    pub(crate) fn is_copied(&self, uid: &str) -> bool {
        self.copied.contains(uid)
    }

    /// Whether the target has the object already, or gets a copy of it.
    pub(crate) fn will_have(&self, key: &Key) -> bool {
        let original = self.source.objects.get(key);
        self.target.objects.contains_key(key) || original.is_some_and(|it| self.is_copied(it.uid()))
    }

    /// Whether the target will have each Service that the API server calls because of the object.
    pub(crate) fn has_services_of(&self, object: &Object) -> bool {
        object.called_services().all(|service| {
            self.will_have(&Key::core("Service", Some(service.namespace), service.name))
        })
    }
}
