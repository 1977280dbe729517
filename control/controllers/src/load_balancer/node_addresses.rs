//! Without a pool, a load balancer gets the addresses of the nodes on which all its ports are free.
//!
//! Agents trust the result: after a restart, they give a Service its ports before anything else can
//! take them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress, Service};
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::ingress::{SOCKETS_ANNOTATION, sockets};
use kontiki_rules::keywords::{Keyword, NodeAddressType};
use kontiki_rules::load_balancer::PEER_PORT;

use super::{age, ingress, local_nodes, nodes, requested};
use crate::cluster::Cluster;
use crate::cluster::services::{host_ports, is_ours, protocol};
use crate::pods;

const OF_NODES: &str =
    "one of the ports belongs to the Ingress proxy, a node agent, a hostPort or an externalIP";

/// Number and protocol.
type Ports<'a> = BTreeSet<(i32, &'a str)>;

/// The addresses that a Service should have, or why it has to wait.
pub(super) fn addresses(
    cluster: &Cluster,
    service: &Service,
) -> Result<BTreeSet<String>, &'static str> {
    let wanted = ports(service);
    let current = ingress(service);
    if server_ports(cluster).any(|port| wanted.contains(&(port, "TCP"))) {
        return Err("one of the ports belongs to the servers");
    }

    let mut taken = BTreeSet::new();
    for other in cluster
        .services
        .by(&Index::Exposed)
        .filter(|other| other.uid() != service.uid() && !other.is_terminating())
    {
        let Some(spec) = &other.spec else { continue };
        let mut node_ports = spec
            .ports
            .iter()
            .flatten()
            .filter_map(|port| Some((port.node_port?, protocol(&port.protocol))));
        if current.is_empty() && node_ports.any(|port| wanted.contains(&port)) {
            return Err("one of the ports is a node port of another Service");
        }

        if (is_ours(other) || spec.external_ips.is_some()) && !ports(other).is_disjoint(&wanted) {
            if is_ours(other) && rank(other) < rank(service) {
                return Err("another Service has one of the ports");
            }
            taken.extend(spec.external_ips.iter().flatten().map(String::as_str));
        }
    }

    let with_pods = cluster
        .pods
        .by(&Index::Exposed)
        .filter(|pod| host_ports(pod).any(|port| wanted.contains(&port)));
    let with_pods: BTreeSet<&str> = with_pods
        .filter(|pod| !pods::is_finished(pod))
        .filter_map(|pod| pods::node_name(pod))
        .collect();
    // By address, because several nodes may be on one machine.
    let listens = |node: &Node| own_ports(node).any(|port| wanted.contains(&(port, "TCP")));
    let mut vacant = BTreeSet::new();
    for node in cluster.nodes.iter() {
        if !listens(node) {
            vacant.extend(served_at(node));
        }
        if listens(node) || with_pods.contains(node.name()) {
            taken.extend(served_at(node));
        }
    }

    let is_requested = |address: &&str| requested(service).is_none_or(|wanted| wanted == *address);
    // Without any pod, all nodes are listed: the addresses mark who has the ports.
    let local = local_nodes(cluster, service).filter(|with_pods| {
        requested(service).is_none() && nodes(cluster).any(|node| with_pods.contains(node.name()))
    });
    let candidates: Vec<&str> = nodes(cluster)
        .filter(|node| {
            local
                .iter()
                .all(|with_pods| with_pods.contains(node.name()))
        })
        .flat_map(|node| served_at(node))
        .filter(is_requested)
        .collect();
    let has_candidate = !candidates.is_empty();

    // Pods and external IPs that came later do not have the port. Nor does a node that claims the
    // address of another.
    let is_free = |address: &&str| {
        vacant.contains(*address) && (current.contains(*address) || !taken.contains(*address))
    };
    let free: BTreeSet<String> = candidates
        .into_iter()
        .filter(is_free)
        .map(str::to_owned)
        .collect();

    match (has_candidate, requested(service)) {
        (true, _) if free.is_empty() => Err(OF_NODES),
        (true, _) => Ok(free),
        // The addresses mark who has the ports, so they stay until a node is ready again.
        (false, None) => Ok(current),
        (false, Some(_)) => Err(
            "no ready node has spec.loadBalancerIP, and the servers have no --load-balancer-pool",
        ),
    }
}

/// A Service that has its addresses keeps them, even if an older one starts to want its ports.
fn rank(service: &Service) -> impl Ord {
    (ingress(service).is_empty(), age(service))
}

fn ports(service: &Service) -> Ports<'_> {
    let ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    ports
        .map(|port| (port.port, protocol(&port.protocol)))
        .collect()
}

/// The Endpoints that list the servers.
pub(super) fn servers() -> Key {
    Key::new("default", "kubernetes")
}

/// A server that is down is not among the endpoints, so these are kept free on all nodes.
fn server_ports(cluster: &Cluster) -> impl Iterator<Item = i32> {
    let servers = cluster.endpoints.get(&servers());
    let subsets = servers
        .into_iter()
        .flat_map(|servers| servers.subsets.iter().flatten());
    subsets
        .flat_map(|subset| subset.ports.iter().flatten())
        .map(|port| port.port)
        .chain([PEER_PORT.into()])
}

/// Where the node's agent and its Ingress proxy listen.
fn own_ports(node: &Node) -> impl Iterator<Item = i32> {
    let agent = node
        .status
        .iter()
        .filter_map(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let proxy = sockets(node.annotation(SOCKETS_ANNOTATION).unwrap_or_default());
    proxy
        .map(|socket| socket.port().into())
        .chain(agent.map(|agent| agent.port))
}

/// A node of `kontiki dev` serves load balancers on loopback, which it lists as its `ExternalIP`.
fn served_at(node: &Node) -> impl Iterator<Item = &str> {
    let addresses = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    let is_loopback = |address: &&NodeAddress| {
        address
            .address
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let loopback = addresses.clone().find(is_loopback);
    let internal = addresses.filter(move |address| {
        loopback.is_none() && NodeAddressType::InternalIp.is(&address.type_)
    });
    loopback
        .into_iter()
        .chain(internal)
        .map(|address| address.address.as_str())
}
