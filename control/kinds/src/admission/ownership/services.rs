//! The addresses of Services outside of the cluster: `externalIPs`, and those of load balancers.
//!
//! An address belongs to the namespace that had it first. Those of machines are shared by all, port
//! by port.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use kontiki_rules::ingress::{SOCKETS_ANNOTATION, sockets};
use kontiki_rules::load_balancer::{PEER_PORT, SHARED_ADDRESSES_ANNOTATION};
use kontiki_rules::network::{Family, Network};
use serde_json::Value;

use crate::admission::{Attributes, View};
use crate::catalog::core::service::external_ips;
use crate::catalog::json_fields::{integer, items, text};
use crate::catalog::{Claim, Ranges};

/// Number and protocol.
type Port<'a> = (i64, &'a str);

/// A Service has each of its ports on each of its addresses.
#[derive(Default)]
struct Claims<'a> {
    addresses: BTreeSet<IpAddr>,
    ports: BTreeSet<Port<'a>>,
}

impl<'a> Claims<'a> {
    fn of(service: &'a Value) -> Self {
        Self {
            addresses: external_ips(service).collect(),
            ports: ports(service, "/port"),
        }
    }
}

fn ports<'a>(service: &'a Value, field: &str) -> BTreeSet<Port<'a>> {
    let ports = items(service, "/spec/ports").iter();
    ports
        .filter_map(|port| Some((integer(port, field)?, text(port, "/protocol"))))
        .collect()
}

/// What is new in a write: all ports of the added addresses, and the added ports of the others.
struct Added<'a> {
    all: Claims<'a>,
    only_new: Claims<'a>,
}

impl Added<'_> {
    /// A new claim to one of these ports on one of these addresses.
    fn find(
        &self,
        addresses: impl Iterator<Item = IpAddr>,
        taken: &BTreeSet<Port<'_>>,
    ) -> Option<String> {
        // A new address conflicts wherever a known one does, so one address decides.
        let common = addresses.filter(|address| self.all.addresses.contains(address));
        let address = common.max_by_key(|address| self.only_new.addresses.contains(address))?;
        let wanted = if self.only_new.addresses.contains(&address) {
            &self.all.ports
        } else {
            &self.only_new.ports
        };
        let (number, protocol) = taken.iter().find(|port| wanted.contains(port))?;
        Some(format!("port {number}/{protocol} of {address}"))
    }
}

pub(super) fn refusal(
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
    ranges: &Ranges,
) -> Option<String> {
    let (all, old) = (
        Claims::of(object),
        write.old.map(Claims::of).unwrap_or_default(),
    );
    let only_new = Claims {
        addresses: &all.addresses - &old.addresses,
        ports: &all.ports - &old.ports,
    };
    if only_new.addresses.is_empty() && only_new.ports.is_empty() {
        return None;
    }
    let added = Added { all, only_new };
    let machines = machines(&added.all.addresses, view);
    for (address, taken) in &machines {
        if let Some(port) = added.find([*address].into_iter(), taken) {
            return Some(format!(
                "{port} belongs to a server, a node agent or the Ingress proxy"
            ));
        }
    }
    let namespace = write.namespace.unwrap_or_default();
    let shared = shared_addresses(namespace, view);
    let is_shared = |address: &IpAddr| {
        machines.contains_key(address) || shared.iter().any(|of| of.contains(*address))
    };
    let exclusive = BTreeSet::from_iter(
        added
            .only_new
            .addresses
            .iter()
            .copied()
            .filter(|address| !is_shared(address)),
    );
    let how_to_share = format!(
        "an administrator can list it in the namespace's annotation {SHARED_ADDRESSES_ANNOTATION}"
    );
    for address in &added.only_new.addresses {
        let is_of_pods = ranges
            .pods
            .iter()
            .flat_map(|pods| pods.0.iter())
            .any(|network| network.contains(*address));
        if is_of_pods
            || ranges
                .services
                .iter()
                .any(|network| network.contains(*address))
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
    let of_machines = || {
        added
            .all
            .addresses
            .iter()
            .copied()
            .filter(|address| machines.contains_key(address))
    };
    let machine = of_machines().max_by_key(|address| added.only_new.addresses.contains(address));
    let node_ports = added
        .all
        .ports
        .iter()
        .filter(|_| machine.is_some())
        .map(|(number, _)| Claim::NodePort(*number));
    let contested = Vec::from_iter(
        added
            .all
            .addresses
            .iter()
            .copied()
            .map(Claim::ExternalAddress)
            .chain(node_ports),
    );
    let services = view.holders("", "services", &contested);
    services
        .iter()
        .filter(|other| text(other, "/metadata/namespace") != namespace)
        .find_map(|other| {
            let claims = Claims::of(other);
            let taken = added.find(claims.addresses.iter().copied(), &claims.ports);
            if let Some(port) =
                taken.or_else(|| added.find(machine.into_iter(), &ports(other, "/nodePort")))
            {
                return Some(format!("{port} belongs to a Service of another namespace"));
            }
            let address = claims
                .addresses
                .iter()
                .find(|address| exclusive.contains(address))?;
            Some(format!(
                "the external IP {address} belongs to another namespace; {how_to_share}"
            ))
        })
}

/// The addresses of the servers, and of the nodes that have a `wanted` one, each with the ports
/// that Kontiki needs there.
fn machines(
    wanted: &BTreeSet<IpAddr>,
    view: &dyn View,
) -> HashMap<IpAddr, BTreeSet<Port<'static>>> {
    let mut machines = HashMap::<IpAddr, BTreeSet<Port<'static>>>::new();
    let mut add = |addresses: Vec<&str>, ports: Vec<i64>| {
        for address in addresses.into_iter().filter_map(|text| text.parse().ok()) {
            machines
                .entry(address)
                .or_default()
                .extend(ports.iter().map(|port| (*port, "TCP")));
        }
    };
    let servers = view
        .get("", "endpoints", Some("default"), "kubernetes")
        .unwrap_or_default();
    let mut server_ports = vec![PEER_PORT.into()];
    for subset in items(&servers, "/subsets") {
        server_ports.extend(
            items(subset, "/ports")
                .iter()
                .filter_map(|port| integer(port, "/port")),
        );
        add(
            items(subset, "/addresses")
                .iter()
                .map(|address| text(address, "/ip"))
                .collect(),
            server_ports.clone(),
        );
    }
    for node in view.holders(
        "",
        "nodes",
        &Vec::from_iter(wanted.iter().copied().map(Claim::NodeAddress)),
    ) {
        let proxy = sockets(
            node["metadata"]["annotations"][SOCKETS_ANNOTATION]
                .as_str()
                .unwrap_or_default(),
        );
        let agent = integer(&node, "/status/daemonEndpoints/kubeletEndpoint/Port");
        // A server that is down is not among the endpoints, so any node may be one.
        let ports = proxy
            .map(|socket| socket.port().into())
            .chain(agent)
            .chain(server_ports.iter().copied());
        add(
            items(&node, "/status/addresses")
                .iter()
                .map(|entry| text(entry, "/address"))
                .collect(),
            ports.collect(),
        );
    }
    machines
}

fn shared_addresses(namespace: &str, view: &dyn View) -> Vec<Network> {
    let namespace = view
        .get("", "namespaces", None, namespace)
        .unwrap_or_default();
    let listed = namespace["metadata"]["annotations"][SHARED_ADDRESSES_ANNOTATION]
        .as_str()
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
