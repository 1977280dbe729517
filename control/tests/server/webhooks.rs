//! Webhooks and admission policies of a real API server, with a webhook server that speaks TLS.
//!
//! xtask: slow, guard

use std::sync::atomic::Ordering;

use crate::support::Cluster;
use crate::support::client::Client;
use crate::support::https::Server;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Serves `answer` to reviews. Returns the URL and the certificate as base64.
pub fn serve(answer: fn(&Value) -> Value) -> (String, String) {
    let server = Server::start();
    let authority = STANDARD.encode(&server.certificate);
    let url = server.url.clone();
    server.answer(move |_, body| {
        let review: Value = serde_json::from_slice(body).unwrap();
        let mut response = answer(&review["request"]);
        response["uid"] = review["request"]["uid"].clone();
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})
    });
    (url, authority)
}

pub fn configuration(kind: &str, url: &str, authority: &str) -> String {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": format!("{kind}WebhookConfiguration"),
        "metadata": {"name": "test"},
        "webhooks": [{
            "name": "test.example.com",
            "clientConfig": {"url": url, "caBundle": authority},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }],
    })
    .to_string()
}

#[test]
fn webhooks_change_and_deny_objects() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let (url, authority) = serve(|request| {
        assert_eq!(request["operation"], "CREATE");
        let patch = json!([{"op": "add", "path": "/data", "value": {"seen": request["name"]}}]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string()), "warnings": ["changed"]})
    });
    kubectl
        .input(&configuration("Mutating", &url, &authority))
        .run(&["create", "-f", "-"]);
    let created = kubectl.output(&["create", "configmap", "a"]);
    assert_eq!(
        String::from_utf8_lossy(&created.stderr),
        "Warning: changed\n"
    );
    assert_eq!(
        kubectl.run(&["get", "configmap", "a", "-o", "jsonpath={.data.seen}"]),
        "a"
    );

    let (url, authority) = serve(|request| {
        let is_allowed = request["object"]["metadata"]["name"] != "bad";
        json!({"allowed": is_allowed, "status": {"message": "no bad names", "code": 403}})
    });
    kubectl
        .input(&configuration("Validating", &url, &authority))
        .run(&["create", "-f", "-"]);
    let refused = kubectl.refused(&["create", "configmap", "bad"]);
    assert!(
        refused.contains("admission webhook \"test.example.com\" denied the request: no bad names"),
        "{refused}"
    );
}

#[test]
fn a_webhook_that_cannot_be_reached_fails_the_write_unless_it_is_ignored() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let closed = std::net::SocketAddr::from(([127, 0, 0, 1], kontiki_eventually::free_port()));
    let webhook = configuration(
        "Validating",
        &format!("https://localhost:{}", closed.port()),
        "",
    );
    kubectl.input(&webhook).run(&["create", "-f", "-"]);
    let refused = kubectl.refused(&["create", "configmap", "a"]);
    assert!(
        refused.contains("failed calling webhook \"test.example.com\": failed to call webhook"),
        "{refused}"
    );

    let ignored = webhook.replace(
        "\"sideEffects\"",
        "\"failurePolicy\":\"Ignore\",\"sideEffects\"",
    );
    kubectl.input(&ignored).run(&["replace", "-f", "-"]);
    kubectl.run(&["create", "configmap", "a"]);
}

#[test]
fn policies_deny_what_violates_them() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "small"},
        "spec": {
            "matchConstraints": {"resourceRules": [
                {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]},
            ]},
            "validations": [{"expression": "size(object.data) < 2", "message": "too many keys"}],
        },
    });
    let binding = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "all"},
        "spec": {"policyName": "small", "validationActions": ["Deny"]},
    });
    kubectl
        .input(&policy.to_string())
        .run(&["create", "-f", "-"]);
    kubectl
        .input(&binding.to_string())
        .run(&["create", "-f", "-"]);
    kubectl.run(&["create", "configmap", "a", "--from-literal=a=b"]);
    let refused = kubectl.refused(&[
        "create",
        "configmap",
        "b",
        "--from-literal=a=b",
        "--from-literal=c=d",
    ]);

    assert!(
        refused.contains(
            "ValidatingAdmissionPolicy 'small' with binding 'all' denied request: too many keys"
        ),
        "{refused}"
    );
}

