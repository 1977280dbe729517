//! FlowSchemas and PriorityLevelConfigurations, from the stored object to the response.

use kontiki_eventually::eventually;
use serde_json::{Value, json};

use crate::support::world::{World, call, create};

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";

#[tokio::test]
async fn a_schema_classifies_requests_once_its_level_exists() {
    let world = World::configured(1, |_| {}).await;
    let admin = world.admin(0).await;
    let stranger = world.anonymous(0).await;
    let dangling = async || {
        let (_, schema) = call(&admin, "GET", &format!("{SCHEMAS}/guests"), Value::Null).await;
        schema["status"]["conditions"][0]["status"].clone()
    };

    let schema = json!({"metadata": {"name": "guests"}, "spec": {
        "priorityLevelConfiguration": {"name": "guests"},
        "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "system:anonymous"}}],
            "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version"]}],
        }],
    }});
    let schema = create(&admin, SCHEMAS, schema).await;
    eventually("the schema dangles", async || dangling().await == "True").await;

    let level = json!({"metadata": {"name": "guests"}, "spec": {
        "type": "Limited", "limited": {"limitResponse": {"type": "Reject"}},
    }});
    let level = create(&admin, LEVELS, level).await;
    eventually("it has its level", async || dangling().await == "False").await;
    eventually("the headers name both", async || {
        let request = http::Request::get("/version").body(kube::client::Body::empty());
        let response = stranger.send(request.unwrap()).await.unwrap();
        [("flowschema", &schema), ("prioritylevel", &level)]
            .iter()
            .all(|(name, object)| {
                let uid = response
                    .headers()
                    .get(format!("x-kubernetes-pf-{name}-uid"));
                uid.is_some_and(|uid| object["metadata"]["uid"] == uid.to_str().unwrap())
            })
    })
    .await;

    let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
    let metrics = admin.request_text(request).await.unwrap();
    for sample in [
        r#"nominal_limit_seats{priority_level="guests"} 30"#,
        r#"dispatched_requests_total{flow_schema="guests",priority_level="guests"} 1"#,
        r#"current_executing_requests{flow_schema="guests",priority_level="guests"} 0"#,
    ] {
        assert!(metrics.contains(sample), "{sample} is not in {metrics}");
    }
    world.stop().await;
}

#[tokio::test]
async fn defaults_are_restored() {
    let world = World::configured(1, |_| {}).await;
    let admin = world.admin(0).await;
    let path = format!("{SCHEMAS}/probes");
    let is_default = async || {
        let (_, schema) = call(&admin, "GET", &path, Value::Null).await;
        schema["spec"]["matchingPrecedence"] == 2
    };
    eventually("it is stored", is_default).await;

    let patch = json!({"spec": {"matchingPrecedence": 7}});
    for (method, body) in [("PATCH", patch), ("DELETE", Value::Null)] {
        assert_eq!(call(&admin, method, &path, body).await.0, 200);
        eventually("it is restored", is_default).await;
    }
    world.stop().await;
}
