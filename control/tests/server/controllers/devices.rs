//! Dynamic resource allocation, from a pod's template to its binding.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kontiki_eventually::eventually;
use kontiki_scheduler::epoch;
use kontiki_scheduler::explain::explain;
use kontiki_scheduler::io::read_cluster;
use serde_json::{Value, json};

use super::fake_node::FakeNode;
use super::test_cluster::TestCluster;
use super::{node_of, pods};
use crate::support::world::{call, create};

const GROUP: &str = "/apis/resource.k8s.io/v1";
const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";
const LEASE: &str =
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kontiki-device-allocator";

/// One node with devices of the class `gpu`, and the template `one`.
struct Rig {
    cluster: TestCluster,
    _node: FakeNode,
}

impl Rig {
    async fn start(count: usize, mut device: Value) -> Self {
        let cluster = TestCluster::start(|_| {}).await;
        let rig = Self {
            _node: FakeNode::start(&cluster, "n").await,
            cluster,
        };

        let named = |index| {
            device["name"] = format!("d{index}").into();
            device.clone()
        };
        let devices: Vec<Value> = (0..count).map(named).collect();
        let pool = json!({"name": "n", "resourceSliceCount": 1});
        let slice =
            json!({"driver": "gpu.example", "nodeName": "n", "pool": pool, "devices": devices});
        let class = json!({"extendedResourceName": "example.com/gpu"});

        rig.create(&format!("{GROUP}/resourceslices"), "n", slice)
            .await;
        rig.create(&format!("{GROUP}/deviceclasses"), "gpu", class)
            .await;
        rig.template("one", 1).await;
        rig
    }

    async fn create(&self, path: &str, name: &str, spec: Value) {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        create(&self.cluster.client(), path, object).await;
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Value {
        let (code, answer) = call(&self.cluster.client(), method, path, body).await;
        assert_eq!(code, 200, "{answer}");
        answer
    }

    async fn get(&self, path: &str) -> Value {
        self.send("GET", path, Value::Null).await
    }

    async fn template(&self, name: &str, requests: usize) {
        let path = format!("{GROUP}/namespaces/default/resourceclaimtemplates");
        self.create(&path, name, json!({"spec": claim(requests)}))
            .await;
    }

    async fn pod(&self, name: &str, source: &str, value: &str) {
        let spec = json!({
            "containers": [{"name": "c", "image": "busybox"}],
            "resourceClaims": [{"name": "gpu", source: value}],
        });
        self.create(PODS, name, spec).await;
    }

    async fn pod_from(&self, name: &str, template: &str) {
        self.pod(name, "resourceClaimTemplateName", template).await;
    }

    async fn await_bound(&self, count: usize) {
        eventually(&format!("{count} pods are bound"), async || {
            self.bound().await == count
        })
        .await;
    }

    async fn bound(&self) -> usize {
        let pods = pods(&self.cluster, "").await;
        pods.iter().filter(|pod| node_of(pod) == "n").count()
    }

    async fn await_text(&self, path: &str, text: &str) {
        eventually(text, async || {
            self.get(path).await.to_string().contains(text)
        })
        .await;
    }
}

fn claim(requests: usize) -> Value {
    let request =
        |index| json!({"name": format!("r{index}"), "exactly": {"deviceClassName": "gpu"}});
    json!({"devices": {"requests": (0..requests).map(request).collect::<Vec<_>>()}})
}

#[tokio::test]
async fn a_device_goes_to_the_next_claim_once_all_its_pods_are_gone() {
    let rig = Rig::start(1, json!({})).await;
    for name in ["a", "b"] {
        rig.pod(name, "resourceClaimName", "shared").await;
    }
    rig.create(CLAIMS, "shared", claim(1)).await;
    rig.await_bound(2).await;

    let container =
        json!({"name": "c", "image": "busybox", "resources": {"limits": {"example.com/gpu": "1"}}});
    rig.create(PODS, "next", json!({"containers": [container]}))
        .await;
    rig.await_text(PODS, "1 cannot allocate all claims").await;

    let mut view = read_cluster(&rig.cluster.client()).await.unwrap();
    let why = explain(
        &mut view,
        &rig.cluster.api::<Pod>().get("next").await.unwrap(),
    )
    .to_string();
    assert!(
        why.ends_with("request container-0-request-0 (1 of class gpu)"),
        "{why}"
    );

    for name in ["a", "b"] {
        rig.send("DELETE", &format!("{PODS}/{name}"), Value::Null)
            .await;
    }
    rig.await_text(&format!("{PODS}/next"), "Running").await;
    rig.await_text(PODS, "next-extended-resources-").await;
    assert_eq!(
        rig.get(&format!("{CLAIMS}/shared")).await["status"],
        json!({})
    );
}

#[tokio::test]
async fn a_write_of_an_earlier_epoch_is_refused_and_the_scheduler_begins_a_new_one() {
    let rig = Rig::start(3, json!({})).await;
    rig.create(CLAIMS, "idle", claim(1)).await;
    rig.pod_from("first", "one").await;
    rig.pod_from("waiting", "absent").await;
    rig.await_bound(1).await;

    let lease = rig.get(LEASE).await;
    rig.send(
        "PATCH",
        LEASE,
        json!({"spec": {"holderIdentity": "successor"}}),
    )
    .await;

    let version = lease["metadata"]["resourceVersion"].as_str().unwrap();
    let allocation = json!({"status": {"allocation": {}}});
    let binding = json!({"metadata": {"name": "waiting"}, "target": {"name": "n"}});
    for (method, path, body) in [
        ("PATCH", format!("{CLAIMS}/idle/status"), allocation),
        ("POST", format!("{PODS}/waiting/binding"), binding),
    ] {
        let path = format!("{path}?{}={version}", epoch::PARAMETER);
        let (code, answer) = call(&rig.cluster.client(), method, &path, body).await;
        assert_eq!(
            (code, &answer["details"]["name"]),
            (409, &json!(epoch::LEASE)),
            "{answer}"
        );
    }

    rig.pod_from("second", "one").await;
    rig.await_bound(2).await;
    assert_ne!(rig.get(LEASE).await["spec"]["holderIdentity"], "successor");

    rig.send("DELETE", LEASE, Value::Null).await;
    rig.pod_from("third", "one").await;
    rig.await_bound(3).await;
}

#[tokio::test]
async fn two_leaders_give_no_device_away_twice() {
    let rig = Rig::start(20, json!({})).await;
    let second = rig.cluster.start_more_controllers();
    for index in 0..30 {
        rig.pod_from(&format!("p{index}"), "one").await;
    }
    eventually("pods are bound", async || rig.bound().await > 0).await;
    second.stop().await;
    rig.await_bound(20).await;

    let claims = rig.get(CLAIMS).await;
    let devices: Vec<&str> = claims["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|claim| {
            claim
                .pointer("/status/allocation/devices/results/0/device")?
                .as_str()
        })
        .collect();
    assert_eq!(devices.len(), 20);
    assert_eq!(BTreeSet::from_iter(devices).len(), 20);
}

