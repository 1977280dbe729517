//! What has been read of the two clusters.

use std::collections::{BTreeMap, BTreeSet};

use crate::object::{Objects, Resource};
use crate::origin;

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
    /// The target's objects of the kinds that the source has objects of, and its ServiceCIDRs.
    pub objects: Objects,
}
