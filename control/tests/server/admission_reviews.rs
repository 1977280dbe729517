//! What webhooks and policies are told about a request, and how far their answers reach.

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::client::Client;
use crate::support::https::Server;

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
const DEFAULT: &str = "/api/v1/namespaces/default";

/// A cluster with a mutating webhook for pods and bindings.
struct Hooked {
    client: Client,
    exchange: Arc<Mutex<Exchange>>,
    _cluster: Cluster,
}

#[derive(Default)]
struct Exchange {
    /// The request of the last call.
    request: Value,
    query: String,
    /// The patch for the next call.
    patch: Value,
}

impl Hooked {
    fn start() -> Self {
        let cluster = Cluster::start(false);
        let client = Client::of(&cluster);
        let server = Server::start();
        let webhook = json!({
            "name": "test.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1beta1"],
            "clientConfig": {"url": server.url, "caBundle": STANDARD.encode(&server.certificate)},
            "rules": rules(&["pods/*", "bindings"]), "timeoutSeconds": 30,
        });

        let exchange = Arc::<Mutex<Exchange>>::default();
        let shared = exchange.clone();
        server.answer_by_head(move |head, body| {
            let mut exchange = shared.lock().unwrap();
            exchange.request = serde_json::from_slice::<Value>(body).unwrap()["request"].take();
            exchange.query = head.uri.query().unwrap().to_owned();
            json!({"response": {"allowed": true, "patch": STANDARD.encode(exchange.patch.to_string())}})
        });

        let configuration = json!({"metadata": {"name": "test"}, "webhooks": [webhook]});
        register(&client, "mutatingwebhookconfigurations", &configuration);
        client.create(&format!("{DEFAULT}/pods"), &pod("name"));
        Self {
            client,
            exchange,
            _cluster: cluster,
        }
    }

    /// Sends a request in the default namespace, and returns the answer.
    fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let (_, answer) = self
            .client
            .send(method, &format!("{DEFAULT}/{path}"), &body.to_string());
        serde_json::from_str(&answer).unwrap_or_default()
    }

    /// Sends a request, and returns what the webhook has seen of it.
    fn review(&self, method: &str, path: &str, body: &Value) -> Value {
        self.send(method, path, body);
        self.exchange.lock().unwrap().request.take()
    }

    fn will_add(&self, path: &str, value: &Value) {
        self.exchange.lock().unwrap().patch = json!([{"op": "add", "path": path, "value": value}]);
    }
}

fn rules(resources: &[&str]) -> Value {
    json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}])
}

/// Creates an object of admission, and waits until it applies: a list waits for the cache from which
/// admission reads.
fn register(client: &Client, resource: &str, object: &Value) {
    let path = format!("{REGISTRATION}/{resource}");
    client.create(&path, object);
    client.json(&path);
}

fn enforce(client: &Client, resource: &str, expression: &str) {
    let named = |spec| json!({"metadata": {"name": "test"}, "spec": spec});
    let constraints = json!({"resourceRules": rules(&[resource])});
    let policy =
        json!({"matchConstraints": constraints, "validations": [{"expression": expression}]});
    let binding = json!({"policyName": "test", "validationActions": ["Deny"]});

    register(client, "validatingadmissionpolicies", &named(policy));
    register(client, "validatingadmissionpolicybindings", &named(binding));
}

fn pod(name_field: &str) -> Value {
    json!({"metadata": {name_field: "web"}, "spec": {"containers": [{"name": "a", "image": "a"}]}})
}

#[test]
fn a_new_object_gets_its_identity_after_the_mutating_webhooks() {
    let hooked = Hooked::start();

    let request = hooked.review("POST", "pods", &pod("generateName"));

    assert_eq!(request.get("name"), None);
    for field in ["name", "uid", "creationTimestamp", "generation"] {
        assert_eq!(request["object"]["metadata"].get(field), None, "{field}");
    }

    hooked.will_add(
        "/metadata",
        &json!({"generateName": "other-", "uid": "chosen"}),
    );
    let metadata = &hooked.send("POST", "pods", &pod("generateName"))["metadata"];
    assert!(metadata["name"].as_str().unwrap().starts_with("other-"));
    assert_eq!(metadata["namespace"], "default");
    assert_ne!(metadata["uid"], "chosen");
}

