//! EndpointSlice (`discovery.k8s.io`): some of the endpoints of a Service.

use std::collections::HashSet;
use std::net::IpAddr;

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_rules::network::Family;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, discovery_v1};
use serde_json::{Value, json};

use crate::catalog::field_rules::first_few;
use crate::catalog::json_fields::remove;
use crate::catalog::{
    Column, Context, Strategy, addresses, age_cell, checks, json_fields, name_cell, published,
};

const ENDPOINTS_MAX: usize = 1000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;
const HINTS_MAX: usize = 8;

keywords! {
    enum AddressType {
        Fqdn = "FQDN",
        Ipv4 = "IPv4",
        Ipv6 = "IPv6",
    }
}

#[derive(Debug)]
pub(crate) struct EndpointSlice;

impl Strategy for EndpointSlice {
    fn default(&self, object: &mut Value) {
        for mut port in discovery_v1::EndpointSlice::edit(object).ports().iter_mut() {
            port.name().set_default("");
            port.protocol().set_default("TCP");
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        drop_topology(object);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        if new.get("endpoints") != old.get("endpoints") {
            drop_topology(new);
        }
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        discovery_v1::EndpointSlice::of(new).metadata().labels()
            != discovery_v1::EndpointSlice::of(old).metadata().labels()
            || ["endpoints", "ports", "addressType"]
                .into_iter()
                .any(|field| !json_fields::same(&new[field], &old[field]))
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let slice = discovery_v1::EndpointSlice::of(object);
        let mut errors = Vec::new();
        let address_type = slice.address_type();
        match address_type {
            "" => errors.push(FieldError::required("addressType", "")),
            other => checks::one_of(other, AddressType::NAMES, "addressType", &mut errors),
        }

        let ports = slice.ports();
        let endpoints = slice.endpoints();
        if ports.len() > PORTS_MAX {
            errors.push(FieldError::too_many("ports", ports.len(), PORTS_MAX));
        } else {
            self::ports(ports, &mut errors);
        }
        if endpoints.len() > ENDPOINTS_MAX {
            errors.push(FieldError::too_many(
                "endpoints",
                endpoints.len(),
                ENDPOINTS_MAX,
            ));
            return errors;
        }

        // The agents route only this Service to a node's own loopback addresses.
        let is_api_server = slice.metadata().namespace() == "default"
            && slice.metadata().labels().get("kubernetes.io/service-name") == Some("kubernetes");
        let allowed = Allowed {
            address_type: AddressType::parse(address_type),
            loopback: is_api_server,
        };
        for (index, item) in endpoints.iter().enumerate() {
            endpoint(item, &allowed, &format!("endpoints[{index}]"), &mut errors);
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["addressType"])
    }

    fn columns(&self) -> &'static [Column] {
        published("EndpointSlice")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let slice = discovery_v1::EndpointSlice::of(object);
        let port = |port: &Value| {
            discovery_v1::EndpointPort::of(port)
                .port()
                .map_or_else(|| "*".to_owned(), |number| number.to_string())
        };
        let ports: Vec<String> = slice.ports().iter().map(|item| port(item.json())).collect();
        let all = slice
            .endpoints()
            .iter()
            .flat_map(|endpoint| endpoint.addresses());
        let all: Vec<String> = all.map(str::to_owned).collect();

        vec![
            name_cell(object),
            slice.address_type().into(),
            cell(ports),
            cell(all),
            age_cell(object, now),
        ]
    }
}

/// Only `v1beta1` had this field.
fn drop_topology(slice: &mut Value) {
    for endpoint in json_fields::items_mut(slice, "endpoints") {
        remove(endpoint, "deprecatedTopology");
    }
}

fn ports(ports: Items<'_, discovery_v1::EndpointPort<'_>>, errors: &mut Vec<FieldError>) {
    let mut seen = std::collections::HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("ports[{index}]");
        let name = port.name().unwrap_or_default();
        if !name.is_empty() {
            checks::named(names::dns1123_label, name, format!("{path}.name"), errors);
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }

        checks::optional_one_of(
            port.protocol(),
            &["SCTP", "TCP", "UDP"],
            format_args!("{path}.protocol"),
            errors,
        );
        if let Some(protocol) = port.app_protocol() {
            checks::named(
                names::qualified_name_errors,
                protocol,
                format!("{path}.appProtocol"),
                errors,
            );
        }
    }
}

/// Which addresses a slice may have.
struct Allowed {
    address_type: Option<AddressType>,
    /// `kontiki dev` runs API servers there.
    loopback: bool,
}

