use kontiki_informers::action::Action;

use super::*;
use crate::cluster::fixture::now;

fn node(name: &str, ready: &str) -> Value {
    let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{name}")}, {"type": "Hostname", "address": name}]);
    let conditions = json!([{"type": "Ready", "status": ready}]);
    json!({"kind": "Node", "metadata": {"name": name}, "status": {"addresses": addresses, "conditions": conditions}})
}

fn service(name: &str, type_: &str, port: u16, ingress: &Value) -> Value {
    json!({
        "kind": "Service",
        "metadata": {"name": name, "namespace": "a", "uid": name},
        "spec": {"type": type_, "ports": [{"port": port, "protocol": "TCP"}]},
        "status": {"loadBalancer": {"ingress": ingress}},
    })
}

/// The new ingress of Service `web`, if it changes.
fn planned(objects: impl IntoIterator<Item = Value>) -> Option<Value> {
    let cluster = Cluster::default().with(objects);
    let plan = LoadBalancers::default().reconcile(
        &cluster,
        &Key::new("a", "web"),
        &Attempt::default(),
        now(),
    );
    plan.actions().find_map(|action| match action {
        Action::Patch { patch, .. } => Some(patch["status"]["loadBalancer"]["ingress"].clone()),
        _ => None,
    })
}

#[test]
fn a_load_balancer_has_the_addresses_of_ready_nodes() {
    let nodes = || [node("1", "True"), node("2", "False")];
    let ingress = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
    let with = |service| planned(nodes().into_iter().chain([service]));

    assert_eq!(
        with(service("web", "LoadBalancer", 80, &Value::Null)),
        Some(ingress.clone())
    );
    assert_eq!(with(service("web", "LoadBalancer", 80, &ingress)), None);
    assert_eq!(
        with(service("web", "ClusterIP", 80, &ingress)),
        Some(Value::Null)
    );
    assert_eq!(with(service("web", "ClusterIP", 80, &Value::Null)), None);
}

#[test]
fn with_the_local_policy_only_nodes_with_a_pod_are_listed() {
    let with_pods_on = |nodes: &[&str]| {
        let mut web = service("web", "LoadBalancer", 80, &Value::Null);
        web["spec"]["externalTrafficPolicy"] = "Local".into();
        let endpoints = nodes
            .iter()
            .map(|node| json!({"addresses": ["10.0.0.1"], "nodeName": node}));
        let slice = json!({
            "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": Vec::from_iter(endpoints),
            "metadata": {"name": "s", "namespace": "a", "labels": {"kubernetes.io/service-name": "web"}},
        });
        planned([node("1", "True"), node("2", "True"), web, slice]).unwrap()
    };

    assert_eq!(
        with_pods_on(&["2"]),
        json!([{"ip": "192.0.2.2", "ipMode": "VIP"}])
    );
    assert_eq!(with_pods_on(&["1", "2"]).as_array().unwrap().len(), 2);
    assert_eq!(with_pods_on(&[]), with_pods_on(&["1", "2"]));
}

#[test]
fn the_younger_of_two_services_waits_for_the_port() {
    let older = |port| service("older", "LoadBalancer", port, &Value::Null);
    let with = |other| {
        planned([
            node("1", "True"),
            service("web", "LoadBalancer", 80, &Value::Null),
            other,
        ])
    };
    assert_eq!(with(older(80)), None);
    assert!(with(older(81)).is_some());
}

#[test]
fn a_node_cannot_take_the_address_of_another_from_a_service() {
    let has = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
    let web = service("web", "LoadBalancer", 80, &has);
    let mut twin = node("1", "True");
    twin["metadata"]["name"] = "twin".into();
    twin["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 80}});

    assert_eq!(
        planned([node("1", "True"), twin.clone(), web.clone()]),
        None
    );
    assert_eq!(planned([twin, web]), Some(Value::Null));
}

#[test]
fn the_owner_of_a_port_keeps_it() {
    let (none, has) = (Value::Null, json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]));
    let with = |mut object: Value, pointer: &str, field: &str, value: Value| {
        object.pointer_mut(pointer).unwrap()[field] = value;
        object
    };
    let proxy = json!({"kontiki/ingress-sockets": "192.0.2.1:80"});
    let agent = json!({"kubeletEndpoint": {"Port": 80}});
    let servers = json!({"namespace": "default", "name": "kubernetes"});
    let container = json!({"name": "c", "ports": [{"containerPort": 1, "hostPort": 80}]});
    let pod = json!({"nodeName": "1", "containers": [container]});
    for owner in [
        with(node("1", "True"), "/metadata", "annotations", proxy.clone()),
        with(
            with(node("1", "True"), "/metadata", "annotations", proxy),
            "/metadata",
            "name",
            json!("twin"),
        ),
        with(node("1", "True"), "/status", "daemonEndpoints", agent),
        json!({"kind": "Endpoints", "metadata": servers, "subsets": [{"ports": [{"port": 80}]}]}),
        json!({"kind": "Pod", "metadata": {"namespace": "b", "name": "p"}, "spec": pod}),
        service("younger", "LoadBalancer", 80, &has),
        with(
            service("younger", "ClusterIP", 80, &none),
            "/spec",
            "externalIPs",
            json!(["192.0.2.1"]),
        ),
        with(
            service("younger", "NodePort", 1, &none),
            "/spec/ports/0",
            "nodePort",
            json!(80),
        ),
    ] {
        let node = (owner["metadata"]["name"] != "1").then(|| node("1", "True"));
        let objects = |port| {
            node.clone()
                .into_iter()
                .chain([owner.clone(), service("web", "LoadBalancer", port, &none)])
        };
        assert_eq!(
            (planned(objects(80)), planned(objects(81))),
            (None, Some(has.clone())),
            "{owner}"
        );
    }

    assert_eq!(
        planned([node("1", "False"), service("web", "LoadBalancer", 80, &has)]),
        None,
        "without ready nodes"
    );
}

