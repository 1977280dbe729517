use serde_json::{Value, json};

use super::*;
use crate::simulation::Simulation;

fn service(spec: &Value) -> Value {
    let mut service = json!({
        "kind": "Service",
        "metadata": {"name": "web", "namespace": "a", "labels": {"team": "blue"}},
        "spec": {"clusterIP": "10.96.0.9", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]},
    });
    service["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    service
}

fn pod(number: usize, is_ready: bool) -> Value {
    let ports = json!([{"name": "http", "containerPort": 8080}]);
    let status = if is_ready { "True" } else { "False" };
    json!({
        "kind": "Pod",
        "metadata": {"name": format!("p{number}"), "namespace": "a", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "ports": ports}], "hostname": "h", "subdomain": "web", "nodeName": "n"},
        "status": {
            "phase": "Running",
            "podIP": format!("10.0.{}.{}", number / 200, number % 200 + 1),
            "conditions": [{"type": "Ready", "status": status}],
        },
    })
}

fn node() -> Value {
    json!({"kind": "Node", "metadata": {"name": "n"}})
}

fn settled(objects: impl IntoIterator<Item = Value>) -> Simulation {
    let mut simulation = Simulation::new(objects.into_iter().chain([node()]));
    simulation.settle(&Slices, &Key::new("a", "web"));
    simulation
}

/// Sizes and ports of all slices.
fn slices(simulation: &Simulation) -> Vec<(usize, Vec<i32>)> {
    let slices = simulation.cluster.endpoint_slices.iter();
    let mut sizes: Vec<_> = slices
        .map(|slice| {
            let ports = slice
                .ports
                .iter()
                .flatten()
                .filter_map(|port| port.port)
                .collect();
            (slice.endpoints.iter().flatten().count(), ports)
        })
        .collect();
    sizes.sort();
    sizes
}

fn conditions(simulation: &Simulation) -> Value {
    let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();
    json!(slice.endpoints.as_ref().unwrap()[0].conditions)
}

#[test]
fn a_slice_holds_a_limited_number_of_endpoints() {
    let mut simulation = settled(
        (0..250)
            .map(|number| pod(number, true))
            .chain([service(&json!({}))]),
    );
    assert_eq!(
        slices(&simulation),
        [(50, vec![8080]), (100, vec![8080]), (100, vec![8080])]
    );

    let gone = simulation
        .cluster
        .pods
        .get(&Key::new("a", "p7"))
        .unwrap()
        .clone();
    simulation.apply(&pods::delete_action(&gone, None));
    assert_eq!(simulation.settle(&Slices, &Key::new("a", "web")).len(), 1);
}

#[test]
fn the_pod_of_a_deleted_node_is_no_endpoint_unless_all_are_published() {
    for (all, expected) in [(false, 0), (true, 1)] {
        let service = service(&json!({"publishNotReadyAddresses": all}));
        let mut simulation = Simulation::new([pod(1, true), service]);
        let deletion = Changed::Node(Change {
            old: Some(Arc::new(serde_json::from_value(node()).unwrap())),
            new: None,
        });

        let mut keys = Vec::new();
        Slices.affected(&simulation.cluster, &deletion, &mut keys);
        simulation.settle(&Slices, &keys[0]);
        assert_eq!(slices(&simulation)[0].0, expected);
    }
}

#[test]
fn conditions_show_whether_a_pod_serves() {
    let mut terminating = pod(1, true);
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T12:00:00Z".into();
    for (pod, all, expected) in [
        (pod(1, true), false, [true, true, false]),
        (pod(1, false), false, [false, false, false]),
        (pod(1, false), true, [true, false, false]),
        (terminating, false, [false, true, true]),
    ] {
        let simulation = settled([pod, service(&json!({"publishNotReadyAddresses": all}))]);
        let [ready, serving, is_terminating] = expected;
        let expected = json!({"ready": ready, "serving": serving, "terminating": is_terminating});
        assert_eq!(conditions(&simulation), expected);
    }
}

