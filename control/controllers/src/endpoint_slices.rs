//! The EndpointSlice controller: publishes the pods behind Services with a selector, in slices of
//! limited size.
//!
//! Unlike Endpoints, slices also list terminating pods, so that clients can drain them. A Service
//! without pods has one empty slice for each address family. Slices are deleted with their Service
//! by the garbage collector. Services without a selector get a [`mirror`] of their Endpoints.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::{Change, Index};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::endpoints::{Port, resolve, selector, services_of};
use super::plan::{Attempt, Plan, Step};
use super::pods::names::Suffixes;
use super::{limits, pods};
use crate::cluster::services::SERVICE_NAME;
use crate::endpoints::addresses;

mod mirror;

#[derive(Debug)]
pub(crate) struct Slices;

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const HEADLESS: &str = "service.kubernetes.io/headless";
const ZONE: &str = "topology.kubernetes.io/zone";
const CONTROLLER: &str = "endpointslice-controller.k8s.io";
const MIRROR: &str = "endpointslicemirroring-controller.k8s.io";

impl Controller for Slices {
    fn name(&self) -> &'static str {
        "endpointslice-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Service(change) => keys.push(change.object().key()),
            Changed::Endpoints(change) => {
                let key = change.object().key();
                if cluster
                    .services
                    .get(&key)
                    .is_some_and(|service| selector(service).is_none())
                {
                    keys.push(key);
                }
            }
            Changed::Node(change) if changes_endpoints(change) => {
                cluster
                    .pods
                    .by(&Index::Node(change.object().name().to_owned()))
                    .for_each(|pod| services_of(cluster, pod, keys));
            }
            Changed::Pod(change) => change
                .old
                .iter()
                .chain(&change.new)
                .for_each(|pod| services_of(cluster, pod, keys)),
            Changed::EndpointSlice(change) => {
                let slice = change.object();
                if matches!(slice.label(MANAGED_BY), Some(CONTROLLER | MIRROR))
                    && let Some(service) = slice.label(SERVICE_NAME)
                {
                    keys.push(Key::new(slice.namespace(), service));
                }
            }
            _ => {}
        }
    }

    fn can_wait(&self, changed: &Changed) -> bool {
        matches!(changed, Changed::Pod(_) | Changed::EndpointSlice(_))
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(service) = cluster.services.get(key) else {
            return Plan::nothing();
        };

        let adoptions = adopt(cluster, service);
        if !adoptions.is_empty() {
            let mut plan = Plan::nothing();
            plan.claim(&Resource::SERVICE, service.as_ref(), adoptions);
            return plan;
        }

        let mut batches = sync(cluster, service, CONTROLLER, endpoints(cluster, service));
        batches.extend(sync(
            cluster,
            service,
            MIRROR,
            mirror::endpoints(cluster, service),
        ));
        Plan {
            batches,
            ..Plan::nothing()
        }
    }
}

/// Whether the Node has come, gone or changed its zone.
fn changes_endpoints(change: &Change<Node>) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => old.label(ZONE) != new.label(ZONE),
        _ => true,
    }
}

/// What the endpoints of one slice have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    family: String,
    ports: Vec<Port>,
}

/// The slices of a Service, whoever manages them.
pub(super) fn of_service<'a>(
    cluster: &'a Cluster,
    service: &Service,
) -> impl Iterator<Item = &'a Arc<EndpointSlice>> + use<'a> {
    cluster.endpoint_slices.by(&Index::label(
        service.namespace(),
        SERVICE_NAME,
        service.name(),
    ))
}

/// Takes over the slices of an earlier Service with this name. Orphans would outlive this one, and
/// the others would be collected while they are in use.
fn adopt(cluster: &Cluster, service: &Service) -> Vec<Step> {
    if service.is_terminating() {
        return Vec::new();
    }

    let adopt = |slice: &Arc<EndpointSlice>| {
        let owner = object::controller_reference(&Resource::SERVICE, service);
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        object::patch(&Resource::ENDPOINT_SLICE, slice.as_ref(), None, patch).into()
    };
    of_service(cluster, service)
        .filter(|slice| matches!(slice.label(MANAGED_BY), Some(CONTROLLER | MIRROR)))
        .filter(|slice| !slice.is_terminating())
        .filter(|slice| slice.owners().iter().all(|it| it.uid != service.uid()))
        .map(adopt)
        .collect()
}

