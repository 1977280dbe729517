//! Topologies: nodes with the same value of a label form a domain, such as a zone.

use std::collections::BTreeMap;

use super::NodeId;

/// The domain of each node, for one label.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The domain of each node, or `None` for a node without the label.
    of_nodes: Vec<Option<usize>>,
    numbers: BTreeMap<String, usize>,
    domains: Vec<Domain>,
    /// Domains without nodes, to be used again.
    vacant: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct Domain {
    /// The value of the label.
    value: String,
    nodes: usize,
}

impl Topology {
    pub fn domain(&self, node: NodeId) -> Option<usize> {
        self.of_nodes.get(node.index()).copied().flatten()
    }

    /// The domain of the nodes with this label value, if there are any.
    pub fn domain_of_value(&self, value: &str) -> Option<usize> {
        self.numbers.get(value).copied()
    }

    /// All domains are below this number.
    pub fn domain_end(&self) -> usize {
        self.domains.len()
    }

    /// Moves a node to the domain of this label value.
    pub fn set(&mut self, node: NodeId, value: Option<&str>) {
        if self.of_nodes.len() <= node.index() {
            self.of_nodes.resize(node.index() + 1, None);
        }
        let new = value.map(|value| self.join(value));
        if let Some(old) = std::mem::replace(&mut self.of_nodes[node.index()], new) {
            self.leave(old);
        }
    }

    fn join(&mut self, value: &str) -> usize {
        if let Some(&domain) = self.numbers.get(value) {
            self.domains[domain].nodes += 1;
            return domain;
        }

        let domain = self.vacant.pop().unwrap_or_else(|| {
            self.domains.push(Domain::default());
            self.domains.len() - 1
        });
        self.domains[domain] = Domain {
            value: value.to_owned(),
            nodes: 1,
        };
        self.numbers.insert(value.to_owned(), domain);
        domain
    }

    fn leave(&mut self, domain: usize) {
        let Domain { value, nodes } = &mut self.domains[domain];
        *nodes -= 1;
        if *nodes == 0 {
            self.numbers.remove(value);
            self.vacant.push(domain);
        }
    }
}
