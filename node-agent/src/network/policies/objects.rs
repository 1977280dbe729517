//! What matters of pods and NetworkPolicies. The rest is not kept.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1 as networking;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_rules::containers::long_running;
use kontiki_rules::network::Network;
use kontiki_rules::network::limits::{POLICY_ENTRIES_MAX, POLICY_RULES_MAX};

use super::chains::{Chains, Name};
use super::rules::{Direction, Namespaces, Peers, PodGroup, Ports, Rule};
use super::selector::{Labels, Selector};
use crate::limits::POLICY_PORTS_PER_NAME_MAX;
use crate::network::services::Protocol;

/// A pod with an address of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub namespace: String,
    pub labels: Labels,
    pub addresses: Vec<IpAddr>,
    /// The numbers of named ports. Several containers may use a name.
    pub ports: BTreeMap<(Protocol, String), BTreeSet<u16>>,
}

impl Pod {
    /// A pod of another node. `None` without an address, and on the host network, where it counts
    /// as a node.
    pub fn elsewhere(pod: &core::Pod) -> Option<Self> {
        let spec = pod.spec.as_ref()?;
        let status = pod.status.as_ref()?;
        // Another pod may have the address by now.
        let is_over = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        if is_over || spec.host_network == Some(true) {
            return None;
        }

        let addresses = status
            .pod_ips
            .iter()
            .flatten()
            .map(|ip| ip.ip.as_str())
            .chain(status.pod_ip.as_deref());
        let addresses: BTreeSet<IpAddr> = addresses
            .filter_map(|address| address.parse().ok())
            .collect();
        (!addresses.is_empty()).then(|| Self::with_addresses(pod, Vec::from_iter(addresses)))
    }

    pub fn with_addresses(pod: &core::Pod, addresses: Vec<IpAddr>) -> Self {
        let mut ports = BTreeMap::<_, BTreeSet<u16>>::new();
        for port in long_running(pod).flat_map(|container| container.ports.iter().flatten()) {
            let (Some(name), Ok(number)) = (&port.name, u16::try_from(port.container_port)) else {
                continue;
            };
            let numbers = ports
                .entry((Protocol::parse(port.protocol.as_deref()), name.clone()))
                .or_default();
            if numbers.len() < POLICY_PORTS_PER_NAME_MAX {
                numbers.insert(number);
            }
        }

        Self {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            addresses,
            ports,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub namespace: String,
    pub selector: Selector,
    /// The chain that accepts what the policy allows, for each direction that the policy concerns.
    pub(super) entries: Vec<(Direction, Name)>,
    pub(super) chains: Chains,
    /// What the chains are made of, for the Ingress proxy.
    pub(crate) rules: BTreeMap<Direction, BTreeSet<Rule>>,
}

/// Peers and ports.
type Written<'a> = (
    &'a [networking::NetworkPolicyPeer],
    &'a [networking::NetworkPolicyPort],
);

impl Policy {
    /// A policy past a limit is [closed](Self::closed).
    pub fn new(policy: &networking::NetworkPolicy) -> Self {
        if excess(policy).is_some() {
            return Self::closed(policy);
        }

        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        let rule = |(from, to): Written<'_>| Rule {
            peers: peers(namespace, from),
            ports: ports(to),
        };
        Self::with_rules(policy, |direction| {
            written(policy, direction).into_iter().map(rule).collect()
        })
    }

    /// Isolates the same pods, but allows nothing.
    pub(crate) fn closed(policy: &networking::NetworkPolicy) -> Self {
        Self::with_rules(policy, |_| BTreeSet::new())
    }

