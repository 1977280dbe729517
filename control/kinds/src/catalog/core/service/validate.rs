//! Validation of Services and their updates.

use std::collections::HashSet;
use std::net::IpAddr;

use kontiki_rules::keywords::{Keyword, ServiceType, SessionAffinity, TrafficPolicy};
use kontiki_rules::names;
use kontiki_rules::network::limits::{SERVICE_FRONTENDS_MAX, SERVICE_SOURCES_MAX};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::types::{
    FamilyPolicy, TrafficDistribution, has_health_port, is_external_name, is_headless,
    is_load_balancer,
};
use super::{is_external, needs_cluster_ip, needs_node_port};
use crate::catalog::core::node::{CIDR_RULE, is_cidr};
use crate::catalog::field_rules::{IP_RULE, enumerated, labels, port_error};
use crate::catalog::{addresses, checks};

const AFFINITY_S_MAX: i64 = 86_400;

pub(super) fn service(service: core_v1::Service<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let spec = service.spec();
    let kind = spec.type_();
    let headless = is_headless(spec);

    if spec.ports().is_empty() && !headless && !is_external_name(spec) {
        errors.push(FieldError::required("spec.ports", ""));
    }
    if headless && needs_node_port(spec) {
        let detail = format!("may not be set to 'None' for {kind} services");
        errors.push(FieldError::invalid(
            "spec.clusterIPs[0]",
            &json!("None"),
            &detail,
        ));
    }
    if is_external_name(spec) {
        external_name(spec, &mut errors);
    }

    ports(spec, &mut errors);
    labels(spec.selector(), "spec.selector", &mut errors);
    enumerated(
        spec.session_affinity(),
        SessionAffinity::NAMES,
        "spec.sessionAffinity",
        &mut errors,
    );
    enumerated(spec.type_(), ServiceType::NAMES, "spec.type", &mut errors);

    cluster_ips(spec, &mut errors);
    families(spec, &mut errors);
    load_balancer(spec, &mut errors);
    affinity(spec, &mut errors);
    checks::optional_one_of(
        spec.traffic_distribution(),
        TrafficDistribution::NAMES,
        "spec.trafficDistribution",
        &mut errors,
    );

    for (index, address) in spec.external_ips().iter().enumerate() {
        if address.parse::<IpAddr>().is_err() {
            errors.push(FieldError::invalid(
                format!("spec.externalIPs[{index}]"),
                &json!(address),
                IP_RULE,
            ));
        }
    }

    let policies = TrafficPolicy::NAMES;
    let path = "spec.externalTrafficPolicy";
    match spec.external_traffic_policy() {
        "" => {}
        policy if is_external(spec) => checks::one_of(policy, policies, path, &mut errors),
        policy => {
            let detail = "may only be set for externally-accessible services";
            errors.push(FieldError::invalid(path, &json!(policy), detail));
        }
    }
    checks::optional_one_of(
        spec.internal_traffic_policy(),
        policies,
        "spec.internalTrafficPolicy",
        &mut errors,
    );
    errors
}

/// The rules that a stored Service may break.
pub(super) fn new_service(service: &Value) -> Vec<FieldError> {
    let spec = core_v1::Service::of(service).spec();
    let frontends = 1 + spec.external_ips().len();
    let sources = spec.load_balancer_source_ranges().len();
    let sizes = [
        (
            frontends,
            SERVICE_FRONTENDS_MAX,
            "ports times addresses (the cluster IP and externalIPs)",
        ),
        (
            sources,
            SERVICE_SOURCES_MAX,
            "ports times loadBalancerSourceRanges",
        ),
    ];
    let excess = |(factor, max, what)| {
        checks::at_most(spec.ports().len().max(1) * factor, max, what, "spec.ports")
    };
    let mut errors: Vec<FieldError> = sizes.into_iter().filter_map(excess).collect();

    for (index, text) in spec.external_ips().iter().enumerate() {
        if let Some(why) = text.parse().ok().and_then(addresses::endpoint_error) {
            errors.push(FieldError::invalid(
                format!("spec.externalIPs[{index}]"),
                &json!(text),
                &why,
            ));
        }
    }
    errors
}

