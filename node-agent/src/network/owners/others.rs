//! The hosts in the tables of all other nodes.
//!
//! Nearly all nodes have the same hosts, so each distinct set is kept once.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use kontiki_rules::owners::Hosts;

#[derive(Debug, Default)]
pub(crate) struct OtherTables {
    by_node: HashMap<String, Arc<Hosts>>,
    distinct: BTreeSet<Arc<Hosts>>,
}

impl OtherTables {
    pub(crate) fn set(&mut self, node: String, hosts: Hosts) {
        if hosts.is_empty() {
            self.by_node.remove(&node);
        } else {
            let known = self.distinct.get(&hosts).cloned();
            let shared = known.unwrap_or_else(|| Arc::new(hosts));
            self.distinct.insert(shared.clone());
            self.by_node.insert(node, shared);
        }
        self.distinct.retain(|hosts| Arc::strong_count(hosts) > 1);
    }

    /// Each host that some node has.
    pub(crate) fn hosts(&self) -> Hosts {
        let all = self.distinct.iter().flat_map(|hosts| hosts.iter());
        all.map(|(host, namespace)| (host.clone(), namespace.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(names: &[&str]) -> Hosts {
        let entry = |name: &&str| ((*name).to_owned(), "shop".to_owned());
        names.iter().map(entry).collect()
    }

    #[test]
    fn a_host_is_known_until_the_last_node_forgets_it() {
        let mut tables = OtherTables::default();
        tables.set("a".into(), hosts(&["gone.org"]));
        tables.set("b".into(), hosts(&["gone.org"]));
        tables.set("c".into(), hosts(&["shop.org"]));

        tables.set("a".into(), hosts(&["shop.org"]));
        assert_eq!(tables.hosts(), hosts(&["gone.org", "shop.org"]));

        tables.set("b".into(), hosts(&[]));
        assert_eq!(tables.hosts(), hosts(&["shop.org"]));
    }
}
