//! One node as the scheduler sees it: what it has, and what its pods use.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_informers::volumes;
use kontiki_rules::containers;

use super::terms::{AffinityTerms, PodLabels, Rule};
use crate::resources::{Request, Resources};

const ALL_ADDRESSES: &str = "0.0.0.0";

/// A port on the node, used by a pod. The address `0.0.0.0` means all addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub protocol: String,
    pub address: String,
    pub port: i32,
}

impl HostPort {
    /// Whether both ports cannot be used on the same node.
    pub fn conflicts(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.port == other.port
            && (self.address == other.address
                || self.address == ALL_ADDRESSES
                || other.address == ALL_ADDRESSES)
    }
}

pub(crate) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let host_port = |port: &ContainerPort| {
        let address = port.host_ip.as_deref().filter(|ip| !ip.is_empty());
        Some(HostPort {
            protocol: port.protocol.as_deref().unwrap_or("TCP").to_owned(),
            address: address.unwrap_or(ALL_ADDRESSES).to_owned(),
            port: port.host_port?,
        })
    };
    containers::host_ports(pod).filter_map(host_port).collect()
}

/// A pod, and what it uses on its node.
#[derive(Clone, Debug)]
pub struct PlacedPod {
    pub pod: Arc<Pod>,
    pub request: Request,
    pub ports: Vec<HostPort>,
    pub claims: Vec<Key>,
    pub look: Arc<PodLabels>,
    pub rules: Vec<Arc<Rule>>,
}

impl PlacedPod {
    pub fn of(pod: &Arc<Pod>) -> Self {
        let claims = volumes::claims_of(pod).map(|(_, claim)| claim).collect();
        Self {
            pod: Arc::clone(pod),
            request: Request::of(pod),
            ports: host_ports(pod),
            claims,
            look: Arc::new(PodLabels::of(pod)),
            rules: AffinityTerms::of(pod)
                .rules()
                .into_iter()
                .map(Arc::new)
                .collect(),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub name: String,
    /// `None` while pods refer to a node that does not exist.
    pub node: Option<Arc<Node>>,
    /// Whether the node has taints or is unschedulable. Reading its object takes much longer.
    pub is_restricted: bool,
    pub allocatable: Resources,
    pub requested: Resources,
    pub requested_for_scoring: Resources,
    pods: BTreeMap<Key, Arc<PlacedPod>>,
}

impl NodeView {
    pub fn pod_count(&self) -> usize {
        self.pods.len()
    }

    pub fn pods(&self) -> impl Iterator<Item = &Arc<PlacedPod>> {
        self.pods.values()
    }

    pub fn pod(&self, key: &Key) -> Option<&Arc<PlacedPod>> {
        self.pods.get(key)
    }

    pub fn ports(&self) -> impl Iterator<Item = &HostPort> {
        self.pods.values().flat_map(|placed| &placed.ports)
    }

    /// Adds a pod that the node does not have yet.
    pub fn add(&mut self, placed: Arc<PlacedPod>) {
        self.requested.add(&placed.request.amounts);
        self.requested_for_scoring.add(&placed.request.for_scoring);
        let replaced = self.pods.insert(placed.pod.key(), placed);
        assert!(replaced.is_none(), "a pod is placed once");
    }

    pub fn remove(&mut self, key: &Key) -> Option<Arc<PlacedPod>> {
        let placed = self.pods.remove(key)?;

        // A saturated sum has lost what the other pods request.
        if self.requested.is_saturated() || self.requested_for_scoring.is_saturated() {
            self.recount();
        } else {
            self.requested.subtract(&placed.request.amounts);
            self.requested_for_scoring
                .subtract(&placed.request.for_scoring);
        }
        Some(placed)
    }

    fn recount(&mut self) {
        self.requested = Resources::default();
        self.requested_for_scoring = Resources::default();
        for placed in std::mem::take(&mut self.pods).into_values() {
            self.add(placed);
        }
    }

    /// Replaces a pod by a newer version that uses the same.
    pub(super) fn renew(&mut self, pod: &Arc<Pod>) {
        if let Some(placed) = self.pods.get_mut(&pod.key()) {
            Arc::make_mut(placed).pod = Arc::clone(pod);
        }
    }
}
