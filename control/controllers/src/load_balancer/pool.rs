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
use kontiki_rules::owners::{Name, how_to_release};
use sha2::{Digest as _, Sha256};

use super::{age, ingress, local_nodes, nodes, owners, requested};
use crate::cluster::Cluster;

/// Assigns addresses to all Services, so that concurrent reconciles agree, and returns that of one.
///
/// Services keep what they have. Then requests are granted, and then the rest is handed out, each
/// time oldest first. An address that a namespace has had goes only to that namespace, until the
/// nodes have forgotten it.
pub(crate) fn address(
    pool: &[Network],
    cluster: &Cluster,
    service: &Service,
) -> Result<IpAddr, String> {
    let mut waiting: Vec<&Service> = cluster
        .services
        .by(&Index::Balanced)
        .map(AsRef::as_ref)
        .collect();
    waiting.sort_by_key(|other| age(other));

    let is_pooled = |address: &IpAddr| pool.iter().any(|network| network.contains(*address));
    let current = |service: &Service| {
        let has = ingress(service).pop_first();
        let has = has.filter(|has| requested(service).is_none_or(|ip| ip == has));
        has?.parse().ok().filter(is_pooled)
    };
    let mut holders: BTreeMap<IpAddr, &str> = BTreeMap::new();
    waiting.retain(|other| {
        let holder = current(other).map(|has| *holders.entry(has).or_insert(other.uid()));
        holder != Some(other.uid())
    });
    if let Some((address, _)) = holders.iter().find(|(_, holder)| **holder == service.uid()) {
        return Ok(*address);
    }

    // Times have whole seconds. A newcomer must not come before a Service whose address is still
    // being written.
    waiting.sort_by_key(|other| {
        let is_indifferent = requested(other).is_none();
        (
            is_indifferent,
            age(other).0,
            other.resource_version_number(),
        )
    });
    let mut reserved = reserved(cluster);
    reserved.retain(|address, _| is_pooled(address));
    let mut all = pool
        .iter()
        .flat_map(|network| (0..network.size()).map(|offset| network.nth(offset)));

    for other in waiting {
        let is_free = |address: &IpAddr| {
            let owner = reserved.get(address);
            !holders.contains_key(address) && owner.is_none_or(|it| it == other.namespace())
        };
        let address = match requested(other) {
            Some(text) => text.parse().ok().filter(is_pooled).filter(is_free),
            // What the namespace has had comes first, since its clients may still know it.
            None => reserved.keys().copied().chain(&mut all).find(is_free),
        };

        match address {
            Some(address) if other.uid() == service.uid() => return Ok(address),
            Some(address) => drop(holders.insert(address, other.uid())),
            None => {}
        }
    }

    let why = match requested(service) {
        Some(_) => "spec.loadBalancerIP is in use, or not in the pool",
        None => "all addresses of the pool are in use",
    };
    if reserved.keys().all(|it| holders.contains_key(it)) {
        return Err(why.to_owned());
    }
    Err(format!("{why}; {}", how_to_release()))
}

/// The addresses in the nodes' tables of owners, each with its namespace.
fn reserved(cluster: &Cluster) -> BTreeMap<IpAddr, String> {
    let mut reserved = BTreeMap::new();
    for node in nodes(cluster) {
        for (name, namespace) in owners(node).names() {
            if let Name::Address(address) = name {
                reserved.insert(*address, namespace.to_owned());
            }
        }
    }
    reserved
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