#[test]
fn a_webhook_changes_only_what_the_request_could() {
    let hooked = Hooked::start();
    let stored = hooked.client.json(&format!("{DEFAULT}/pods/web"));

    hooked.will_add("/spec/containers/0/image", &json!("other"));
    assert_eq!(
        hooked.send("PUT", "pods/web/status", &stored)["spec"],
        stored["spec"]
    );

    let refusal = hooked.send("DELETE", "pods/web", &json!({})).to_string();
    assert!(
        refusal.contains("attempted to modify the object"),
        "{refusal}"
    );
}

#[test]
fn a_review_describes_the_request_as_it_was_sent() {
    let hooked = Hooked::start();
    let binding = json!({"metadata": {"name": "web"}, "target": {"name": "a"}});
    assert_eq!(
        hooked.review("POST", "bindings", &binding)["resource"]["resource"],
        "bindings"
    );
    assert_eq!(
        hooked.review("GET", "pods/web/proxy", &json!({}))["operation"],
        "CONNECT"
    );

    let deletion = hooked.review("DELETE", "pods", &json!({}));
    assert_eq!(deletion["oldObject"]["metadata"]["name"], "web");
    assert_eq!(deletion.get("name"), None);
    assert_eq!(deletion["options"]["gracePeriodSeconds"], 30);
}

#[test]
fn a_webhook_is_told_the_time_that_the_request_has_left() {
    let hooked = Hooked::start();

    hooked.send("POST", "pods?timeout=20s", &pod("generateName"));

    let query = hooked.exchange.lock().unwrap().query.clone();
    let told_s: u64 = query
        .trim_matches(|c: char| !c.is_ascii_digit())
        .parse()
        .unwrap();
    assert!(told_s <= 20, "{query}");
}

#[test]
fn a_policy_protects_webhook_configurations_but_not_itself() {
    let hooked = Hooked::start();
    let client = &hooked.client;
    enforce(client, "*", "false");

    let delete = |resource| client.send("DELETE", &format!("{REGISTRATION}/{resource}/test"), "");
    let (_, refusal) = delete("mutatingwebhookconfigurations");
    let (code, _) = delete("validatingadmissionpolicies");

    assert!(refusal.contains("denied request"), "{refusal}");
    assert_eq!(code, 200);
}

#[test]
fn a_pod_that_pod_security_refuses_is_counted_once() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    // Tests share the counters, but not this version.
    let labels = json!({
        "pod-security.kubernetes.io/enforce": "restricted", "pod-security.kubernetes.io/enforce-version": "v1.13",
    });
    client.create(
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "a", "labels": labels}}),
    );

    client.send(
        "POST",
        "/api/v1/namespaces/a/pods",
        &pod("name").to_string(),
    );

    let (_, page) = client.get("/metrics");
    let series = page.lines().find(|line| line.contains("v1.13")).unwrap();
    assert!(
        series.contains("decision=\"deny\"") && series.ends_with(" 1"),
        "{series}"
    );
}

#[test]
fn a_policy_sees_the_defaults_of_a_token_request() {
    let hooked = Hooked::start();
    let client = &hooked.client;
    client.create(
        &format!("{DEFAULT}/serviceaccounts"),
        &json!({"metadata": {"name": "a"}}),
    );
    let limit = "object.spec.expirationSeconds <= 3600 && size(object.spec.audiences) == 1";
    enforce(client, "serviceaccounts/token", limit);

    let ask = |spec| hooked.send("POST", "serviceaccounts/a/token", &json!({"spec": spec}));
    let granted = ask(json!({}));
    let refusal = ask(json!({"expirationSeconds": 3601})).to_string();

    assert!(granted["status"]["token"].is_string(), "{granted}");
    assert!(refusal.contains("failed expression"), "{refusal}");
}