#[test]
fn the_host_port_of_an_ordinary_init_container_keeps_no_service_away() {
    let init = json!({"name": "i", "ports": [{"containerPort": 1, "hostPort": 80}]});
    let spec = json!({"nodeName": "1", "containers": [], "initContainers": [init]});
    let pod = json!({"kind": "Pod", "metadata": {"namespace": "b", "name": "p"}, "spec": spec});
    let web = service("web", "LoadBalancer", 80, &Value::Null);

    let ingress = planned([node("1", "True"), pod, web]);

    assert_eq!(ingress, Some(json!([{"ip": "192.0.2.1", "ipMode": "VIP"}])));
}

#[test]
fn a_service_of_the_same_second_does_not_take_an_address_that_is_being_written() {
    let at = |name, version: &str| {
        let mut service = service(name, "LoadBalancer", 80, &Value::Null);
        service["metadata"]["resourceVersion"] = version.into();
        service
    };
    let address_of_z = |cluster: Cluster| {
        let service = cluster.services.get(&Key::new("a", "z")).unwrap();
        pool::address(&[Network::ipv4([192, 0, 2, 8], 31)], &cluster, service).unwrap()
    };
    let alone = address_of_z(Cluster::default().with([at("z", "9")]));

    assert_eq!(
        address_of_z(Cluster::default().with([at("z", "9"), at("a", "10")])),
        alone
    );
}

#[test]
fn a_pool_gives_each_address_to_one_service() {
    let balanced = |name, has: &str, wants: &str| {
        let mut service = service(name, "LoadBalancer", 80, &json!([{"ip": has}]));
        service["spec"]["loadBalancerIP"] = wants.into();
        service
    };
    let (first, second) = ("192.0.2.8", "192.0.2.9");
    for (services, expected) in [
        ([("", ""), ("", ""), ("", "")], [first, second, ""]),
        (
            [("", ""), ("", first), ("", "192.0.2.7")],
            [second, first, ""],
        ),
        ([("", first), (first, ""), (first, "")], ["", first, second]),
        (
            [(first, second), ("192.0.2.1", ""), ("", second)],
            [second, first, ""],
        ),
    ] {
        let objects = ["a", "b", "c"]
            .into_iter()
            .zip(services)
            .map(|(name, (has, wants))| balanced(name, has, wants));
        let (cluster, pool) = (
            Cluster::default().with(objects),
            [Network::ipv4([192, 0, 2, 8], 31)],
        );
        let addresses = cluster
            .services
            .iter()
            .map(|service| pool::address(&pool, &cluster, service));
        let addresses = Vec::from_iter(
            addresses.map(|address| address.map(|ip| ip.to_string()).unwrap_or_default()),
        );
        assert_eq!(addresses, expected, "{services:?}");
    }
}

fn remembering(table: &Value) -> Value {
    let mut node = node("1", "True");
    node["metadata"]["annotations"] = json!({"kontiki/owners": table.to_string()});
    node
}

#[test]
fn a_load_balancer_has_no_address_whose_port_the_node_keeps_for_another() {
    let has = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
    for (owner, is_kept) in [
        ("machine", true),
        ("ingress", true),
        ("pods/b", true),
        ("namespace/b", true),
        ("namespace/a", false),
    ] {
        let node = remembering(&json!({owner: ["0.0.0.0:80/TCP"]}));
        let with = |ingress| planned([node.clone(), service("web", "LoadBalancer", 80, ingress)]);

        assert_eq!(
            with(&Value::Null),
            (!is_kept).then(|| has.clone()),
            "{owner}"
        );
        assert_eq!(with(&has), is_kept.then_some(Value::Null), "{owner}");
    }
}

#[test]
fn an_address_of_the_pool_waits_for_the_namespace_that_has_had_it() {
    let (first, second) = ("192.0.2.8", "192.0.2.9");
    for (table, wants, expected) in [
        (json!({"namespace/b": [first]}), "", Some(second)),
        (json!({"namespace/b": [first]}), first, None),
        (json!({"namespace/b": [first, second]}), "", None),
        (json!({"namespace/a": [second]}), "", Some(second)),
    ] {
        let mut web = service("web", "LoadBalancer", 80, &Value::Null);
        web["spec"]["loadBalancerIP"] = wants.into();
        let cluster = Cluster::default().with([remembering(&table), web]);
        let web = cluster.services.get(&Key::new("a", "web")).unwrap();

        let address = pool::address(&[Network::ipv4([192, 0, 2, 8], 31)], &cluster, web);

        assert_eq!(
            address.ok(),
            expected.map(|it| it.parse().unwrap()),
            "{table}"
        );
    }
}

#[test]
fn a_service_that_has_waited_does_not_block_the_owner_that_returns() {
    let node = remembering(&json!({"namespace/a": ["192.0.2.1:80/TCP"]}));
    let mut waiting = service("older", "LoadBalancer", 80, &Value::Null);
    waiting["metadata"]["namespace"] = "b".into();

    let ingress = planned([
        node,
        waiting,
        service("web", "LoadBalancer", 80, &Value::Null),
    ]);

    assert_eq!(ingress, Some(json!([{"ip": "192.0.2.1", "ipMode": "VIP"}])));
}
