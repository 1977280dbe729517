//! A FlexVolume driver that attaches. iSCSI and Fibre Channel move between nodes in the same way.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use super::{await_logs, await_warning};
use crate::support::Kubectl;
use crate::support::dev::Dev;

/// The driver's disk is a directory. It leaves the pod's mount to the node.
const DRIVER: &str = r#"#!/bin/sh -e
cd "$(dirname "$(realpath "$0")")"
case $1 in
init) ;;
attach | detach) echo "$1 $3" >> calls ;;
mountdevice) mount --bind "$3" "$2" ;;
*)
    [ "$1" != mount ] || echo "$3" > options
    echo '{"status": "Not supported"}' >&2
    exit 1
esac
echo '{"status": "Success", "device": "disk"}'
"#;

const STORAGE: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: login}
type: example/disk
stringData: {password: sesame}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  flexVolume: {driver: example/disk, options: {size: small}, secretRef: {name: login}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: disk}
spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

#[test]
fn a_flex_volume_is_on_one_node_at_a_time() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    let dir = dev.dir.path().to_owned();
    let read = |name| fs::read_to_string(dir.join(name)).unwrap();
    let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "disk"}});

    kubectl.file("create", STORAGE);
    kubectl.await_field("pvc/disk", ".status.phase", "Bound");
    start(&kubectl, "first", "node-1", &claim);
    await_warning(&kubectl, "first", "example~disk/disk is not installed");

    install_driver(&dev);
    kubectl.await_field("pod/first", ".status.phase", "Running");
    await_logs(&kubectl, "first", "first\n");
    let options: Value = serde_json::from_str(&read("options")).unwrap();
    assert_eq!(options["size"], "small");
    assert_eq!(options["kubernetes.io/pod.name"], "first");
    assert_eq!(options["kubernetes.io/secret/password"], "c2VzYW1l");

    // The pod is gone from the API, but its node still has the volume.
    dev.kill("node-1");
    assert!(kubectl.succeeds(&["delete", "pod/first", "--force"]));
    start(&kubectl, "second", "node-2", &claim);
    await_warning(&kubectl, "second", "Multi-Attach error");

    dev.restart("node-1");
    kubectl.await_field("pod/second", ".status.phase", "Running");
    await_logs(&kubectl, "second", "first\nsecond\n");

    kubectl.run(&["create", "secret", "generic", "other"]);
    let source = json!({"driver": "example/disk", "secretRef": {"name": "other"}});
    start(
        &kubectl,
        "inline",
        "node-2",
        &json!({"name": "v", "flexVolume": source}),
    );
    await_warning(&kubectl, "inline", "must have the type");

    dev.stop();
    assert_eq!(
        read("calls"),
        "attach node-1\ndetach node-1\nattach node-2\ndetach node-2\n"
    );
    assert_eq!(read("disk/starts"), "first\nsecond\n");
}

fn install_driver(dev: &Dev) {
    let dir = dev.dir.path();
    let program = dir.join("driver");
    fs::create_dir(dir.join("disk")).unwrap();
    fs::write(&program, DRIVER).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();

    for node in ["node-1", "node-2"] {
        let plugin = dir.join(format!("data/{node}/kubelet/volumeplugins/example~disk"));
        fs::create_dir_all(&plugin).unwrap();
        std::os::unix::fs::symlink(&program, plugin.join("disk")).unwrap();
    }
}

fn start(kubectl: &Kubectl, name: &str, node: &str, volume: &Value) {
    let script = "trap exit TERM; hostname >> /v/starts; cat /v/starts; sleep 1000 & wait";
    let container = json!({
        "name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "nodeName": node, "securityContext": {"runAsUser": 33, "fsGroup": 40},
            "volumes": [volume], "containers": [container],
        },
    });
    kubectl.file("create", &pod.to_string());
}
