//! A CSI driver in a pod, with upstream's registrar and provisioner.

use serde_json::{Value, json};

use super::clients;
use crate::kubernetes::node::{AGENT, await_log, boot, pod};
use crate::support::await_eq;
use crate::support::machines::Network;

fn pod_with(name: &str, script: &str, mut volume: Value) -> String {
    let mut pod = pod(name, script);
    volume["name"] = "v".into();
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["securityContext"] = json!({"runAsUser": 7, "fsGroup": 9});
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    pod.to_string()
}

#[test]
fn a_volume_is_provisioned_attached_shared_and_released() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    node.apply(
        &std::fs::read_to_string("tests/kubernetes/clients/csi.yaml")
            .unwrap()
            .replace("CLIENTS", clients().to_str().unwrap()),
    );
    await_eq(
        || node.kubectl("get csinodes -o jsonpath={..nodeID}"),
        "machine-1",
    );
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