#[test]
fn a_headless_service_needs_no_ports_and_publishes_host_names() {
    let simulation = settled([
        pod(1, true),
        service(&json!({"clusterIP": "None", "ports": []})),
    ]);
    let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();

    assert_eq!(
        slice.endpoints.as_ref().unwrap()[0].hostname.as_deref(),
        Some("h")
    );
    assert_eq!(
        (slice.label(HEADLESS), slice.label("team")),
        (Some(""), Some("blue"))
    );
    assert_eq!(slice.controller().unwrap().kind, "Service");
}

#[test]
fn the_last_slice_becomes_empty_and_a_service_without_selector_has_none() {
    let mut simulation = settled([pod(1, true), service(&json!({}))]);
    let gone = simulation
        .cluster
        .pods
        .get(&Key::new("a", "p1"))
        .unwrap()
        .clone();
    simulation.apply(&pods::delete_action(&gone, None));
    simulation.settle(&Slices, &Key::new("a", "web"));

    assert_eq!(slices(&simulation), [(0, vec![])]);
    assert!(
        slices(&settled([
            pod(1, true),
            service(&json!({"selector": null}))
        ]))
        .is_empty()
    );
}

#[test]
fn the_empty_slice_gets_the_first_endpoint_in_one_write() {
    let mut simulation = settled([
        pod(1, true),
        service(&json!({"selector": {"app": "other"}})),
    ]);
    let key = Key::new("a", "web");
    simulation.edit(
        &Resource::SERVICE,
        &key,
        &json!({"spec": {"selector": {"app": "web"}}}),
    );
    assert_eq!(simulation.settle(&Slices, &key).len(), 1);
    assert_eq!(slices(&simulation), [(1, vec![8080])]);
}

#[test]
fn endpoints_are_mirrored_while_the_service_has_no_selector() {
    let subsets = json!([{"addresses": [{"ip": "10.9.9.9"}], "ports": [{"port": 5432}]}]);
    let endpoints = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a"}, "subsets": subsets});
    let mut simulation = Simulation::new([service(&json!({})), node(), pod(1, true), endpoints]);
    let key = Key::new("a", "web");
    for (selector, expected) in [
        (json!(null), "10.9.9.9"),
        (json!({"app": "web"}), "10.0.0.2"),
        (json!(null), "10.9.9.9"),
    ] {
        simulation.edit(
            &Resource::SERVICE,
            &key,
            &json!({"spec": {"selector": selector}}),
        );
        simulation.settle(&Slices, &key);
        let listed = simulation
            .cluster
            .endpoint_slices
            .in_namespace("a")
            .flat_map(|slice| slice.endpoints.iter().flatten());
        assert_eq!(
            Vec::from_iter(listed.flat_map(|endpoint| &endpoint.addresses)),
            [expected]
        );
    }
}

#[test]
fn a_limited_number_of_addresses_is_mirrored() {
    let addresses =
        Value::from_iter((0..1001).map(|n| json!({"ip": format!("10.9.{}.{}", n / 256, n % 256)})));
    let subsets = json!([{"addresses": addresses, "ports": [{"port": 5432}]}]);
    let endpoints = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a"}, "subsets": subsets});
    assert_eq!(
        slices(&settled([service(&json!({"selector": null})), endpoints])),
        vec![(100, vec![5432]); 10]
    );
}

#[test]
fn slices_follow_their_pods_while_a_finalizer_holds_the_service() {
    let mut held = service(&json!({}));
    held["metadata"]["deletionTimestamp"] = crate::cluster::fixture::NOW.into();
    assert_eq!(slices(&settled([held.clone(), pod(0, true)])), []);

    let before = settled([service(&json!({})), pod(0, true)]);
    let slice = json!(
        before
            .cluster
            .endpoint_slices
            .iter()
            .next()
            .unwrap()
            .as_ref()
    );
    assert_eq!(
        slices(&settled([held, slice, pod(0, true), pod(1, true)])),
        [(2, vec![8080])]
    );
}

