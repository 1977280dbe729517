//! Replicas and fenced pods of a dead node start elsewhere, and the latter never run twice. Other
//! pods wait for it.
//!
//! Each fault is tried once. For more trials and their times, set `KONTIKI_TRIALS` and pass
//! `--nocapture`.
//!
//! xtask: slow

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::wait_for;

const NODES: [&str; 2] = ["left", "right"];
/// Selects the two pods that wait for their node.
const PATIENT: &str = "patient=yes";

/// The database appends its node's name to a file that all machines share, 50 times a second. Only
/// it asks for fencing.
const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}]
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
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cache}
spec:
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache, patient: "yes"}}
    spec:
      containers: [{name: c, image: busybox, imagePullPolicy: Never, command: [sleep, "1000"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: bare, labels: {patient: "yes"}}
spec:
  containers: [{name: c, image: busybox, imagePullPolicy: Never, command: [sleep, "1000"]}]
"#;

#[test]
fn a_partitioned_node_is_replaced() {
    trials(
        |node| node.link.cut().unwrap(),
        |node| node.link.mend().unwrap(),
    );
}

/// The node's pods do not notice.
#[test]
fn a_node_with_a_frozen_agent_is_replaced() {
    trials(
        |node| node.signal("agent", "STOP"),
        |node| node.signal("agent", "CONT"),
    );
}

#[test]
fn a_node_with_a_killed_agent_is_replaced() {
    trials(
        |node| node.signal("agent", "KILL"),
        |node| node.spawn_agent("kontiki node-agent"),
    );
}

#[test]
fn an_outage_of_the_server_evicts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let cluster = Cluster::start(&mut network, dir.path());
    let before = [PATIENT, "app=web"].map(|selector| cluster.await_ready(selector));
    cluster.server.link.cut().unwrap();
    wait_for("the database to be fenced", TIMEOUT, || {
        (!cluster.nodes[0]
            .succeed("busybox ps")
            .contains("while usleep"))
        .then_some(())
    });
    cluster.server.link.mend().unwrap();
    cluster.await_fenced_event();

    assert_eq!(
        [PATIENT, "app=web"].map(|selector| cluster.await_ready(selector)),
        before
    );
    assert_eq!(
        cluster
            .server
            .kubectl("get events --field-selector=reason=TaintManagerEviction -o name"),
        ""
    );
}

/// Fails the node that has all pods, so that they move back and forth.
fn trials(fail: fn(&Machine), repair: fn(&Machine)) {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let cluster = Cluster::start(&mut network, dir.path());
    let patient = cluster.await_ready(PATIENT);
    for trial in 0..std::env::var("KONTIKI_TRIALS").map_or(1, |count| count.parse().unwrap()) {
        let (machine, dead, alive) = (
            &cluster.nodes[trial % 2],
            NODES[trial % 2],
            NODES[1 - trial % 2],
        );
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
        assert_eq!(
            cluster.turns().len(),
            trial + 2,
            "the database ran on both nodes at once"
        );
        assert_eq!(cluster.await_ready(PATIENT), patient);
        cluster.await_fenced_event();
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
        let [server, nodes @ ..] =
            ["server", NODES[0], NODES[1]].map(|name| Machine::boot(network, dir, name));
        let join = format!(
            "{} --image busybox={}",
            server.create_cluster("")[1],
            busybox_image(dir).display()
        );
        let cluster = Self {
            nodes,
            server,
            beats: dir.join("beats"),
        };
        cluster.nodes[0].spawn_agent(&join);
        cluster.server.await_node(NODES[0]);
        cluster
            .server
            .apply(&WORKLOADS.replace("BEATS", cluster.beats.to_str().unwrap()));
        cluster.await_web_servers(NODES[0]);
        cluster.await_database(NODES[0]);
        cluster.await_ready(PATIENT);
        cluster.nodes[1].spawn_agent(&join);
        cluster.server.await_node(NODES[1]);
        cluster
    }

    fn await_web_servers(&self, node: &str) {
        let get = format!(
            "get pods -l app=web --field-selector=spec.nodeName={node},status.phase=Running -o name"
        );
        wait_for(&format!("web servers on {node}"), TIMEOUT, || {
            (self.server.kubectl(&get).lines().count() == 2).then_some(())
        });
    }

    /// Waits until two pods are ready, and returns what changes if they are replaced, deleted or
    /// restarted.
    fn await_ready(&self, selector: &str) -> String {
        let fields = r#"{.metadata.uid}{.metadata.deletionTimestamp} {..containerID} {..conditions[?(@.type=="Ready")].status}"#;
        let get =
            format!("get pods -l {selector} -o 'jsonpath={{range .items[*]}}{fields};{{end}}'");
        wait_for(
            &format!("the pods with {selector} to be ready"),
            TIMEOUT,
            || Some(self.server.kubectl(&get)).filter(|pods| pods.matches("True;").count() == 2),
        )
    }

    fn await_fenced_event(&self) {
        let get = "get events --field-selector=reason=Fenced -o jsonpath={..involvedObject.name}";
        let pods = wait_for("an Event", TIMEOUT, || {
            Some(self.server.kubectl(get)).filter(|pods| !pods.is_empty())
        });
        assert!(
            pods.split(' ').all(|pod| pod == "db-0"),
            "{pods} were fenced"
        );
    }

    fn await_database(&self, node: &str) {
        wait_for(&format!("the database on {node}"), TIMEOUT, || {
            self.turns().pop().filter(|last| last == node)
        });
    }

    /// The nodes on which the database has written, in order. Two at once would alternate many
    /// times.
    fn turns(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.beats.join("log")).unwrap_or_default();
        let mut turns: Vec<&str> = log.lines().filter(|line| NODES.contains(line)).collect();
        turns.dedup();
        turns.into_iter().map(str::to_owned).collect()
    }
}
