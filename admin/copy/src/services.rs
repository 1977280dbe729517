//! Keeps the cluster IPs and node ports of Services where the target has them free.
//!
//! The API does not tell its range of node ports. So the plan keeps each port that no Service has,
//! and [`give_up`] handles what the target refuses after all.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServiceSpec;
use kontiki_rules::network::Network;
use serde_json::{Value, json};

use crate::difference::Change;
use crate::object::{Key, Kind, Object, Objects};

/// The target's ranges, and which Service has what.
pub(crate) struct Allocations<'a> {
    ranges: Vec<Network>,
    addresses: BTreeMap<String, &'a Key>,
    ports: BTreeMap<i32, &'a Key>,
}

impl<'a> Allocations<'a> {
    pub(crate) fn of(target: &'a Objects) -> Self {
        let mut ranges = Vec::new();
        let mut addresses = BTreeMap::new();
        let mut ports = BTreeMap::new();

        for (key, object) in target {
            match object.kind() {
                Kind::ServiceCidr => {
                    let texts = object.items("/spec/cidrs").iter().filter_map(Value::as_str);
                    ranges.extend(texts.filter_map(Network::parse));
                }
                Kind::Service => {
                    addresses.extend(cluster_ips(object).into_iter().map(|it| (it, key)));
                    ports.extend(node_ports(object).into_iter().map(|it| (it.number, key)));
                }
                _ => {}
            }
        }
        Self {
            ranges,
            addresses,
            ports,
        }
    }

    /// Removes from a Service what it cannot have in the target.
    pub(crate) fn fit(&self, service: &mut Object, present: Option<&Object>) -> Vec<Change> {
        let mut changes = match present {
            Some(present) => {
                keep_addresses(service, present);
                Vec::new()
            }
            None => self.fit_addresses(service),
        };

        let key = service.key();
        for port in node_ports(service) {
            if self.ports.get(&port.number).is_some_and(|it| **it != key) {
                changes.push(port.remove_from(service));
            }
        }
        changes
    }

    fn fit_addresses(&self, service: &mut Object) -> Vec<Change> {
        let has_family = |family: &Value| {
            let mut ranges = self.ranges.iter();
            ranges.any(|range| range.first().is_ipv6() == (family == "IPv6"))
        };
        let families = service.fields.pointer_mut("/spec/ipFamilies");
        if let Some(Value::Array(families)) = families {
            families.retain(has_family);
        }

        // The second address cannot be asked for without the first.
        let mut kept = cluster_ips(service);
        let count = kept.iter().take_while(|it| self.is_free(it)).count();
        let lost = kept.split_off(count);
        if !lost.is_empty() {
            set_addresses(service, &kept);
        }

        let change = |address: String| {
            if self.is_in_range(&address) {
                Change::AddressTaken { address }
            } else {
                Change::AddressOutOfRange { address }
            }
        };
        lost.into_iter().map(change).collect()
    }

    fn is_free(&self, address: &str) -> bool {
        self.is_in_range(address) && !self.addresses.contains_key(address)
    }

    fn is_in_range(&self, address: &str) -> bool {
        let is_inside = |address: IpAddr| self.ranges.iter().any(|it| it.contains(address));
        address.parse().is_ok_and(is_inside)
    }
}

/// Removes the cluster IPs or the node port in a field that the target has refused.
pub(crate) fn give_up(service: &mut Object, field: &str) -> Vec<Change> {
    if field.starts_with("spec.clusterIP") {
        let lost = cluster_ips(service).into_iter();
        let changes: Vec<_> = lost
            .map(|address| Change::AddressTaken { address })
            .collect();
        if !changes.is_empty() {
            set_addresses(service, &[]);
        }
        return changes;
    }

    let ports = node_ports(service);
    let refused = ports.iter().find(|it| it.field() == field);
    let refused = refused.map(|it| it.number);
    // TCP and UDP may share a number, and would be refused one after the other.
    let ports = ports.into_iter().filter(|it| Some(it.number) == refused);
    ports.map(|port| port.remove_from(service)).collect()
}

/// Returns the addresses of a Service, without the `None` of a headless Service.
fn cluster_ips(service: &Object) -> Vec<String> {
    let spec: ServiceSpec = service.spec();
    let mut addresses = spec.cluster_ips.unwrap_or_default();
    addresses.retain(|address| address != "None");
    addresses
}

fn set_addresses(service: &mut Object, addresses: &[String]) {
    service.remove("/spec", "clusterIP");
    service.remove("/spec", "clusterIPs");
    if let Some(first) = addresses.first() {
        service.fields["spec"]["clusterIP"] = json!(first);
        service.fields["spec"]["clusterIPs"] = json!(addresses);
    }
}

/// A Service cannot change the addresses that it has got.
fn keep_addresses(service: &mut Object, present: &Object) {
    if !cluster_ips(service).is_empty() {
        set_addresses(service, &cluster_ips(present));
    }
    if service.remove("/spec", "ipFamilies").is_some() {
        service.fields["spec"]["ipFamilies"] = present.items("/spec/ipFamilies").into();
    }
}

struct NodePort {
    number: i32,
    /// The position in `spec.ports`. The port of the health check has none.
    index: Option<usize>,
}

fn node_ports(service: &Object) -> Vec<NodePort> {
    let spec: ServiceSpec = service.spec();
    let ports = spec.ports.into_iter().flatten().enumerate();
    ports
        .map(|(index, port)| (Some(index), port.node_port))
        .chain([(None, spec.health_check_node_port)])
        .filter_map(|(index, number)| {
            let number = number?;
            Some(NodePort { number, index })
        })
        .collect()
}

impl NodePort {
    /// Returns the path of the field, as the cause of a refusal names it.
    fn field(&self) -> String {
        match self.index {
            Some(index) => format!("spec.ports[{index}].nodePort"),
            None => "spec.healthCheckNodePort".to_owned(),
        }
    }

    fn remove_from(&self, service: &mut Object) -> Change {
        match self.index {
            Some(index) => service.remove(&format!("/spec/ports/{index}"), "nodePort"),
            None => service.remove("/spec", "healthCheckNodePort"),
        };
        Change::NodePort { port: self.number }
    }
}