/// Makes the slices of one manager list the wanted endpoints.
fn sync(
    cluster: &Cluster,
    service: &Service,
    manager: &str,
    mut wanted: BTreeMap<Group, Pending>,
) -> Vec<Vec<Step>> {
    let existing: Vec<&Arc<EndpointSlice>> = of_service(cluster, service)
        .filter(|slice| slice.label(MANAGED_BY) == Some(manager))
        .filter(|slice| !slice.is_terminating())
        .collect();
    let metadata = Metadata {
        labels: labels(cluster, service, manager),
        annotations: (manager == MIRROR).then(|| mirror::annotations(cluster, service)),
    };

    let mut writes = Vec::new();
    let mut surplus = Vec::new();
    let mut kept = Vec::new();
    for slice in existing {
        let group = group_of(slice);
        let Some(pending) = wanted.get_mut(&group) else {
            surplus.push(slice);
            continue;
        };
        // An endpoint stays in its slice, so that a change of one pod changes one slice.
        let held: HashSet<_> = slice.endpoints.iter().flatten().map(identity).collect();
        let (own, rest) = pending
            .endpoints
            .drain(..)
            .partition(|endpoint| held.contains(&identity(endpoint)));
        pending.endpoints = rest;
        kept.push((slice, group, own));
    }

    // New endpoints fill the existing slices before any is created.
    for (slice, group, mut endpoints) in kept {
        let ports = ports(service, &group);
        let pending = wanted.entry(group).or_default();
        let room = limits::ENDPOINTS_PER_SLICE_MAX
            .saturating_sub(endpoints.len())
            .min(pending.endpoints.len());
        endpoints.extend(pending.endpoints.drain(..room));
        if endpoints.is_empty() && pending.has_slice {
            surplus.push(slice);
            continue;
        }
        pending.has_slice = true;
        writes.extend(update(slice, endpoints, &ports, &metadata));
    }

    let mut new = Vec::new();
    for (group, pending) in &wanted {
        let chunks = pending.endpoints.chunks(limits::ENDPOINTS_PER_SLICE_MAX);
        new.extend(chunks.map(|chunk| (group, chunk)));
        if pending.endpoints.is_empty() && !pending.has_slice {
            new.push((group, &[]));
        }
    }

    // A surplus slice takes the place of a new one, so that clients never see the empty one beside
    // its successor.
    new.retain(|(group, chunk)| {
        let Some(at) = surplus
            .iter()
            .position(|slice| slice.address_type == group.family)
        else {
            return true;
        };
        writes.extend(update(
            surplus.swap_remove(at),
            chunk.to_vec(),
            &ports(service, group),
            &metadata,
        ));
        false
    });

    // Existing slices stay current while a finalizer holds the Service. A new one would hold up its
    // deletion.
    if service.is_terminating() {
        new.clear();
    }
    let suffixes = Suffixes::new(service.name(), service.uid());
    let all = || {
        cluster
            .endpoint_slices
            .named(service.namespace(), suffixes.prefix())
    };
    let is_taken = |name: &str| all().any(|slice| slice.name() == name);
    let names = suffixes.fresh(all().map(|slice| slice.name()), new.len(), is_taken);
    writes.extend(
        new.iter()
            .zip(&names)
            .map(|((group, chunk), name)| create(service, group, chunk, name, &metadata)),
    );

    // New addresses appear before old ones vanish.
    let deletions: Vec<Step> = surplus.into_iter().map(|slice| delete(slice)).collect();
    [writes, deletions]
        .into_iter()
        .filter(|batch| !batch.is_empty())
        .collect()
}

/// What all slices of one Service and manager have.
struct Metadata {
    labels: BTreeMap<String, String>,
    /// `None` leaves them to others.
    annotations: Option<BTreeMap<String, String>>,
}

impl Metadata {
    fn is_on(&self, slice: &EndpointSlice) -> bool {
        let annotations = slice.metadata.annotations.iter().flatten();
        slice.metadata.labels.as_ref() == Some(&self.labels)
            && self
                .annotations
                .as_ref()
                .is_none_or(|wanted| annotations.eq(wanted))
    }
}

