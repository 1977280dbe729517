//! Addresses from `--load-balancer-pool`, and the nodes that answer ARP for them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::annotations::LINK;
use kontiki_rules::kubelet::is_kubelet;
use kontiki_rules::network::Network;
use sha2::{Digest as _, Sha256};

use super::{age, ingress, local_nodes, nodes, requested};
use crate::cluster::Cluster;

/// Assigns addresses to all Services, so that concurrent reconciles agree, and returns that of one.
///
/// Services keep what they have. Then requests are granted, and then the rest is handed out, each
/// time oldest first.
pub(crate) fn address(
    pool: &[Network],
    cluster: &Cluster,
    service: &Service,
) -> Result<IpAddr, &'static str> {
    let mut waiting: Vec<&Service> = cluster
        .services
        .by(&Index::Balanced)
        .map(AsRef::as_ref)
        .collect();
    waiting.sort_by_key(|other| age(other));

    let mut owners: BTreeMap<IpAddr, &str> = BTreeMap::new();
    let current = |service: &Service| {
        ingress(service)
            .pop_first()
            .filter(|has| requested(service).is_none_or(|ip| ip == has))
    };
    let request = |service: &Service| requested(service).map(str::to_owned);
    for claim in [current, request] {
        waiting.retain(|other| {
            let address = claim(other).and_then(|text| text.parse().ok());
            let address =
                address.filter(|address| pool.iter().any(|network| network.contains(*address)));
            address.is_none_or(|address| {
                *owners.entry(address).or_insert(Service::uid(other)) != other.uid()
            })
        });
    }
    if let Some((address, _)) = owners.iter().find(|(_, owner)| **owner == service.uid()) {
        return Ok(*address);
    }

    // Times have whole seconds. A newcomer must not come before a Service whose address is still
    // being written.
    waiting.sort_by_key(|other| (age(other).0, other.resource_version_number()));
    let position = waiting
        .iter()
        .filter(|other| requested(other).is_none())
        .position(|other| other.uid() == service.uid());
    let position = position.ok_or("spec.loadBalancerIP is in use, or not in the pool")?;

    let all = pool
        .iter()
        .flat_map(|network| (0..network.size()).map(|offset| network.nth(offset)));
    all.filter(|address| !owners.contains_key(address))
        .nth(position)
        .ok_or("all addresses of the pool are in use")
}

/// The nodes that can take the traffic of a Service. Each Service has its own order, which spreads
/// the load.
pub(crate) fn announcers<'a>(
    cluster: &'a Cluster,
    service: &Service,
    address: IpAddr,
) -> Vec<&'a str> {
    let is_on_link = |node: &Node| {
        node.annotation(LINK)
            .and_then(Network::parse)
            .is_none_or(|link| link.contains(address))
    };
    let mut names: Vec<&str> = nodes(cluster)
        .filter(|node| !is_kubelet(node) && is_on_link(node))
        .map(|node| node.name())
        .collect();

    if let Some(with_pods) = local_nodes(cluster, service) {
        names.retain(|name| with_pods.contains(name));
    }
    names.sort_by_cached_key(|name| Sha256::digest([service.uid(), name].concat()));
    names
}

pub(crate) fn service_of(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(
        slice.namespace(),
        slice.label("kubernetes.io/service-name")?,
    ))
}
