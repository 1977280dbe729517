//! APIServices of a real API server: one whose server answers, and one whose server hangs.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::client::Client;
use crate::support::https::Server;
use crate::support::world::{World, create, send};

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const GROUP: &str = "shop.example.com";

/// Serves Widgets. Returns the port, the certificate, and the number of requests for discovery.
fn extension_server() -> (u16, String, Arc<AtomicUsize>) {
    let server = Server::start_as("extension.default.svc", Ipv4Addr::LOCALHOST.into());
    let found = (
        server.port,
        server.certificate.clone(),
        Arc::<AtomicUsize>::default(),
    );
    let discoveries = found.2.clone();
    server.answer_by_head(move |head, _| match head.uri.path() {
        "/openapi/v3" => {
            let url = format!("https://elsewhere.example.com/openapi/v3/apis/{GROUP}/v1?hash=ABC");
            json!({"paths": {format!("apis/{GROUP}/v1"): {"serverRelativeURL": url}}})
        }
        path if path.starts_with("/openapi/v3/") => openapi(),
        path if path.ends_with("/widgets") => {
            let metadata = json!({"name": format!("of-{}", head.headers["x-remote-user"].to_str().unwrap())});
            let widget = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Widget", "metadata": metadata});
            json!({"apiVersion": format!("{GROUP}/v1"), "kind": "WidgetList", "metadata": {}, "items": [widget]})
        }
        path => {
            discoveries.fetch_add(1, Ordering::Relaxed);
            let widgets = json!({"name": "widgets", "singularName": "widget", "kind": "Widget", "verbs": ["list"]});
            json!({"kind": "APIResourceList", "groupVersion": path.strip_prefix("/apis/"), "resources": [widgets]})
        }
    });
    found
}

fn openapi() -> Value {
    let kind = json!({"group": GROUP, "version": "v1", "kind": "Widget"});
    let widget = json!({
        "type": "object", "x-kubernetes-group-version-kind": [kind],
        "properties": {"size": {"type": "integer", "description": "How large the widget is."}},
    });
    json!({
        "openapi": "3.0.0",
        "paths": {format!("/apis/{GROUP}/v1/widgets"): {"get": {"x-kubernetes-group-version-kind": kind}}},
        "components": {"schemas": {"Widget": widget}},
    })
}

/// `priorities` are those of the group and the version.
fn api_service(name: &str, priorities: (u32, u32), port: u16, certificate: &str) -> Value {
    let (version, group) = name.split_once('.').unwrap();
    let spec = json!({
        "group": group, "version": version, "groupPriorityMinimum": priorities.0, "versionPriority": priorities.1,
        "service": {"namespace": "default", "name": "extension", "port": port}, "caBundle": STANDARD.encode(certificate),
    });
    json!({"metadata": {"name": name}, "spec": spec})
}

fn alias() -> Value {
    json!({"metadata": {"name": "extension"}, "spec": {"type": "ExternalName", "externalName": "localhost"}})
}

fn await_available(cluster: &Cluster, client: &Client, name: &str, status: &str) {
    cluster.wait(&format!("{name} to have Available={status}"), || {
        client.json(&format!("{API_SERVICES}/{name}"))["status"]["conditions"][0]["status"]
            == status
    });
}