#[derive(Default)]
struct Pending {
    endpoints: Vec<Endpoint>,
    /// Whether a slice of this group exists.
    has_slice: bool,
}

/// Endpoints by group. Without any, there is one empty group for each address family.
fn endpoints(cluster: &Cluster, service: &Service) -> BTreeMap<Group, Pending> {
    let mut groups: BTreeMap<Group, Pending> = BTreeMap::new();
    let Some(selector) = selector(service) else {
        return groups;
    };

    let spec = service.spec.clone().unwrap_or_default();
    let publishes_all = spec.publish_not_ready_addresses == Some(true);
    let pods = cluster.pods.labelled(service.namespace(), selector);
    let families = spec
        .ip_families
        .filter(|families| !families.is_empty())
        .unwrap_or_else(|| vec!["IPv4".into()]);

    for pod in pods.into_iter().filter(|pod| !pods::is_finished(pod)) {
        // The pod of a deleted Node stays ready until it is collected, but no route leads to it.
        let is_orphan = pods::node_name(pod)
            .is_some_and(|node| cluster.nodes.get(&Key::cluster(node)).is_none());
        if is_orphan && !publishes_all {
            continue;
        }

        let ports = resolve(spec.ports.as_deref().unwrap_or_default(), pod);
        for (family, address) in addresses(pod)
            .into_iter()
            .filter(|(family, _)| families.contains(family))
        {
            let mut endpoint = endpoint(cluster, pod, address, service.name(), publishes_all);
            endpoint.hints = hints(&endpoint, spec.traffic_distribution.as_deref());
            groups
                .entry(Group {
                    family,
                    ports: ports.clone(),
                })
                .or_default()
                .endpoints
                .push(endpoint);
        }
    }

    for family in families {
        if !groups.keys().any(|group| group.family == family) {
            let ports = Vec::new();
            groups.insert(Group { family, ports }, Pending::default());
        }
    }
    groups
}

fn endpoint(
    cluster: &Cluster,
    pod: &Pod,
    address: String,
    service: &str,
    publishes_all: bool,
) -> Endpoint {
    let is_ready = pods::is_ready(pod);
    let is_terminating = pod.is_terminating();
    let mut target_ref = object::reference(&Resource::POD, pod);
    // Both would change without a change of the endpoint.
    target_ref.resource_version = None;
    target_ref.api_version = None;

    let node = pods::node_name(pod);
    let zone = node.and_then(|node| {
        let node = cluster.nodes.get(&Key::cluster(node))?;
        node.label(ZONE).map(str::to_owned)
    });
    let spec = pod.spec.as_ref();
    // A pod has a DNS name of its own only under the Service that its subdomain names.
    let hostname = spec.filter(|spec| spec.subdomain.as_deref() == Some(service));

    Endpoint {
        addresses: vec![address],
        conditions: Some(EndpointConditions {
            ready: Some(publishes_all || (is_ready && !is_terminating)),
            serving: Some(is_ready),
            terminating: Some(is_terminating),
        }),
        hostname: hostname
            .and_then(|spec| spec.hostname.clone())
            .filter(|name| !name.is_empty()),
        node_name: node.map(str::to_owned),
        target_ref: Some(target_ref),
        zone,
        ..Endpoint::default()
    }
}

/// How kube-proxy and other proxies learn of `trafficDistribution`.
fn hints(endpoint: &Endpoint, distribution: Option<&str>) -> Option<EndpointHints> {
    let node = match distribution? {
        "PreferSameNode" => endpoint.node_name.clone(),
        "PreferSameZone" | "PreferClose" => None,
        _ => return None,
    };
    let zone = endpoint.zone.clone().filter(|zone| !zone.is_empty());
    let is_ready = endpoint.conditions.as_ref()?.ready?;

    (is_ready && (node.is_some() || zone.is_some())).then(|| EndpointHints {
        for_nodes: node.map(|name| vec![ForNode { name }]),
        for_zones: zone.map(|name| vec![ForZone { name }]),
    })
}

fn group_of(slice: &EndpointSlice) -> Group {
    let ports = slice.ports.iter().flatten();
    let port = |port: &EndpointPort| Port {
        name: port.name.clone().filter(|name| !name.is_empty()),
        number: port.port.unwrap_or(0),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
    };
    Group {
        family: slice.address_type.clone(),
        ports: ports.map(port).collect(),
    }
}

