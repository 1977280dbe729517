//! Counts by topology: how many pods, or how much weight, each domain has.

use std::borrow::Cow;

use crate::view::NodeId;
use crate::view::topology::Topology;

#[derive(Clone, Debug)]
pub(crate) struct Tally<'a> {
    topology: Cow<'a, Topology>,
    amounts: Vec<i64>,
}

impl<'a> Tally<'a> {
    pub(crate) fn new(topology: Cow<'a, Topology>) -> Self {
        let amounts = vec![0; topology.domain_end()];
        Self { topology, amounts }
    }

    /// Adds to the node's domain, if it has one.
    pub(crate) fn add(&mut self, node: NodeId, amount: i64) {
        if let Some(domain) = self.topology.domain(node) {
            self.amounts[domain] += amount;
        }
    }

    /// Adds a weight for each pod.
    pub(crate) fn add_pods<'b>(
        &mut self,
        pods: impl IntoIterator<Item = (&'b NodeId, &'b usize)>,
        weight: i64,
    ) {
        for (node, count) in pods {
            self.add(*node, weight * i64::try_from(*count).unwrap_or(i64::MAX));
        }
    }

    /// The amount in the node's domain; `None` if it has none.
    pub(crate) fn at(&self, node: NodeId) -> Option<i64> {
        self.topology
            .domain(node)
            .map(|domain| self.amounts[domain])
    }

    pub(crate) fn domain(&self, node: NodeId) -> Option<usize> {
        self.topology.domain(node)
    }

    /// All domains are below this number.
    pub(crate) fn domain_end(&self) -> usize {
        self.amounts.len()
    }

    pub(crate) fn in_domain(&self, domain: usize) -> i64 {
        self.amounts[domain]
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.amounts.iter().all(|amount| *amount == 0)
    }
}
