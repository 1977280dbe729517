//! `Accept` holds for every answer: objects, errors, discovery, subresources and watches.

use http::Request;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::{Value, json};

use crate::support::world::{World, create, exchange};
use crate::versions::{define, sail, sails, versions_of_sails};

const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_come_in_the_accepted_form() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    define(admin, versions_of_sails()).await;
    create(admin, &sails("v1"), sail("v1", json!({"size": 7}))).await;

    let table = "application/json;as=Table;g=meta.k8s.io;v=v1beta1";
    let partial = format!("{PROTOBUF};as=PartialObjectMetadata;g=meta.k8s.io;v=v1,*/*");
    let jib = "/namespaces/default/sails/jib";
    let scale = format!("{jib}/scale");
    let watch = "/sails?watch=true&timeoutSeconds=1";
    for (path, accept, code, content) in [
        ("", YAML, 200, "kind: APIResourceList"),
        ("/missing", YAML, 404, "reason: NotFound"),
        (watch, YAML, 406, "reason: NotAcceptable"),
        (&scale, YAML, 200, "replicas: 7"),
        (&scale, table, 200, r#"["jib",7,0,"#),
        (
            jib,
            table,
            200,
            r#"Metadata","apiVersion":"meta.k8s.io/v1beta1""#,
        ),
        (watch, PROTOBUF, 406, "NotAcceptable"),
        (watch, &partial, 200, "jib"),
        ("/sails", &partial, 200, "jib"),
    ] {
        let request = Request::get(format!("/apis/test.io/v1{path}")).header(ACCEPT, accept);
        let response = exchange(admin, request, &Value::Null).await;
        let body = String::from_utf8_lossy(response.body());
        let content_type = response.headers()[CONTENT_TYPE].to_str().unwrap();

        assert_eq!(response.status(), code, "{path} as {accept}");
        assert_eq!(content_type.split(';').next(), accept.split(';').next());
        assert!(body.contains(content), "{path} as {accept}: {body}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_form_is_refused_for_answers_and_for_bodies() {
    let world = World::single().await;
    let admin = &world.admin(0).await;

    let unknown = Request::get("/api").header(ACCEPT, "text/html");
    assert_eq!(exchange(admin, unknown, &Value::Null).await.status(), 406);

    // By this code, client-go learns to fall back to JSON.
    let cbor = Request::patch("/api/v1/nodes/a?force=true")
        .header(CONTENT_TYPE, "application/apply-patch+cbor");
    assert_eq!(exchange(admin, cbor, &Value::Null).await.status(), 415);
    world.stop().await;
}
