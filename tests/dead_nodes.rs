//! Pods of a node whose agent no longer reacts start elsewhere, and those of a StatefulSet never run twice.

#![allow(clippy::disallowed_methods, reason = "tests do I/O")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod support;

use std::path::Path;

use rustix::process::Signal;
use support::dev::{Dev, TIMEOUT, signal};
use support::wait_for;

/// The database writes the machine's uptime and its node to a file on the machine, 50 times a second.
const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: c
        image: busybox
        command: ["sh", "-c", "while usleep 20000; do read now idle < /proc/uptime; echo $now $NODE >> /beats/log; done"]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: beats, mountPath: /beats}]
      volumes: [{name: beats, hostPath: {path: BEATS, type: DirectoryOrCreate}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: busybox, command: [sleep, "1000"]}]}
"#;

#[test]
fn pods_of_a_frozen_agent_start_elsewhere_and_never_run_twice() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    let folder = dev.dir.path().join("beats");
    kubectl.file("apply", &WORKLOADS.replace("BEATS", folder.to_str().unwrap()));
    kubectl.await_field("deployment/web", ".status.readyReplicas", "4");
    kubectl.await_field("statefulset/db", ".status.readyReplicas", "1");
    let dead = kubectl.field("pod/db-0", ".spec.nodeName");
    let alive = if dead == "node-1" { "node-2" } else { "node-1" };

    // Its pods do not notice.
    signal(dev.pid(&dead), Signal::STOP);
    let selector = format!("--field-selector=spec.nodeName={alive},status.phase=Running");
    wait_for("the web servers to run on the other node", TIMEOUT, || {
        let running = kubectl.run(&["get", "pods", "-l", "app=web", &selector, "-o", "name"]);
        (running.lines().count() == 4).then_some(())
    });
    let beats = folder.join("log");
    wait_for("the database to run on the other node", TIMEOUT, || (!times(&beats, alive).is_empty()).then_some(()));
    // The agent must not start again what has run out.
    signal(dev.pid(&dead), Signal::CONT);
    kubectl.run(&["wait", "--for=condition=Ready", &format!("node/{dead}"), "--timeout=60s"]);
    let moved = times(&beats, alive)[0];
    let last = times(&beats, &dead).into_iter().fold(0.0, f64::max);
    assert!(last < moved, "the database ran on {dead} until {last}, and on {alive} since {moved}");
    dev.stop();
}

/// When the database wrote on the node.
fn times(beats: &Path, node: &str) -> Vec<f64> {
    let text = std::fs::read_to_string(beats).unwrap();
    let lines = text.lines().filter_map(|line| line.split_once(' ')).filter(|(_, writer)| *writer == node);
    lines.map(|(time, _)| time.parse().unwrap()).collect()
}
