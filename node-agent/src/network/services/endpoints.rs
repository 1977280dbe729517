//! The endpoints that get the connections to each port of a Service.
//!
//! Slices are read once for all ports, and a port takes no more than its share of endpoints. So the
//! work is the sum of ports, endpoints and shares, not the product of ports and endpoints.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kontiki_rules::network::Family;

use super::routes::{NodeView, Route};
use super::{Backend, Protocol, ServiceName};

/// Each with whether it is on this node.
type Backends = BTreeMap<Backend, bool>;

/// The endpoints of one port.
#[derive(Default)]
pub(super) struct Endpoints {
    all: Backends,
    local: Backends,
    /// There are more than the port's share.
    pub is_subset: bool,
}

impl Endpoints {
    /// A server in the agent itself.
    pub(super) fn own(backend: Option<Backend>) -> Self {
        let all = Backends::from_iter(backend.map(|backend| (backend, true)));
        Self {
            local: all.clone(),
            all,
            is_subset: false,
        }
    }

    pub(super) fn route(&self, is_local: bool) -> Route {
        let backends = if is_local { &self.local } else { &self.all };
        Route {
            backends: backends.keys().copied().collect(),
            local: backends
                .iter()
                .filter(|(_, is_local)| **is_local)
                .map(|(backend, _)| *backend)
                .collect(),
            is_excluded: backends.is_empty() && !self.all.is_empty(),
            ..Route::default()
        }
    }
}

/// The endpoints of a Service that have addresses of one family.
pub(super) struct Slices<'a> {
    slices: Vec<Slice>,
    /// The ports, by protocol and name.
    ports: HashMap<Protocol, HashMap<&'a str, Numbers>>,
    /// Where a subset starts. It differs between nodes, so that all endpoints get connections.
    offset: usize,
}

/// The slices that have a port, each with its number there.
type Numbers = Vec<(usize, u16)>;

/// Each with whether it is on this node.
type Addresses = Vec<(IpAddr, bool)>;

#[derive(Default)]
struct Slice {
    ready: Addresses,
    ready_in_zone: Addresses,
    ready_here: Addresses,
    /// These endpoints are terminating, but serve until they have ended.
    terminating: Addresses,
    terminating_here: Addresses,
}

impl<'a> Slices<'a> {
    pub(super) fn new(
        name: &ServiceName,
        family: Family,
        slices: impl Iterator<Item = &'a EndpointSlice>,
        node: &NodeView,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        node.name.hash(&mut hasher);
        let mut all = Self {
            slices: Vec::new(),
            ports: HashMap::new(),
            offset: hasher.finish() as usize,
        };

        for (index, slice) in slices
            .filter(|slice| slice.address_type == family.name())
            .enumerate()
        {
            all.slices.push(Slice::new(name, family, slice, node));
            for port in slice.ports.iter().flatten() {
                let names = all
                    .ports
                    .entry(Protocol::parse(port.protocol.as_deref()))
                    .or_default();
                let number = port.port.and_then(|number| u16::try_from(number).ok());
                let slices = names
                    .entry(port.name.as_deref().unwrap_or_default())
                    .or_default();
                slices.extend(number.map(|number| (index, number)));
            }
        }
        all
    }

    /// Chooses at most `share` endpoints. With a `trafficDistribution`, those further away are used
    /// if there are no near ones.
    pub(super) fn of(
        &self,
        port: &ServicePort,
        spec: Option<&ServiceSpec>,
        share: usize,
    ) -> Endpoints {
        let protocol = Protocol::parse(port.protocol.as_deref());
        let slices = self
            .ports
            .get(&protocol)
            .and_then(|names| names.get(port.name.as_deref().unwrap_or_default()));
        let slices = slices.map_or(&[][..], Vec::as_slice);

        let preferred: &[Group] = match spec.and_then(|spec| spec.traffic_distribution.as_deref()) {
            Some("PreferSameNode") => &[READY_HERE, READY_IN_ZONE],
            Some("PreferSameZone" | "PreferClose") => &[READY_IN_ZONE],
            _ => &[],
        };
        // While all endpoints terminate, those that still serve are better than none.
        let terminating: &[Group] = if preferred.len() > 1 {
            &[TERMINATING_HERE, TERMINATING]
        } else {
            &[TERMINATING]
        };

        let (all, is_subset) =
            self.first_of(&[preferred, &[READY], terminating].concat(), slices, share);
        let (local, _) = self.first_of(&[READY_HERE, TERMINATING_HERE], slices, share);
        Endpoints {
            all,
            local,
            is_subset,
        }
    }

