//! The rules of a policy: which packets the pods that it selects may send and receive.

use std::collections::BTreeSet;

use kontiki_rules::network::Network;

use super::objects::Pod;
use super::selector::{Labels, Selector};
use crate::network::services::Protocol;

/// The direction of traffic, as the isolated pod sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    Ingress,
    Egress,
}

/// Allows connections with any of the peers to any of the ports, which are always the receiver's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    /// `None` allows anyone.
    pub peers: Option<Peers>,
    /// `None` allows everything, also protocols without ports.
    pub ports: Option<Ports>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Peers {
    pub groups: BTreeSet<PodGroup>,
    /// Networks, each except for parts of it.
    pub blocks: BTreeSet<(Network, BTreeSet<Network>)>,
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
    pub fn contains(&self, pod: &Pod, namespace: Option<&Labels>) -> bool {
        let is_in_namespace = match &self.namespaces {
            Namespaces::One(name) => *name == pod.namespace,
            Namespaces::Labelled(selector) => {
                namespace.is_some_and(|labels| selector.matches(labels))
            }
        };
        is_in_namespace && self.pods.matches(&pod.labels)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports {
    /// Each range has its first and its last port.
    pub ranges: BTreeSet<(Protocol, u16, u16)>,
    /// Each pod has its own number for a name.
    pub names: BTreeSet<(Protocol, String)>,
}