#[test]
fn webhooks_see_the_version_that_they_ask_for() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let (url, authority) = serve(|request| {
        assert_eq!(
            (
                &request["kind"]["version"],
                &request["requestKind"]["version"]
            ),
            (&json!("v1"), &json!("v2"))
        );
        let patch =
            json!([{"op": "replace", "path": "/spec/targetCPUUtilizationPercentage", "value": 55}]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
    });
    let rules = json!([{
        "operations": ["CREATE"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"],
        "resources": ["horizontalpodautoscalers"],
    }]);
    let mut webhook: Value =
        serde_json::from_str(&configuration("Mutating", &url, &authority)).unwrap();
    webhook["webhooks"][0]["rules"] = rules;
    kubectl
        .input(&webhook.to_string())
        .run(&["create", "-f", "-"]);
    let target = json!({"type": "Utilization", "averageUtilization": 80});
    let autoscaler = json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
        "spec": {
            "maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
        },
    });
    let created = kubectl
        .input(&autoscaler.to_string())
        .output(&["create", "-f", "-"]);
    assert!(
        created.status.success(),
        "{}",
        String::from_utf8_lossy(&created.stderr)
    );

    let path = "jsonpath={.spec.metrics[0].resource.target.averageUtilization}";
    assert_eq!(
        kubectl.run(&["get", "hpa.v2.autoscaling", "web", "-o", path]),
        "55"
    );
}

/// In v1 a widget has a `size`, in v2 a `width`.
fn widgets(url: &str, authority: &str, stored: &str) -> String {
    let version = |name: &str, field: &str| {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        json!({"name": name, "served": true, "storage": name == stored, "schema": schema})
    };
    let webhook = json!({
        "clientConfig": {"url": url, "caBundle": authority}, "conversionReviewVersions": ["v1", "v1beta1"],
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.test.io"},
        "spec": {
            "group": "test.io", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "conversion": {"strategy": "Webhook", "webhook": webhook},
            "versions": [version("v1", "size"), version("v2", "width")],
        },
    })
    .to_string()
}

fn convert(request: &Value) -> Value {
    let version = &request["desiredAPIVersion"];
    let (from, to) = if version == "test.io/v2" {
        ("size", "width")
    } else {
        ("width", "size")
    };
    let objects = request["objects"].as_array().unwrap();
    if objects.iter().any(|object| object["spec"][from] == 13) {
        return json!({"result": {"status": "Failure", "message": "13 is unlucky"}});
    }
    let converted = objects.iter().map(|object| {
        let mut new = object.clone();
        new["apiVersion"] = version.clone();
        new["spec"] = json!({to: object["spec"][from]});
        new
    });
    json!({"result": {"status": "Success"}, "convertedObjects": converted.collect::<Vec<_>>()})
}

#[test]
fn custom_resources_are_converted_by_their_webhook() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let (url, authority) = serve(convert);
    kubectl
        .input(&widgets(&url, &authority, "v1"))
        .run(&["create", "-f", "-"]);
    kubectl.run(&[
        "wait",
        "--for=condition=Established",
        "crd/widgets.test.io",
        "--timeout=60s",
    ]);
    let widget = |version: &str, name: &str, field: &str, value: u32| {
        let api_version = format!("test.io/{version}");
        json!({"apiVersion": api_version, "kind": "Widget", "metadata": {"name": name}, "spec": {field: value}})
            .to_string()
    };
    kubectl
        .input(&widget("v1", "a", "size", 1))
        .run(&["create", "-f", "-"]);
    kubectl
        .input(&widget("v2", "b", "width", 2))
        .run(&["create", "-f", "-"]);
    kubectl.input(&widget("v2", "a", "width", 3)).run(&[
        "apply",
        "--server-side",
        "--force-conflicts",
        "-f",
        "-",
    ]);
    assert_eq!(
        kubectl.run(&["get", "widgets.v1.test.io", "a", "-o", "jsonpath={.spec}"]),
        "{\"size\":3}"
    );
    assert_eq!(
        kubectl.run(&[
            "get",
            "widgets.v1.test.io",
            "-o",
            "jsonpath={.items[*].spec}"
        ]),
        "{\"size\":3} {\"size\":2}"
    );
    assert_eq!(
        kubectl.run(&[
            "get",
            "widgets.v2.test.io",
            "-o",
            "jsonpath={.items[*].spec}"
        ]),
        "{\"width\":3} {\"width\":2}"
    );
    let mut watching =
        kubectl.background(&["get", "widgets.v2.test.io", "-w", "-o", "jsonpath={.spec}"]);
    kubectl.run(&[
        "patch",
        "widgets.v1.test.io",
        "b",
        "--type=merge",
        "-p",
        "{\"spec\": {\"size\": 4}}",
    ]);
    watching.until("{\"width\":4}");

    let refused = kubectl
        .input(&widget("v2", "c", "width", 13))
        .refused(&["create", "-f", "-"]);
    assert!(
        refused.contains("conversion webhook for test.io/v2, Kind=Widget failed: 13 is unlucky"),
        "{refused}"
    );

    // After a change of the stored version, writing an object as it is migrates it.
    kubectl.input(&widgets(&url, &authority, "v2")).run(&[
        "apply",
        "--server-side",
        "--force-conflicts",
        "-f",
        "-",
    ]);
    assert_eq!(
        kubectl.run(&[
            "get",
            "crd",
            "widgets.test.io",
            "-o",
            "jsonpath={.status.storedVersions}"
        ]),
        "[\"v1\",\"v2\"]"
    );
    let version = || {
        kubectl.run(&[
            "get",
            "widgets.v2.test.io",
            "a",
            "-o",
            "jsonpath={.metadata.resourceVersion}",
        ])
    };
    let replace = || {
        kubectl
            .input(&kubectl.run(&["get", "widgets.v2.test.io", "a", "-o", "json"]))
            .run(&["replace", "-f", "-"])
    };
    let before = version();
    replace();
    let migrated = version();
    assert_ne!(before, migrated);
    replace();
    assert_eq!(version(), migrated);
}

