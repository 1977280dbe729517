//! An autoscaler that scales a custom resource by the metrics of an aggregated server.

use std::net::Ipv4Addr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::client::Client;
use crate::support::https::Server;

const AUTOSCALER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";

fn register_adapter(cluster: &Cluster, client: &Client) {
    let server = Server::start_as("adapter.default.svc", Ipv4Addr::LOCALHOST.into());
    let (port, bundle) = (server.port, STANDARD.encode(&server.certificate));
    server.answer_by_head(|head, _| {
        let is_autoscaler = head
            .headers
            .get("x-remote-user")
            .is_some_and(|user| user == AUTOSCALER);
        match head
            .uri
            .to_string()
            .split_once("/namespaces/default/")
            .filter(|_| is_autoscaler)
        {
            Some((_, "queue?labelSelector=topic%3Dorders")) => {
                json!({"items": [{"value": "10"}, {"value": "20"}]})
            }
            Some((_, "shops.example.com/web/visits")) => json!({"items": [{"value": "20"}]}),
            _ => json!({"kind": "APIResourceList", "resources": []}),
        }
    });
    let service = json!({"metadata": {"name": "adapter"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    cluster.wait("the default namespace", || {
        client.get("/api/v1/namespaces/default").0 == 200
    });
    client.create("/api/v1/namespaces/default/services", &service);
    for (version, group) in [
        ("v1beta2", "custom.metrics.k8s.io"),
        ("v1beta1", "external.metrics.k8s.io"),
    ] {
        let spec = json!({
            "group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"namespace": "default", "name": "adapter", "port": port}, "caBundle": bundle,
        });
        let service = json!({"metadata": {"name": format!("{version}.{group}")}, "spec": spec});
        client.create("/apis/apiregistration.k8s.io/v1/apiservices", &service);
        cluster.wait(group, || {
            client.get(&format!("/apis/{group}/{version}")).0 == 200
        });
    }
}

fn shops() -> Value {
    let scale = json!({
        "specReplicasPath": ".spec.tills", "statusReplicasPath": ".status.tills", "labelSelectorPath": ".status.pods",
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"scale": scale}});
    let names = json!({"kind": "Shop", "plural": "shops"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]});
    json!({"metadata": {"name": "shops.example.com"}, "spec": spec})
}

#[test]
fn a_custom_resource_is_scaled_by_custom_and_external_metrics() {
    let cluster = Cluster::start(true);
    let client = Client::of(&cluster);
    client.create(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &shops(),
    );
    register_adapter(&cluster, &client);
    let shops = "/apis/example.com/v1/namespaces/default/shops";
    cluster.wait("shops to be served", || client.get(shops).0 == 200);
    let shop = json!({
        "apiVersion": "example.com/v1", "kind": "Shop", "metadata": {"name": "web"},
        "spec": {"tills": 1}, "status": {"tills": 1, "pods": "shop=web"},
    });
    client.create(shops, &shop);

    let reference = json!({"apiVersion": "example.com/v1", "kind": "Shop", "name": "web"});
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let queue = json!({"name": "queue", "selector": {"matchLabels": {"topic": "orders"}}});
    let metrics = json!([
        {"type": "Object", "object": {"describedObject": reference, "metric": {"name": "visits"}, "target": target}},
        {"type": "External", "external": {"metric": queue, "target": target}},
    ]);
    let autoscalers = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let spec = json!({"scaleTargetRef": reference, "maxReplicas": 9, "metrics": metrics});
    client.create(
        autoscalers,
        &json!({"metadata": {"name": "web"}, "spec": spec}),
    );

    let status = || client.json(&format!("{autoscalers}/web"))["status"].take();
    cluster.wait("the shop to be scaled", || status()["desiredReplicas"] == 3);
    assert_eq!(client.json(&format!("{shops}/web"))["spec"]["tills"], 3);
    let metrics = status()["currentMetrics"].take();
    assert_eq!(
        metrics[0]["object"]["current"]["averageValue"], "20",
        "{metrics}"
    );
    assert_eq!(
        metrics[1]["external"]["current"]["averageValue"], "30",
        "{metrics}"
    );
}
