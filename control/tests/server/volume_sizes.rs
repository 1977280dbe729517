//! The default class passes its limit on to new volumes, and expands them.

use crate::support::Cluster;

const CLAIM: &str = "
apiVersion: v1
kind: Node
metadata: {name: one, annotations: {kontiki/volume-directory: /volumes}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: one}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

#[test]
fn a_local_volume_has_a_limit_that_follows_its_claim() {
    let cluster = Cluster::start(true);
    let kubectl = cluster.kubectl();
    kubectl.file("create", CLAIM);
    kubectl.await_field("pvc/data", ".status.phase", "Bound");
    assert_eq!(
        kubectl.field("pv", ".items[0].metadata.annotations.kontiki/enforce-size"),
        "true"
    );

    let larger = r#"{"spec": {"resources": {"requests": {"storage": "4Mi"}}}}"#;
    kubectl.run(&["patch", "pvc/data", "-p", larger]);
    kubectl.await_field("pv", ".items[0].spec.capacity.storage", "4Mi");
    assert_eq!(
        kubectl.field("pvc/data", ".status.capacity.storage"),
        "1Mi",
        "the node raises it"
    );
}
