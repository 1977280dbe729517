//! The elements of the kernel's tables, and their changes when a Service changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use kontiki_rules::network::{Family, Network};

use super::routes::{Owner, Route};
use super::{Backend, Balance, Frontend, Origin, PrefixLengths, ServiceName, Target};

/// One element of a table in the kernel. It is replaced, never changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// What happens to the connections to a frontend.
    Frontend(Frontend, Target),
    /// One of the frontend's backends, by which it is chosen.
    Choice(Frontend, u32, Backend),
    /// A backend of a frontend with session affinity, which has rules for each.
    Member(Frontend, Backend),
    /// An address of a Service, all other ports of which are refused.
    ServiceAddress(IpAddr),
    /// The address of a pod on this node, which may reach itself through a Service.
    OwnPod(IpAddr),
    /// Clients that may connect to a restricted frontend. The same for all origins.
    Source(Frontend, Network),
}

impl Element {
    pub fn family(&self) -> Family {
        Family::of(match *self {
            Self::Frontend(of, _)
            | Self::Choice(of, ..)
            | Self::Member(of, _)
            | Self::Source(of, _) => of.address,
            Self::ServiceAddress(address) | Self::OwnPod(address) => address,
        })
    }
}

/// Elements to remove first, and then to add, at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    pub removed: Vec<Element>,
    pub added: Vec<Element>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty()
    }
}

#[derive(Debug, Default)]
pub struct Table {
    services: HashMap<ServiceName, BTreeMap<Frontend, Route>>,
    /// Services may claim the same external address and port. See [`Self::winner`].
    claims: HashMap<Frontend, BTreeSet<ServiceName>>,
    /// How many frontends need an element.
    uses: HashMap<Element, u32>,
}

impl Table {
    /// Replaces the routes of some Services, and returns what changes.
    pub fn update(
        &mut self,
        services: impl IntoIterator<Item = (ServiceName, BTreeMap<Frontend, Route>)>,
    ) -> Changes {
        // Whether an element was there before.
        let mut touched: BTreeMap<Element, bool> = BTreeMap::new();
        for (name, routes) in services {
            let old = self
                .services
                .get(&name)
                .into_iter()
                .flat_map(BTreeMap::keys);
            let frontends: BTreeSet<Frontend> = old.chain(routes.keys()).copied().collect();
            let before: Vec<Vec<Element>> = frontends
                .iter()
                .map(|frontend| self.elements_of(frontend))
                .collect();

            for frontend in &frontends {
                let claims = self.claims.entry(*frontend).or_default();
                if routes.contains_key(frontend) {
                    claims.insert(name.clone());
                } else {
                    claims.remove(&name);
                }
                if claims.is_empty() {
                    self.claims.remove(frontend);
                }
            }
            if routes.is_empty() {
                self.services.remove(&name)
            } else {
                self.services.insert(name, routes)
            };

            // Frontends share elements, so an element leaves the kernel only with its last use.
            for (frontend, before) in frontends.iter().zip(before) {
                let after = self.elements_of(frontend);
                for element in after {
                    let uses = self.uses.entry(element).or_default();
                    touched.entry(element).or_insert(*uses > 0);
                    *uses += 1;
                }
                for element in before {
                    touched.entry(element).or_insert(true);
                    let uses = self
                        .uses
                        .get_mut(&element)
                        .expect("invariant: elements in use are counted");
                    *uses -= 1;
                    if *uses == 0 {
                        self.uses.remove(&element);
                    }
                }
            }
        }

        let mut changes = Changes::default();
        for (element, was_there) in touched {
            match (was_there, self.uses.contains_key(&element)) {
                (true, false) => changes.removed.push(element),
                (false, true) => changes.added.push(element),
                _ => {}
            }
        }
        changes
    }

    /// Everything that the kernel should have.
    pub fn elements(&self) -> Vec<Element> {
        let mut elements: Vec<Element> = self.uses.keys().copied().collect();
        elements.sort_unstable();
        elements
    }

    /// A frontend that the Service claims, and the other one that has won it.
    pub(crate) fn lost_by(&self, name: &ServiceName) -> Option<(Frontend, &ServiceName)> {
        self.services.get(name)?.keys().find_map(|frontend| {
            let (winner, _) = self.winner(frontend)?;
            (winner != name).then_some((*frontend, winner))
        })
    }

    /// The claim with the best [`Owner`], and of those the oldest.
    fn winner(&self, frontend: &Frontend) -> Option<(&ServiceName, &Route)> {
        let claims = self.claims.get(frontend)?.iter();
        let routes =
            claims.filter_map(|name| Some((name, self.services.get(name)?.get(frontend)?)));
        routes.min_by_key(|(_, route)| (route.owner, route.created))
    }

    fn elements_of(&self, frontend: &Frontend) -> Vec<Element> {
        self.winner(frontend)
            .map(|(_, route)| elements(*frontend, route))
            .unwrap_or_default()
    }
}

fn elements(frontend: Frontend, route: &Route) -> Vec<Element> {
    let is_node_port = frontend.address.is_unspecified();
    let target = match u32::try_from(route.backends.len()).unwrap_or(u32::MAX) {
        0 if route.is_excluded => Target::Drop,
        0 => Target::Refuse,
        backends => Target::Balance(Balance {
            origin: frontend.origin,
            is_node_port,
            backends,
            affinity_s: route.affinity_s,
            hides_client: route.hides_client,
        }),
    };

    let lengths = route
        .sources
        .as_ref()
        .and_then(|sources| PrefixLengths::of(sources.iter().map(|of| of.prefix_length())));
    let target = match (target, lengths) {
        (Target::Balance(balance), Some(lengths)) => Target::Restricted(balance, lengths),
        _ => target,
    };

    // The kernel's keys for sources have no origin, so both origins must count as one element.
    let of_all = Frontend {
        origin: Origin::Inside,
        ..frontend
    };
    let mut out = vec![Element::Frontend(frontend, target)];
    out.extend(
        route
            .sources
            .iter()
            .flatten()
            .map(|clients| Element::Source(of_all, *clients)),
    );
    out.extend(
        (0..)
            .zip(&route.backends)
            .map(|(index, backend)| Element::Choice(frontend, index, *backend)),
    );
    if route.affinity_s.is_some() {
        out.extend(
            route
                .backends
                .iter()
                .map(|backend| Element::Member(frontend, *backend)),
        );
    }
    out.extend(
        (route.owner == Owner::Service).then_some(Element::ServiceAddress(frontend.address)),
    );
    let pods: BTreeSet<IpAddr> = route.local.iter().map(|backend| backend.address).collect();
    out.extend(pods.into_iter().map(Element::OwnPod));
    out
}

#[cfg(test)]
mod tests;
