//! Verbs on objects through HTTP: their options, their races, and resource versions.

use futures::future::join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{Reply, World, call, create, send};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn apply(client: &Client, path: &str, configuration: &Value) -> Reply {
    let request = Request::patch(path).header(CONTENT_TYPE, "application/apply-patch+yaml");
    send(client, request.body(configuration.to_string().into_bytes()).unwrap()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_stay_within_a_namespace_and_read_options_from_the_query() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, MAPS, json!({"metadata": {"name": "a"}})).await;
    let delete = async |path: &str| call(admin, "DELETE", path, Value::Null).await;
    assert_eq!(delete("/api/v1/configmaps").await.0, 405);
    assert_eq!(delete(&format!("{MAPS}/a?orphanDependents=true&propagationPolicy=Background")).await.0, 422);
    let (_, marked) = delete(&format!("{MAPS}/a?orphanDependents=true")).await;
    assert_eq!(marked["metadata"]["finalizers"], json!(["orphan"]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_concurrent_applies_or_puts_one_creates_the_object_and_the_others_update_it() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let applies = ["a", "b", "c", "d"].map(|manager| async move {
        let map =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shared"}, "data": {manager: "x"}});
        apply(admin, &format!("{MAPS}/shared?fieldManager={manager}"), &map).await
    });
    let role = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/shared";
    let puts = (0..4).map(|_| call(admin, "PUT", role, json!({"metadata": {"name": "shared"}})));
    for replies in [join_all(applies).await, join_all(puts).await] {
        let mut codes: Vec<u16> = replies.iter().map(|reply| reply.0).collect();
        codes.sort_unstable();
        assert_eq!(codes, [200, 200, 200, 201], "{replies:?}");
    }
    let (_, map) = call(admin, "GET", &format!("{MAPS}/shared"), Value::Null).await;
    assert_eq!(map["data"], json!({"a": "x", "b": "x", "c": "x", "d": "x"}));
    world.stop().await;
}
