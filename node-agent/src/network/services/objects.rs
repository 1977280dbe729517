//! The cluster's Services with their EndpointSlices, as the API reports them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::Event;

use super::ServiceName;

/// Namespace and name of the Service at whose address pods find cluster DNS.
pub(crate) const CLUSTER_DNS: (&str, &str) = ("kube-system", "kube-dns");

/// The address of cluster DNS, if its Service exists.
pub(crate) fn cluster_dns<'a>(services: impl IntoIterator<Item = &'a Service>) -> Option<String> {
    let is_dns = |service: &&Service| {
        let name = (
            service.metadata.namespace.as_deref(),
            service.metadata.name.as_deref(),
        );
        name == (Some(CLUSTER_DNS.0), Some(CLUSTER_DNS.1))
    };
    let address = services
        .into_iter()
        .find(is_dns)?
        .spec
        .as_ref()?
        .cluster_ip
        .clone()?;
    address
        .parse::<std::net::IpAddr>()
        .is_ok()
        .then_some(address)
}

const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// Namespace and name.
type Name = (String, String);

/// A Service, of which either part may arrive first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entry {
    pub service: Option<Arc<Service>>,
    /// The slices, by name.
    pub slices: BTreeMap<String, Arc<EndpointSlice>>,
}

impl Entry {
    pub(crate) fn slices(&self) -> impl Iterator<Item = &EndpointSlice> + Clone {
        self.slices.values().map(Arc::as_ref)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Objects {
    entries: BTreeMap<ServiceName, Entry>,
    /// The Service of each slice, since its label may change.
    owners: HashMap<Name, ServiceName>,
    /// What a list that is still arriving has contained so far.
    listed_services: HashSet<Name>,
    listed_slices: HashSet<Name>,
}

impl Objects {
    pub(crate) fn get(&self, name: &ServiceName) -> Option<&Entry> {
        self.entries.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ServiceName, &Entry)> {
        self.entries.iter()
    }

    pub(crate) fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.entries
            .values()
            .filter_map(|entry| entry.service.as_ref())
    }

    /// Applies an event, and adds the Services that it concerns to `changed`.
    pub(crate) fn apply_service(
        &mut self,
        event: Event<Service>,
        changed: &mut BTreeSet<ServiceName>,
    ) {
        match event {
            Event::Init => self.listed_services.clear(),
            Event::InitApply(service) => {
                self.listed_services.insert(name_of(&service.metadata));
                self.set_service(service, changed);
            }
            Event::Apply(service) => self.set_service(service, changed),
            Event::Delete(service) => {
                self.remove_service(service_name(name_of(&service.metadata)), changed)
            }
            // Services that were deleted while the watch was down get no `Delete` event.
            Event::InitDone => {
                let listed = std::mem::take(&mut self.listed_services);
                let known = self
                    .entries
                    .iter()
                    .filter(|(_, entry)| entry.service.is_some())
                    .map(|(name, _)| name);
                let is_gone = |name: &&ServiceName| {
                    !listed.contains(&(name.namespace.clone(), name.name.clone()))
                };
                let gone: Vec<ServiceName> = known.filter(is_gone).cloned().collect();
                gone.into_iter()
                    .for_each(|name| self.remove_service(name, changed));
            }
        }
    }

    /// Works like [`apply_service`](Self::apply_service).
    pub(crate) fn apply_slice(
        &mut self,
        event: Event<EndpointSlice>,
        changed: &mut BTreeSet<ServiceName>,
    ) {
        match event {
            Event::Init => self.listed_slices.clear(),
            Event::InitApply(slice) => {
                self.listed_slices.insert(name_of(&slice.metadata));
                self.set_slice(slice, changed);
            }
            Event::Apply(slice) => self.set_slice(slice, changed),
            Event::Delete(slice) => self.remove_slice(&name_of(&slice.metadata), changed),
            Event::InitDone => {
                let listed = std::mem::take(&mut self.listed_slices);
                let gone: Vec<Name> = self
                    .owners
                    .keys()
                    .filter(|name| !listed.contains(*name))
                    .cloned()
                    .collect();
                gone.iter()
                    .for_each(|name| self.remove_slice(name, changed));
            }
        }
    }

    /// Edits a copy, which gets no events.
    pub(crate) fn edit(&mut self, name: ServiceName, change: impl FnOnce(&mut Entry)) {
        change(self.entries.entry(name.clone()).or_default());
        self.forget_if_empty(&name);
    }

    fn set_service(&mut self, mut service: Service, changed: &mut BTreeSet<ServiceName>) {
        service.metadata.managed_fields = None;
        let name = service_name(name_of(&service.metadata));
        self.entries.entry(name.clone()).or_default().service = Some(Arc::new(service));
        changed.insert(name);
    }

    fn remove_service(&mut self, name: ServiceName, changed: &mut BTreeSet<ServiceName>) {
        if let Some(entry) = self.entries.get_mut(&name) {
            entry.service = None;
            self.forget_if_empty(&name);
            changed.insert(name);
        }
    }

    fn set_slice(&mut self, mut slice: EndpointSlice, changed: &mut BTreeSet<ServiceName>) {
        slice.metadata.managed_fields = None;
        let name = name_of(&slice.metadata);
        let owner = slice
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(SERVICE_LABEL))
            .cloned();
        let owner = owner.map(|service| service_name((name.0.clone(), service)));
        // A changed label moves the slice to another Service.
        if self.owners.get(&name) != owner.as_ref() {
            self.remove_slice(&name, changed);
        }

        let Some(owner) = owner else { return };
        self.entries
            .entry(owner.clone())
            .or_default()
            .slices
            .insert(name.1.clone(), Arc::new(slice));
        self.owners.insert(name, owner.clone());
        changed.insert(owner);
    }

    fn remove_slice(&mut self, name: &Name, changed: &mut BTreeSet<ServiceName>) {
        let Some(owner) = self.owners.remove(name) else {
            return;
        };
        if let Some(entry) = self.entries.get_mut(&owner) {
            entry.slices.remove(&name.1);
        }
        self.forget_if_empty(&owner);
        changed.insert(owner);
    }

    fn forget_if_empty(&mut self, name: &ServiceName) {
        if self
            .entries
            .get(name)
            .is_some_and(|entry| entry.service.is_none() && entry.slices.is_empty())
        {
            self.entries.remove(name);
        }
    }
}

fn name_of(metadata: &ObjectMeta) -> Name {
    (
        metadata.namespace.clone().unwrap_or_default(),
        metadata.name.clone().unwrap_or_default(),
    )
}

fn service_name((namespace, name): Name) -> ServiceName {
    ServiceName { namespace, name }
}

#[cfg(test)]
mod tests;
