use kontiki_rules::network::Network;

use super::*;
use crate::admission::Plugin;
use crate::admission::test_cluster::{Cluster, admitted, updated};

/// The check as a plugin, with a pool of 192.0.2.224/28.
struct Ownership;

impl Plugin for Ownership {
    fn name(&self) -> &'static str {
        "Ownership"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let ranges = Ranges {
            load_balancers: vec![Network::ipv4([192, 0, 2, 224], 28)],
            ..Ranges::default()
        };
        check(write, object, view, &ranges)
    }
}

/// `expected` is a part of the refusal, or empty if there is none.
#[track_caller]
fn assert_outcome(outcome: &str, expected: &str) {
    assert_eq!(
        outcome.starts_with("403 "),
        !expected.is_empty(),
        "{outcome}\nexpected: {expected}"
    );
    assert!(
        outcome.contains(expected),
        "{outcome}\nexpected: {expected}"
    );
}

fn service(namespace: &str, address: &str, port: u16) -> String {
    let spec = format!(
        "{{externalIPs: ['{address}'], ports: [{{port: {port}, protocol: TCP, nodePort: 30080}}]}}"
    );
    format!("{{metadata: {{name: s, namespace: {namespace}}}, spec: {spec}}}")
}

fn balancer(namespace: &str, port: u16) -> String {
    let status = "{loadBalancer: {ingress: [{ip: 192.0.2.1}]}}";
    let spec = format!("{{ports: [{{port: {port}, protocol: TCP}}]}}");
    format!("{{metadata: {{name: s, namespace: {namespace}}}, spec: {spec}, status: {status}}}")
}

/// A node at 192.0.2.1, a server at 192.0.2.2, and Services of the namespace `shop`.
fn cluster(shared: &str) -> Cluster {
    let node = "{metadata: {name: n, annotations: {kontiki/ingress-sockets: '192.0.2.1:80'}},
        status: {addresses: [{address: 192.0.2.1}], daemonEndpoints: {kubeletEndpoint: {Port: 10250}}}}";
    let servers = "{metadata: {name: kubernetes, namespace: default},
        subsets: [{addresses: [{ip: 192.0.2.2}], ports: [{port: 6443}]}]}";
    Cluster::with("nodes", node)
        .and("endpoints", servers)
        .and(
            "namespaces",
            &format!("{{metadata: {{name: team, annotations: {{kontiki/shared-addresses: '{shared}'}}}}}}"),
        )
        .and("services", &service("shop", "192.0.2.50", 80))
        .and("services", &service("team", "192.0.2.60", 80))
        .and("services", &balancer("shop", 8080))
}

#[test]
fn an_external_ip_takes_nothing_from_its_owner() {
    for (shared, address, port, expected) in [
        ("", "192.0.2.51", 80, ""),
        ("", "192.0.2.60", 80, ""),
        ("", "192.0.2.1", 81, ""),
        (
            "",
            "192.0.2.1",
            80,
            "port 80/TCP of 192.0.2.1 belongs to the Ingress proxy",
        ),
        ("", "192.0.2.1", 10250, "belongs to a server"),
        ("", "192.0.2.1", 6443, "belongs to a server"),
        ("", "192.0.2.2", 6443, "belongs to a server"),
        ("", "192.0.2.2", 2380, "belongs to a server"),
        (
            "",
            "192.0.2.1",
            8080,
            "port 8080/TCP of 192.0.2.1 belongs to a Service of another namespace",
        ),
        (
            "",
            "192.0.2.1",
            30080,
            "belongs to a Service of another namespace",
        ),
        (
            "",
            "192.0.2.50",
            81,
            "192.0.2.50 belongs to another namespace; an administrator can",
        ),
        ("", "192.0.2.225", 81, "is in the pool"),
        ("10.0.0.1, 192.0.2.50", "192.0.2.50", 81, ""),
        ("0.0.0.0/0", "192.0.2.225", 81, ""),
        (
            "0.0.0.0/0",
            "192.0.2.50",
            80,
            "belongs to a Service of another namespace",
        ),
        ("0.0.0.0/0", "10.96.0.1", 443, "range for pods or Services"),
        ("0.0.0.0/0", "10.244.3.4", 443, "range for pods or Services"),
    ] {
        assert_outcome(
            &admitted(
                &Ownership,
                &cluster(shared),
                "services",
                &service("team", address, port),
            ),
            expected,
        );
    }
}

#[test]
fn an_update_of_a_service_is_judged_by_what_it_adds() {
    let update = |old: &str, new: &str| updated(&Ownership, &cluster(""), "services", old, new);
    assert_outcome(&update(&balancer("team", 81), &balancer("team", 82)), "");
    assert_outcome(
        &update(&balancer("team", 81), &balancer("team", 8080)),
        "belongs to a Service",
    );

    let conflicting = service("team", "192.0.2.50", 80);
    assert_outcome(
        &update(
            &conflicting,
            &conflicting.replace("spec: {", "spec: {selector: {a: b}, "),
        ),
        "",
    );
    assert_outcome(
        &update(&service("team", "192.0.2.60", 80), &conflicting),
        "belongs to a Service",
    );
}