    fn with_rules(
        policy: &networking::NetworkPolicy,
        rules: impl Fn(Direction) -> BTreeSet<Rule>,
    ) -> Self {
        let spec = policy.spec.as_ref();
        let types = spec
            .and_then(|spec| spec.policy_types.as_deref())
            .unwrap_or_default();
        let has = |name: &str| types.iter().any(|each| each == name);
        // The defaults, which the API server usually fills in.
        let is_ingress = types.is_empty() || has("Ingress");
        let is_egress =
            has("Egress") || (types.is_empty() && !written(policy, Direction::Egress).is_empty());
        let directions = [
            is_ingress.then_some(Direction::Ingress),
            is_egress.then_some(Direction::Egress),
        ];

        let mut chains = Chains::default();
        let entry = |direction| (direction, chains.add_policy(direction, rules(direction)));
        let entries = directions.into_iter().flatten().map(entry).collect();
        Self {
            namespace: policy.metadata.namespace.clone().unwrap_or_default(),
            selector: spec
                .and_then(|spec| spec.pod_selector.as_ref())
                .map(Selector::new)
                .unwrap_or_default(),
            entries,
            chains,
            rules: directions
                .into_iter()
                .flatten()
                .map(|it| (it, rules(it)))
                .collect(),
        }
    }
}

/// Says which limit a policy exceeds.
pub(super) fn excess(policy: &networking::NetworkPolicy) -> Option<String> {
    let rules = [
        written(policy, Direction::Ingress),
        written(policy, Direction::Egress),
    ]
    .concat();
    let blocks = rules
        .iter()
        .flat_map(|(peers, _)| *peers)
        .filter_map(|peer| peer.ip_block.as_ref());
    let exceptions = blocks
        .flat_map(|block| block.except.iter().flatten())
        .count();
    let entries = exceptions
        + rules
            .iter()
            .map(|(peers, ports)| peers.len() + ports.len())
            .sum::<usize>();

    let sizes = [
        (rules.len(), POLICY_RULES_MAX, "rules"),
        (entries, POLICY_ENTRIES_MAX, "peers, ports and exceptions"),
    ];
    let (count, max, what) = sizes.into_iter().find(|(count, max, _)| count > max)?;
    Some(format!(
        "the policy allows nothing: it has {count} {what}, and the limit is {max}"
    ))
}

fn written(policy: &networking::NetworkPolicy, direction: Direction) -> Vec<Written<'_>> {
    fn all<T>(list: &Option<Vec<T>>) -> &[T] {
        list.as_deref().unwrap_or_default()
    }

    let Some(spec) = &policy.spec else {
        return Vec::new();
    };
    match direction {
        Direction::Ingress => all(&spec.ingress)
            .iter()
            .map(|rule| (all(&rule.from), all(&rule.ports)))
            .collect(),
        Direction::Egress => all(&spec.egress)
            .iter()
            .map(|rule| (all(&rule.to), all(&rule.ports)))
            .collect(),
    }
}

fn peers(namespace: &str, written: &[networking::NetworkPolicyPeer]) -> Option<Peers> {
    let mut peers = Peers::default();
    for peer in written {
        if let Some(block) = &peer.ip_block {
            // A block with an unreadable exception allows nothing, rather than too much.
            let except = block.except.iter().flatten();
            let except = except.map(|text| Network::parse(text)).collect();
            peers.blocks.extend(Network::parse(&block.cidr).zip(except));
            continue;
        }

        let namespaces = match &peer.namespace_selector {
            Some(selector) => Namespaces::Labelled(Selector::new(selector)),
            None => Namespaces::One(namespace.to_owned()),
        };
        let pods = peer
            .pod_selector
            .as_ref()
            .map(Selector::new)
            .unwrap_or_default();
        peers.groups.insert(PodGroup { namespaces, pods });
    }
    // An empty list allows every peer.
    (!written.is_empty()).then_some(peers)
}

fn ports(written: &[networking::NetworkPolicyPort]) -> Option<Ports> {
    let mut ports = Ports::default();
    for port in written {
        let protocol = Protocol::parse(port.protocol.as_deref());
        match &port.port {
            None => ports.ranges.extend([(protocol, 0, u16::MAX)]),
            Some(IntOrString::String(name)) => ports.names.extend([(protocol, name.clone())]),
            Some(IntOrString::Int(first)) => {
                if let (Ok(first), Ok(last)) = (
                    u16::try_from(*first),
                    u16::try_from(port.end_port.unwrap_or(*first)),
                ) && first <= last
                {
                    ports.ranges.insert((protocol, first, last));
                }
            }
        }
    }
    (!written.is_empty()).then_some(ports)
}