    /// The first group that has endpoints, and whether it has more than `share`.
    fn first_of(
        &self,
        groups: &[Group],
        slices: &[(usize, u16)],
        share: usize,
    ) -> (Backends, bool) {
        let take = |group: &Group| {
            let mut backends = rotated(slices, self.offset).flat_map(|&(index, port)| {
                let addresses = rotated(group(&self.slices[index]), self.offset);
                addresses.map(move |&(address, is_local)| (Backend { address, port }, is_local))
            });
            let taken: Backends = backends.by_ref().take(share).collect();
            (taken, backends.next().is_some())
        };
        groups
            .iter()
            .map(take)
            .find(|(backends, _)| !backends.is_empty())
            .unwrap_or_default()
    }
}

type Group = fn(&Slice) -> &[(IpAddr, bool)];

const READY: Group = |slice| &slice.ready;
const READY_IN_ZONE: Group = |slice| &slice.ready_in_zone;
const READY_HERE: Group = |slice| &slice.ready_here;
const TERMINATING: Group = |slice| &slice.terminating;
const TERMINATING_HERE: Group = |slice| &slice.terminating_here;

fn rotated<T>(list: &[T], offset: usize) -> impl Iterator<Item = &T> {
    let (front, back) = list.split_at(offset % list.len().max(1));
    back.iter().chain(front)
}

impl Slice {
    fn new(name: &ServiceName, family: Family, slice: &EndpointSlice, node: &NodeView) -> Self {
        let mut sorted = Self::default();
        for endpoint in slice.endpoints.iter().flatten() {
            let is_usable =
                |address: &IpAddr| Family::of(*address) == family && is_allowed(name, *address);
            let Some(address) = address(endpoint).filter(is_usable) else {
                continue;
            };

            let is_local = endpoint.node_name.as_ref() == Some(&node.name);
            let entry = (address, is_local);
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            // The API defines an absent `ready` or `serving` as true.
            if conditions.ready != Some(false) {
                sorted.ready.push(entry);
                sorted
                    .ready_in_zone
                    .extend((node.zone.is_some() && endpoint.zone == node.zone).then_some(entry));
                sorted.ready_here.extend(is_local.then_some(entry));
            } else if conditions.serving != Some(false) && conditions.terminating == Some(true) {
                sorted.terminating.push(entry);
                sorted.terminating_here.extend(is_local.then_some(entry));
            }
        }
        sorted
    }
}

/// The addresses of an endpoint are interchangeable, so clients use the first one.
fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

/// Only the API server may be at an address that other programs rely on to be private.
fn is_allowed(name: &ServiceName, address: IpAddr) -> bool {
    !is_private(address) || (name.namespace == "default" && name.name == "kubernetes")
}

/// Where clouds serve a machine's credentials, besides link-local addresses: Alibaba, Azure, AWS,
/// Google and Oracle. Clusters use the networks around them.
const METADATA: [IpAddr; 5] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
];

/// Whether the address means something else on every machine or link.
pub(crate) fn is_private(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    };
    address.is_loopback()
        || is_link_local
        || address.is_unspecified()
        || METADATA.contains(&address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_services_are_private_but_not_their_networks() {
        let check = |text: &str| is_private(text.parse().unwrap());
        assert!(check("fd00:ec2::254") && check("100.100.100.200"));
        assert!(!check("fd00::254") && !check("100.100.100.201"));
    }
}
