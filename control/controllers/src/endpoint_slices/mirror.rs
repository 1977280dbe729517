//! Mirrors hand-written Endpoints, such as those of an external database. Nodes only read slices.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use kontiki_informers::object::Object;
use serde_json::json;

use super::{Group, Pending, selector};
use crate::cluster::Cluster;
use crate::endpoints::{Port, family};
use crate::limits;

const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Marks the Endpoints that client-go once used for leader election.
const LEADER_LOCK: &str = "control-plane.alpha.kubernetes.io/leader";
/// These describe the Endpoints object itself.
const NOT_MIRRORED: [&str; 2] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// Empty if the Service has a selector. Like upstream, takes a limited number of addresses from
/// each subset, because every slice repeats the ports.
pub(super) fn endpoints(cluster: &Cluster, service: &Service) -> BTreeMap<Group, Pending> {
    let mut groups: BTreeMap<Group, Pending> = BTreeMap::new();
    let source = cluster.endpoints.get(&service.key());
    let source =
        source.filter(|source| selector(service).is_none() && source.label(SKIP) != Some("true"));
    // Endpoints that serve as a leader lock change all the time. Upstream skips them too.
    let source = source.filter(|source| source.annotation(LEADER_LOCK).is_none());

    for subset in source
        .iter()
        .flat_map(|source| source.subsets.iter().flatten())
    {
        let ports: Vec<_> = subset.ports.iter().flatten().map(port).collect();
        let ready = subset
            .addresses
            .iter()
            .flatten()
            .map(|address| (address, true));
        let unready = subset
            .not_ready_addresses
            .iter()
            .flatten()
            .map(|address| (address, false));

        // Grouped first, so that the ports are not copied for each address.
        let mut by_family = BTreeMap::<String, Vec<Endpoint>>::new();
        for (address, is_ready) in ready.chain(unready).take(limits::ENDPOINTS_MAX) {
            let Some(family) = family(&address.ip) else {
                continue;
            };
            by_family
                .entry(family)
                .or_default()
                .push(endpoint(address, is_ready));
        }

        for (family, endpoints) in by_family {
            groups
                .entry(Group {
                    family,
                    ports: ports.clone(),
                })
                .or_default()
                .endpoints
                .extend(endpoints);
        }
    }
    merge_ports(groups)
}

/// As upstream, subsets with the same addresses share their slices.
fn merge_ports(groups: BTreeMap<Group, Pending>) -> BTreeMap<Group, Pending> {
    let mut merged = BTreeMap::new();
    let mut by_endpoints: BTreeMap<String, (Group, Pending)> = BTreeMap::new();

    for (group, pending) in groups {
        let endpoints = json!(pending.endpoints).to_string();
        match by_endpoints.get_mut(&endpoints) {
            Some((first, _)) if can_merge(&first.ports, &group.ports) => {
                first.ports.extend(group.ports)
            }
            Some(_) => drop(merged.insert(group, pending)),
            None => drop(by_endpoints.insert(endpoints, (group, pending))),
        }
    }

    // Merged ports may be those of a further subset.
    for (group, pending) in by_endpoints.into_values() {
        merged
            .entry(group)
            .or_default()
            .endpoints
            .extend(pending.endpoints);
    }
    merged
}

/// The ports of a slice have distinct names.
fn can_merge(ports: &[Port], others: &[Port]) -> bool {
    ports.len() + others.len() <= limits::MERGED_PORTS_MAX
        && ports
            .iter()
            .all(|port| others.iter().all(|other| other.name != port.name))
}

pub(super) fn annotations(cluster: &Cluster, service: &Service) -> BTreeMap<String, String> {
    let source = cluster.endpoints.get(&service.key());
    let mut annotations = source
        .and_then(|source| source.metadata.annotations.clone())
        .unwrap_or_default();
    annotations.retain(|name, _| !NOT_MIRRORED.contains(&name.as_str()));
    annotations
}

fn port(port: &EndpointPort) -> Port {
    Port {
        name: port.name.clone().filter(|name| !name.is_empty()),
        number: port.port,
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
    }
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    let EndpointAddress {
        ip,
        hostname,
        node_name,
        target_ref,
    } = address.clone();
    let conditions = Some(EndpointConditions {
        ready: Some(is_ready),
        ..EndpointConditions::default()
    });
    Endpoint {
        addresses: vec![ip],
        conditions,
        hostname,
        node_name,
        target_ref,
        ..Endpoint::default()
    }
}
