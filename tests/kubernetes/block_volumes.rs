//! Raw block volumes on a disk of the node. `clients/csi.rs` has those of drivers.
//!
//! xtask: root

use serde_json::{Value, json};

use super::node::{await_log, boot, pod};
use crate::support::await_eq;
use crate::support::machines::{Machine, Network};

/// Creates a block device at `path` whose first bytes are `label`.
pub(super) fn attach_disk(node: &Machine, path: &str) {
    // A loop device that is detached while open goes when its holder ends, which is with the machine.
    let script = format!(
        "cd /var/lib && printf label > disk.img && truncate -s 1M disk.img && loop=$(losetup --find --show disk.img) \
         && exec 3< $loop && losetup --detach $loop && cp -a $loop {path} && exec sleep 1000"
    );
    node.spawn("disk", &format!("sh -c '{script}'"));
    await_eq(|| node.succeed(&format!("test -b {path}; echo $?")), "0\n");
}

pub(super) fn apply_claim(node: &Machine, name: &str, class: &str, size: &str) {
    let spec = json!({
        "storageClassName": class, "volumeMode": "Block", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
    });
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec});
    node.apply(&claim.to_string());
}

/// The claim's volume is `/dev/disk`.
pub(super) fn pod_with_device(name: &str, claim: &str, script: &str) -> Value {
    let mut pod = pod(name, script);
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
    pod["spec"]["containers"][0]["volumeDevices"] =
        json!([{"name": "v", "devicePath": "/dev/disk"}]);
    pod
}

#[test]
fn a_local_disk_is_a_device_of_the_containers_that_ask_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    attach_disk(&node, "/var/lib/disk");

    let here =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    let spec = json!({
        "local": {"path": "/var/lib/disk"}, "volumeMode": "Block", "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Mi"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
    });
    node.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": spec}).to_string());
    apply_claim(&node, "raw", "", "1Mi");

    let script = "head -c 5 /dev/disk && printf again | dd of=/dev/disk conv=fsync 2>/dev/null && echo ' written'";
    node.apply(&pod_with_device("writer", "raw", script).to_string());
    await_log(&node, "writer", "label written\n");
    assert_eq!(node.succeed("head -c 5 /var/lib/disk.img"), "again");

    let mut reader = pod_with_device(
        "reader",
        "raw",
        "head -c 5 /mnt/disk; (true > /mnt/disk) 2>/dev/null || echo ' only'",
    );
    reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = true.into();
    reader["spec"]["containers"][0]["volumeDevices"][0]["devicePath"] = "/mnt/disk".into();
    node.apply(&reader.to_string());
    await_log(&node, "reader", "again only\n");

    let mut mounter = pod_with_device("mounter", "raw", "true");
    mounter["spec"]["containers"][0]["volumeDevices"] = Value::Null;
    mounter["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    node.apply(&mounter.to_string());
    await_eq(
        || node.kubectl("events --for pod/mounter | grep -o -m 1 'has volumeMode.*' || true"),
        "has volumeMode Block, but is specified in volumeMounts\n",
    );
}
