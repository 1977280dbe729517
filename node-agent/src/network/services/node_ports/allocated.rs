//! The node ports of Services. The API allocates them, so they need no socket and no grace period.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use kontiki_rules::owners::Port;

use crate::network::services::routes::{Owner, Route};
use crate::network::services::{Frontend, Protocol, ServiceName};

#[derive(Debug, Default)]
pub(super) struct Allocated {
    sorted: BTreeSet<(Protocol, u16, ServiceName)>,
    by_service: HashMap<ServiceName, Vec<(Protocol, u16)>>,
}

impl Allocated {
    pub(super) fn set(&mut self, name: &ServiceName, routes: &BTreeMap<Frontend, Route>) {
        for (protocol, number) in self.by_service.remove(name).unwrap_or_default() {
            self.sorted.remove(&(protocol, number, name.clone()));
        }

        for (frontend, route) in routes {
            let Frontend { protocol, port, .. } = *frontend;
            if is_node_port(frontend, route) && self.sorted.insert((protocol, port, name.clone())) {
                let ports = self.by_service.entry(name.clone()).or_default();
                ports.push((protocol, port));
            }
        }
    }

    /// The namespace that has the port's number as a node port.
    pub(super) fn namespace_of(&self, port: Port) -> Option<&str> {
        let first = (port.protocol, port.number, ServiceName::default());
        let (protocol, number, service) = self.sorted.range(first..).next()?;
        (*protocol == port.protocol && *number == port.number).then_some(&service.namespace)
    }
}

pub(super) fn is_node_port(frontend: &Frontend, route: &Route) -> bool {
    route.owner == Owner::Others && frontend.address.is_unspecified()
}
