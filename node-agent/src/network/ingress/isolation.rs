//! Where NetworkPolicies let the proxy connect on behalf of a namespace.
//!
//! The kernel's rules cannot decide that: they see the node as the client, whichever Ingress has
//! asked. So the proxy counts as a pod without labels in that namespace, and checks each address
//! before it connects. The namespace's own pods and endpoints are always allowed, because the
//! namespace publishes them itself.
//!
//! The agent's driver sends the [`Fact`]s, and the data plane keeps them in an [`Isolation`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kontiki_rules::network::{Family, Network};
use serde::{Deserialize, Serialize};

use super::frontends;
use crate::network::policies::objects::{self, Policy};
use crate::network::policies::rules::{Direction, Namespaces, Peers, Ports};
use crate::network::policies::selector::Labels;
use crate::network::services::Protocol;
use crate::network::services::objects::Objects;
use crate::supervision::contain;

/// What a [`Fact`] is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Subject {
    Policy { namespace: String, name: String },
    Pod { uid: String },
    Namespace(String),
    Node(String),
    Lists,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Fact {
    Policy(Box<NetworkPolicy>),
    Pod(Pod),
    Namespace(Labels),
    Node {
        address: IpAddr,
        ranges: Vec<String>,
        is_own: bool,
    },
    /// All lists that a decision needs have arrived.
    Complete,
}

/// A pod with an address of its own.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pod {
    namespace: String,
    labels: Labels,
    addresses: Vec<IpAddr>,
    /// The numbers of named TCP ports.
    ports: BTreeMap<String, BTreeSet<u16>>,
}

impl Pod {
    pub(crate) fn of(pod: &core::Pod) -> Option<Self> {
        let pod = objects::Pod::elsewhere(pod)?;
        let ports = pod
            .ports
            .into_iter()
            .filter_map(|((protocol, name), numbers)| {
                (protocol == Protocol::Tcp).then_some((name, numbers))
            });

        Some(Self {
            namespace: pod.namespace,
            labels: pod.labels,
            addresses: pod.addresses,
            ports: ports.collect(),
        })
    }
}

#[derive(Debug)]
struct Node {
    address: IpAddr,
    ranges: Vec<Network>,
    is_own: bool,
}

/// How the proxy has come by an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// It is an endpoint of a Service in the namespace for which the proxy acts.
    OwnService,
    /// A host name, or another namespace's Service.
    Name,
}

/// One end of a connection, as policies see it.
#[derive(Clone, Copy)]
struct End<'a> {
    pod: Option<&'a Pod>,
    /// A block matches only if it has all of these addresses.
    addresses: Network,
}

#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// By namespace and name.
    policies: BTreeMap<String, BTreeMap<String, Policy>>,
    /// By uid.
    pods: HashMap<String, Pod>,
    /// The uids at each address. The status of an earlier holder may lag behind.
    holders: HashMap<IpAddr, Vec<String>>,
    namespaces: HashMap<String, Labels>,
    nodes: HashMap<String, Node>,
    is_complete: bool,
}

impl Isolation {
    /// Replaces what is known about the subject.
    pub(crate) fn set(&mut self, subject: Subject, fact: Option<Fact>) {
        self.forget(&subject);
        let Some(fact) = fact else { return };

        match (subject, fact) {
            (Subject::Policy { namespace, name }, Fact::Policy(policy)) => {
                let policy =
                    contain(|| Policy::new(&policy)).unwrap_or_else(|_| Policy::closed(&policy));
                let policies = self.policies.entry(namespace).or_default();
                policies.insert(name, policy);
            }
            (Subject::Pod { uid }, Fact::Pod(pod)) => {
                for address in &pod.addresses {
                    self.holders.entry(*address).or_default().push(uid.clone());
                }
                self.pods.insert(uid, pod);
            }
            (Subject::Namespace(name), Fact::Namespace(labels)) => {
                self.namespaces.insert(name, labels);
            }
            (
                Subject::Node(name),
                Fact::Node {
                    address,
                    ranges,
                    is_own,
                },
            ) => {
                let ranges = ranges.iter().filter_map(|it| Network::parse(it)).collect();
                self.nodes.insert(
                    name,
                    Node {
                        address,
                        ranges,
                        is_own,
                    },
                );
            }
            (Subject::Lists, Fact::Complete) => self.is_complete = true,
            _ => unreachable!("invariant: a fact is of its subject's kind"),
        }
    }

    fn forget(&mut self, subject: &Subject) {
        match subject {
            Subject::Policy { namespace, name } => {
                if let Some(policies) = self.policies.get_mut(namespace) {
                    policies.remove(name);
                    if policies.is_empty() {
                        self.policies.remove(namespace);
                    }
                }
            }
            Subject::Pod { uid } => {
                for address in self
                    .pods
                    .remove(uid)
                    .into_iter()
                    .flat_map(|it| it.addresses)
                {
                    let holders = self.holders.entry(address).or_default();
                    holders.retain(|holder| holder != uid);
                    if holders.is_empty() {
                        self.holders.remove(&address);
                    }
                }
            }
            Subject::Namespace(name) => drop(self.namespaces.remove(name)),
            Subject::Node(name) => drop(self.nodes.remove(name)),
            Subject::Lists => self.is_complete = false,
        }
    }

