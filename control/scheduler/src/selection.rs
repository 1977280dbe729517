//! Matches a pod's node selector and affinity against many nodes.

use k8s_openapi::api::core::v1::Pod;
use kontiki_rules::affinity::{accepts, required, selector};

use super::view::topology::Topology;
use super::view::{Candidate, ClusterView, NodeId};

/// [`accepts`] for many nodes. It looks labels up in topologies, because reading a node costs
/// several cache misses.
#[derive(Debug)]
pub(crate) struct Selection<'a> {
    domains: Vec<(&'a Topology, Option<usize>)>,
    /// The pod, if the domains do not cover all that it requires.
    unindexed: Option<&'a Pod>,
}

impl<'a> Selection<'a> {
    pub(crate) fn of(pod: &'a Pod, view: &'a ClusterView) -> Self {
        let domain = |(key, value): (&String, &String)| {
            view.cached_topology(key)
                .map(|topology| (topology, topology.domain_of_value(value)))
        };
        let domains: Vec<_> = selector(pod).filter_map(domain).collect();
        let is_covered = domains.len() == selector(pod).count() && required(pod).is_none();
        Self {
            domains,
            unindexed: (!is_covered).then_some(pod),
        }
    }

    /// Whether the topologies alone rule the node out.
    pub(crate) fn excludes(&self, node: NodeId) -> bool {
        self.domains
            .iter()
            .any(|(topology, domain)| domain.is_none() || topology.domain(node) != *domain)
    }

    pub(crate) fn accepts(&self, found: Candidate<'_>) -> bool {
        !self.excludes(found.id) && self.unindexed.is_none_or(|pod| accepts(pod, found.node))
    }
}
