//! Endpoints: the addresses of the pods behind a Service.

use std::net::IpAddr;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::{AGE_COLUMN, Column, NAME_COLUMN, Strategy};
use crate::catalog::{addresses, age_cell, checks, field_rules, name_cell};

static COLUMNS: [Column; 3] = [
    NAME_COLUMN,
    Column::text("Endpoints", "The addresses and ports of ready endpoints."),
    AGE_COLUMN,
];

#[derive(Debug)]
pub(crate) struct Endpoints;

impl Strategy for Endpoints {
    fn default(&self, object: &mut Value) {
        for mut subset in core_v1::Endpoints::edit(object).subsets().iter_mut() {
            for mut port in subset.ports().iter_mut() {
                port.protocol().set_default_zero("TCP");
            }
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let endpoints = core_v1::Endpoints::of(object);
        let mut errors = Vec::new();
        // The addresses of the API servers are in default/kubernetes, and on a single machine they
        // may be local ones.
        let is_own = endpoints.metadata().namespace() == "default"
            && endpoints.metadata().name() == "kubernetes";
        for (index, item) in endpoints.subsets().iter().enumerate() {
            subset(item, is_own, &format!("subsets[{index}]"), &mut errors);
        }
        errors
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            shown(core_v1::Endpoints::of(object)).into(),
            age_cell(object, now),
        ]
    }
}

fn subset(
    subset: core_v1::EndpointSubset<'_>,
    may_be_local: bool,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let lists = [
        ("addresses", subset.addresses()),
        ("notReadyAddresses", subset.not_ready_addresses()),
    ];
    if lists.iter().all(|(_, addresses)| addresses.is_empty()) {
        errors.push(FieldError::required(
            path,
            "must specify `addresses` or `notReadyAddresses`",
        ));
    }

    for (list, listed) in lists {
        for (index, address) in listed.iter().enumerate() {
            let path = format!("{path}.{list}[{index}]");
            let ip = address.ip();
            let why = match ip.parse::<IpAddr>() {
                Ok(_) if may_be_local => None,
                Ok(ip) => addresses::endpoint_error(ip),
                Err(_) => {
                    // Upstream checks the form and the range separately, and both fail.
                    errors.push(FieldError::invalid(
                        format!("{path}.ip"),
                        &json!(ip),
                        field_rules::IP_RULE,
                    ));
                    Some("must be a valid IP address".to_owned())
                }
            };
            errors
                .extend(why.map(|why| FieldError::invalid(format!("{path}.ip"), &json!(ip), &why)));

            let name = address.hostname();
            if !name.is_empty() {
                checks::named(
                    names::dns1123_label,
                    name,
                    format!("{path}.hostname"),
                    errors,
                );
            }
            if let Some(node) = address.node_name() {
                checks::named(
                    names::dns1123_subdomain,
                    node,
                    format!("{path}.nodeName"),
                    errors,
                );
            }
        }
    }

    let ports = subset.ports();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("{path}.ports[{index}]");
        let name = port.name();
        if name.is_empty() && ports.len() > 1 {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else if !name.is_empty() {
            checks::named(names::dns1123_label, name, format!("{path}.name"), errors);
        }

        let number = port.port();
        errors.extend(field_rules::port_error(&format!("{path}.port"), number));
        field_rules::enumerated(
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

/// `10.1.0.2:80,10.1.0.3:80 + 4 more...`, one entry for each address and port.
fn shown(endpoints: core_v1::Endpoints<'_>) -> String {
    let mut all = Vec::new();
    let mut count = 0;
    for subset in endpoints.subsets() {
        let ips = subset.addresses().iter().map(|address| address.ip());
        // Addresses times ports can be huge, so those that cannot be shown are only counted.
        let ips = ips.take(field_rules::SHOWN_MAX);
        let ports = subset.ports();
        count += subset.addresses().len() * ports.len().max(1);
        if ports.is_empty() {
            all.extend(ips.map(str::to_owned));
            continue;
        }
        for port in ports.iter().map(|port| port.port()) {
            all.extend(ips.clone().map(|ip| {
                if ip.contains(':') {
                    format!("[{ip}]:{port}")
                } else {
                    format!("{ip}:{port}")
                }
            }));
        }
    }

    if endpoints.subsets().is_empty() {
        "<none>".to_owned()
    } else {
        field_rules::first_few(&all, count)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn the_row_shows_three_addresses() {
        let subsets = |ips: &str| {
            format!(
                "{{metadata: {{name: e}}, subsets: [{{addresses: [{ips}], ports: [{{port: 80}}]}}]}}"
            )
        };
        assert_eq!(
            row(kind("", "endpoints"), "{metadata: {name: e}}"),
            "e | <none> | <unknown>"
        );
        assert_eq!(
            row(
                kind("", "endpoints"),
                &subsets("{ip: 10.0.0.1}, {ip: '::1'}")
            ),
            "e | 10.0.0.1:80,[::1]:80 | <unknown>"
        );

        let five =
            subsets("{ip: 1.0.0.1}, {ip: 1.0.0.2}, {ip: 1.0.0.3}, {ip: 1.0.0.4}, {ip: 1.0.0.5}");
        assert_eq!(
            row(kind("", "endpoints"), &five),
            "e | 1.0.0.1:80,1.0.0.2:80,1.0.0.3:80 + 2 more... | <unknown>"
        );
    }

    #[test]
    fn addresses_and_ports_are_validated() {
        expect![[r#"
            subsets[0]: Required value: must specify `addresses` or `notReadyAddresses`
            subsets[1].addresses[0].ip: Invalid value: "here": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
            subsets[1].addresses[0].ip: Invalid value: "here": must be a valid IP address
            subsets[1].ports[0].name: Required value
            subsets[1].ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive
            subsets[1].ports[1].protocol: Unsupported value: "X": supported values: "SCTP", "TCP", "UDP""#]].assert_eq(&invalid(
            kind("", "endpoints"),
            "{subsets: [{}, {addresses: [{ip: here}], ports: [{port: 0}, {name: b, port: 1, protocol: X}]}]}",
        ));
    }

    #[test]
    fn a_row_counts_endpoints_without_listing_them() {
        use serde_json::json;

        let addresses = vec![json!({"ip": "10.0.0.1"}); 20_000];
        let ports = vec![json!({"port": 80}); 20_000];
        let object = json!({"subsets": [{"addresses": addresses, "ports": ports}]});
        assert_eq!(
            kind("", "endpoints").strategy.cells(&object, "")[1],
            "10.0.0.1:80,10.0.0.1:80,10.0.0.1:80 + 399999997 more..."
        );
    }

    #[test]
    fn a_mapped_loopback_address_is_refused() {
        let errors = invalid(
            kind("", "endpoints"),
            "subsets: [{addresses: [{ip: '::ffff:127.0.0.1'}]}]",
        );
        assert!(
            errors.contains("may not be in the loopback range"),
            "{errors}"
        );
    }
}
