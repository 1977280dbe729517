//! Kinds with several API versions: their defaults, their managers and their definitions.

use std::sync::OnceLock;

use http::Request;
use http::header::CONTENT_TYPE;
use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{Reply, World, call, create, exchange, warning};
use crate::webhooks::serve;
use crate::writes::apply;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A size that the webhook refuses.
const UNCONVERTIBLE: u32 = 13;

/// Returns the definition of sails. A sail has a `size` in v1, which is stored, and an `area` in the
/// other versions. Each version has another default for its `cloth`.
pub fn versions_of_sails() -> Value {
    let version = |name: &str, size: &str, cloth: Option<&str>| {
        let part = json!({"type": "object", "properties": {
            size: {"type": "integer", "maximum": 99}, "cloth": {"type": "string", "default": cloth},
        }});
        json!({
            "name": name, "served": true, "storage": name == "v1", "deprecated": name == "v2",
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": part, "status": part}}},
            "selectableFields": [{"jsonPath": ".spec.cloth"}],
            "subresources": {"status": {}, "scale": {
                "specReplicasPath": format!(".spec.{size}"), "statusReplicasPath": format!(".status.{size}"),
            }},
        })
    };

    let versions = [
        version("v1", "size", Some("cotton")),
        version("v2", "area", None),
        version("v3", "area", Some("nylon")),
    ];
    json!({"metadata": {"name": "sails.test.io"}, "spec": {
        "group": "test.io", "scope": "Namespaced", "names": {"plural": "sails", "kind": "Sail"},
        "versions": versions,
    }})
}

