//! The addresses of Services outside of the cluster: `externalIPs`, and those of load balancers.
//!
//! An address belongs to the namespace that had it first. Those of machines are shared by all, port
//! by port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kontiki_rules::load_balancer::{PEER_PORT, SHARED_ADDRESSES_ANNOTATION};
use kontiki_rules::network::{Family, Network, Protocol};
use kontiki_rules::owners::{Name, Owner, Owners, Port, how_to_release};
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use crate::admission::{Attributes, View};
use crate::catalog::core::service::external_ips;
use crate::catalog::{Claim, Ranges, service_ranges};

pub(super) type Ports = BTreeSet<(u16, Protocol)>;

/// A Service has each of its ports on each of its addresses.
#[derive(Default)]
struct Claims {
    addresses: BTreeSet<IpAddr>,
    ports: Ports,
}

impl Claims {
    fn of(service: &Value) -> Self {
        Self {
            addresses: external_ips(core_v1::Service::of(service)).collect(),
            ports: ports(core_v1::Service::of(service), core_v1::ServicePort::port),
        }
    }
}

pub(super) fn ports<'a>(
    service: core_v1::Service<'a>,
    number: fn(core_v1::ServicePort<'a>) -> i64,
) -> Ports {
    let ports = service.spec().ports().iter().filter_map(|port| {
        let number = u16::try_from(number(port)).ok()?;
        Some((number, Protocol::parse(Some(port.protocol()))))
    });
    ports.filter(|(number, _)| *number != 0).collect()
}

/// What is new in a write: all ports of the added addresses, and the added ports of the others.
struct Added {
    all: Claims,
    only_new: Claims,
}

impl Added {
    fn ports_of(&self, address: IpAddr) -> &Ports {
        if self.only_new.addresses.contains(&address) {
            &self.all.ports
        } else {
            &self.only_new.ports
        }
    }

    /// A new claim to one of these ports on one of these addresses.
    fn find(&self, addresses: impl Iterator<Item = IpAddr>, taken: &Ports) -> Option<String> {
        // A new address conflicts wherever a known one does, so one address decides.
        let common = addresses.filter(|address| self.all.addresses.contains(address));
        let address = common.max_by_key(|address| self.only_new.addresses.contains(address))?;
        let (number, protocol) = taken.intersection(self.ports_of(address)).next()?;
        Some(format!("port {number}/{protocol} of {address}"))
    }

    /// Why a machine's table of owners refuses a new claim on its address.
    fn refusal_by(&self, owners: &Owners, address: IpAddr, claimant: &Owner) -> Option<String> {
        self.ports_of(address)
            .iter()
            .find_map(|&(number, protocol)| {
                let port = Port {
                    protocol,
                    number,
                    address,
                };
                let claimed = format!("port {number}/{protocol} of {address} belongs to");
                match owners.rival(port, claimant)? {
                    // These come and go on single nodes, where the Service then waits.
                    Owner::Machine | Owner::Pods(_) => None,
                    owner @ Owner::Kontiki => Some(format!("{claimed} {owner}")),
                    owner => Some(format!("{claimed} {owner}; {}", how_to_release())),
                }
            })
    }
}

