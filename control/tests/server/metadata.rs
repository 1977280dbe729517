//! What writes do with `managedFields` and owner references.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use kontiki_eventually::eventually;
use serde_json::{Value, json};

use crate::support::world::{World, call, create, exchange, warning};
use crate::webhooks::{configuration, serve};
use crate::writes::apply;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn owner(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": "1"})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_label_that_is_applied_through_the_status_goes_with_the_next_apply() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await;

    for labels in [json!({"light": "on"}), json!({"bell": "on"})] {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"labels": labels}});
        let (_, node) = apply(admin, "/api/v1/nodes/a/status?fieldManager=m", &node).await;
        assert_eq!(node["metadata"]["labels"], labels);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_list_resets_the_managers() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let map = json!({"metadata": {"name": "a"}, "data": {"k": "v"}});
    let mut map = create(admin, MAPS, map).await;

    map["metadata"]["managedFields"] = json!([]);
    let (code, map) = call(admin, "PUT", &format!("{MAPS}/a"), map).await;
    assert_eq!((code, map["metadata"].get("managedFields")), (200, None));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_apply_is_refused_for_the_size_of_its_managers() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let data: Value = (0..4000).map(|at| (format!("{at:0200}"), "x")).collect();
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});

    let (code, _) = apply(admin, &format!("{MAPS}/a?fieldManager=m"), &map).await;
    assert_eq!(code, 413);

    let created = create(admin, MAPS, map).await;
    assert!(created["metadata"].get("managedFields").is_none());
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_equal_owner_references_are_merged() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let owners = ["a", "b", "a"].map(owner);
    let map = json!({"metadata": {"name": "a", "ownerReferences": owners}});

    let response = exchange(admin, Request::post(MAPS), &map).await;
    let map: Value = serde_json::from_slice(response.body()).unwrap();
    assert_eq!(map["metadata"]["ownerReferences"], json!(owners[..2]));
    assert!(warning(&response).contains("contains duplicate entries;"));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_that_a_webhook_has_garbled_are_repaired() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let (url, authority) = serve(|_| {
        let patch = json!([
            {"op": "remove", "path": "/metadata/managedFields/0/fieldsType"},
            {"op": "add", "path": "/metadata/ownerReferences", "value": [owner("a"), owner("a")]},
        ]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
    });
    let hooks = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
    let hook = configuration("Mutating", &url, &authority);
    create(admin, hooks, serde_json::from_str(&hook).unwrap()).await;

    let mut metadata = Value::Null;
    eventually("the webhook to be called", async || {
        let map = json!({"metadata": {"generateName": "a"}, "data": {"k": "v"}});
        metadata = create(admin, MAPS, map).await["metadata"].take();
        metadata["ownerReferences"].is_array()
    })
    .await;
    assert_eq!(metadata["ownerReferences"], json!([owner("a")]));
    assert_eq!(metadata["managedFields"][0]["fieldsType"], "FieldsV1");
    world.stop().await;
}