#[test]
fn an_ingress_takes_no_host_from_another_namespace() {
    let ingress = |namespace: &str, class: &str, spec: &str| {
        format!(
            "{{metadata: {{name: i, namespace: {namespace}}}, spec: {{ingressClassName: {class}, {spec}}}}}"
        )
    };
    let cluster = |shared: &str| {
        let metadata = format!("{{name: own, annotations: {{kontiki/shared-hosts: '{shared}'}}}}");
        Cluster::with(
            "ingressclasses",
            &format!("{{metadata: {metadata}, spec: {{controller: kontiki/ingress}}}}"),
        )
        .and(
            "ingresses",
            &ingress("shop", "own", "rules: [{host: shop.org}]"),
        )
        .and(
            "ingresses",
            &ingress("shop", "nginx", "rules: [{host: nginx.org}]"),
        )
    };
    let (taken, refusal) = (
        "rules: [{host: shop.org}]",
        "overlaps with one of another namespace",
    );
    for (shared, class, spec, expected) in [
        ("", "own", taken, refusal),
        ("", "own", "tls: [{hosts: [shop.org]}]", refusal),
        ("", "own", "rules: [{host: nginx.org}, {}]", ""),
        ("", "nginx", taken, ""),
        ("shop.org", "own", taken, ""),
    ] {
        assert_outcome(
            &admitted(
                &Ownership,
                &cluster(shared),
                "ingresses",
                &ingress("team", class, spec),
            ),
            expected,
        );
    }
    let new = ingress("team", "own", "rules: [{host: shop.org}, {host: team.org}]");
    for (class, spec, expected) in [
        ("own", taken, ""),
        ("nginx", taken, refusal),
        ("own", "rules: [{}]", refusal),
    ] {
        assert_outcome(
            &updated(
                &Ownership,
                &cluster(""),
                "ingresses",
                &ingress("team", class, spec),
                &new,
            ),
            expected,
        );
    }
}

/// A node at 192.0.2.1 whose table has ports, an address and hosts of the namespace `owner`.
fn remembering(owner: &str, ready: &str) -> Cluster {
    let table = r#"{"namespace/shop": ["192.0.2.1:8080/TCP", "192.0.2.50", "shop.org", "_"], "pods/shop": ["0.0.0.0:30081/TCP"]}"#;
    let table = table.replace("/shop", &format!("/{owner}"));
    let status = format!(
        "{{addresses: [{{address: 192.0.2.1}}], conditions: [{{type: Ready, status: '{ready}'}}]}}"
    );
    let node = format!(
        "{{metadata: {{name: n, annotations: {{kontiki/owners: '{table}'}}}}, status: {status}}}"
    );
    let class = "{metadata: {name: own}, spec: {controller: kontiki/ingress}}";
    Cluster::with("nodes", &node).and("ingressclasses", class)
}

#[test]
fn what_a_node_remembers_goes_only_to_its_owner() {
    let reserved = "stays reserved for 10 minutes";
    for (resource, spec, expected) in [
        (
            "services",
            "externalIPs: [192.0.2.1], ports: [{port: 8080}]",
            reserved,
        ),
        (
            "services",
            "externalIPs: [192.0.2.50], ports: [{port: 1}]",
            reserved,
        ),
        (
            "services",
            "ports: [{port: 1, nodePort: 30081}]",
            "node port 30081/TCP belongs to another",
        ),
        (
            "services",
            "ports: [{port: 1, nodePort: 30081, protocol: UDP}]",
            "",
        ),
        (
            "ingresses",
            "ingressClassName: own, rules: [{host: shop.org}]",
            reserved,
        ),
        (
            "ingresses",
            "ingressClassName: own, rules: [{host: '*.org'}]",
            reserved,
        ),
        (
            "ingresses",
            "ingressClassName: own, rules: [{}]",
            "requests that match no host",
        ),
        (
            "ingresses",
            "ingressClassName: own, defaultBackend: {}",
            "requests that match no host",
        ),
        (
            "ingresses",
            "ingressClassName: own, defaultBackend: {}, rules: [{host: a.org}]",
            "",
        ),
    ] {
        let object = format!("{{metadata: {{name: o, namespace: team}}, spec: {{{spec}}}}}");
        for (owner, expected) in [("shop", expected), ("team", "")] {
            assert_outcome(
                &admitted(&Ownership, &remembering(owner, "True"), resource, &object),
                expected,
            );
        }
    }
}

#[test]
fn a_dead_node_keeps_no_host_from_anybody() {
    let ingress = "{metadata: {name: i, namespace: team}, spec: {ingressClassName: own, rules: [{host: shop.org}]}}";
    assert_outcome(
        &admitted(
            &Ownership,
            &remembering("shop", "Unknown"),
            "ingresses",
            ingress,
        ),
        "",
    );
}

#[test]
fn a_node_port_is_refused_if_another_namespace_has_it_on_a_machine() {
    let wanted =
        "{metadata: {name: s, namespace: team}, spec: {ports: [{port: 1, nodePort: 31000}]}}";
    for (rival, expected) in [
        (balancer("shop", 31_000), "node port 31000/TCP"),
        (service("shop", "192.0.2.1", 31_000), "node port 31000/TCP"),
        (service("shop", "192.0.2.50", 31_000), ""),
        (balancer("team", 31_000), ""),
    ] {
        let rival = rival.replace("spec: {", "spec: {type: LoadBalancer, ");
        let cluster = remembering("shop", "True").and("services", &rival);
        assert_outcome(
            &admitted(&Ownership, &cluster, "services", wanted),
            expected,
        );
    }
}
