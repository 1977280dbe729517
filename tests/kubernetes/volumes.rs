//! Persistent volumes on a whole cluster: kubectl, a server, two node agents.
//!
//! xtask: slow, guard, needs procps

mod flex;
mod kept;
mod moving;

use std::path::PathBuf;
use std::process::Command;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, Kubectl, succeed, text, wait_for};

/// A StatefulSet whose pods append a line to a file on their own volume when they start.
const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 0}]
      securityContext: {runAsUser: 1000, fsGroup: 2000}
      containers:
      - name: c
        image: busybox
        command: ["sh", "-c", "echo $HOSTNAME >> /data/starts; cat /data/starts; sleep 1000"]
        volumeMounts: [{name: data, mountPath: /data, subPath: files}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

const MOVABLE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: movable}
spec:
  selector: {matchLabels: {app: movable}}
  template:
    metadata: {labels: {app: movable}}
    spec:
      tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 0}]
      containers: [{name: c, image: busybox, imagePullPolicy: Never, command: [sleep, "1002"]}]
"#;

/// A pod with an ephemeral volume, and the volume of `db-0` as read-only.
const READER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  restartPolicy: Never
  volumes:
  - {name: data, persistentVolumeClaim: {claimName: data-db-0, readOnly: true}}
  - name: scratch
    ephemeral:
      volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  containers:
  - name: c
    image: busybox
    command: ["sh", "-c", "cat /data/files/starts > /scratch/copy && cat /scratch/copy; touch /data/new 2>/dev/null || echo read-only"]
    volumeMounts: [{name: data, mountPath: /data}, {name: scratch, mountPath: /scratch}]
"#;

/// Pods that would rather be on different nodes, and share two claims.
const SHARERS: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: uploads}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: models}
spec: {accessModes: [ReadOnlyMany], resources: {requests: {storage: 1Mi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: sharers}
spec:
  parallelism: 4
  template:
    spec:
      restartPolicy: Never
      volumes:
      - {name: uploads, persistentVolumeClaim: {claimName: uploads}}
      - {name: models, persistentVolumeClaim: {claimName: models, readOnly: true}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {}}}
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, "touch /uploads/$HOSTNAME; until [ $(ls /uploads | wc -l) = 4 ]; do sleep 0.1; done"]
        volumeMounts: [{name: uploads, mountPath: /uploads}, {name: models, mountPath: /models}]
"#;

/// A pod that writes more than its claim asks for.
const HOARDER: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: small}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: hoarder}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: small}}]
  initContainers:
  - name: fill
    image: busybox
    command: [sh, -c, "dd if=/dev/urandom of=/data/file bs=4k count=512; true"]
    volumeMounts: [{name: data, mountPath: /data}]
  containers: [{name: c, image: busybox, command: [sleep, "1000"]}]
"#;

#[test]
fn a_full_volume_is_reported_until_it_is_expanded() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    let status = || {
        let mut status = Command::new(KONTIKI);
        status
            .args(["status", "--kubeconfig"])
            .arg(dev.kubeconfig());
        text(&status.output().unwrap().stdout)
    };

    kubectl.file("apply", HOARDER);
    kubectl.await_field("pvc/small", ".status.conditions[*].type", "VolumeFull");
    kubectl.await_field(
        "pv",
        ".items[0].metadata.annotations.kontiki/enforce-size",
        "true",
    );

    let message = kubectl.field("pvc/small", ".status.conditions[0].message");
    let report = status();
    assert!(
        report.contains(&format!("default/small: {message}")),
        "{report}"
    );
    await_warning(&kubectl, "small", "raise the claim's request");

    let larger = r#"{"spec": {"resources": {"requests": {"storage": "4Mi"}}}}"#;
    kubectl.run(&["patch", "pvc/small", "-p", larger]);
    kubectl.await_field("pvc/small", ".status.capacity.storage", "4Mi");
    assert_eq!(kubectl.field("pvc/small", ".status.conditions[*].type"), "");
    dev.stop();
}

