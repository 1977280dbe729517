//! Upgrades three machines one at a time, as `docs/guide/operations.md` says, while clients write
//! and pods run.
//!
//! `cargo xtask upgrade-test` sets `KONTIKI_PREVIOUS` to the program of a release. Without it, the
//! machines start with this tree's program too.
//!
//! xtask: slow

mod elections;
mod leases;
mod members;

use std::path::Path;

use serde_json::Value;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::visits::{self, Visitor};
use crate::support::writer::Writer;
use crate::support::{KONTIKI, poll, wait_for};

const NAMES: [&str; 3] = ["first", "second", "third"];
/// Beside other tests, a restart may take longer than the default grace, and replicas would rightly
/// move. `operations::upgrade::releases` runs alone, with the defaults.
const FLAGS: &str = "--node-grace 300 --lease-duration 300";

/// A pod on each node, replicas that may be evicted at once, and a database with a volume.
const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: daemon}
spec:
  selector: {matchLabels: {app: daemon}}
  template:
    metadata: {labels: {app: daemon}}
    spec: {containers: [CONTAINER], volumes: [{name: data, emptyDir: {}}], terminationGracePeriodSeconds: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [CONTAINER], volumes: [{name: data, emptyDir: {}}], terminationGracePeriodSeconds: 1}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [CONTAINER], terminationGracePeriodSeconds: 1}
"#;
/// Notes each of its starts, so that a restart shows even if the agent does not count it.
const CONTAINER: &str = r#"{name: c, image: busybox, imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data}],
      command: [sh, -c, "echo started >> /data/starts; exec sleep 100000"]}"#;
const PODS: usize = 7;

#[test]
fn no_pod_restarts_and_no_acknowledged_write_is_lost() {
    let previous = members::previous_program();
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machines = NAMES.map(|name| Machine::boot(&mut network, dir.path(), name));
    let first = &machines[0];

    machines
        .iter()
        .for_each(|machine| machine.install(&previous));
    start_cluster(
        &machines,
        &format!(
            "{FLAGS} --image busybox={}",
            busybox_image(dir.path()).display()
        ),
    );
    first.apply(&WORKLOADS.replace("CONTAINER", CONTAINER));
    let before = wait_for("the pods", TIMEOUT, || {
        Some(running_pods(first)).filter(|pods| pods.len() == PODS)
    });

    // One for each server, so that old and new ones take writes in every mix.
    let kubeconfig = |name| {
        dir.path()
            .join(name)
            .join("lib/kontiki/server/admin.kubeconfig")
    };
    let writers = NAMES.map(|name| Writer::start(name, vec![kubeconfig(name)]));
    writers.iter().for_each(Writer::await_write);

    for (at, machine) in machines.iter().enumerate() {
        assert_runs(machine, &previous);
        machine.install(Path::new(KONTIKI));
        machine.stop("up");
        writers[(at + 1) % NAMES.len()].await_write();

        machine.spawn_up(&format!("kontiki up {FLAGS}"));
        await_all_up(machine);
        assert_runs(machine, Path::new(KONTIKI));
        await_versions(machine, &machines);
        writers.iter().for_each(Writer::await_write);
        assert_eq!(
            running_pods(machine),
            before,
            "after the upgrade of {}",
            NAMES[at]
        );
    }

    first.await_status(0, |_| true);
    for writer in writers {
        writer.assert_nothing_lost(&machines);
    }

    // The shims are still those of the previous program.
    for pod in first.kubectl("get pods -o name").lines() {
        assert_eq!(
            first.kubectl(&format!("exec {pod} -- cat /data/starts")),
            "started\n",
            "{pod}"
        );
    }
    assert_eq!(running_pods(first), before);
    first.kubectl("delete pods --all --timeout 60s");
    wait_for("new pods", TIMEOUT, || {
        (running_pods(first).len() == PODS).then_some(())
    });

    // The next upgrade, from this program, interrupts neither DNS nor Ingresses.
    visits::deploy(&machines);
    let visitor = Visitor::start(&machines);
    for machine in &machines {
        machine.stop("up");
        machine.spawn_up(&format!("kontiki up {FLAGS}"));
        await_all_up(machine);
        visitor.await_visits();
    }
    println!("{}", visitor.assert_none_failed());
}

fn start_cluster([first, others @ ..]: &[Machine; 3], flags: &str) {
    first.spawn_up(&format!("kontiki up {flags}"));

    let join = first.join_commands("up").swap_remove(0);
    others
        .iter()
        .for_each(|machine| machine.spawn_up(&format!("{join} {flags}")));
    await_all_up(first);
    others.iter().for_each(await_all_up);
}

/// Waits for three servers and three nodes. Version skew may remain as a warning.
#[track_caller]
fn await_all_up(machine: &Machine) {
    // A Node stays ready for some seconds without its agent, so ask the agents too.
    let answers = |name: &&str| {
        let kubectl =
            "kubectl --kubeconfig /var/lib/kontiki/server/admin.kubeconfig --request-timeout 5s";
        machine
            .run(&format!(
                "{kubectl} get --raw /api/v1/nodes/{name}/proxy/healthz"
            ))
            .status
            .success()
    };
    let is_up = |report: &Value| {
        let nodes = report["nodes"].as_array().into_iter().flatten();
        report["votersUp"] == NAMES.len()
            && nodes.filter(|node| node["isReady"] == true).count() == NAMES.len()
    };

    let reached = poll(TIMEOUT, || {
        (is_up(&machine.status().1) && NAMES.iter().all(answers)).then_some(())
    });
    assert!(reached.is_some(), "{:#}", machine.status().1);
}

/// Waits until `kontiki status` shows each server and node with the version that is installed
/// there, and warns exactly if they differ.
#[track_caller]
fn await_versions(asked: &Machine, machines: &[Machine; 3]) {
    let versions = machines.each_ref().map(|machine| {
        let line = machine.succeed("kontiki --version");
        line.trim().trim_start_matches("kontiki ").to_owned()
    });
    let is_skewed = versions.iter().any(|version| *version != versions[0]);

    let has_versions = |rows: &Value| {
        NAMES.iter().zip(&versions).all(|(name, version)| {
            let mut rows = rows.as_array().into_iter().flatten();
            rows.any(|row| row["name"] == *name && row["release"] == *version)
        })
    };
    let reached = poll(TIMEOUT, || {
        let report = asked.status().1;
        let warns = report["problems"].to_string().contains("version skew");
        let is_shown = has_versions(&report["members"]) && has_versions(&report["nodes"]);
        (is_shown && warns == is_skewed).then_some(())
    });
    assert!(reached.is_some(), "{versions:?}: {:#}", asked.status().1);
}

#[track_caller]
fn assert_runs(machine: &Machine, program: &Path) {
    let list = "for p in /proc/[0-9]*; do case $(tr '\\0' ' ' <$p/cmdline | cut -d' ' -f2) in \
                up|server|node-agent) readlink $p/exe;; esac; done";
    let expected = format!("{}\n", program.canonicalize().unwrap().display());
    assert_eq!(machine.succeed(list), expected.repeat(3));
}

/// A line for each running pod, with all that a restart or a replacement would change.
fn running_pods(server: &Machine) -> Vec<String> {
    let columns = "NAME:.metadata.name,UID:.metadata.uid,DELETED:.metadata.deletionTimestamp,IP:.status.podIP,\
                   RESTARTS:..restartCount,CONTAINER:..containerID";
    let get = format!(
        "get pods --field-selector status.phase=Running --no-headers -o custom-columns={columns}"
    );
    server.kubectl(&get).lines().map(str::to_owned).collect()
}
