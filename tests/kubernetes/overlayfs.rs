//! The commands that start a cluster say when its directory can hold no pod, as in most containers.
//!
//! xtask: slow, guard

use serde_json::json;

use super::like_a_kubelet::container;
use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{text, wait_for};

/// Mounts overlayfs on `/var/lib`.
const LAYER: &str = "mkdir /run/upper /run/work; \
                     mount -t overlay -o lowerdir=/var/lib,upperdir=/run/upper,workdir=/run/work overlay /var/lib";

#[test]
fn dev_start_names_the_directory_and_the_variable() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "node");
    machine.succeed(LAYER);

    let output = machine.run(
        "export XDG_STATE_HOME=/var/lib; kontiki dev start --servers 1 --agents 1; kontiki dev delete",
    );

    let said = text(&output.stderr);
    let cause = "no pod can start: /var/lib/kontiki/dev/default is on overlayfs";
    assert!(said.contains(cause), "{said}");
    assert!(said.contains("with XDG_STATE_HOME"), "{said}");
}

#[test]
fn up_status_and_the_pod_name_the_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "node");
    machine.succeed(LAYER);
    let cause = "is on overlayfs, which cannot hold the writable layers of containers";

    let image = busybox_image(dir.path());
    machine.spawn_up(&format!("kontiki up --image busybox={}", image.display()));
    machine.join_commands("up");
    let printed = machine.printed("up");
    assert!(printed.contains(cause), "{printed}");
    let (_, report) = machine.status();
    assert!(report.to_string().contains(cause), "{report:#}");

    machine.await_node("node");
    let spec = json!({"containers": [container("c", "true", json!({}))]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    machine.apply(&pod.to_string());
    wait_for("the pod's Event to name the cause", TIMEOUT, || {
        let events = machine.kubectl("get events --field-selector involvedObject.name=p");
        events.contains(cause).then_some(())
    });
}