#[test]
fn reads_name_a_conversion_webhook_that_cannot_be_reached() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let closed = std::net::SocketAddr::from(([127, 0, 0, 1], kontiki_eventually::free_port()));
    let definition = widgets(&format!("https://localhost:{}", closed.port()), "", "v1");
    kubectl.input(&definition).run(&["create", "-f", "-"]);
    kubectl.run(&[
        "wait",
        "--for=condition=Established",
        "crd/widgets.test.io",
        "--timeout=60s",
    ]);
    let widget = json!({"apiVersion": "test.io/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 1}});
    kubectl
        .input(&widget.to_string())
        .run(&["create", "-f", "-"]);
    kubectl.run(&["get", "widgets.v1.test.io"]);
    for arguments in [
        &["get", "widgets.v2.test.io"][..],
        &["get", "widgets.v2.test.io", "a"],
    ] {
        let refused = kubectl.refused(arguments);
        assert!(
            refused.contains("conversion webhook for test.io/v1, Kind=Widget failed: Post ")
                && refused.contains(": dial tcp localhost:"),
            "{refused}"
        );
    }

    assert_eq!(kubectl.run(&["get", "--raw", "/readyz"]), "ok");
}

#[test]
fn webhooks_see_requests_to_subresources_as_their_own_kinds() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    kubectl.run(&["create", "serviceaccount", "default"]);
    kubectl.run(&["run", "p", "--image=i"]);
    kubectl.run(&["create", "deployment", "d", "--image=i"]);
    let (url, authority) = serve(|request| {
        let seen = json!([
            request["operation"],
            request["kind"]["kind"],
            request["object"]
        ]);
        json!({"allowed": false, "status": {"message": seen.to_string().replace('"', "")}})
    });
    let mut everything: Value =
        serde_json::from_str(&configuration("Validating", &url, &authority)).unwrap();
    everything["webhooks"][0]["rules"] = json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]);
    kubectl
        .input(&everything.to_string())
        .run(&["create", "-f", "-"]);
    let (eviction, binding) = (
        r#"{"metadata":{"name":"p"}}"#,
        r#"{"metadata":{"name":"p"},"target":{"name":"n"}}"#,
    );
    for (command, body, operation, part) in [
        (
            "exec p -- rm file",
            "",
            "CONNECT,PodExecOptions",
            "command:[rm,file]",
        ),
        (
            "get --raw NS/pods/p/proxy/admin",
            "",
            "CONNECT,PodProxyOptions",
            "path:/admin",
        ),
        (
            "create --raw NS/pods/p/eviction -f -",
            eviction,
            "CREATE,Eviction",
            "apiVersion:policy/v1",
        ),
        (
            "create --raw NS/pods/p/binding -f -",
            binding,
            "CREATE,Binding",
            "target:{name:n}",
        ),
        (
            "create --raw NS/bindings -f -",
            binding,
            "CREATE,Binding",
            "target:{name:n}",
        ),
        (
            "create --raw NS/serviceaccounts/default/token -f -",
            "{}",
            "CREATE,TokenRequest",
            "kind:TokenRequest",
        ),
        (
            "scale deployment d --replicas=7",
            "",
            "UPDATE,Scale",
            "spec:{replicas:7}",
        ),
        ("delete pod p", "", "DELETE,Pod", "null]"),
    ] {
        let command = command.replace("NS", "/api/v1/namespaces/default");
        let refused = kubectl
            .input(body)
            .refused(&Vec::from_iter(command.split(' ')));
        assert!(
            refused.contains(operation) && refused.contains(part),
            "{command}: {refused}"
        );
    }
}

