use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::*;

const NAME: (&str, &str) = ("shop", "web");

/// The routes of a Service on node `a`, as text.
fn shown((namespace, name): (&str, &str), service: Value, slices: &[Value]) -> String {
    let name = ServiceName {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    };
    let slices: Vec<EndpointSlice> = slices
        .iter()
        .map(|slice| serde_json::from_value(slice.clone()).unwrap())
        .collect();
    let dns = |port| Backend {
        address: IpAddr::from([10, 1, 0, 1]),
        port,
    };
    let node = NodeView {
        name: "a".to_owned(),
        zone: Some("east".to_owned()),
        dns: Some((dns(53), dns(5353))),
        address: Some(IpAddr::from([192, 0, 2, 1])),
        machines: [[192, 0, 2, 1], [192, 0, 2, 3]].map(IpAddr::from).into(),
        ..NodeView::default()
    };
    let routes = routes(
        &name,
        &serde_json::from_value(service).unwrap(),
        slices.iter(),
        &node,
    );
    let line = |(frontend, route): (&Frontend, &Route)| {
        let Frontend {
            origin,
            address,
            protocol,
            port,
        } = frontend;
        let backends: Vec<String> = route
            .backends
            .iter()
            .map(|to| format!("{}:{}", to.address, to.port))
            .collect();
        let mut line = format!(
            "{origin:?} {address}:{port} {protocol:?} -> [{}]",
            backends.join(" ")
        );
        let notes = [
            (route.is_excluded, "excluded".to_owned()),
            (route.hides_client, "hidden".to_owned()),
            (
                route.affinity_s.is_some(),
                format!("sticky {}", route.affinity_s.unwrap_or(0)),
            ),
        ];
        notes
            .into_iter()
            .filter(|(applies, _)| *applies)
            .for_each(|(_, note)| line.push_str(&format!(" {note}")));
        line
    };
    routes.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn check(spec: Value, slices: &[Value], expected: &Expect) {
    expected.assert_eq(&shown(NAME, json!({"spec": spec}), slices));
}

/// Endpoints by address, node, and conditions.
fn slice(endpoints: &[(&str, &str, Value)]) -> Value {
    let endpoint = |(address, node, conditions): &(&str, &str, Value)| json!({"addresses": [address], "nodeName": node, "conditions": conditions});
    json!({
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
    })
}

fn two_nodes() -> [Value; 1] {
    [slice(&[
        ("10.1.0.2", "a", json!({})),
        ("10.2.0.2", "b", json!({"ready": true})),
    ])]
}

fn spec(more: Value) -> Value {
    let mut spec = json!({"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]});
    more.as_object()
        .unwrap()
        .iter()
        .for_each(|(name, value)| spec[name] = value.clone());
    spec
}

#[test]
fn connections_go_to_ready_endpoints() {
    check(
        spec(json!({})),
        &two_nodes(),
        &expect!["Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080]"],
    );
    check(
        spec(json!({})),
        &[],
        &expect!["Inside 10.96.0.7:80 Tcp -> []"],
    );
    let ending = (
        "10.1.0.3",
        "a",
        json!({"ready": false, "serving": true, "terminating": true}),
    );
    let starting = ("10.1.0.4", "a", json!({"ready": false}));
    let ready = ("10.1.0.2", "a", json!({"ready": true}));
    check(
        spec(json!({})),
        &[slice(&[ending.clone(), starting.clone(), ready])],
        &expect!["Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080]"],
    );
    check(
        spec(json!({})),
        &[slice(&[ending, starting])],
        &expect!["Inside 10.96.0.7:80 Tcp -> [10.1.0.3:8080]"],
    );
}

#[test]
fn headless_and_external_services_have_no_routes() {
    check(
        spec(json!({"clusterIP": "None"})),
        &two_nodes(),
        &expect![""],
    );
    check(
        json!({"type": "ExternalName", "externalName": "example.org"}),
        &[],
        &expect![""],
    );
}

#[test]
fn traffic_policies_choose_endpoints_by_node() {
    let local = spec(json!({"internalTrafficPolicy": "Local"}));
    check(
        local.clone(),
        &two_nodes(),
        &expect!["Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080]"],
    );
    let elsewhere = [slice(&[("10.2.0.2", "b", json!({}))])];
    check(
        local,
        &elsewhere,
        &expect!["Inside 10.96.0.7:80 Tcp -> [] excluded"],
    );
    let port = json!([{"name": "http", "port": 80, "nodePort": 30080}]);
    check(
        spec(
            json!({"ports": port, "externalTrafficPolicy": "Local", "externalIPs": ["192.0.2.9"]}),
        ),
        &two_nodes(),
        &expect![[r#"
            Inside 0.0.0.0:30080 Tcp -> [10.1.0.2:8080 10.2.0.2:8080]
            Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080]
            Inside 192.0.2.9:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080]
            Outside 0.0.0.0:30080 Tcp -> [10.1.0.2:8080]
            Outside 192.0.2.9:80 Tcp -> [10.1.0.2:8080]"#]],
    );
}

#[test]
fn a_load_balancer_is_reached_at_its_address() {
    let service = json!({
        "spec": spec(json!({"type": "LoadBalancer", "sessionAffinity": "ClientIP"})),
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "Proxy"}]}},
    });
    expect![[r#"
        Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080] sticky 10800
        Inside 192.0.2.1:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080] sticky 10800
        Outside 192.0.2.1:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080] hidden sticky 10800"#]]
    .assert_eq(&shown(NAME, service, &two_nodes()));
}