/// Renames the size, and labels what it converts.
fn convert(request: &Value) -> Value {
    let version = &request["desiredAPIVersion"];
    let (from, to) = if version == "test.io/v1" {
        ("area", "size")
    } else {
        ("size", "area")
    };

    let mut objects = request["objects"].clone();
    if objects[0]["spec"][from] == UNCONVERTIBLE {
        return json!({"result": {"status": "Failure"}});
    }
    for object in objects.as_array_mut().unwrap() {
        object["apiVersion"] = version.clone();
        object["metadata"]["labels"]["converted"] = "yes".into();
        if let Some(Value::Object(spec)) = object.get_mut("spec")
            && let Some(size) = spec.shift_remove(from)
        {
            spec.insert(to.to_owned(), size);
        }
    }
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

/// Starts a webhook, and returns the `spec.conversion` that names it.
fn conversion(answer: fn(&Value) -> Value) -> Value {
    let (url, authority) = serve(answer);

    json!({"strategy": "Webhook", "webhook": {
        "clientConfig": {"url": url, "caBundle": authority}, "conversionReviewVersions": ["v1"],
    }})
}

pub async fn define(admin: &Client, definition: Value) {
    create(admin, DEFINITIONS, definition).await;
    wait_for_reason(admin, "InitialNamesAccepted").await;
}

async fn define_with_webhook(admin: &Client) {
    let mut definition = versions_of_sails();
    definition["spec"]["conversion"] = conversion(convert);
    define(admin, definition).await;
}

/// Waits for a condition of the only definition.
async fn wait_for_reason(admin: &Client, reason: &str) {
    eventually(reason, async || {
        let (_, list) = call(admin, "GET", DEFINITIONS, Value::Null).await;
        let conditions = list["items"][0]["status"]["conditions"].as_array();
        conditions.is_some_and(|all| all.iter().any(|found| found["reason"] == reason))
    })
    .await;
}

pub fn sails(version: &str) -> String {
    format!("/apis/test.io/{version}/namespaces/default/sails")
}

fn jib(version: &str, rest: &str) -> String {
    format!("{}/jib{rest}", sails(version))
}

pub fn sail(version: &str, spec: Value) -> Value {
    let api_version = format!("test.io/{version}");
    json!({"apiVersion": api_version, "kind": "Sail", "metadata": {"name": "jib"}, "spec": spec})
}

async fn apply_sail(admin: &Client, manager: &str, version: &str, spec: Value) -> Reply {
    let path = jib(version, &format!("?fieldManager={manager}"));
    apply(admin, &path, &sail(version, spec)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_versions_show_the_fields_and_defaults_of_the_stored_one() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define(admin, versions_of_sails()).await;

    let created = create(admin, &sails("v2"), sail("v2", json!({"area": 1}))).await;
    assert_eq!(created["spec"], json!({"cloth": "cotton"}));
    for version in ["v1", "v2", "v3"] {
        let (_, read) = call(admin, "GET", &jib(version, ""), Value::Null).await;
        assert_eq!(read["spec"], created["spec"], "{version}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_to_a_write_has_been_converted_there_and_back() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define_with_webhook(admin).await;

    for query in ["?dryRun=All", ""] {
        let path = sails("v2") + query;
        let created = create(admin, &path, sail("v2", json!({"area": 1}))).await;
        assert_eq!(created["spec"], json!({"area": 1, "cloth": "cotton"}));
        assert_eq!(created["metadata"]["labels"]["converted"], "yes");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_field_stays_until_its_last_manager_drops_it() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define_with_webhook(admin).await;
    apply_sail(admin, "git", "v1", json!({"size": 1})).await;

    let (code, _) = apply_sail(admin, "other", "v2", json!({"area": 2})).await;
    assert_eq!(code, 409);
    let (code, _) = apply_sail(admin, "other", "v2", json!({"area": 1})).await;
    assert_eq!(code, 200);

    let (_, shared) = apply_sail(admin, "git", "v1", json!({"cloth": "silk"})).await;
    assert_eq!(shared["spec"], json!({"size": 1, "cloth": "silk"}));
    let (_, dropped) = apply_sail(admin, "other", "v1", json!({"cloth": "silk"})).await;
    assert_eq!(dropped["spec"], json!({"cloth": "silk"}));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_takes_a_renamed_field_from_its_manager() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define_with_webhook(admin).await;
    apply_sail(admin, "git", "v1", json!({"size": 1})).await;

    let path = jib("v2", "?fieldManager=editor");
    let (_, patched) = call(admin, "PATCH", &path, json!({"spec": {"area": 2}})).await;
    let managers = patched["metadata"]["managedFields"].as_array().unwrap();
    let names: Vec<_> = managers.iter().map(|entry| &entry["manager"]).collect();
    assert_eq!(names, ["editor"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_versions_of_an_autoscaler_conflict_over_its_target() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let target = json!({"type": "Utilization", "averageUtilization": 70});
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});

    for (version, field, value, expected) in [
        ("v1", "targetCPUUtilizationPercentage", json!(50), 201),
        ("v2", "metrics", json!([metric]), 409),
    ] {
        let autoscaler = json!({
            "apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"},
            "spec": {
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
                "maxReplicas": 3, field: value,
            },
        });
        let all =
            format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
        let (code, answer) = apply(
            admin,
            &format!("{all}/a?fieldManager={version}"),
            &autoscaler,
        )
        .await;
        assert_eq!(code, expected, "{answer}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_definition_is_established_only_with_a_readable_bundle_and_then_keeps_one() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let good = conversion(convert);
    let mut placeholder = good.clone();
    placeholder["webhook"]["clientConfig"]["caBundle"] = "Cg==".into();
    let set = async |conversion: &Value| {
        let path = format!("{DEFINITIONS}/sails.test.io");
        let patch = json!({"spec": {"conversion": conversion}});
        let (code, _) = call(admin, "PATCH", &path, patch).await;
        code
    };

    let mut definition = versions_of_sails();
    definition["spec"]["conversion"] = placeholder.clone();
    create(admin, DEFINITIONS, definition).await;
    wait_for_reason(admin, "InvalidCABundle").await;

    assert_eq!(set(&good).await, 200);
    wait_for_reason(admin, "InitialNamesAccepted").await;
    assert_eq!(set(&placeholder).await, 422);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_follows_the_approval_of_a_protected_group() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let annotations = |text| json!({"api-approved.kubernetes.io": text});
    let mut definition = versions_of_sails();
    definition["spec"]["group"] = "test.k8s.io".into();
    definition["metadata"] =
        json!({"name": "sails.test.k8s.io", "annotations": annotations("unapproved")});
    define(admin, definition).await;
    wait_for_reason(admin, "UnapprovedAnnotation").await;

    let patch = json!({"metadata": {"annotations": annotations("https://example.com/1")}});
    let path = format!("{DEFINITIONS}/sails.test.k8s.io");
    call(admin, "PATCH", &path, patch).await;

    wait_for_reason(admin, "ApprovedAnnotation").await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_definition_that_a_finalizer_holds_takes_no_objects() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let mut definition = versions_of_sails();
    definition["metadata"]["finalizers"] = json!(["test.io/hold"]);
    define(admin, definition).await;

    let path = format!("{DEFINITIONS}/sails.test.io?propagationPolicy=Foreground");
    let (_, marked) = call(admin, "DELETE", &path, Value::Null).await;
    assert!(!marked.to_string().contains("foregroundDeletion"));
    wait_for_reason(admin, "InstanceDeletionCompleted").await;

    assert_eq!(apply_sail(admin, "git", "v1", json!({})).await.0, 403);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_learn_of_successors_bad_finalizers_and_selectable_fields() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define(admin, versions_of_sails()).await;

    let listed = exchange(admin, Request::get(sails("v2")), &Value::Null).await;
    assert!(warning(&listed).contains("is deprecated; use test.io/v3 Sail"));

    let mut held = sail("v1", json!({}));
    held["metadata"]["finalizers"] = json!(["hold"]);
    let created = exchange(admin, Request::post(sails("v1")), &held).await;
    assert!(warning(&created).contains("prefer a domain-qualified finalizer name"));

    let (_, document) = call(admin, "GET", "/openapi/v3/apis/test.io/v1", Value::Null).await;
    let schema = &document["components"]["schemas"]["io.test.v1.Sail"];
    assert_eq!(
        schema["x-kubernetes-selectable-fields"],
        json!([{"fieldPath": "spec.cloth"}])
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_writes_of_custom_resources_are_refused_as_upstream() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define(admin, versions_of_sails()).await;
    create(admin, &sails("v1"), sail("v1", json!({"size": 1}))).await;

    let status = json!({"status": {"size": 100}});
    let (_, refusal) = call(admin, "PATCH", &jib("v1", "/status"), status).await;
    let message = refusal["message"].as_str().unwrap();
    assert!(
        message.contains("status.size: Invalid value: 100: size in body"),
        "{message}"
    );

    let strategic = Request::patch(jib("v1", "/scale"))
        .header(CONTENT_TYPE, "application/strategic-merge-patch+json");
    assert_eq!(exchange(admin, strategic, &json!({})).await.status(), 415);

    let (code, _) = call(admin, "DELETE", "/apis/test.io/v1/sails", Value::Null).await;
    assert_eq!(code, 404);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_cannot_be_converted_fails_no_list_of_another_namespace() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define_with_webhook(admin).await;
    create(
        admin,
        &sails("v1"),
        sail("v1", json!({"size": UNCONVERTIBLE})),
    )
    .await;

    let other = sails("v2").replace("default", "other");
    assert_eq!(call(admin, "GET", &sails("v2"), Value::Null).await.0, 500);
    assert_eq!(call(admin, "GET", &other, Value::Null).await.0, 200);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_definition_never_replaces_a_built_in_schema() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let mut definition = versions_of_sails();
    definition["spec"]["group"] = "core.api.k8s.io".into();
    definition["spec"]["names"]["kind"] = "Secret".into();
    definition["metadata"] = json!({
        "name": "sails.core.api.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"},
    });
    define(admin, definition).await;

    let (_, document) = call(admin, "GET", "/openapi/v2", Value::Null).await;
    let secret = &document["definitions"]["io.k8s.api.core.v1.Secret"];
    assert!(secret["properties"]["data"].is_object(), "{secret}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_lags_behind_the_end_of_its_kind_still_gets_the_last_deletion() {
    static KIND_IS_GONE: OnceLock<()> = OnceLock::new();
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let mut definition = versions_of_sails();
    definition["spec"]["conversion"] = conversion(|request| {
        KIND_IS_GONE.wait();
        convert(request)
    });
    define(admin, definition).await;

    let watch = Request::get(sails("v2") + "?watch=true").body(Vec::new().into());
    let watch = admin.send(watch.unwrap()).await.unwrap();

    create(admin, &sails("v1"), sail("v1", json!({}))).await;
    let path = format!("{DEFINITIONS}/sails.test.io");
    call(admin, "DELETE", &path, Value::Null).await;
    eventually("the kind to be gone", async || {
        call(admin, "GET", "/apis/test.io/v2", Value::Null).await.0 == 404
    })
    .await;
    KIND_IS_GONE.set(()).unwrap();

    let events = watch.into_body().collect_bytes().await.unwrap();
    assert!(String::from_utf8_lossy(&events).contains("DELETED"));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cleanup_of_a_definition_spares_its_successor() {
    /// Longer than the pause between two attempts of a cleanup.
    const OBSERVED_S: u32 = 3;
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let path = &format!("{DEFINITIONS}/sails.test.io");
    define(admin, versions_of_sails()).await;
    let mut held = sail("v1", json!({}));
    held["metadata"]["finalizers"] = json!(["test.io/hold"]);
    create(admin, &sails("v1"), held).await;

    // The cleanup waits for the finalizer, with growing pauses.
    call(admin, "DELETE", path, Value::Null).await;
    let observe = async || {
        let watch = format!("{DEFINITIONS}?watch=true&timeoutSeconds={OBSERVED_S}");
        let events = exchange(admin, Request::get(watch), &Value::Null).await;
        String::from_utf8(events.into_body()).unwrap()
    };
    assert!(observe().await.contains("Terminating"));

    let release = json!({"metadata": {"finalizers": null}});
    call(admin, "PATCH", path, release).await;
    define(admin, versions_of_sails()).await;

    assert!(!observe().await.contains("Terminating"));
    world.stop().await;
}