#[test]
fn an_object_that_a_webhook_renames_is_stored_under_its_new_name() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let (url, authority) = serve(|request| {
        let path = format!("/metadata/{}", request["name"].as_str().unwrap());
        let patch = json!([{"op": "add", "path": path, "value": "other"}]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
    });
    kubectl
        .input(&configuration("Mutating", &url, &authority))
        .run(&["create", "-f", "-"]);
    kubectl.run(&["create", "configmap", "name"]);
    kubectl.run(&["get", "configmap", "other"]);
    let refused = kubectl.refused(&["create", "configmap", "namespace"]);

    assert!(
        refused.contains("does not match the namespace sent on the request"),
        "{refused}"
    );
}

#[test]
fn a_policy_also_applies_to_other_versions_of_its_resource() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let policy = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: calm}
spec:
  matchConstraints:
    resourceRules: [{operations: [CREATE], apiGroups: [autoscaling], apiVersions: [v2], resources: ['*']}]
  validations: [{expression: 'object.spec.metrics[0].resource.target.averageUtilization > 20', message: too eager}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: all}
spec: {policyName: calm, validationActions: [Deny]}
";
    kubectl.input(policy).run(&["create", "-f", "-"]);
    let autoscaler = |percent: u32| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        json!({
            "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"generateName": "a-"},
            "spec": {"scaleTargetRef": target, "maxReplicas": 3, "targetCPUUtilizationPercentage": percent},
        })
        .to_string()
    };
    kubectl.input(&autoscaler(50)).run(&["create", "-f", "-"]);
    let refused = kubectl
        .input(&autoscaler(5))
        .refused(&["create", "-f", "-"]);

    assert!(refused.contains("too eager"), "{refused}");
}

#[test]
fn connections_to_a_webhook_are_reused_replaced_when_closed_and_not_kept_for_another_authority() {
    const CONFIGURATIONS: &str =
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let (cluster, server) = (Cluster::start(false), Server::start());
    let (client, connections) = (Client::of(&cluster), server.connections.clone());
    let configure = |authority: &str, url: &str| {
        let (code, body) = client.send(
            "POST",
            CONFIGURATIONS,
            &configuration("Validating", url, &STANDARD.encode(authority)),
        );
        assert!(code < 300, "{body}");
        // A list waits until the cache has the change.
        client.json(CONFIGURATIONS);
    };
    let url = server.url.clone();
    configure(&server.certificate, &url);
    server.answer(|_, body| {
        let review: Value = serde_json::from_slice(body).unwrap();
        let response = json!({"uid": review["request"]["uid"], "allowed": true});
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})
    });
    let object = r#"{"metadata": {"generateName": "a-"}}"#;
    let create = || client.send("POST", "/api/v1/namespaces/default/configmaps", object);
    let accepted = || connections.accepted.load(Ordering::SeqCst);
    (0..20).for_each(|_| assert_eq!(create().0, 201));
    // A call may begin just before the connection of the last one is back in the pool.
    let opened = accepted();
    assert!((1..=3).contains(&opened), "{opened} connections");

    connections.hangs_up.store(true, Ordering::SeqCst);
    assert_eq!((create().0, accepted()), (201, opened + 1));

    assert_eq!(
        client
            .send("DELETE", &format!("{CONFIGURATIONS}/test"), "")
            .0,
        200
    );
    configure(&Server::start().certificate, &url);
    let (code, body) = create();
    assert!(
        code == 500 && body.contains("invalid peer certificate"),
        "{body}"
    );
}

#[test]
fn the_deletion_of_a_collection_invites_a_retry_only_until_it_has_deleted_an_object() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    for name in ["a", "busy"] {
        client.create(MAPS, &json!({"metadata": {"name": name}}));
    }

    let (url, authority) = serve(|request| {
        let is_allowed = request["oldObject"]["metadata"]["name"] != "busy";
        json!({"allowed": is_allowed, "status": {"code": 429, "details": {"retryAfterSeconds": 1}}})
    });
    let webhook = configuration("Validating", &url, &authority).replace("CREATE", "DELETE");
    let kubectl = cluster.kubectl();
    kubectl.input(&webhook).run(&["create", "-f", "-"]);

    let (code, body) = client.send("DELETE", MAPS, "");
    assert_eq!(code, 500, "{body}");
    assert!(body.contains("some objects are deleted already"), "{body}");
    assert!(!body.contains("retryAfterSeconds"), "{body}");

    let (code, body) = client.send("DELETE", MAPS, "");
    assert_eq!(code, 429, "{body}");
}
