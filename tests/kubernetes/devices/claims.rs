//! ResourceClaims on a node with a driver. The tests allocate them in the scheduler's place.

use std::os::unix::net::UnixListener;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::driver::{DRIVER, Driver};
use crate::kubernetes::like_a_kubelet::{container, start_node};
use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{await_eq, wait_for};

const REGISTRY: &str = "/var/lib/kubelet/plugins_registry";
const SPECIFICATION: &str = "
kind: example.com/gpu
devices:
- {name: a, containerEdits: {env: [A=a]}}
- {name: b, containerEdits: {env: [B=b]}}
";
const SCRIPT: &str = "echo has $A$B; until [ -e /done ]; do sleep 0.1; done; exit";

struct Node {
    machine: Machine,
    _network: Network,
    _dir: TempDir,
}

impl Node {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let machine = start_node(&mut network, dir.path());
        machine.succeed(&format!("mkdir -p /run/cdi {REGISTRY}"));
        std::fs::write(machine.path("/run/cdi/gpu.yaml"), SPECIFICATION).unwrap();

        Self {
            machine,
            _network: network,
            _dir: dir,
        }
    }

    fn start_driver(&self, version: &'static str) -> Driver {
        let driver = Driver::start(&self.machine.path(REGISTRY), version);
        wait_for("the driver to register", TIMEOUT, || {
            driver.calls().contains("registered").then_some(())
        });
        driver
    }

    /// Creates a claim, and pods that each use one of its requests, or all.
    fn create(&self, claim: &str, pods: &[(&str, Option<&str>)]) {
        let requests =
            ["a", "b"].map(|name| json!({"name": name, "exactly": {"deviceClassName": "gpu"}}));
        self.apply(
            "ResourceClaim",
            claim,
            json!({"devices": {"requests": requests}}),
        );

        let mut consumers = Vec::new();
        for (name, request) in pods {
            let fields = json!({"resources": {"claims": [{"name": "gpu", "request": request}]}});
            let spec = json!({
                "nodeName": "node", "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1,
                "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}],
                "containers": [container("c", SCRIPT, fields)],
            });
            self.apply("Pod", name, spec);
            let uid = self.field(name, ".metadata.uid");
            consumers.push(json!({"resource": "pods", "name": name, "uid": uid}));
        }

        let results = ["a", "b"]
            .map(|name| json!({"request": name, "driver": DRIVER, "pool": "pool", "device": name}));
        let status =
            json!({"allocation": {"devices": {"results": results}}, "reservedFor": consumers});
        self.machine.kubectl(&format!(
            "patch resourceclaim {claim} --subresource status --type merge -p '{}'",
            json!({"status": status})
        ));
    }

    fn apply(&self, kind: &str, name: &str, spec: Value) {
        let version = if kind == "Pod" {
            "v1"
        } else {
            "resource.k8s.io/v1"
        };
        let object =
            json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
        self.machine.apply(&object.to_string());
    }

    fn field(&self, pod: &str, path: &str) -> String {
        self.machine
            .kubectl(&format!("get pod {pod} -o 'jsonpath={{{path}}}'"))
    }

    fn await_devices(&self, pod: &str, expected: &str) {
        await_eq(|| self.field(pod, "..containerStatuses[0].ready"), "true");
        await_eq(
            || self.machine.kubectl(&format!("logs {pod}")),
            &format!("has {expected}\n"),
        );
    }

    fn await_log(&self, text: &str) {
        wait_for(text, TIMEOUT, || {
            self.machine.logged("agent").contains(text).then_some(())
        });
    }
}

#[test]
fn a_shared_claim_is_prepared_for_its_first_pod_and_unprepared_before_its_last_one_ends() {
    let node = Node::start();
    let driver = node.start_driver("v1");
    node.create("shared", &[("all", None), ("one", Some("b"))]);
    node.await_devices("all", "ab");
    node.await_devices("one", "b");

    await_eq(|| node.field("all", "..health"), "Healthy Unknown");
    driver.fail_device();
    await_eq(|| node.field("all", "..health"), "Unhealthy Unknown");

    node.machine.kubectl("delete pod all");
    assert_eq!(driver.calls(), "registered, prepare shared");

    drop(driver);
    node.machine.kubectl("delete pod one --wait=false");
    node.await_log("cannot unprepare a ResourceClaim");
    assert_eq!(node.field("one", "..state.terminated.exitCode"), "137");
    assert_eq!(node.field("one", ".status.phase"), "Running");

    let driver = node.start_driver("v1");
    await_eq(|| node.machine.kubectl("get pods -o name"), "");
    assert!(driver.calls().contains("unprepare shared"));
}

// xtask: guard
#[test]
fn claims_outlast_the_agent_and_the_machine() {
    let node = Node::start();
    let driver = node.start_driver("v1");
    let count = |call| driver.calls().split(", ").filter(|it| *it == call).count();
    for name in ["kept", "forced"] {
        node.create(name, &[(name, None)]);
        node.await_devices(name, "ab");
    }

    node.machine.kill("agent");
    node.machine.kubectl("delete pod forced --force");
    let pool = json!({"name": "pool", "generation": 1, "resourceSliceCount": 1});
    let slice = json!({"driver": "gone.example.com", "nodeName": "node", "pool": pool});
    node.apply("ResourceSlice", "stale", slice);
    node.machine.spawn_agent("kontiki node-agent");
    await_eq(|| count("unprepare forced").to_string(), "1");
    await_eq(|| node.machine.kubectl("get resourceslices -o name"), "");
    assert_eq!(count("prepare kept"), 1);

    node.machine.lose_pods();
    node.machine.spawn_agent("kontiki node-agent");
    await_eq(|| node.field("kept", "..restartCount"), "1");
    node.await_devices("kept", "ab");
    assert_eq!(count("prepare kept"), 2);

    node.machine.kubectl("exec kept -- touch /done || true");
    await_eq(|| node.field("kept", ".status.phase"), "Succeeded");
    assert_eq!(count("unprepare kept"), 1);
}

#[test]
fn calls_go_to_the_newest_instance_that_listens_and_wait_for_no_other_call() {
    let node = Node::start();
    let _silent = UnixListener::bind(node.machine.path(REGISTRY).join("silent.sock")).unwrap();
    let old = node.start_driver("v1beta1");
    let new = node.start_driver("v1");
    assert!(!node.machine.logged("agent").contains("silent.sock"));

    node.create("stuck", &[("stuck", None)]);
    await_eq(|| new.calls(), "registered, prepare stuck");
    node.create("other", &[("other", None)]);
    node.await_devices("other", "ab");
    assert!(!node.machine.kubectl("get events").contains("no response"));
    assert_eq!(old.calls(), "registered");

    drop(new);
    node.machine.kubectl("delete pod other");
    assert!(old.calls().contains("unprepare other"));
}
