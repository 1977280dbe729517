//! Decides how packets get to the pods of each node.
//!
//! Both ends must come to the same decision: many machines drop packets that do not come from where their answers would
//! go. So each node publishes the network of its link, and two nodes only talk directly if each is in the other's.
//!
//! Nodes are not trusted. The control plane assigns the ranges of their pods, but addresses are their own claims.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::str::FromStr;

use super::Network;

/// `kontiki node-agent --network`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Direct routes to machines on the same link, and tunnels to others.
    #[default]
    Auto,
    /// Only direct routes, to machines on the same link. Routers must know the way to others.
    Routes,
    /// Tunnels to all machines.
    Vxlan,
    /// Something else takes care of the routes.
    None,
}

impl FromStr for Mode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "routes" => Ok(Self::Routes),
            "vxlan" => Ok(Self::Vxlan),
            "none" => Ok(Self::None),
            _ => Err("must be auto, routes, vxlan or none"),
        }
    }
}

/// A node, as far as its API object shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub address: Ipv4Addr,
    pub pods: Network,
    /// The network of the link on which it accepts packets for its pods. Without one, it expects a tunnel.
    pub link: Option<Network>,
}

/// This agent's node.
#[derive(Debug, Clone)]
pub struct OwnNode {
    pub mode: Mode,
    pub node: Node,
    /// All addresses of the machine, on which other agents may run.
    pub addresses: BTreeSet<Ipv4Addr>,
}

/// Where packets for a node's pods are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    /// To this neighbour.
    Direct(Ipv4Addr),
    /// Wrapped in packets to this address.
    Tunnel(Ipv4Addr),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// The ranges of all pods in the cluster, which see each other's own addresses.
    pub pods: BTreeSet<Network>,
    pub hops: BTreeMap<Network, Hop>,
}

/// `others` is in the order in which nodes win if their ranges overlap.
pub fn routes<'a>(own: &OwnNode, others: impl IntoIterator<Item = &'a Node>) -> Routes {
    let mut routes = Routes { pods: BTreeSet::from([own.node.pods]), hops: BTreeMap::new() };
    for node in others {
        let is_taken = routes.pods.iter().any(|range| range.overlaps(node.pods));
        // Packets to a machine must not be sent to pods.
        let has_machines = [own.node.address, node.address].iter().any(|address| node.pods.contains(*address));
        if is_taken || has_machines {
            continue;
        }
        routes.pods.insert(node.pods);
        routes.hops.extend(hop(own, node).map(|hop| (node.pods, hop)));
    }
    routes
}

fn hop(own: &OwnNode, other: &Node) -> Option<Hop> {
    let address = other.address;
    // The bridges of one machine are connected already.
    let is_here = address.is_loopback() || own.addresses.contains(&address);
    if is_here || address.is_unspecified() || address.is_multicast() || address.is_broadcast() {
        return None;
    }
    let reaches = |from: &Node, to: &Node| from.link.is_some_and(|link| link.contains(to.address));
    let share_a_link = reaches(&own.node, other) && reaches(other, &own.node);
    match (own.mode, share_a_link) {
        (Mode::Auto | Mode::Routes, true) => Some(Hop::Direct(address)),
        (Mode::Auto, false) | (Mode::Vxlan, _) => Some(Hop::Tunnel(address)),
        (Mode::Routes, false) | (Mode::None, _) => None,
    }
}

#[cfg(test)]
mod tests;