pub(super) fn refusal(
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
    ranges: &Ranges,
) -> Option<String> {
    let all = Claims::of(object);
    let old = write.old.map(Claims::of).unwrap_or_default();
    let only_new = Claims {
        addresses: &all.addresses - &old.addresses,
        ports: &all.ports - &old.ports,
    };
    if only_new.addresses.is_empty() && only_new.ports.is_empty() {
        return None;
    }

    let added = Added { all, only_new };
    let machines = machines(&added.all.addresses, view);
    let namespace = write.namespace.unwrap_or_default();
    let claimant = Owner::Namespace(namespace.to_owned());
    for (address, tables) in &machines {
        let mut tables = tables.iter();
        if let Some(why) = tables.find_map(|owners| added.refusal_by(owners, *address, &claimant)) {
            return Some(why);
        }
    }

    let shared = shared_addresses(namespace, view);
    let is_shared = |address: &IpAddr| {
        machines.contains_key(address) || shared.iter().any(|of| of.contains(*address))
    };
    let mut exclusive = added.only_new.addresses.clone();
    exclusive.retain(|address| !is_shared(address));
    let how_to_share = format!(
        "an administrator can list it in the namespace's annotation {SHARED_ADDRESSES_ANNOTATION}"
    );

    let cidrs = view.list_shared(super::NETWORKING, "servicecidrs", None);
    let ready = cidrs.iter().filter(|cidr| service_ranges::is_ready(cidr));
    let of_services: Vec<_> = ready
        .flat_map(|cidr| service_ranges::networks(cidr))
        .chain(ranges.services.iter())
        .collect();

    for address in &added.only_new.addresses {
        let is_of_pods = ranges
            .pods
            .iter()
            .flat_map(|pods| pods.0.iter())
            .any(|network| network.contains(*address));
        // A cluster IP may outlive its range.
        if is_of_pods
            || of_services.iter().any(|network| network.contains(*address))
            || !view
                .holders("", "services", &[Claim::ClusterIp(*address)])
                .is_empty()
        {
            return Some(format!(
                "the external IP {address} is in the cluster's range for pods or Services"
            ));
        }
        if exclusive.contains(address)
            && ranges
                .load_balancers
                .iter()
                .any(|network| network.contains(*address))
        {
            return Some(format!(
                "the external IP {address} is in the pool for load balancers; {how_to_share}"
            ));
        }
    }

    // On a machine's address, the node ports of other Services are taken too.
    let addresses = added.all.addresses.iter().copied();
    let machine = addresses
        .clone()
        .filter(|address| machines.contains_key(address))
        .max_by_key(|address| added.only_new.addresses.contains(address));
    let mut contested: Vec<_> = addresses.map(Claim::ExternalAddress).collect();
    if machine.is_some() {
        let ports = added.all.ports.iter();
        contested.extend(ports.map(|(number, _)| Claim::NodePort((*number).into())));
    }

    let services = view.holders("", "services", &contested);
    let in_use = services
        .iter()
        .filter(|other| typed::metadata(other).namespace() != namespace)
        .find_map(|other| {
            let claims = Claims::of(other);
            let taken = added.find(claims.addresses.iter().copied(), &claims.ports);
            if let Some(port) = taken.or_else(|| {
                added.find(
                    machine.into_iter(),
                    &ports(core_v1::Service::of(other), core_v1::ServicePort::node_port),
                )
            }) {
                return Some(format!("{port} belongs to a Service of another namespace"));
            }
            let address = claims
                .addresses
                .iter()
                .find(|address| exclusive.contains(address))?;
            Some(format!(
                "the external IP {address} belongs to another namespace; {how_to_share}"
            ))
        });
    in_use.or_else(|| reserved(&exclusive, namespace, view))
}

/// Refuses an address that another namespace has only just stopped using.
fn reserved(wanted: &BTreeSet<IpAddr>, namespace: &str, view: &dyn View) -> Option<String> {
    let claims: Vec<_> = wanted.iter().copied().map(Claim::ExternalAddress).collect();
    let tables = super::tables_with(&claims, view);
    let (address, _) = tables
        .iter()
        .flat_map(Owners::names)
        .find(|(name, owner)| {
            *owner != namespace
                && matches!(name, Name::Address(address) if wanted.contains(address))
        })?;
    Some(format!(
        "the external IP {address} belongs to another namespace; {}",
        how_to_release()
    ))
}

/// The `wanted` addresses that servers or nodes have, each with the tables of those machines.
fn machines(wanted: &BTreeSet<IpAddr>, view: &dyn View) -> BTreeMap<IpAddr, Vec<Owners>> {
    let mut machines = BTreeMap::<IpAddr, Vec<Owners>>::new();
    let mut add = |addresses: Vec<&str>, mut owners: Owners, reserved: Vec<i64>| {
        owners.reserve(reserved.into_iter().filter_map(|port| port.try_into().ok()));
        let addresses = addresses.into_iter().filter_map(|text| text.parse().ok());
        for address in addresses.filter(|address| wanted.contains(address)) {
            machines.entry(address).or_default().push(owners.clone());
        }
    };

    let servers = view
        .get("", "endpoints", Some("default"), "kubernetes")
        .unwrap_or_default();
    let mut server_ports = vec![PEER_PORT.into()];
    for subset in core_v1::Endpoints::of(&servers).subsets() {
        server_ports.extend(subset.ports().iter().map(|port| port.port()));
        let addresses = subset.addresses().iter().map(|address| address.ip());
        add(addresses.collect(), Owners::default(), server_ports.clone());
    }

    let claims: Vec<_> = wanted.iter().copied().map(Claim::NodeAddress).collect();
    for node in view.holders("", "nodes", &claims) {
        let node = core_v1::Node::of(&node);
        let agent = node
            .status()
            .daemon_endpoints()
            .kubelet_endpoint()
            .present()
            .map(|agent| agent.port());

        // A server that is down is not among the endpoints, so any node may be one.
        let reserved = server_ports.iter().copied().chain(agent).collect();
        let addresses = node.status().addresses().iter().map(|it| it.address());
        add(addresses.collect(), super::owners(node), reserved);
    }

    machines
}

fn shared_addresses(namespace: &str, view: &dyn View) -> Vec<Network> {
    let namespace = view
        .get("", "namespaces", None, namespace)
        .unwrap_or_default();
    let listed = typed::metadata(&namespace)
        .annotations()
        .get(SHARED_ADDRESSES_ANNOTATION)
        .unwrap_or_default();
    let single = |text: &str| {
        text.trim()
            .parse()
            .ok()
            .and_then(|ip| Network::new(ip, Family::of(ip).bits()))
    };
    listed
        .split(',')
        .filter_map(|text| Network::parse(text).or_else(|| single(text)))
        .collect()
}
