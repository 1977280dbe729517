//! The type check of ValidatingAdmissionPolicies, against the schemas that the server publishes.

use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use super::test_cluster::TestCluster;
use crate::support::world::{call, create};

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";

/// Waits until the current generation of the policy is checked.
async fn type_checking(client: &Client) -> Value {
    let get = async || {
        call(client, "GET", &format!("{POLICIES}/p"), Value::Null)
            .await
            .1
    };
    eventually("the policy is checked", async || {
        let policy = get().await;
        policy["status"]["observedGeneration"].as_i64() >= policy["metadata"]["generation"].as_i64()
    })
    .await;
    get().await["status"]["typeChecking"].take()
}

#[tokio::test]
async fn a_policy_is_checked_against_built_in_and_custom_kinds() {
    let cluster = TestCluster::start(|_| {}).await;
    let client = cluster.client();
    let spec = json!({"type": "object", "properties": {"replicas": {"type": "string"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let definition = json!({"metadata": {"name": "widgets.test.io"}, "spec": {
        "group": "test.io", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    create(
        &client,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        definition,
    )
    .await;
    eventually("widgets are served", async || {
        call(&client, "GET", "/apis/test.io/v1", Value::Null)
            .await
            .0
            == 200
    })
    .await;

    let rule = json!({
        "operations": ["CREATE"], "apiGroups": ["test.io", "apps"], "apiVersions": ["v1"],
        "resources": ["deployments", "widgets"],
    });
    let correct = json!({"expression": "object.metadata.labels['a'] == params.data['a']"});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]}, "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [correct],
    });
    create(
        &client,
        POLICIES,
        json!({"metadata": {"name": "p"}, "spec": spec}),
    )
    .await;
    assert_eq!(type_checking(&client).await, json!({}));

    let change = async |validations: Value| {
        let patch = json!({"spec": {"validations": validations}});
        assert_eq!(
            call(&client, "PATCH", &format!("{POLICIES}/p"), patch)
                .await
                .0,
            200
        );
        type_checking(&client).await["expressionWarnings"].take()
    };
    let wrong =
        json!({"expression": "object.spec.replicas > 1", "messageExpression": "params.date.a"});
    let number = "ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(string, int)'\n \
                  | object.spec.replicas > 1\n | .....................^\n";
    let date = "ERROR: <input>:1:7: undefined field 'date'\n | params.date.a\n | ......^\n";
    let both = format!("apps/v1, Kind=Deployment: {date}\ntest.io/v1, Kind=Widget: {date}");
    let warnings = json!([
        {"fieldRef": "spec.validations[1].expression", "warning": format!("test.io/v1, Kind=Widget: {number}")},
        {"fieldRef": "spec.validations[1].messageExpression", "warning": both},
    ]);
    assert_eq!(change(json!([correct, wrong])).await, warnings);
    assert_eq!(change(json!([correct])).await, Value::Null);
}
