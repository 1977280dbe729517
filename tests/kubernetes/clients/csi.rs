//! A CSI driver in a pod, with upstream's registrar, provisioner and resizer.

use std::path::Path;

use serde_json::{Value, json};

use super::clients;
use crate::kubernetes::block_volumes::{apply_claim, attach_disk, pod_with_device};
use crate::kubernetes::node::{AGENT, await_log, boot, pod};
use crate::support::await_eq;
use crate::support::machines::{Machine, Network};

fn pod_with(name: &str, script: &str, mut volume: Value) -> String {
    let mut pod = pod(name, script);
    volume["name"] = "v".into();
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["securityContext"] = json!({"runAsUser": 7, "fsGroup": 9});
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    pod.to_string()
}

fn boot_with_driver(network: &mut Network, dir: &Path, attaches: bool) -> Machine {
    let node = boot(network, dir);
    let manifest = std::fs::read_to_string("tests/kubernetes/clients/csi.yaml")
        .unwrap()
        .replace("CLIENTS", clients().to_str().unwrap())
        .replace(
            "attachRequired: true",
            &format!("attachRequired: {attaches}"),
        );

    node.apply(&manifest);
    await_eq(
        || node.kubectl("get csinodes -o jsonpath={..nodeID}"),
        "machine-1",
    );
    node
}

#[test]
fn a_volume_is_provisioned_attached_shared_and_released() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot_with_driver(&mut network, dir.path(), true);
    let claim = json!({"persistentVolumeClaim": {"claimName": "data"}});
    node.apply(&pod_with(
        "writer",
        "echo kept > /v/file && stat -c %g /v/file; sleep 1000",
        claim.clone(),
    ));

    // The test plays the attacher.
    await_eq(
        || node.kubectl("get volumeattachments -o jsonpath={.items[*].spec.nodeName}"),
        "node",
    );
    let attachment = node.kubectl("get volumeattachments -o name");
    let attached = "status: {attached: true, attachmentMetadata: {device: sdx}}";
    node.kubectl(&format!(
        "patch {} --subresource=status --type=merge -p '{attached}'",
        attachment.trim()
    ));
    await_log(&node, "writer", "9\n");
    assert_eq!(node.succeed("cat /var/lib/disks/pvc-*/file"), "kept\n");
    for request in [
        "get secret/disks -n kube-system",
        "patch csinode/node",
        &format!("get {}", attachment.trim()),
    ] {
        let may = |agent| {
            node.kubectl(&format!(
                "auth can-i -q {request} --as=system:node:{agent} --as-group=system:nodes; echo $?"
            ))
        };
        assert_eq!(["node", "other"].map(may), ["0\n", "1\n"], "{request}");
    }
    node.apply(&pod_with("reader", "cat /v/file", claim));
    await_log(&node, "reader", "kept\n");
    node.kubectl("delete pod reader");

    node.kill("agent");
    node.kubectl("delete pod writer --force");
    assert_eq!(
        node.kubectl("get volumeattachments -o name"),
        attachment,
        "detached while mounted"
    );
    node.spawn_agent(AGENT);
    await_eq(|| node.kubectl("get volumeattachments -o name"), "");
    assert_eq!(node.succeed("cat /var/lib/disks/pvc-*/file"), "kept\n");
    node.kubectl("delete pvc data");
    await_eq(|| node.kubectl("get pv -o name"), "");

    node.apply(&pod_with(
        "inline",
        "stat -fc %T /v",
        json!({"csi": {"driver": "disks.example.com"}}),
    ));
    await_log(&node, "inline", "tmpfs\n");
    node.kubectl("delete pod inline");
    let calls = "create\nstage sdx sesame [noatime]\npublish writer\npublish reader\nunpublish\nunpublish\nunstage\ndelete\n\
        publish inline\nunpublish\n";
    await_log(&node, "driver -c driver", calls);
    assert_eq!(
        node.succeed("grep kubelet /proc/mounts; ls /var/lib/kubelet/pods"),
        ""
    );
}

#[test]
fn a_volume_grows_while_it_is_used_and_before_its_next_pod() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot_with_driver(&mut network, dir.path(), false);
    let start = |name: &str| {
        let claim = json!({"persistentVolumeClaim": {"claimName": "data"}});
        node.apply(&pod_with(name, "echo started; sleep 1000", claim));
        await_log(&node, name, "started\n");
    };
    let status = || {
        node.kubectl("get pvc data -o jsonpath={.status.capacity.storage}/{.status.allocatedResourceStatuses.storage}")
    };
    let request = |size: &str| {
        node.kubectl(&format!("patch pvc data --type=merge -p 'spec: {{resources: {{requests: {{storage: {size}}}}}}}'"));
    };
    // An annotation brings the pod's next refresh forward.
    let hurried = || {
        node.kubectl(
            "annotate pods --field-selector metadata.name!=driver --overwrite at=$(date +%s%N)",
        );
        status()
    };

    start("first");
    request("2Mi");
    await_eq(hurried, "2Mi/");

    node.kubectl("delete pod first");
    request("3Mi");
    await_eq(status, "2Mi/NodeResizePending");
    start("second");
    assert_eq!(status(), "3Mi/");
    assert_eq!(
        node.kubectl("logs driver -c driver | grep expand"),
        "expand 2097152 beanstalk\nexpand 3145728 beanstalk\n"
    );

    request("2Gi");
    await_eq(hurried, "3Mi/NodeResizeInfeasible");
    await_eq(
        || {
            node.kubectl(
                "events --for pod/second | grep -o 'VolumeResizeFailed\\|too large' || true",
            )
        },
        "VolumeResizeFailed\ntoo large\n",
    );
}

#[test]
fn a_block_volume_is_provisioned_where_it_fits() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot_with_driver(&mut network, dir.path(), false);
    attach_disk(&node, "/var/lib/disks/device");

    for (name, size) in [("small", "1Mi"), ("large", "2Gi")] {
        apply_claim(&node, name, "disks", size);
        node.apply(
            &pod_with_device(name, name, "head -c 5 /dev/disk; echo; sleep 1000").to_string(),
        );
    }
    await_log(&node, "small", "label\n");
    let refusal = node.kubectl("get pod large -o jsonpath={.status.conditions[0].message}");
    assert!(
        refusal.contains("did not have enough free storage"),
        "{refusal}"
    );

    node.kubectl("delete pod small");
    let calls = "create\nstage  sesame []\npublish small\nunpublish\nunstage\n";
    await_log(&node, "driver -c driver", calls);
    assert_eq!(
        node.succeed("find /var/lib/kubelet/plugins -path '*pvc-*'"),
        ""
    );
}