#[test]
fn a_database_keeps_its_data() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    kubectl.file("apply", DATABASE);
    kubectl.await_field("statefulset/db", ".status.readyReplicas", "2");
    await_logs(&kubectl, "db-1", "db-1\n");

    kubectl.run(&["delete", "pod", "db-0"]);
    kubectl.await_field("statefulset/db", ".status.readyReplicas", "2");
    await_logs(&kubectl, "db-0", "db-0\ndb-0\n");

    // Pods with local volumes outlast the node's lease, unlike others that ask for fencing.
    kubectl.file("apply", MOVABLE);
    kubectl.await_field("statefulset/movable", ".status.readyReplicas", "1");
    let is_running =
        || text(&succeed(Command::new("busybox").arg("ps")).stdout).contains("sleep 1002");
    assert!(is_running());
    dev.kill("server-1");
    wait_for("the lease to expire", TIMEOUT, || {
        (!is_running()).then_some(())
    });
    dev.restart("server-1");
    wait_for("the node to resume", TIMEOUT, || is_running().then_some(()));
    assert_eq!(
        kubectl.field("pod/db-0", ".status.containerStatuses[0].restartCount"),
        "0"
    );

    kubectl.file("apply", READER);
    kubectl.await_field("pod/reader", ".status.phase", "Succeeded");
    assert_eq!(kubectl.run(&["logs", "reader"]), "db-0\ndb-0\nread-only\n");
    kubectl.run(&["delete", "pod", "reader"]);

    // A volume that has lost its directory is not replaced by an empty one.
    let volume = format!(
        "persistentvolume/{}",
        kubectl.field("pvc/data-db-1", ".spec.volumeName")
    );
    let directory = PathBuf::from(kubectl.field(&volume, ".spec.local.path"));
    let elsewhere = directory.with_extension("moved");
    std::fs::rename(&directory, &elsewhere).unwrap();
    kubectl.run(&["delete", "pod", "db-1"]);
    let failures = [
        "get",
        "events",
        "--field-selector=reason=FailedMount",
        "-o",
        "jsonpath={..message}",
    ];
    wait_for("FailedMount", TIMEOUT, || {
        kubectl
            .run(&failures)
            .contains(directory.to_str().unwrap())
            .then_some(())
    });
    std::fs::rename(&elsewhere, &directory).unwrap();
    kubectl.await_field("pod/db-1", ".status.phase", "Running");
    await_logs(&kubectl, "db-1", "db-1\ndb-1\n");

    // The claims of removed pods are deleted, and their directories with them.
    let directories = || -> Vec<PathBuf> {
        let volumes = kubectl.run(&[
            "get",
            "persistentvolumes",
            "-o",
            "jsonpath={.items[*].spec.local.path}",
        ]);
        volumes.split_whitespace().map(PathBuf::from).collect()
    };
    let all = directories();
    kubectl.run(&["scale", "statefulset/db", "--replicas=1"]);
    wait_for("one volume to be left", TIMEOUT, || {
        (directories().len() == 1).then_some(())
    });
    kubectl.run(&["delete", "statefulset", "db"]);
    wait_for("all volumes to be deleted", TIMEOUT, || {
        directories().is_empty().then_some(())
    });
    assert!(
        all.len() >= 2 && all.iter().all(|directory| !directory.exists()),
        "{all:?}"
    );

    pods_that_share_claims_share_a_node(&kubectl);
    dev.stop();
}

fn pods_that_share_claims_share_a_node(kubectl: &Kubectl) {
    kubectl.file("apply", SHARERS);
    kubectl.await_field("job/sharers", ".status.succeeded", "4");
    let node = kubectl.field(
        "pvc/uploads",
        r".metadata.annotations.volume\.kubernetes\.io/selected-node",
    );
    let events = [
        "get",
        "events",
        "--field-selector=reason=SharedOnOneNode",
        "-o",
        "jsonpath={..message}",
    ];
    let expected = format!(
        "ReadWriteMany: the volume is a directory on node {node}, so all its pods run there"
    );
    wait_for("the claim's Event", TIMEOUT, || {
        kubectl.run(&events).contains(&expected).then_some(())
    });
}

fn await_warning(kubectl: &Kubectl, name: &str, message: &str) {
    let selector = format!("--field-selector=involvedObject.name={name},type=Warning");
    wait_for(message, TIMEOUT, || {
        // Unlike a table, this prints no complaint while there are none.
        let events = kubectl.run(&["get", "events", &selector, "-ojsonpath={.items[*].message}"]);
        events.contains(message).then_some(())
    });
}

fn await_logs(kubectl: &Kubectl, pod: &str, expected: &str) {
    wait_for(&format!("the output of {pod}"), TIMEOUT, || {
        (kubectl.run(&["logs", pod]) == expected).then_some(())
    });
}