fn endpoint(
    endpoint: discovery_v1::Endpoint<'_>,
    allowed: &Allowed,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let addresses = endpoint.addresses().to_vec();
    if addresses.is_empty() {
        errors.push(FieldError::required(format!("{path}.addresses"), ""));
    } else if addresses.len() > ADDRESSES_MAX {
        errors.push(FieldError::too_many(
            format!("{path}.addresses"),
            addresses.len(),
            ADDRESSES_MAX,
        ));
    }
    for (index, address) in addresses.into_iter().enumerate() {
        let list = format!("{path}.addresses");
        match allowed.address_type {
            Some(AddressType::Fqdn) => domain(address, &format!("{list}[{index}]"), errors),
            Some(AddressType::Ipv4) => {
                ip_address(address, Family::V4, allowed, &list, index, errors)
            }
            Some(AddressType::Ipv6) => {
                ip_address(address, Family::V6, allowed, &list, index, errors)
            }
            None => {}
        }
    }

    if let Some(node) = endpoint.node_name() {
        checks::named(
            names::dns1123_subdomain,
            node,
            format!("{path}.nodeName"),
            errors,
        );
    }
    if let Some(host) = endpoint.hostname() {
        checks::named(
            names::dns1123_label,
            host,
            format!("{path}.hostname"),
            errors,
        );
    }

    let zones: Vec<_> = endpoint
        .hints()
        .for_zones()
        .iter()
        .map(|zone| zone.name())
        .collect();
    let nodes: Vec<_> = endpoint
        .hints()
        .for_nodes()
        .iter()
        .map(|node| node.name())
        .collect();
    for (list, hints, rule) in [
        ("forZones", zones, names::label_value as fn(&str) -> _),
        ("forNodes", nodes, names::dns1123_subdomain),
    ] {
        let path = format!("{path}.hints.{list}");
        if hints.len() > HINTS_MAX {
            errors.push(FieldError::too_many(path, hints.len(), HINTS_MAX));
            continue;
        }

        let mut seen = HashSet::new();
        for (index, name) in hints.into_iter().enumerate() {
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(
                    format!("{path}[{index}].name"),
                    &json!(name),
                ));
            }
            checks::named(rule, name, format!("{path}[{index}].name"), errors);
        }
    }
}

fn domain(address: &str, path: &str, errors: &mut Vec<FieldError>) {
    let name = address.strip_suffix('.').unwrap_or(address);
    checks::required_name(names::dns1123_subdomain, name, path, errors);
    if names::dns1123_subdomain(name).is_none() && !name.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, &json!(address), detail));
    }
}

fn ip_address(
    address: &str,
    family: Family,
    allowed: &Allowed,
    list: &str,
    index: usize,
    errors: &mut Vec<FieldError>,
) {
    let path = format!("{list}[{index}]");
    let error = match family {
        Family::V6 => addresses::canonical_address_error(address),
        Family::V4 => addresses::address_error(address).map(str::to_owned),
    };
    if let Some(error) = error {
        errors.push(FieldError::invalid(path, &json!(address), &error));
        return;
    }

    let Ok(parsed) = address.parse::<IpAddr>() else {
        return;
    };
    if Family::of(parsed) != family {
        errors.push(FieldError::invalid(
            list,
            &json!(address),
            &format!("must be an {} address", family.name()),
        ));
    }
    let is_exempt = allowed.loopback && parsed.is_loopback();
    if !is_exempt && let Some(why) = addresses::endpoint_error(parsed) {
        errors.push(FieldError::invalid(path, &json!(address), &why));
    }
}

fn cell(all: Vec<String>) -> Value {
    if all.is_empty() {
        "<unset>".into()
    } else {
        first_few(&all, all.len()).into()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn addresses_must_match_their_type() {
        expect![[r#"
            ports[1].name: Duplicate value: ""
            endpoints[0].addresses: Invalid value: "fd00::1": must be an IPv4 address
            endpoints[0].addresses[1]: Invalid value: "127.0.0.1": may not be in the loopback range (127.0.0.0/8, ::1/128)
            endpoints[0].addresses[2]: Invalid value: "010.0.0.1": must not have leading 0s
            endpoints[1].addresses: Required value"#]].assert_eq(&invalid(
            kind("discovery.k8s.io", "endpointslices"),
            "{addressType: IPv4, endpoints: [{addresses: ['fd00::1', 127.0.0.1, 010.0.0.1]}, {}], ports: [{port: 1}, {}]}",
        ));

        let own = "{metadata: {namespace: default, labels: {kubernetes.io/service-name: kubernetes}}, addressType: IPv4, endpoints: [{addresses: [127.0.0.1]}]}";
        assert_eq!(invalid(kind("discovery.k8s.io", "endpointslices"), own), "");
        let named = "{addressType: FQDN, endpoints: [{addresses: [a.b., c], hints: {forZones: [{name: z}, {name: z}]}}]}";
        expect![[r#"
            endpoints[0].addresses[1]: Invalid value: "c": should be a domain with at least two segments separated by dots
            endpoints[0].hints.forZones[1].name: Duplicate value: "z""#]].assert_eq(&invalid(kind("discovery.k8s.io", "endpointslices"), named));
        assert_eq!(
            invalid_update(
                kind("discovery.k8s.io", "endpointslices"),
                "{addressType: IPv6}",
                "{addressType: IPv4}"
            ),
            "addressType: Invalid value: \"IPv6\": field is immutable"
        );
    }

    #[test]
    fn the_row_shortens_long_lists() {
        let slice = "{metadata: {name: s}, addressType: IPv4, ports: [{port: 80}, {}], endpoints: [{addresses: [1.1.1.1, 1.1.1.2]},
                      {addresses: [1.1.1.3]}, {addresses: [1.1.1.4]}]}";
        assert_eq!(
            row(kind("discovery.k8s.io", "endpointslices"), slice),
            "s | IPv4 | 80,* | 1.1.1.1,1.1.1.2,1.1.1.3 + 1 more... | <unknown>"
        );
        assert_eq!(
            row(
                kind("discovery.k8s.io", "endpointslices"),
                "{metadata: {name: s}, addressType: IPv4}"
            ),
            "s | IPv4 | <unset> | <unset> | <unknown>"
        );
    }
}