/// Allocation checks which of them the cluster has.
fn families(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    let families = spec.ip_families().to_vec();
    let mut seen = HashSet::new();
    for (index, family) in families.iter().enumerate() {
        let path = format!("spec.ipFamilies[{index}]");
        if !seen.insert(family) {
            errors.push(FieldError::duplicate(path, &json!(family)));
        } else {
            checks::one_of(family, &["IPv4", "IPv6"], path, errors);
        }
    }

    checks::optional_one_of(
        spec.ip_family_policy(),
        FamilyPolicy::NAMES,
        "spec.ipFamilyPolicy",
        errors,
    );
}

/// Validates what only load balancers have.
fn load_balancer(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    let is_balanced = is_load_balancer(spec);
    let detail = "may only be used when `type` is 'LoadBalancer'";
    let ranges = spec.load_balancer_source_ranges().to_vec();
    if !is_balanced && !ranges.is_empty() {
        // The capital in the path is upstream's.
        errors.push(FieldError::forbidden(
            "spec.LoadBalancerSourceRanges",
            detail,
        ));
    }
    for (index, range) in ranges.iter().enumerate() {
        // Upstream has always allowed spaces around these ranges.
        if is_balanced && !is_cidr(range.trim()) {
            let path = format!("spec.LoadBalancerSourceRanges[{index}]");
            errors.push(FieldError::invalid(path, &json!(range), CIDR_RULE));
        }
    }

    for (field, is_given) in [
        ("loadBalancerClass", spec.load_balancer_class().is_some()),
        (
            "allocateLoadBalancerNodePorts",
            spec.allocate_load_balancer_node_ports().is_some(),
        ),
    ] {
        if !is_balanced && is_given {
            errors.push(FieldError::forbidden(format!("spec.{field}"), detail));
        }
    }

    let port = spec.health_check_node_port();
    if port != 0 && !has_health_port(spec) {
        let detail =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.push(FieldError::invalid(
            "spec.healthCheckNodePort",
            &json!(port),
            detail,
        ));
    }
}

fn affinity(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    if let Some(seconds) = spec.session_affinity_config().client_ip().timeout_seconds()
        && SessionAffinity::ClientIp.is(spec.session_affinity())
        && !(1..=AFFINITY_S_MAX).contains(&seconds)
    {
        let detail = format!("must be greater than 0 and less than {AFFINITY_S_MAX}");
        errors.push(FieldError::invalid(
            "spec.sessionAffinityConfig.clientIP.timeoutSeconds",
            &json!(seconds),
            &detail,
        ));
    }
}

/// Validates a change of the status.
pub(super) fn service_status(service: core_v1::Service<'_>) -> Vec<FieldError> {
    let points = service.status().load_balancer().ingress();
    if !points.is_empty() && !is_load_balancer(service.spec()) {
        let detail = "may only be used when `spec.type` is 'LoadBalancer'";
        return vec![FieldError::forbidden("status.loadBalancer.ingress", detail)];
    }

    let mut errors = Vec::new();
    for (index, point) in points.iter().enumerate() {
        let path = format!("status.loadBalancer.ingress[{index}]");
        let address = point.ip();
        let name = point.hostname();
        if !address.is_empty() && address.parse::<IpAddr>().is_err() {
            errors.push(FieldError::invalid(
                format!("{path}.ip"),
                &json!(address),
                IP_RULE,
            ));
        }
        if !name.is_empty() {
            checks::named(
                names::dns1123_subdomain,
                name,
                format!("{path}.hostname"),
                &mut errors,
            );
        }
    }
    errors
}

pub(super) fn warnings(service: core_v1::Service<'_>) -> Vec<String> {
    let spec = service.spec();
    let mut warnings = Vec::new();
    if !spec.external_ips().is_empty() {
        warnings.push(
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters"
                .to_owned(),
        );
    }
    if TrafficDistribution::Close.is(spec.traffic_distribution()) {
        warnings.push(
            r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#
                .to_owned(),
        );
    }
    warnings
}

