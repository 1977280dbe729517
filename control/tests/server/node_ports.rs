//! Node ports from a range so small that a blind allocation would soon collide.

use std::collections::BTreeMap;

use futures::future::join_all;
use http::Request;
use kube::Client;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::support::world::{World, call, create, exchange};

const WRITERS: u16 = 6;
const STEPS: usize = 25;

/// Creates, retypes and deletes the Service `web` of a namespace.
async fn churn(client: &Client, seed: u16) {
    let namespace = format!("team-{seed}");
    let metadata = json!({"metadata": {"name": namespace}});
    create(client, "/api/v1/namespaces", metadata).await;
    let path = format!("/api/v1/namespaces/{namespace}/services/web");

    let ports = json!([{"port": 80}]);
    let specs = [
        json!({"type": "ExternalName", "externalName": "example.com"}),
        json!({"type": "ClusterIP", "ports": ports}),
        json!({"type": "NodePort", "ports": ports}),
        json!({"type": "LoadBalancer", "ports": ports}),
    ];
    let mut random = StdRng::seed_from_u64(seed.into());
    for _ in 0..STEPS {
        let service = json!({"metadata": {"name": "web"}, "spec": specs.choose(&mut random)});
        let (code, answer) = call(client, "PUT", &path, service).await;
        assert!(matches!(code, 200 | 201), "{answer}");

        if random.random_ratio(1, 4) {
            assert_eq!(call(client, "DELETE", &path, Value::Null).await.0, 200);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_that_change_their_types_never_share_a_node_port() {
    let world = World::configured(2, |config| {
        config.run_controllers = false;
        config.ranges.node_ports = 30_000..=30_000 + WRITERS;
    })
    .await;
    let admins = [world.admin(0).await, world.admin(1).await];
    let (_, list) = call(&admins[0], "GET", "/api/v1/services", Value::Null).await;

    join_all((0..WRITERS).map(|seed| churn(&admins[usize::from(seed % 2)], seed))).await;

    let start = list["metadata"]["resourceVersion"].as_str().unwrap();
    let watch = format!("/api/v1/services?watch=1&timeoutSeconds=1&resourceVersion={start}");
    let events = exchange(&admins[0], Request::get(watch), &Value::Null).await;
    let checked = assert_one_holder_per_port(events.body());
    assert!(checked > STEPS, "{checked}");
    world.stop().await;
}

/// Replays the events of a watch of Services. Returns how many of the events have a node port.
fn assert_one_holder_per_port(events: &[u8]) -> usize {
    let mut holders: BTreeMap<u64, Value> = BTreeMap::new();
    let mut checked = 0;
    for event in serde_json::Deserializer::from_slice(events).into_iter::<Value>() {
        let event = event.unwrap();
        let namespace = &event["object"]["metadata"]["namespace"];
        holders.retain(|_, holder| holder != namespace);

        if event["type"] != "DELETED"
            && let Some(port) = event["object"]["spec"]["ports"][0]["nodePort"].as_u64()
        {
            assert_eq!(holders.insert(port, namespace.clone()), None, "{event}");
            checked += 1;
        }
    }
    checked
}
