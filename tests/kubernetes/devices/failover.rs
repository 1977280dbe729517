//! The allocation of devices across a change of leader, on three servers and nodes without agents.
//!
//! xtask: guard

use std::collections::BTreeMap;
use std::process::Command;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim};
use serde_json::{Value, json};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, Kubectl, text, wait_for};

const NODES: [&str; 3] = ["a", "b", "c"];
const DEVICES_PER_NODE: usize = 24;
const DEVICES: usize = NODES.len() * DEVICES_PER_NODE;
/// Fewer than the devices, so that both leaders allocate some, however late the kill comes.
const FIRST_PODS: usize = DEVICES - 8;
const PODS: usize = DEVICES + 8;

const WORKLOAD: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec:
  selectors:
  - cel:
      expression: device.driver == 'gpu.example.com'
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: gpu}
spec:
  spec:
    devices:
      requests: [{name: accelerator, exactly: {deviceClassName: gpu}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: trainer}
spec:
  replicas: 0
  selector: {matchLabels: {app: trainer}}
  template:
    metadata: {labels: {app: trainer}}
    spec:
      terminationGracePeriodSeconds: 0
      resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]
      containers: [{name: main, image: busybox, resources: {claims: [{name: gpu}]}}]
";

#[test]
fn each_device_goes_to_one_claim_when_the_leader_is_killed() {
    let mut dev = start();
    let kubectl = dev.kubectl();
    kubectl.file("create", &NODES.map(node).concat());
    kubectl.file("create", WORKLOAD);

    scale(&kubectl, FIRST_PODS);
    wait_for("the first allocation", TIMEOUT, || {
        holders(&kubectl).filter(|holders| !holders.is_empty())
    });
    dev.kill_leader();
    scale(&kubectl, PODS);

    let pods = wait_for("a decision about each pod", 2 * TIMEOUT, || {
        // A device that is given away twice fails here, and not by the timeout.
        holders(&kubectl)?;
        let pods: Vec<Pod> = serde_json::from_value(list(&kubectl, "pods")?).unwrap();
        let bound = pods.iter().filter_map(node_of).count();
        let left_over = pods.iter().filter(|pod| is_unschedulable(pod)).count();
        (bound == DEVICES && left_over == PODS - DEVICES).then_some(pods)
    });

    let held = wait_for("the claims", TIMEOUT, || holders(&kubectl));
    assert_eq!(held.len(), DEVICES);
    for ((pool, device), claim) in &held {
        let user = pods.iter().find(|pod| claim_of(pod) == Some(claim));
        assert_eq!(user.and_then(node_of), Some(pool), "{device} of {claim}");
    }

    let left_over = pods.iter().find(|pod| is_unschedulable(pod)).unwrap();
    let claim = claim_of(left_over).unwrap();
    let explained = why(&dev, left_over);
    for node in NODES {
        let line = format!(
            "  {node}  has too few free devices that match claim default/{claim}, \
             request accelerator (1 of class gpu)\n"
        );
        assert!(explained.contains(&line), "{explained}");
    }
    dev.stop();
}

fn start() -> Dev {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}/data", dir.path().display());
    // The nodes send no heartbeats.
    let flags = [
        "--servers=3",
        "--agents=0",
        "--node-grace=3600",
        data_dir.as_str(),
    ];

    Dev::launch(Command::new(KONTIKI), dir, &flags.map(String::from)).unwrap()
}

/// The manifest of a Node and its ResourceSlice. The pool has the node's name.
fn node(name: &str) -> String {
    let resources = json!({"cpu": "8", "memory": "8Gi", "pods": "110"});
    let ready = json!({"type": "Ready", "status": "True"});
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
        "status": {"capacity": resources, "allocatable": resources, "conditions": [ready]},
    });

    let devices: Vec<Value> = (0..DEVICES_PER_NODE)
        .map(|number| json!({"name": format!("gpu-{number}")}))
        .collect();
    let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
    let slice = json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": {"name": name},
        "spec": {"driver": "gpu.example.com", "nodeName": name, "pool": pool, "devices": devices},
    });
    format!("---\n{node}\n---\n{slice}\n")
}

fn scale(kubectl: &Kubectl, replicas: usize) {
    let replicas = format!("--replicas={replicas}");
    wait_for("the Deployment to be scaled", TIMEOUT, || {
        kubectl
            .succeeds(&["scale", "deployment/trainer", &replicas])
            .then_some(())
    });
}

fn why(dev: &Dev, pod: &Pod) -> String {
    let name = pod.metadata.name.as_deref().unwrap();
    let mut command = Command::new(KONTIKI);
    command
        .args(["why", name, "--kubeconfig"])
        .arg(dev.kubeconfig());

    wait_for("an answer of kontiki why", TIMEOUT, || {
        let output = command.output().unwrap();
        eprint!("{}", text(&output.stderr));
        output.status.success().then(|| text(&output.stdout))
    })
}

/// `None` if the request fails, as it may during an election.
fn list(kubectl: &Kubectl, resource: &str) -> Option<Value> {
    let output = kubectl.output(&["get", resource, "--output=json"]);
    let mut list: Value = serde_json::from_slice(&output.stdout).ok()?;
    output.status.success().then(|| list["items"].take())
}

/// The names of claims, by pool and device. Fails the test if a device has two.
fn holders(kubectl: &Kubectl) -> Option<BTreeMap<(String, String), String>> {
    let claims: Vec<ResourceClaim> =
        serde_json::from_value(list(kubectl, "resourceclaims")?).unwrap();

    let mut holders = BTreeMap::new();
    for claim in claims {
        let name = claim.metadata.name.clone().unwrap();
        for result in allocated(claim).unwrap_or_default() {
            let other = holders.insert((result.pool, result.device), name.clone());
            assert_eq!(other, None, "{name} has the device of another claim");
        }
    }
    Some(holders)
}

fn allocated(claim: ResourceClaim) -> Option<Vec<DeviceRequestAllocationResult>> {
    claim.status?.allocation?.devices?.results
}

fn node_of(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.node_name.as_ref()
}

fn claim_of(pod: &Pod) -> Option<&String> {
    let statuses = pod.status.as_ref()?.resource_claim_statuses.as_ref()?;
    statuses.first()?.resource_claim_name.as_ref()
}

fn is_unschedulable(pod: &Pod) -> bool {
    pod.status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.reason.as_deref() == Some("Unschedulable"))
}