fn external_name(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    if !spec.cluster_ips().is_empty() || !spec.cluster_ip().is_empty() {
        errors.push(FieldError::forbidden(
            "spec.clusterIPs",
            "may not be set for ExternalName services",
        ));
    }

    // The trailing dot of a fully qualified name is allowed.
    let name = spec.external_name().trim_end_matches('.');
    if name.is_empty() {
        errors.push(FieldError::required("spec.externalName", ""));
    } else if let Some(message) = names::dns1123_subdomain(name) {
        errors.push(FieldError::invalid(
            "spec.externalName",
            &json!(name),
            &message,
        ));
    }
}

fn ports(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    let ports = spec.ports();
    let mut seen_names = HashSet::new();
    let mut seen_ports = HashSet::new();
    let mut seen_node_ports = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{index}]");
        let name = port.name();
        if name.is_empty() && ports.len() > 1 {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else if !name.is_empty() {
            if let Some(message) = names::dns1123_label(name) {
                errors.push(FieldError::invalid(
                    format!("{path}.name"),
                    &json!(name),
                    &message,
                ));
            } else if !seen_names.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
            }
        }

        let number = port.port();
        errors.extend(port_error(&format!("{path}.port"), number));
        enumerated(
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
        target_port(port, &path, errors);
        if !seen_ports.insert((port.protocol(), number)) {
            let key = json!({"port": number, "protocol": port.protocol()});
            errors.push(FieldError::duplicate(path.clone(), &key));
        }

        let node_port = port.node_port();
        if node_port == 0 {
            continue;
        }
        if !needs_node_port(spec) {
            let detail = format!("may not be used when `type` is '{}'", spec.type_());
            errors.push(FieldError::forbidden(format!("{path}.nodePort"), &detail));
        } else if !seen_node_ports.insert((port.protocol(), node_port)) {
            errors.push(FieldError::duplicate(
                format!("{path}.nodePort"),
                &json!(node_port),
            ));
        }
    }
}

fn target_port(port: core_v1::ServicePort<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let path = format!("{path}.targetPort");
    match port.target_port() {
        Value::String(name) => checks::named(names::port_name_errors, name, path, errors),
        number => errors.extend(port_error(&path, number.as_i64().unwrap_or(0))),
    }
}

fn cluster_ips(spec: core_v1::ServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    let first = spec.cluster_ips().first().unwrap_or_default();
    let address = spec.cluster_ip();
    if first != address {
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec.cluster_ips().json(),
            "first value must match `clusterIP`",
        ));
    }

    let is_invalid = |address: &str| {
        !address.is_empty() && address != "None" && address.parse::<IpAddr>().is_err()
    };
    if needs_cluster_ip(spec) && is_invalid(address) {
        errors.push(FieldError::invalid(
            "spec.clusterIPs[0]",
            &json!(address),
            IP_RULE,
        ));
    }

    match spec.cluster_ips().to_vec()[..] {
        [] | [_] => {}
        [_, second] if second.parse::<IpAddr>().is_ok() => {}
        [_, second] => errors.push(FieldError::invalid(
            "spec.clusterIPs[1]",
            &json!(second),
            IP_RULE,
        )),
        _ => errors.push(FieldError::invalid(
            "spec.clusterIPs",
            spec.cluster_ips().json(),
            "may only hold up to 2 values",
        )),
    }
}