fn group_names(client: &Client) -> Vec<String> {
    let list = client.json("/apis");
    list["groups"]
        .as_array()
        .unwrap()
        .iter()
        .map(|group| group["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_write_that_the_other_server_has_not_answered_invites_no_retry() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    let server = Server::start_as("extension.default.svc", Ipv4Addr::LOCALHOST.into());
    let service = api_service(
        "v1.shop.example.com",
        (100, 20),
        server.port,
        &server.certificate,
    );
    server.answer_by_head(|head, _| {
        assert!(head.method.is_safe(), "crashing, as the test wants");
        json!({"kind": "APIResourceList", "groupVersion": format!("{GROUP}/v1"), "resources": []})
    });
    client.create("/api/v1/namespaces/default/services", &alias());
    client.create(API_SERVICES, &service);
    await_available(&cluster, &client, "v1.shop.example.com", "True");

    let (code, answer) = client.send("POST", &format!("/apis/{GROUP}/v1/widgets"), "{}");

    assert!(
        code == 503 && answer.contains("peer closed connection"),
        "{code} {answer}"
    );
    assert!(!answer.contains("retryAfterSeconds"), "{answer}");
}

#[test]
fn other_servers_are_discovered_explained_and_asked_unless_they_hang() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let client = Client::of(&cluster);
    for local in ["v1.", "v2.autoscaling"] {
        cluster.wait(local, || {
            client
                .get(&format!("{API_SERVICES}/{local}"))
                .1
                .contains("Local")
        });
    }
    let (port, certificate, discoveries) = extension_server();
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging_port = hanging.local_addr().unwrap().port();
    for (name, priorities, port) in [
        ("v1.hung.example.com", (100, 10), hanging_port),
        ("v1.shop.example.com", (100, 20), port),
        ("v2.shop.example.com", (20_000, 10), port),
    ] {
        let service = api_service(name, priorities, port, &certificate);
        client.create(API_SERVICES, &service);
    }
    await_available(&cluster, &client, "v1.shop.example.com", "False");
    client.create("/api/v1/namespaces/default/services", &alias());
    await_available(&cluster, &client, "v1.shop.example.com", "True");
    await_available(&cluster, &client, "v2.shop.example.com", "True");

    assert_eq!(
        group_names(&client)[..3],
        ["apiregistration.k8s.io", GROUP, "apps"]
    );
    let group = client.json(&format!("/apis/{GROUP}"));
    assert_eq!(
        (
            &group["preferredVersion"]["version"],
            &group["versions"][1]["version"]
        ),
        (&json!("v1"), &json!("v2"))
    );
    let before = discoveries.load(Ordering::Relaxed);
    (0..20).for_each(|_| drop(group_names(&client)));
    assert!(
        discoveries.load(Ordering::Relaxed) - before < 10,
        "discovery asks the other server"
    );

    let path = format!("apis/{GROUP}/v1");
    let index = client.json("/openapi/v3");
    assert_eq!(
        index["paths"][&path]["serverRelativeURL"],
        format!("/openapi/v3/{path}?hash=ABC")
    );
    // kubectl may complain of the group that hangs, and carries on.
    let output = |arguments: &[&str]| {
        let output = kubectl.output(arguments);
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(output(&["explain", "widgets.size"]).contains("How large the widget is."));
    let widgets = output(&[
        "get",
        "widgets",
        "-o",
        "name",
        "--as",
        "ann",
        "--as-group",
        "system:masters",
    ]);
    assert_eq!(widgets, format!("widget.{GROUP}/of-ann\n"));

    cluster.wait("the check of the hanging server to time out", || {
        client
            .get(&format!("{API_SERVICES}/v1.hung.example.com"))
            .1
            .contains("timed out")
    });
    let (code, answer) = client.get("/apis/hung.example.com/v1");
    assert!(
        code == 503 && answer.contains("timed out"),
        "{code} {answer}"
    );
    assert!(group_names(&client).contains(&"hung.example.com".to_owned()));
    assert_eq!(
        client
            .send("DELETE", &format!("{API_SERVICES}/v1.hung.example.com"), "")
            .0,
        200
    );
    cluster.wait("the group to be gone", || {
        client.get("/apis/hung.example.com").0 == 404
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_of_another_server_is_not_converted_to_protobuf() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let (port, certificate, _) = extension_server();
    create(admin, "/api/v1/namespaces/default/services", alias()).await;
    let shop = api_service("v1.shop.example.com", (100, 20), port, &certificate);
    create(admin, API_SERVICES, shop).await;

    kontiki_eventually::eventually("the widgets arrive as they are", async || {
        let request = http::Request::get(format!("/apis/{GROUP}/v1/widgets"))
            .header("Accept", "application/vnd.kubernetes.protobuf");
        send(admin, request.body(Vec::new()).unwrap()).await.1["kind"] == "WidgetList"
    })
    .await;
    world.stop().await;
}