    /// Whether the proxy may connect to `target` for `namespace`.
    pub(crate) fn allows(
        &self,
        services: &Objects,
        namespace: &str,
        target: SocketAddr,
        way: Way,
    ) -> bool {
        if !self.is_complete {
            return way == Way::OwnService;
        }
        if self.policies.is_empty() {
            return true;
        }

        // Spares the usual request the search through all Services.
        if self.holders.contains_key(&target.ip()) {
            return self.allows_endpoint(namespace, target, way);
        }

        let is_node = self.nodes.values().any(|node| node.address == target.ip());
        let mut behind = frontends::services_at(services, target, is_node).peekable();
        if behind.peek().is_none() {
            return self.allows_endpoint(namespace, target, way);
        }

        // The kernel chooses the endpoint, so each must be allowed.
        behind.all(|(owner, endpoints)| {
            // The kernel may already know of a first endpoint.
            if endpoints.is_empty() {
                return !self.policies.contains_key(owner)
                    && self.allows_endpoint(namespace, target, way);
            }
            let is_allowed = |it: &SocketAddr| self.allows_endpoint(namespace, *it, way);
            endpoints.iter().all(is_allowed)
        })
    }

    fn allows_endpoint(&self, namespace: &str, target: SocketAddr, way: Way) -> bool {
        let address = target.ip();
        let proxy = Pod {
            namespace: namespace.to_owned(),
            labels: Labels::new(),
            addresses: Vec::new(),
            ports: BTreeMap::new(),
        };
        let connects = |pod| {
            let client = End {
                pod: Some(&proxy),
                addresses: self.own_range(Family::of(address)),
            };
            let server = End {
                pod,
                addresses: Network::new(address, Family::of(address).bits())
                    .expect("invariant: an address is a network"),
            };
            [Direction::Egress, Direction::Ingress]
                .into_iter()
                .all(|direction| self.admits(direction, client, server, target.port()))
        };

        let Some(holders) = self.holders.get(&address) else {
            // A pod runs before its address is reported, and may be isolated.
            let mut ranges = self.nodes.values().flat_map(|node| &node.ranges);
            return way == Way::OwnService
                || (!ranges.any(|range| range.contains(address)) && connects(None));
        };

        let mut pods = holders.iter().map(|uid| &self.pods[uid]);
        let is_own = |pod: &Pod| pod.namespace == namespace;
        (way == Way::OwnService && pods.clone().any(is_own))
            || pods.all(|pod| is_own(pod) || connects(Some(pod)))
    }

    /// The addresses that a pod on this node may have. A block with only the nodes' addresses, which
    /// lets proxies in, therefore admits no other namespace.
    fn own_range(&self, family: Family) -> Network {
        let own = self.nodes.values().filter(|node| node.is_own);
        let mut ranges = own.flat_map(|node| &node.ranges).copied();
        ranges
            .find(|range| range.family() == family)
            .unwrap_or_else(|| {
                Network::new(family.unspecified(), 0)
                    .expect("invariant: all addresses are a network")
            })
    }

    /// Whether the client's egress policies, or the server's ingress policies, allow a connection.
    fn admits(&self, direction: Direction, client: End<'_>, server: End<'_>, port: u16) -> bool {
        let (isolated, peer) = match direction {
            Direction::Egress => (client, server),
            Direction::Ingress => (server, client),
        };
        let Some(pod) = isolated.pod else { return true };

        let policies = self.policies.get(&pod.namespace).into_iter();
        let mut selecting = policies
            .flat_map(BTreeMap::values)
            .filter(|policy| policy.selector.matches(&pod.labels))
            .filter_map(|policy| policy.rules.get(&direction))
            .peekable();

        selecting.peek().is_none()
            || selecting.flatten().any(|rule| {
                rule.peers.as_ref().is_none_or(|it| self.has_peer(it, peer))
                    && rule
                        .ports
                        .as_ref()
                        .is_none_or(|it| has_port(it, server, port))
            })
    }

    fn has_peer(&self, peers: &Peers, peer: End<'_>) -> bool {
        let is_in_block = peers.blocks.iter().any(|(block, except)| {
            block.contains(peer.addresses.first())
                && block.prefix_length() <= peer.addresses.prefix_length()
                && !except.iter().any(|it| it.overlaps(peer.addresses))
        });
        let Some(pod) = peer.pod else {
            return is_in_block;
        };

        let labels = self.namespaces.get(&pod.namespace);
        is_in_block
            || peers.groups.iter().any(|group| {
                let is_in_namespace = match &group.namespaces {
                    Namespaces::One(name) => *name == pod.namespace,
                    Namespaces::Labelled(selector) => labels.is_some_and(|it| selector.matches(it)),
                };
                is_in_namespace && group.pods.matches(&pod.labels)
            })
    }
}

fn has_port(ports: &Ports, server: End<'_>, port: u16) -> bool {
    let is_in_range = |(protocol, first, last): &(Protocol, u16, u16)| {
        *protocol == Protocol::Tcp && (*first..=*last).contains(&port)
    };
    let is_named = |(protocol, name): &(Protocol, String)| {
        let numbers = server.pod.and_then(|pod| pod.ports.get(name));
        *protocol == Protocol::Tcp && numbers.is_some_and(|numbers| numbers.contains(&port))
    };
    ports.ranges.iter().any(is_in_range) || ports.names.iter().any(is_named)
}

#[cfg(test)]
pub(super) mod tests;
