//! The admission chain as a whole: how plugins, policies and webhooks work together, and what they see.

use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{Reply, World, call, create};
use crate::webhooks::serve;

const NAMESPACES: &str = "/api/v1/namespaces";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Creates an object, and waits until the server's cache has it.
async fn configure(client: &Client, path: &str, object: Value) {
    create(client, path, object).await;
    assert_eq!(call(client, "GET", path, Value::Null).await.0, 200);
}

fn registration(resource: &str) -> String {
    format!("/apis/admissionregistration.k8s.io/v1/{resource}")
}

fn rules(resource: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}])
}

fn merged(mut object: Value, more: &Value) -> Value {
    json_patch::merge(&mut object, more);
    object
}

/// Registers a webhook, by default for ConfigMaps. `phase` is `mutating` or `validating`.
async fn add_webhook(client: &Client, phase: &str, name: &str, answer: fn(&Value) -> Value, settings: Value) {
    let (url, authority) = serve(answer);
    let webhook = json!({
        "name": format!("{name}.example.com"), "clientConfig": {"url": url, "caBundle": authority},
        "rules": rules("configmaps"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let configuration = json!({"metadata": {"name": name}, "webhooks": [merged(webhook, &settings)]});
    configure(client, &registration(&format!("{phase}webhookconfigurations")), configuration).await;
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": merged(json!({"containers": [{"name": "c", "image": "i"}]}), spec)})
}

#[track_caller]
fn assert_refused((code, status): &Reply, expected: u16, part: &str) {
    assert!(*code == expected && status["message"].as_str().unwrap().contains(part), "{code}: {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_server_admits_as_if_it_had_seen_the_latest_objects() {
    let world = World::start().await;
    let (admin, lagging) = (&world.admin(0).await, &world.admin(1).await);
    let guarded = json!({"namespaceSelector": {"matchLabels": {"guarded": "yes"}}});
    add_webhook(lagging, "validating", "deny", |_| json!({"allowed": false}), guarded).await;
    // Starts the caches that admission reads, so that nothing else delays the writes below.
    create(lagging, MAPS, named("a")).await;
    let labels = json!({"guarded": "yes", "pod-security.kubernetes.io/enforce": "baseline"});
    for (name, resource, object, code, why) in [
        ("one", "pods", pod("p", &json!({"hostPID": true})), 403, "violates PodSecurity"),
        ("two", "configmaps", named("a"), 400, "denied the request"),
    ] {
        create(admin, NAMESPACES, json!({"metadata": {"name": name, "labels": labels}})).await;
        assert_refused(&call(lagging, "POST", &format!("{NAMESPACES}/{name}/{resource}"), object).await, code, why);
    }

    create(admin, &format!("{NAMESPACES}/one/serviceaccounts"), named("new")).await;
    create(lagging, &format!("{NAMESPACES}/one/pods"), pod("p", &json!({"serviceAccountName": "new"}))).await;

    // The webhook would deny all of these, if it were asked.
    let everything = json!({"rules": rules("*")});
    assert_eq!(call(admin, "DELETE", &format!("{NAMESPACES}/two"), Value::Null).await.0, 200);
    assert_eq!(call(admin, "GET", NAMESPACES, Value::Null).await.0, 200);
    add_webhook(admin, "mutating", "all", |_| json!({"allowed": false}), everything).await;
    for (method, path, code, why) in [
        ("POST", "two/configmaps", 403, "is being terminated"),
        ("POST", "missing/configmaps", 404, "namespaces \"missing\" not found"),
        ("DELETE", "default", 403, "may not be deleted"),
    ] {
        assert_refused(&call(admin, method, &format!("{NAMESPACES}/{path}"), named("a")).await, code, why);
    }
    world.stop().await;
}
