//! `kontiki control` on Debian's etcd: the control plane does not depend on Kontiki's store.
//!
//! xtask: slow

use std::time::Duration;

use crate::support::store::{StoreCluster, etcd};

#[test]
fn the_control_plane_runs_on_a_real_etcd() {
    let store = StoreCluster::single(&mut etcd());
    let (mut control, kubectl) = store.start_control(&[]);

    kubectl.run(&[
        "create",
        "configmap",
        "settings",
        "--from-literal=colour=blue",
    ]);
    assert_eq!(kubectl.field("configmap/settings", ".data.colour"), "blue");

    // Stored in etcd as JSON, under the same key as by Kubernetes.
    let stored = store
        .etcdctl(&[0])
        .run(&["get", "/registry/configmaps/default/settings"]);
    assert!(stored.contains(r#""colour":"blue""#), "{stored}");
    assert!(control.terminate(Duration::from_secs(20)).success());
}
