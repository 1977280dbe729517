//! Device plugins on a whole cluster: kubectl, a server, a node agent and a plugin.
//!
//! xtask: slow

mod claims;
mod driver;
mod failover;
pub(super) mod plugin;

use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use super::like_a_kubelet;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::machines::Network;
use crate::support::{Kubectl, await_eq, wait_for};
use plugin::{Plugin, RESOURCE};

const TWO_OF_THREE: [(&str, &str); 3] = [("a", "Healthy"), ("b", "Healthy"), ("c", "Unhealthy")];

/// Opens the device without writing to it.
const REPORT: &str =
    "[ -c /dev/widget ] && true > /dev/widget && echo $WIDGETS $(cat /opt/library) || echo none";

fn container(name: &str, widgets: u32, script: &str) -> Value {
    let (argv, resources) = (["sh", "-c", script], json!({"limits": {RESOURCE: widgets}}));
    json!({"name": name, "image": "busybox", "imagePullPolicy": "Never", "command": argv, "resources": resources})
}

fn create(kubectl: &Kubectl, name: &str, widgets: u32, mut spec: Value) {
    spec["terminationGracePeriodSeconds"] = 0.into();
    spec["containers"] = json!([container(
        "c",
        widgets,
        &format!("{REPORT}; exec sleep 1000")
    )]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.file("create", &pod.to_string());
}

fn await_report(kubectl: &Kubectl, pod: &str, expected: &str) {
    kubectl.await_field(&format!("pod/{pod}"), ".status.phase", "Running");
    await_eq(
        || kubectl.run(&["logs", pod, "-c", "c"]).trim().to_owned(),
        expected,
    );
}

/// `healthy/all`
fn await_counts(kubectl: &Kubectl, expected: &str) {
    let counts = r"jsonpath={.status.allocatable.example\.com/widget}/{.status.capacity.example\.com/widget}";
    await_eq(
        || kubectl.run(&["get", "node/node-1", "-o", counts]),
        expected,
    );
}

fn await_rejection(kubectl: &Kubectl, pod: &str, why: &str) {
    create(kubectl, pod, 1, json!({"nodeName": "node-1"}));
    let pod = format!("pod/{pod}");
    kubectl.await_field(&pod, ".status.phase", "Failed");
    assert_eq!(
        kubectl.field(&pod, ".status.reason"),
        "UnexpectedAdmissionError"
    );
    let message = kubectl.field(&pod, ".status.message");
    assert!(message.contains(why), "{message}");
}

#[test]
fn each_device_of_a_plugin_has_one_pod() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    let (dir, library) = (
        dev.dir.path().join("data/node-1/kubelet/device-plugins"),
        dev.dir.path().join("library"),
    );
    std::fs::write(&library, "library").unwrap();
    let start_plugin = || {
        wait_for("kubelet.sock", TIMEOUT, || {
            UnixStream::connect(dir.join("kubelet.sock")).ok()
        });
        Plugin::start(&dir, &library, &TWO_OF_THREE)
    };
    let plugin = start_plugin();
    await_counts(&kubectl, "2/3");

    create(&kubectl, "plain", 0, json!({}));
    create(
        &kubectl,
        "first",
        1,
        json!({"initContainers": [container("init", 1, REPORT)]}),
    );
    await_report(&kubectl, "plain", "none");
    await_report(&kubectl, "first", "b library");
    assert_eq!(kubectl.run(&["logs", "first", "-c", "init"]), "b library\n");
    assert_eq!(plugin.prepared(), ["b", "b"]);

    // The plugin would prefer `b` again, and only the agent's record says that it is taken.
    dev.kill("node-1");
    dev.restart("node-1");
    await_counts(&kubectl, "0/0");
    wait_for("the sign to register again", TIMEOUT, || {
        (!dir.join("widget.sock").exists()).then_some(())
    });
    drop(plugin);
    let plugin = start_plugin();
    create(&kubectl, "second", 1, json!({}));
    await_report(&kubectl, "second", "a library");

    drop(plugin);
    await_counts(&kubectl, "0/3");
    kubectl.await_field("pod/second", "..health", "Unhealthy");
    await_rejection(&kubectl, "without-plugin", "no healthy devices present");
    let plugin = start_plugin();
    await_counts(&kubectl, "2/3");
    await_rejection(&kubectl, "too-many", "Requested: 1, Available: 0");

    create(&kubectl, "third", 1, json!({}));
    kubectl.await_field("pod/third", ".status.conditions[0].reason", "Unschedulable");
    kubectl.run(&["delete", "pod", "first"]);
    await_report(&kubectl, "third", "b library");

    plugin.list(&[("a", "Healthy"), ("b", "Healthy"), ("c", "Healthy")]);
    await_counts(&kubectl, "3/3");
    assert_eq!(
        kubectl.field("pod/second", ".status.containerStatuses[0].restartCount"),
        "0"
    );
    dev.stop();
}

/// A specification of the shape that `nvidia-ctk cdi generate` writes. The hook reads the state as
/// its hooks do.
const SPECIFICATION: &str = r#"---
cdiVersion: 0.7.0
kind: example.com/widget
devices:
- name: "0"
  containerEdits:
    deviceNodes:
    - {path: /dev/widget, hostPath: /dev/kmsg}
containerEdits:
  env: [WIDGETS=void]
  additionalGids: [44]
  mounts:
  - {hostPath: /run/library, containerPath: /opt/library.1, options: [ro, nosuid, nodev, bind]}
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args:
    - sh
    - -c
    - |
      bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
      root=$(sed 's/.*"path":"\([^"]*\)".*/\1/' $bundle/config.json)
      test -s $root/opt/library.1 && ln -s library.1 $root/opt/library
      busybox mount --bind /run/library $root/proc/version
"#;

// xtask: guard
#[test]
fn a_cdi_device_brings_its_nodes_mounts_variables_and_hooks() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = like_a_kubelet::start_node(&mut network, dir.path());
    node.succeed("mkdir /run/cdi && echo library > /run/library");
    std::fs::write(node.path("/run/cdi/widget.yaml"), SPECIFICATION).unwrap();

    let sockets = node.path("/var/lib/kubelet/device-plugins");
    wait_for("kubelet.sock", TIMEOUT, || {
        UnixStream::connect(sockets.join("kubelet.sock")).ok()
    });
    let _plugin = Plugin::start(&sockets, dir.path(), &[("cdi", "Healthy")]);

    let fields = json!({"resources": {"limits": {RESOURCE: 1}}, "env": [{"name": "WIDGETS", "value": "all"}]});
    let script = format!("{REPORT}; id -G; cat /proc/version");
    let reporting = like_a_kubelet::container("c", &script, fields);
    like_a_kubelet::run_pod(&node, json!({"containers": [reporting]}));
    await_eq(|| node.kubectl("logs p"), "void library\n0 44\nlibrary\n");

    // In a user namespace, the hook's files belong to the container's root.
    node.kubectl("delete pod p");
    let fields = json!({"resources": {"limits": {RESOURCE: 1}}});
    let owning =
        like_a_kubelet::container("c", "stat -c %u:%g /opt/library; cat /proc/version", fields);
    like_a_kubelet::run_pod(&node, json!({"containers": [owning], "hostUsers": false}));
    await_eq(|| node.kubectl("logs p"), "0:0\nlibrary\n");
}
