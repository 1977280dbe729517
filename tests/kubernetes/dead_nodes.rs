//! Pods of a dead node start elsewhere, and those of a StatefulSet never run twice.
//!
//! Each fault is tried once. For more trials and their times, set `KONTIKI_TRIALS` and pass `--nocapture`.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::wait_for;

const NODES: [&str; 2] = ["left", "right"];

/// The database appends its node's name to a file that all machines share, 50 times a second.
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
        imagePullPolicy: Never
        command: ["sh", "-c", "while usleep 20000; do echo $NODE >> /beats/log; done"]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: beats, mountPath: /beats}]
      volumes: [{name: beats, hostPath: {path: BEATS, type: DirectoryOrCreate}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: busybox, imagePullPolicy: Never, command: [sleep, "1000"]}]
"#;

#[test]
fn a_partitioned_node_is_replaced() {
    trials(|node| node.link.cut().unwrap(), |node| node.link.mend().unwrap());
}

/// Its pods do not notice.
#[test]
fn a_node_with_a_frozen_agent_is_replaced() {
    trials(|node| node.signal("agent", "STOP"), |node| node.signal("agent", "CONT"));
}

#[test]
fn a_node_with_a_killed_agent_is_replaced() {
    trials(|node| node.signal("agent", "KILL"), |node| node.spawn_agent("kontiki node-agent"));
}

/// Fails the node that has all pods, so that they move back and forth.
fn trials(fail: fn(&Machine), repair: fn(&Machine)) {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let cluster = Cluster::start(&mut network, dir.path());
    for trial in 0..std::env::var("KONTIKI_TRIALS").map_or(1, |count| count.parse().unwrap()) {
        let (machine, dead, alive) = (&cluster.nodes[trial % 2], NODES[trial % 2], NODES[1 - trial % 2]);
        let failed = Instant::now();
        fail(machine);
        cluster.await_database(alive);
        let database = failed.elapsed();
        cluster.await_web_servers(alive);
        println!(
            "trial {trial}: the database writes after {database:.2?}, all pods run after {:.2?}",
            failed.elapsed()
        );
        // The agent must not restart the old database when it is back.
        repair(machine);
        cluster.server.await_node(dead);
        assert_eq!(cluster.turns().len(), trial + 2, "the database ran on both nodes at once");
    }
}

struct Cluster {
    nodes: [Machine; 2],
    server: Machine,
    beats: PathBuf,
}

impl Cluster {
    /// The second node joins once all pods run on the first.
    fn start(network: &mut Network, dir: &Path) -> Self {
        let [server, nodes @ ..] = ["server", NODES[0], NODES[1]].map(|name| Machine::boot(network, dir, name));
        let join = format!("{} --image busybox={}", server.create_cluster("")[1], busybox_image(dir).display());
        let cluster = Self { nodes, server, beats: dir.join("beats") };
        cluster.nodes[0].spawn_agent(&join);
        cluster.server.await_node(NODES[0]);
        cluster.server.apply(&WORKLOADS.replace("BEATS", cluster.beats.to_str().unwrap()));
        cluster.await_web_servers(NODES[0]);
        cluster.await_database(NODES[0]);
        cluster.nodes[1].spawn_agent(&join);
        cluster.server.await_node(NODES[1]);
        cluster
    }

    fn await_web_servers(&self, node: &str) {
        let get = format!("get pods -l app=web --field-selector=spec.nodeName={node},status.phase=Running -o name");
        wait_for(&format!("web servers on {node}"), TIMEOUT, || {
            (self.server.kubectl(&get).lines().count() == 2).then_some(())
        });
    }

    fn await_database(&self, node: &str) {
        wait_for(&format!("the database on {node}"), TIMEOUT, || self.turns().pop().filter(|last| last == node));
    }

    /// The nodes on which the database has written, in order. Two at once would alternate many times.
    fn turns(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.beats.join("log")).unwrap_or_default();
        let mut turns: Vec<&str> = log.lines().filter(|line| NODES.contains(line)).collect();
        turns.dedup();
        turns.into_iter().map(str::to_owned).collect()
    }
}