#[test]
fn only_the_api_server_may_be_at_a_loopback_address() {
    let service = json!({"spec": spec(json!({}))});
    let slices = [slice(&[("127.0.0.1", "a", json!({}))])];
    expect!["Inside 10.96.0.7:80 Tcp -> []"].assert_eq(&shown(NAME, service.clone(), &slices));
    expect!["Inside 10.96.0.7:80 Tcp -> [127.0.0.1:8080]"].assert_eq(&shown(
        ("default", "kubernetes"),
        service,
        &slices,
    ));
}

#[test]
fn the_node_answers_for_cluster_dns_unless_pods_do() {
    let ports =
        json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]);
    let own = json!({"spec": {"clusterIP": "10.96.0.10", "ports": ports}});
    let name = super::super::objects::CLUSTER_DNS;
    expect![[r#"
        Inside 10.96.0.10:53 Tcp -> [10.1.0.1:5353]
        Inside 10.96.0.10:53 Udp -> [10.1.0.1:53]"#]]
    .assert_eq(&shown(name, own, &[]));

    let other = json!({"spec": {"clusterIP": "10.96.0.10", "selector": {"k8s-app": "kube-dns"}, "ports": ports}});
    expect![[r#"
        Inside 10.96.0.10:53 Tcp -> []
        Inside 10.96.0.10:53 Udp -> []"#]]
    .assert_eq(&shown(name, other, &[]));
}

#[test]
fn traffic_distribution_prefers_the_nearest_ready_endpoints() {
    for (preference, ready, expected) in [
        ("PreferSameNode", "abc", "10.1.0.2:8080"),
        ("PreferSameNode", "bc", "10.2.0.2:8080"),
        ("PreferSameZone", "abc", "10.1.0.2:8080 10.2.0.2:8080"),
        ("PreferClose", "c", "10.3.0.2:8080"),
    ] {
        let endpoints = [("10.1.0.2", "a"), ("10.2.0.2", "b"), ("10.3.0.2", "c")];
        let mut slice = slice(
            &endpoints
                .map(|(address, node)| (address, node, json!({"ready": ready.contains(node)}))),
        );
        for (index, zone) in ["east", "east", "west"].into_iter().enumerate() {
            slice["endpoints"][index]["zone"] = zone.into();
        }
        let service = json!({"spec": spec(json!({"trafficDistribution": preference}))});
        assert_eq!(
            shown(NAME, service, &[slice]),
            format!("Inside 10.96.0.7:80 Tcp -> [{expected}]")
        );
    }
}

#[test]
fn external_ips_take_nothing_from_other_machines_or_private_addresses() {
    let addresses = [
        "192.0.2.1",
        "192.0.2.3",
        "0.0.0.0",
        "127.0.0.1",
        "169.254.0.9",
        "10.96.0.7",
    ];
    check(
        spec(json!({"externalIPs": addresses, "internalTrafficPolicy": "Local"})),
        &two_nodes(),
        &expect![[r#"
            Inside 10.96.0.7:80 Tcp -> [10.1.0.2:8080]
            Inside 192.0.2.1:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080]
            Outside 10.96.0.7:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080] hidden
            Outside 192.0.2.1:80 Tcp -> [10.1.0.2:8080 10.2.0.2:8080] hidden"#]],
    );
}

/// The plan of a load balancer on a node, with so many ports, `externalIPs`, source ranges and
/// endpoints.
fn large(
    node: &str,
    [ports, addresses, ranges, endpoints]: [u32; 4],
) -> (BTreeMap<Frontend, Route>, String) {
    let ip = |n: u32| std::net::Ipv4Addr::from_bits(0xc612_0000 + n).to_string();
    let ports =
        Value::from_iter((1..=ports).map(|port| json!({"name": format!("p{port}"), "port": port})));
    let service = json!({
        "spec": {
            "clusterIP": "10.96.0.7", "ports": ports, "externalIPs": Value::from_iter((0..addresses).map(ip)),
            "loadBalancerSourceRanges": Value::from_iter((0..ranges).map(|n| ip(n) + "/32")),
        },
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
    });
    let endpoints = Value::from_iter((0..endpoints).map(|n| json!({"addresses": [ip(n)]})));
    let slice = serde_json::from_value(
        json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints}),
    )
    .unwrap();
    let name = ServiceName {
        namespace: NAME.0.to_owned(),
        name: NAME.1.to_owned(),
    };
    let node = NodeView {
        name: node.to_owned(),
        ..NodeView::default()
    };
    let (routes, problems) = plan(
        &name,
        &serde_json::from_value(service).unwrap(),
        [&slice].into_iter(),
        &node,
    );
    (
        routes,
        problems
            .into_iter()
            .map(|problem| problem.message)
            .collect(),
    )
}

#[test]
fn nodes_use_different_subsets_of_too_many_endpoints() {
    let [(here, problem), (there, _)] = ["a", "b"].map(|node| large(node, [1000, 0, 0, 1000]));
    assert_eq!(
        problem,
        "each node uses only 33 endpoints for a port: ports times addresses times endpoints exceed 100000"
    );
    assert!(here.len() == 3000 && here.values().all(|route| route.backends.len() == 33));
    assert_ne!(here.values().next(), there.values().next());
}

#[test]
fn a_service_past_a_limit_admits_nobody_where_it_exceeds_it() {
    let (routes, problem) = large("a", [10_001, 0, 0, 1]);
    assert_eq!(
        (routes.len(), &*problem),
        (0, "not routed: it has 10001 ports, and the limit is 10000")
    );

    let (routes, problem) = large("a", [100, 100, 0, 1]);
    assert_eq!(
        problem,
        "its external addresses are not routed: ports times addresses exceed 10000"
    );
    assert!(routes.len() == 100 && routes.values().all(|route| route.owner == Owner::Service));

    let (routes, problem) = large("a", [100, 0, 501, 1]);
    assert_eq!(
        problem,
        "its load balancer admits no client: ports times source ranges exceed 50000"
    );
    assert_eq!(
        routes
            .values()
            .filter(|route| route.sources == Some(BTreeSet::new()))
            .count(),
        200
    );
}

#[test]
fn a_service_that_names_another_proxy_is_left_to_it() {
    let with_proxy = |name: &str| {
        let service = json!({
            "metadata": {"labels": {"service.kubernetes.io/service-proxy-name": name}},
            "spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]},
        });
        shown(NAME, service, &[])
    };

    assert!(!with_proxy("other").contains("10.96.0.5:80"));
    assert!(with_proxy("kontiki").contains("10.96.0.5:80"));
}