#[test]
fn a_slice_follows_the_app_protocol_of_its_service() {
    let key = Key::new("a", "web");
    let mut simulation = settled([service(&json!({})), pod(0, true)]);

    let ports = json!([{"port": 80, "targetPort": "http", "appProtocol": "https"}]);
    simulation.edit(&Resource::SERVICE, &key, &json!({"spec": {"ports": ports}}));
    simulation.settle(&Slices, &key);

    let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();
    assert_eq!(json!(slice.ports)[0]["appProtocol"], "https");
}

#[test]
fn ready_endpoints_have_the_hints_of_the_traffic_distribution() {
    let mut node = node();
    node["metadata"]["labels"] = json!({ZONE: "z"});
    let zone = json!({"forZones": [{"name": "z"}]});
    let both = json!({"forNodes": [{"name": "n"}], "forZones": [{"name": "z"}]});

    for (distribution, is_ready, expected) in [
        (Some("PreferSameZone"), true, zone),
        (Some("PreferSameNode"), true, both),
        (Some("PreferSameNode"), false, Value::Null),
        (None, true, Value::Null),
    ] {
        let service = service(&json!({"trafficDistribution": distribution}));
        let mut simulation = Simulation::new([service, node.clone(), pod(0, is_ready)]);
        simulation.settle(&Slices, &Key::new("a", "web"));

        let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();
        assert_eq!(json!(slice.endpoints)[0]["hints"], expected);
    }
}

#[test]
fn a_service_adopts_the_slices_that_its_predecessor_has_orphaned() {
    let mut simulation = settled([service(&json!({})), pod(0, true)]);
    let key = simulation
        .cluster
        .endpoint_slices
        .iter()
        .next()
        .unwrap()
        .key();

    let orphan = json!({"metadata": {"ownerReferences": null}});
    simulation.edit(&Resource::ENDPOINT_SLICE, &key, &orphan);
    simulation.settle(&Slices, &Key::new("a", "web"));

    let slice = simulation.cluster.endpoint_slices.get(&key).unwrap();
    assert_eq!(slice.controller().unwrap().uid, "uid-web");
}

#[test]
fn a_mirror_has_the_labels_of_its_endpoints() {
    let endpoints = json!({
        "kind": "Endpoints",
        "metadata": {"name": "web", "namespace": "a", "labels": {"scrape": "yes"}},
        "subsets": [{"addresses": [{"ip": "10.9.9.9"}]}],
    });
    let simulation = settled([service(&json!({"selector": null})), endpoints]);

    let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();
    assert_eq!(slice.label("scrape"), Some("yes"));
}

#[test]
fn a_mirror_follows_the_annotations_of_its_endpoints() {
    let annotations = json!({"old": "1", "kubectl.kubernetes.io/last-applied-configuration": "{}"});
    let endpoints = json!({
        "kind": "Endpoints",
        "metadata": {"name": "web", "namespace": "a", "annotations": annotations},
        "subsets": [{"addresses": [{"ip": "10.9.9.9"}]}],
    });
    let mut simulation = settled([service(&json!({"selector": null})), endpoints]);

    let key = Key::new("a", "web");
    let change = json!({"metadata": {"annotations": {"old": null, "new": "2"}}});
    simulation.edit(&Resource::ENDPOINTS, &key, &change);
    simulation.settle(&Slices, &key);

    let slice = simulation.cluster.endpoint_slices.iter().next().unwrap();
    assert_eq!(json!(slice.metadata.annotations), json!({"new": "2"}));
}

#[test]
fn subsets_with_the_same_addresses_share_a_mirror_unless_port_names_collide() {
    for (second_name, expected) in [
        ("b", vec![(1, vec![80, 90])]),
        ("a", vec![(1, vec![80]), (1, vec![90])]),
    ] {
        let subset = |name: &str, port: u16| json!({"addresses": [{"ip": "10.9.9.9"}], "ports": [{"name": name, "port": port}]});
        let subsets = [subset("a", 80), subset(second_name, 90)];
        let endpoints = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a"}, "subsets": subsets});

        let mut found = slices(&settled([service(&json!({"selector": null})), endpoints]));
        found.sort();
        assert_eq!(found, expected);
    }
}
