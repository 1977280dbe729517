//! Verbs on objects through HTTP: their options, their races, and resource versions.

use serde_json::{Value, json};

use crate::support::world::{World, call, create};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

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
