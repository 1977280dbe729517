//! The pod resources API, through upstream's client.

use std::os::unix::net::UnixStream;

use serde_json::json;

use super::clients;
use crate::kubernetes::devices::plugin::{Plugin, RESOURCE};
use crate::kubernetes::like_a_kubelet::{container, run_pod, start_node};
use crate::support::dev::TIMEOUT;
use crate::support::machines::Network;
use crate::support::wait_for;

#[test]
fn an_exporter_learns_which_container_holds_which_device() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());

    let sockets = node.path("/var/lib/kubelet/device-plugins");
    wait_for("kubelet.sock", TIMEOUT, || {
        UnixStream::connect(sockets.join("kubelet.sock")).ok()
    });
    let devices = [("a", "Healthy"), ("b", "Healthy"), ("c", "Unhealthy")];
    let _plugin = Plugin::start(&sockets, dir.path(), &devices);

    let holder = container(
        "holder",
        "true",
        json!({"resources": {"limits": {RESOURCE: 1}}}),
    );
    run_pod(
        &node,
        json!({"containers": [holder, container("plain", "true", json!({}))]}),
    );

    let exporter = clients().join("pod-resources");
    assert_eq!(
        node.succeed(&format!(
            "{} /var/lib/kubelet/pod-resources/kubelet.sock",
            exporter.display()
        )),
        "allocatable [example.com/widget=a example.com/widget=b]\n\
         list default p holder [example.com/widget=b]\n\
         list default p plain []\n\
         get default p holder [example.com/widget=b]\n\
         get default p plain []\n\
         rpc error: code = Unknown desc = pod p in namespace other not found\n"
    );
}