fn identity(endpoint: &Endpoint) -> (&[String], Option<&str>) {
    (
        &endpoint.addresses,
        endpoint
            .target_ref
            .as_ref()
            .and_then(|target| target.uid.as_deref()),
    )
}

/// The labels of the Service and of mirrored Endpoints, and those by which clients find the slices.
fn labels(cluster: &Cluster, service: &Service, manager: &str) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    if manager == MIRROR
        && let Some(source) = cluster.endpoints.get(&service.key())
    {
        labels.extend(source.metadata.labels.clone().unwrap_or_default());
    }

    labels.remove(HEADLESS);
    let cluster_ip = service
        .spec
        .as_ref()
        .and_then(|spec| spec.cluster_ip.as_deref());
    if cluster_ip.is_none_or(|address| address == "None" || address.is_empty()) {
        labels.insert(HEADLESS.into(), String::new());
    }

    labels.insert(SERVICE_NAME.into(), service.name().to_owned());
    labels.insert(MANAGED_BY.into(), manager.into());
    labels
}

fn update(
    slice: &EndpointSlice,
    mut kept: Vec<Endpoint>,
    ports: &[EndpointPort],
    metadata: &Metadata,
) -> Option<Step> {
    // A different order alone is not worth a write.
    kept.sort_by(|a, b| a.addresses.cmp(&b.addresses));
    let mut old: Vec<_> = slice.endpoints.iter().flatten().collect();
    old.sort_by(|a, b| a.addresses.cmp(&b.addresses));
    let has_ports = slice.ports.as_deref().unwrap_or_default() == ports;
    if old.into_iter().eq(&kept) && has_ports && metadata.is_on(slice) {
        return None;
    }

    let labels = replacing(slice.metadata.labels.as_ref(), &metadata.labels);
    let mut patch = object::guarded(
        slice,
        json!({"metadata": {"labels": labels}, "endpoints": kept}),
    );
    if let Some(annotations) = &metadata.annotations {
        patch["metadata"]["annotations"] =
            replacing(slice.metadata.annotations.as_ref(), annotations);
    }
    if !has_ports {
        patch["ports"] = json!(ports);
    }

    let target = object::target(&Resource::ENDPOINT_SLICE, slice);
    Some(
        Action::Patch {
            target,
            subresource: None,
            patch,
        }
        .into(),
    )
}

/// The merge patch from one map to another, which has to name the keys that it removes.
fn replacing(old: Option<&BTreeMap<String, String>>, new: &BTreeMap<String, String>) -> Value {
    let mut patch = json!(new);
    for (name, _) in old.into_iter().flatten() {
        if !new.contains_key(name) {
            patch[name.as_str()] = Value::Null;
        }
    }
    patch
}

fn ports(service: &Service, group: &Group) -> Vec<EndpointPort> {
    let declared = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    let app_protocols: BTreeMap<_, _> = declared
        .map(|port| (&port.name, &port.app_protocol))
        .collect();
    let port = |port: &Port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.number),
        protocol: Some(port.protocol.clone()),
        app_protocol: app_protocols.get(&port.name).copied().cloned().flatten(),
    };
    group.ports.iter().map(port).collect()
}

fn create(
    service: &Service,
    group: &Group,
    endpoints: &[Endpoint],
    name: &str,
    metadata: &Metadata,
) -> Step {
    let object = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": name,
            "generateName": format!("{}-", service.name()),
            "namespace": service.namespace(),
            "labels": metadata.labels,
            "annotations": metadata.annotations,
            "ownerReferences": [object::controller_reference(&Resource::SERVICE, service)],
        },
        "addressType": group.family,
        "endpoints": endpoints,
        "ports": ports(service, group),
    });
    Action::Create {
        resource: Resource::ENDPOINT_SLICE,
        namespace: service.namespace().to_owned(),
        object,
    }
    .into()
}

fn delete(slice: &EndpointSlice) -> Step {
    let target = object::target(&Resource::ENDPOINT_SLICE, slice);
    let uid = slice.uid().to_owned();
    Action::delete(target, uid).into()
}

#[cfg(test)]
mod tests;