/// The cluster IP is immutable while the type needs one.
pub(super) fn service_update(
    new: core_v1::Service<'_>,
    old: core_v1::Service<'_>,
) -> Vec<FieldError> {
    let new = new.spec();
    let old = old.spec();
    let new_ip = new.cluster_ip();
    let old_ip = old.cluster_ip();
    if needs_cluster_ip(new) && needs_cluster_ip(old) && !old_ip.is_empty() && new_ip != old_ip {
        return vec![FieldError::invalid(
            "spec.clusterIPs[0]",
            &json!([new_ip]),
            "may not change once set",
        )];
    }

    if new
        .cluster_ips()
        .iter()
        .zip(old.cluster_ips())
        .skip(1)
        .any(|(new, old)| new != old)
    {
        return vec![FieldError::invalid(
            "spec.clusterIPs[1]",
            new.cluster_ips().json(),
            "may not change once set",
        )];
    }

    let mut errors = Vec::new();
    if is_load_balancer(new)
        && is_load_balancer(old)
        && new.load_balancer_class() != old.load_balancer_class()
    {
        errors.push(FieldError::invalid(
            "spec.loadBalancerClass",
            &json!(new.load_balancer_class()),
            "may not change once set",
        ));
    }
    let ports = [new.health_check_node_port(), old.health_check_node_port()];
    if !ports.contains(&0) && ports[0] != ports[1] {
        let path = "spec.healthCheckNodePort";
        errors.push(FieldError::forbidden(path, "field is immutable"));
    }
    errors
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_status_update, invalid_update};

    #[test]
    fn ports_are_validated() {
        assert_eq!(
            invalid(kind("", "services"), "{spec: {selector: {a: b}}}"),
            "spec.ports: Required value"
        );
        assert_eq!(
            invalid(kind("", "services"), "{spec: {clusterIP: None}}"),
            ""
        );
        expect![[r#"
            spec.ports[0].name: Required value
            spec.ports[1]: Duplicate value: {"port":80,"protocol":"TCP"}
            spec.ports[2].name: Duplicate value: "a"
            spec.ports[2].port: Invalid value: 0: must be between 1 and 65535, inclusive
            spec.ports[2].protocol: Unsupported value: "ICMP": supported values: "SCTP", "TCP", "UDP"
            spec.ports[2].targetPort: Invalid value: 0: must be between 1 and 65535, inclusive
            spec.ports[3].targetPort: Invalid value: "a--b": must not contain consecutive hyphens
            spec.ports[3].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"#]].assert_eq(&invalid(
            kind("", "services"),
            "{spec: {ports: [{port: 80}, {name: a, port: 80}, {name: a, port: 0, protocol: ICMP}, {name: b, port: 9, nodePort: 30000, targetPort: a--b}]}}",
        ));
    }

    #[test]
    fn types_and_addresses_are_validated() {
        expect![[r#"spec.type: Unsupported value: "Magic": supported values: "ClusterIP", "ExternalName", "LoadBalancer", "NodePort""#]].assert_eq(&invalid(kind("", "services"), "{spec: {type: Magic, clusterIP: here, ports: [{port: 1}]}}"));
        expect![[r#"
            spec.clusterIPs: Forbidden: may not be set for ExternalName services
            spec.externalName: Required value"#]]
        .assert_eq(&invalid(
            kind("", "services"),
            "{spec: {type: ExternalName, clusterIP: 10.96.0.9}}",
        ));
        expect![[r#"spec.clusterIPs[0]: Invalid value: "None": may not be set to 'None' for NodePort services"#]]
            .assert_eq(&invalid(kind("", "services"), "{spec: {type: NodePort, clusterIP: None, ports: [{port: 1}]}}"));
    }

    #[test]
    fn the_cluster_ip_is_immutable() {
        let old = "{spec: {clusterIP: 10.96.0.9, ports: [{port: 1}]}}";
        expect![[r#"spec.clusterIPs[0]: Invalid value: ["10.96.0.8"]: may not change once set"#]]
            .assert_eq(&invalid_update(
                kind("", "services"),
                "{spec: {clusterIP: 10.96.0.8, ports: [{port: 1}]}}",
                old,
            ));
        assert_eq!(
            invalid_update(
                kind("", "services"),
                "{spec: {type: ExternalName, externalName: a}}",
                old
            ),
            ""
        );
    }

    #[test]
    fn families_and_load_balancers_are_validated() {
        expect![[r#"
            spec.ports[0].appProtocol: Invalid value: "-a": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
            spec.ipFamilies[1]: Duplicate value: "IPv4"
            spec.ipFamilies[3]: Unsupported value: "IPX": supported values: "IPv4", "IPv6"
            spec.LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'
            spec.loadBalancerClass: Forbidden: may only be used when `type` is 'LoadBalancer'
            spec.allocateLoadBalancerNodePorts: Forbidden: may only be used when `type` is 'LoadBalancer'
            spec.healthCheckNodePort: Invalid value: 30000: may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'
            spec.sessionAffinityConfig.clientIP.timeoutSeconds: Invalid value: 86401: must be greater than 0 and less than 86400
            spec.trafficDistribution: Unsupported value: "Anywhere": supported values: "PreferClose", "PreferSameZone", "PreferSameNode""#]].assert_eq(&invalid(
            kind("", "services"),
            "{spec: {ports: [{port: 1, appProtocol: -a}], ipFamilies: [IPv4, IPv4, IPv6, IPX], ipFamilyPolicy: RequireDualStack,
              loadBalancerSourceRanges: [10.0.0.0/8], loadBalancerClass: c, allocateLoadBalancerNodePorts: true, healthCheckNodePort: 30000,
              trafficDistribution: Anywhere, sessionAffinity: ClientIP, sessionAffinityConfig: {clientIP: {timeoutSeconds: 86401}}}}",
        ));
        expect![[r#"spec.LoadBalancerSourceRanges[2]: Invalid value: "10.0.0.0": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"#]].assert_eq(&invalid(
            kind("", "services"),
            "{spec: {type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 30000, loadBalancerClass: c,
              ports: [{port: 1}], loadBalancerSourceRanges: [10.0.0.0/8, 10.0.0.1/8, 10.0.0.0]}}",
        ));
    }

    #[test]
    fn only_load_balancers_have_addresses_in_their_status() {
        let errors = |kind_of: &str| {
            let service = format!(
                "{{spec: {{type: {kind_of}}}, status: {{loadBalancer: {{ingress: [{{ip: here}}]}}}}}}"
            );
            invalid_status_update(kind("", "services"), &service, "{}")
        };
        expect![[r#"
            status.loadBalancer.ingress[0].ip: Invalid value: "here": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
            status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'"#]].assert_eq(&[errors("LoadBalancer"), errors("ClusterIP")].join("\n"));
    }

    #[test]
    fn a_service_cannot_gain_products_of_its_lists_or_special_addresses() {
        let list =
            |count: u32, item: fn(u32) -> String| Vec::from_iter((1..=count).map(item)).join(",");
        let ports = list(200, |n| format!("{{name: p{n}, port: {n}}}"));
        for (field, expected) in [
            (
                format!("externalIPs: [{}]", list(50, |n| format!("192.0.2.{n}"))),
                "10200: must have at most 10000",
            ),
            (
                format!(
                    "loadBalancerSourceRanges: [{}]",
                    list(251, |n| format!("10.{n}.0.0/16"))
                ),
                "at most 50000",
            ),
            (
                "externalIPs: [0.0.0.0]".to_owned(),
                "may not be unspecified",
            ),
            (
                "externalIPs: [127.0.0.1]".to_owned(),
                "may not be in the loopback range",
            ),
        ] {
            let service = format!("{{spec: {{type: LoadBalancer, ports: [{ports}], {field}}}}}");
            let services = kind("", "services");
            assert!(
                invalid(services, &service).contains(expected),
                "{}",
                invalid(services, &service)
            );
            assert!(invalid_update(services, &service, "{spec: {}}").contains(expected));
            assert_eq!(invalid_update(services, &service, &service), "");
        }
    }

    #[test]
    fn a_load_balancer_keeps_its_class_and_health_port() {
        let old = "spec: {type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerClass: c1, healthCheckNodePort: 30001}";
        let errors = invalid_update(kind("", "services"), &old.replace('1', "2"), old);
        expect![[r#"
            spec.loadBalancerClass: Invalid value: "c2": may not change once set
            spec.healthCheckNodePort: Forbidden: field is immutable"#]]
        .assert_eq(&errors);
    }
}