#[tokio::test]
async fn a_pod_waits_for_binding_conditions_and_starts_over_if_they_fail() {
    let conditions =
        json!({"bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
    let rig = Rig::start(1, conditions).await;
    rig.create(CLAIMS, "c", claim(1)).await;
    rig.pod("p", "resourceClaimName", "c").await;

    let path = format!("{CLAIMS}/c/status");
    for type_ in ["Broken", "Attached"] {
        eventually("the claim has a new allocation", async || {
            let status = &rig.get(&path).await["status"];
            status["allocation"].is_object() && status["devices"].is_null()
        })
        .await;
        assert_eq!(rig.bound().await, 0);

        let condition = json!({"type": type_, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let device = json!({"driver": "gpu.example", "pool": "n", "device": "d0", "conditions": [condition]});
        rig.send("PATCH", &path, json!({"status": {"devices": [device]}}))
            .await;
    }
    rig.await_bound(1).await;
}

#[tokio::test]
async fn a_claim_that_explodes_the_search_is_reported_and_holds_up_no_other() {
    let rig = Rig::start(31, json!({})).await;
    rig.template("pigeons", 32).await;
    rig.pod_from("hopeless", "pigeons").await;
    rig.await_text("/api/v1/events", "too many combinations")
        .await;

    rig.pod_from("modest", "one").await;
    rig.await_bound(1).await;
    rig.await_text(PODS, "too many combinations").await;
}

#[tokio::test]
async fn a_taint_rule_keeps_claims_from_a_device_while_it_exists() {
    let rig = Rig::start(1, json!({})).await;
    rig.pod_from("evicted", "one").await;
    rig.await_bound(1).await;

    let rules = format!("{GROUP}/devicetaintrules");
    let rule =
        json!({"deviceSelector": {"device": "d0"}, "taint": {"key": "hot", "effect": "NoExecute"}});
    rig.create(&rules, "hot", rule).await;
    rig.await_text(CLAIMS, r#""items":[]"#).await;

    rig.pod_from("kept-away", "one").await;
    rig.await_text(PODS, "cannot allocate all claims").await;
    rig.send("DELETE", &format!("{rules}/hot"), Value::Null)
        .await;
    rig.await_text(&format!("{PODS}/kept-away"), "Running")
        .await;
}
