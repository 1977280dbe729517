//! Which packets a pod may send and receive, by the policies that select it.

use std::collections::BTreeSet;

use kontiki_rules::network::Network;

use super::objects::{Pod, Policy};
use super::selector::{Labels, Selector};
use crate::network::services::Protocol;

/// As the isolated pod sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    Ingress,
    Egress,
}

/// Allows connections with some peers to some ports, which are always the receiver's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub peers: Peers,
    /// `None` allows everything, also protocols without ports.
    pub ports: Option<BTreeSet<Ports>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peers {
    Anyone,
    Pods(PodGroup),
    /// A network, except for parts of it.
    Block(Network, BTreeSet<Network>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodGroup {
    pub namespaces: Namespaces,
    pub pods: Selector,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespaces {
    One(String),
    Labelled(Selector),
}

impl PodGroup {
    /// `namespace` has the labels of the pod's namespace, if it is known.
    #[must_use]
    pub fn contains(&self, pod: &Pod, namespace: Option<&Labels>) -> bool {
        let is_in_namespace = match &self.namespaces {
            Namespaces::One(name) => *name == pod.namespace,
            Namespaces::Labelled(selector) => namespace.is_some_and(|labels| selector.matches(labels)),
        };
        is_in_namespace && self.pods.matches(&pod.labels)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// From the first to the last.
    Range(Protocol, u16, u16),
    /// Each pod has its own number for the name.
    Named(Protocol, String),
}

/// What a pod may receive or send, which is everything if the result is `None`. Several policies add up.
#[must_use]
pub(crate) fn allowed<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    pod: &Pod,
    direction: Direction,
) -> Option<BTreeSet<Rule>> {
    let selects = |policy: &&Policy| policy.namespace == pod.namespace && policy.selector.matches(&pod.labels);
    let rules = policies.into_iter().filter(selects).filter_map(|policy| policy.rules(direction));
    rules.fold(None, |sum: Option<BTreeSet<Rule>>, rules| {
        let mut sum = sum.unwrap_or_default();
        sum.extend(rules.iter().cloned());
        Some(sum)
    })
}
