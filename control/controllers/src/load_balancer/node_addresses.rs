//! Without a pool, a load balancer gets the addresses of the nodes on which all its ports are free.
//!
//! The agents have the last word. One that refuses a port enters the owner in its table, and the
//! Service then loses that node's address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress, Service};
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::keywords::{Keyword, NodeAddressType};
use kontiki_rules::load_balancer::PEER_PORT;
use kontiki_rules::network::Protocol;
use kontiki_rules::owners::{Owner, Port, how_to_release};

use super::{age, ingress, local_nodes, nodes, owners, requested};
use crate::cluster::Cluster;
use crate::cluster::services::{host_ports, is_ours, protocol};
use crate::pods;

/// Number and protocol.
type Ports<'a> = BTreeSet<(i32, &'a str)>;

/// The addresses that a Service should have, or why it has to wait.
pub(super) fn addresses(cluster: &Cluster, service: &Service) -> Result<BTreeSet<String>, String> {
    let wanted = ports(service);
    let current = ingress(service);
    if server_ports(cluster).any(|port| wanted.contains(&(port, "TCP"))) {
        return Err("one of the ports belongs to the servers".into());
    }

    let claimant = Owner::Namespace(service.namespace().to_owned());
    let is_owner = nodes(cluster).any(|node| {
        let owners = owners(node);
        ports_on(node, &wanted).any(|port| owners.has(port, &claimant))
    });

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
            return Err("one of the ports is a node port of another Service".into());
        }

        if (is_ours(other) || spec.external_ips.is_some()) && !ports(other).is_disjoint(&wanted) {
            // Whoever has waited while the owner was away does not go first.
            let is_outranked = is_owner && other.namespace() != service.namespace();
            if is_ours(other) && rank(other) < rank(service) && !is_outranked {
                return Err("another Service has one of the ports".into());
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
    let mut vacant = BTreeSet::new();
    let mut owned = None;
    for node in cluster.nodes.iter() {
        let rival = rival(node, &wanted, &claimant);
        if rival.is_none() {
            vacant.extend(served_at(node));
        }
        if rival.is_some() || with_pods.contains(node.name()) {
            taken.extend(served_at(node));
        }
        owned = owned.or(rival);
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
        (true, _) if free.is_empty() => Err(match owned {
            Some(owner @ Owner::Kontiki) => format!("one of the ports belongs to {owner}"),
            Some(owner) => format!("one of the ports belongs to {owner}; {}", how_to_release()),
            None => "one of the ports belongs to a hostPort or an externalIP".into(),
        }),
        (true, _) => Ok(free),
        // The addresses mark who has the ports, so they stay until a node is ready again.
        (false, None) => Ok(current),
        (false, Some(_)) => Err(
            "no ready node has spec.loadBalancerIP, and the servers have no --load-balancer-pool"
                .into(),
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

/// Who has one of the ports, by the node's table of owners.
fn rival(node: &Node, wanted: &Ports<'_>, claimant: &Owner) -> Option<Owner> {
    let agent = node
        .status
        .iter()
        .filter_map(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let mut owners = owners(node);
    owners.reserve(agent.filter_map(|agent| agent.port.try_into().ok()));

    ports_on(node, wanted).find_map(|port| owners.rival(port, claimant).cloned())
}

fn ports_on(node: &Node, wanted: &Ports<'_>) -> impl Iterator<Item = Port> {
    let addresses = served_at(node).filter_map(|text| text.parse().ok());
    addresses.flat_map(move |address| {
        wanted.iter().filter_map(move |&(number, protocol)| {
            Some(Port {
                protocol: Protocol::parse(Some(protocol)),
                number: number.try_into().ok()?,
                address,
            })
        })
    })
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
