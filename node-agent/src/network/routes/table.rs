//! Decides how packets get to the pods of each node.
//!
//! Both ends must come to the same decision: many machines drop packets that do not come from where
//! their answers would go. So each node publishes the network of its link, and two nodes only talk
//! directly if each is in the other's.
//!
//! Nodes are not trusted. The control plane assigns the ranges of their pods, but addresses are
//! their own claims.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Family, Network, Networks};
pub use crate::config::Mode;
pub use crate::runtime::network::netlink::PublicKey;

/// A node, as far as its API object shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub address: IpAddr,
    pub pods: Networks,
    pub key: Option<PublicKey>,
    /// The network of the link on which it accepts packets for its pods. Without one, it expects a
    /// tunnel.
    pub link: Option<Network>,
}

/// This agent's node.
#[derive(Debug, Clone)]
pub struct OwnNode {
    pub mode: Mode,
    pub node: Node,
    /// All addresses of the machine, on which other agents may run.
    pub addresses: BTreeSet<IpAddr>,
}

/// Where packets for a node's pods are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    /// Packets go to this neighbour.
    Direct(IpAddr),
    /// Packets go by VXLAN to this address. The node's IPv4 range identifies its end of the tunnel.
    Tunnel(IpAddr, Network),
    /// Packets go by WireGuard.
    Encrypted(IpAddr, PublicKey),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// The ranges of all pods in the cluster, which see each other's own addresses.
    pub pods: BTreeSet<Network>,
    pub hops: BTreeMap<Network, Hop>,
}

/// `others` is in the order in which nodes win if their ranges overlap.
pub fn routes<'a>(own: &OwnNode, others: impl IntoIterator<Item = &'a Node>) -> Routes {
    let mut routes = Routes {
        pods: own.node.pods.iter().collect(),
        hops: BTreeMap::new(),
    };
    let mut keys = BTreeSet::from_iter(own.node.key);

    for node in others {
        let is_taken = routes
            .pods
            .iter()
            .any(|range| node.pods.iter().any(|wanted| range.overlaps(wanted)));
        // Packets to a machine must not be sent to pods.
        let has_machines = [own.node.address, node.address]
            .iter()
            .any(|address| node.pods.ipv4.contains(*address));
        if is_taken || has_machines {
            continue;
        }

        routes.pods.extend(node.pods.iter());
        // WireGuard would take two nodes with the same key for one.
        let node = Node {
            key: node.key.filter(|key| keys.insert(*key)),
            ..*node
        };
        // Only of the families that both have.
        for (range, _) in node.pods.iter().zip(own.node.pods.iter()) {
            routes
                .hops
                .extend(hop(own, &node, range.family()).map(|hop| (range, hop)));
        }
    }
    routes
}

fn hop(own: &OwnNode, other: &Node, family: Family) -> Option<Hop> {
    let address = other.address;
    // The bridges of one machine are connected already.
    let is_here = address.is_loopback() || own.addresses.contains(&address);
    if is_here
        || address.is_unspecified()
        || address.is_multicast()
        || address == IpAddr::from([255; 4])
    {
        return None;
    }

    let reaches = |from: &Node, to: &Node| from.link.is_some_and(|link| link.contains(to.address));
    let share_a_link = reaches(&own.node, other) && reaches(other, &own.node);
    let tunnel = Some(Hop::Tunnel(address, other.pods.ipv4));
    let encrypted = own
        .node
        .key
        .and(other.key)
        .map(|key| Hop::Encrypted(address, key));

    match (own.mode, share_a_link) {
        (Mode::Auto | Mode::Routes, true) if family == Family::V4 => Some(Hop::Direct(address)),
        // Nodes have IPv4 addresses, which cannot be the gateway of an IPv6 route.
        (Mode::Auto | Mode::Routes, true) | (Mode::Vxlan, _) => tunnel,
        (Mode::Auto, false) => encrypted.or(tunnel),
        (Mode::WireGuard, _) => encrypted,
        (Mode::Routes, false) | (Mode::None | Mode::Cni, _) => None,
    }
}

#[cfg(test)]
mod tests;
