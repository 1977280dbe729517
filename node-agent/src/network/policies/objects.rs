//! What matters of pods and NetworkPolicies. The rest is not kept.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1 as networking;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_rules::network::Network;

use super::rules::{Direction, Namespaces, Peers, PodGroup, Ports, Rule};
use super::selector::{Labels, Selector};
use crate::network::services::Protocol;

/// A pod with an address of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub namespace: String,
    pub labels: Labels,
    pub addresses: Vec<IpAddr>,
    pub ports: Vec<NamedPort>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    pub name: String,
    pub protocol: Protocol,
    pub number: u16,
}

impl Pod {
    /// A pod of another node. `None` without an address, and on the host network, where it counts as a node.
    #[must_use]
    pub fn elsewhere(pod: &core::Pod) -> Option<Self> {
        let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
        // Another pod may have the address by now.
        let is_over = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        if is_over || spec.host_network == Some(true) {
            return None;
        }
        let addresses = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str()).chain(status.pod_ip.as_deref());
        let addresses: BTreeSet<IpAddr> = addresses.filter_map(|address| address.parse().ok()).collect();
        (!addresses.is_empty()).then(|| Self::with_addresses(pod, Vec::from_iter(addresses)))
    }

    #[must_use]
    pub fn with_addresses(pod: &core::Pod, addresses: Vec<IpAddr>) -> Self {
        let spec = pod.spec.as_ref();
        let restartable = |container: &&core::Container| container.restart_policy.as_deref() == Some("Always");
        let sidecars = spec.iter().flat_map(|spec| spec.init_containers.iter().flatten()).filter(restartable);
        let containers = spec.iter().flat_map(|spec| &spec.containers).chain(sidecars);
        let named = containers.flat_map(|container| container.ports.iter().flatten()).filter_map(|port| {
            let number = u16::try_from(port.container_port).ok()?;
            Some(NamedPort { name: port.name.clone()?, protocol: Protocol::parse(port.protocol.as_deref()), number })
        });
        Self {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            addresses,
            ports: named.collect(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub namespace: String,
    pub selector: Selector,
    /// `None` if the policy does not concern the direction. Without rules, nothing is allowed.
    pub ingress: Option<BTreeSet<Rule>>,
    pub egress: Option<BTreeSet<Rule>>,
}

impl Policy {
    #[must_use]
    pub fn new(policy: &networking::NetworkPolicy) -> Self {
        let namespace = policy.metadata.namespace.clone().unwrap_or_default();
        let spec = policy.spec.clone().unwrap_or_default();
        let types = spec.policy_types.unwrap_or_default();
        let has = |name: &str| types.iter().any(|each| each == name);
        // The defaults, which the API server usually fills in.
        let is_ingress = types.is_empty() || has("Ingress");
        let is_egress = has("Egress") || (types.is_empty() && spec.egress.as_ref().is_some_and(|all| !all.is_empty()));
        let ingress = spec.ingress.unwrap_or_default().into_iter();
        let ingress = ingress.flat_map(|rule| rules(&namespace, rule.from.as_deref(), rule.ports.as_deref()));
        let egress = spec.egress.unwrap_or_default().into_iter();
        let egress = egress.flat_map(|rule| rules(&namespace, rule.to.as_deref(), rule.ports.as_deref()));
        Self {
            selector: spec.pod_selector.as_ref().map(Selector::new).unwrap_or_default(),
            ingress: is_ingress.then(|| ingress.collect()),
            egress: is_egress.then(|| egress.collect()),
            namespace,
        }
    }

    #[must_use]
    pub fn rules(&self, direction: Direction) -> Option<&BTreeSet<Rule>> {
        match direction {
            Direction::Ingress => self.ingress.as_ref(),
            Direction::Egress => self.egress.as_ref(),
        }
    }
}

/// One rule for each peer.
fn rules(
    namespace: &str,
    peers: Option<&[networking::NetworkPolicyPeer]>,
    ports: Option<&[networking::NetworkPolicyPort]>,
) -> Vec<Rule> {
    let ports = match ports {
        None | Some([]) => None,
        Some(ports) => Some(ports.iter().filter_map(port).collect::<BTreeSet<Ports>>()),
    };
    let peers = match peers {
        None | Some([]) => vec![Peers::Anyone],
        Some(peers) => peers.iter().filter_map(|each| peer(namespace, each)).collect(),
    };
    peers.into_iter().map(|peers| Rule { peers, ports: ports.clone() }).collect()
}

fn peer(namespace: &str, peer: &networking::NetworkPolicyPeer) -> Option<Peers> {
    if let Some(block) = &peer.ip_block {
        let except = block.except.iter().flatten().filter_map(|text| Network::parse(text)).collect();
        return Some(Peers::Block(Network::parse(&block.cidr)?, except));
    }
    let namespaces = match &peer.namespace_selector {
        Some(selector) => Namespaces::Labelled(Selector::new(selector)),
        None => Namespaces::One(namespace.to_owned()),
    };
    let pods = peer.pod_selector.as_ref().map(Selector::new).unwrap_or_default();
    Some(Peers::Pods(PodGroup { namespaces, pods }))
}

fn port(port: &networking::NetworkPolicyPort) -> Option<Ports> {
    let protocol = Protocol::parse(port.protocol.as_deref());
    Some(match &port.port {
        None => Ports::Range(protocol, 0, u16::MAX),
        Some(IntOrString::String(name)) => Ports::Named(protocol, name.clone()),
        Some(IntOrString::Int(first)) => {
            let last = port.end_port.unwrap_or(*first);
            Ports::Range(protocol, u16::try_from(*first).ok()?, u16::try_from(last).ok()?)
        }
    })
}
