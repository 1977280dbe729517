//! What a node offers besides ordinary pods, and what it keeps when its agent dies.
//!
//! xtask: slow

mod containers;
mod kubelet;
mod lifecycle;
mod pod_fields;
mod registry;

use std::path::Path;

use serde_json::{Value, json};

use crate::support::await_eq;
use crate::support::images::{busybox_image, image_of};
use crate::support::machines::{Machine, Network};
use crate::support::stories;

pub(super) const AGENT: &str = "kontiki node-agent --pod-manifest-path /var/lib/manifests";

/// A server and an agent on one machine.
pub(super) fn boot(network: &mut Network, dir: &Path) -> Machine {
    boot_with(network, dir, "")
}

fn boot_with(network: &mut Network, dir: &Path, agent_flags: &str) -> Machine {
    start_cluster(Machine::boot(network, dir, "node"), dir, agent_flags)
}

fn start_cluster(node: Machine, dir: &Path, agent_flags: &str) -> Machine {
    // As systemd does.
    node.succeed("mount --make-rshared / && mkdir /var/lib/manifests");
    let join = node.create_cluster("--node-grace=600")[1].replace("kontiki node-agent", AGENT);
    node.spawn_agent(&format!(
        "{join} {agent_flags} --image busybox:1={}",
        busybox_image(dir).display()
    ));
    node.await_node("node");
    node
}

pub(super) fn pod(name: &str, script: &str) -> Value {
    let container = json!({"name": "c", "image": "busybox:1", "command": ["sh", "-c", script]});
    let spec = json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

#[track_caller]
pub(super) fn await_log(node: &Machine, pod: &str, expected: &str) {
    await_eq(
        || node.kubectl(&format!("logs {pod} 2>&1 || true")),
        expected,
    );
}

#[test]
fn a_node_serves_its_files_images_and_manifests_until_it_shuts_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    stories![
        a_command_runs_without_an_image(&node),
        a_pod_bound_by_hand_cannot_take_a_host_port(&node),
        a_host_port_passes_from_a_pod_that_was_deleted_by_force(&node),
        restricted_pods_do_not_get_the_nodes_files(&node),
        an_image_volume_stays_while_it_is_mounted(&node, dir.path()),
        a_static_pod_follows_its_manifest(&node),
        pods_stop_before_the_machine(&node, dir.path()),
    ];
}

fn a_command_runs_without_an_image(node: &Machine) {
    node.kubectl(
        "run host --image=kontiki.local/host --restart=Never -- sh -c 'touch /etc/x 2>&- || cat /etc/os-release'",
    );
    await_log(node, "host", &node.succeed("cat /etc/os-release"));
    let stages =
        || node.succeed("kontiki trace pod host | sed -E 's/ +[0-9.]+ ms.*//' | sort | paste -sd,");
    await_eq(
        stages,
        "Pod host: admitted,Pod host: request by kubernetes-admin,host: first log line,host: image ready,host: running,\
         host: starting,reported,sandbox ready,saved (Raft commit),scheduled,seen by the agent,volumes ready\n",
    );
    node.succeed("grep 'stdout F ID=' /var/log/containers/host_default_host-*.log");
    node.kubectl("delete pod host");
    await_eq(
        || node.succeed("find /var/log/pods /var/log/containers -mindepth 1"),
        "",
    );
}

fn a_pod_bound_by_hand_cannot_take_a_host_port(node: &Machine) {
    for (name, protocol, state) in [
        ("first", "TCP", "Running"),
        ("udp", "UDP", "Running"),
        ("late", "TCP", "FailedNodePorts"),
    ] {
        let mut pod = pod(name, "sleep 1000");
        pod["spec"]["nodeName"] = "node".into();
        pod["spec"]["containers"][0]["ports"] =
            json!([{"containerPort": 80, "hostPort": 8080, "protocol": protocol}]);
        node.apply(&pod.to_string());
        await_eq(
            || {
                node.kubectl(&format!(
                    "get pod {name} -o jsonpath={{.status.phase}}{{.status.reason}}"
                ))
            },
            state,
        );
    }
    node.kubectl("delete pod first udp late");
}

fn a_host_port_passes_from_a_pod_that_was_deleted_by_force(node: &Machine) {
    let create = |name| {
        // As process 1, the server ignores SIGTERM, and so outlasts its successor's arrival.
        let mut pod = pod(name, "hostname > index.html; exec httpd -f");
        pod["spec"]["nodeName"] = "node".into();
        pod["spec"]["terminationGracePeriodSeconds"] = 2.into();
        pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8081}]);
        node.apply(&pod.to_string());
    };
    let get = format!("curl --silent --max-time 1 {}:8081 || true", node.address);

    create("former");
    await_eq(|| node.succeed(&get), "former\n");

    // The agent learns of both changes at once.
    node.signal("agent", "STOP");
    node.kubectl("delete pod former --force");
    create("successor");
    node.signal("agent", "CONT");

    await_eq(|| node.succeed(&get), "successor\n");
    node.kubectl("delete pod successor");
}

fn restricted_pods_do_not_get_the_nodes_files(node: &Machine) {
    node.kubectl("label namespace default pod-security.kubernetes.io/enforce=baseline");
    await_eq(
        || {
            node.kubectl("run p --dry-run=server --image=kontiki.local/host 2>&1 | grep -o 'hostPath volumes' || true")
        },
        "hostPath volumes\n",
    );
    node.apply(&pod("spy", "sleep 1000").to_string());
    node.kubectl("debug spy --profile=baseline --image=kontiki.local/host -- true");
    await_eq(
        || {
            node.kubectl("get pod spy -o jsonpath={.status.ephemeralContainerStatuses[*].state.waiting.reason}")
        },
        "InvalidImageName",
    );
}

fn an_image_volume_stays_while_it_is_mounted(node: &Machine, dir: &Path) {
    std::fs::write(dir.join("weights"), "42\n").unwrap();
    let image = image_of(dir, &["model:1"], &[("model", dir.join("weights"))]);
    node.succeed(&format!("kontiki image import {}", image.display()));
    let mut reader = pod(
        "reader",
        "touch /all/x 2>&- || cat /all/usr/bin/model /part/model; sleep 1000",
    );
    reader["spec"]["volumes"] = json!([{"name": "v", "image": {"reference": "model:1"}}]);
    reader["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/all"}, {"name": "v", "mountPath": "/part", "subPath": "usr/bin"}]);
    node.apply(&reader.to_string());
    await_log(node, "reader", "42\n42\n");
    assert_eq!(
        node.succeed("kontiki image remove model:1 && kontiki image prune --all"),
        ""
    );
    assert_eq!(
        node.kubectl("exec reader -- head -1 /all/etc/group"),
        "root:x:0:\n"
    );
    node.kubectl("delete pod reader");
    assert_eq!(node.succeed("kontiki image prune"), "");
    assert_eq!(node.succeed("kontiki image prune --all").lines().count(), 1);
}

fn a_static_pod_follows_its_manifest(node: &Machine) {
    for word in ["first", "second"] {
        node.succeed(&format!(
            "echo '{}' > /var/lib/manifests/a.yaml",
            pod("static", &format!("echo {word}"))
        ));
        await_log(node, "static-node", &format!("{word}\n"));
    }
    node.succeed("sed -i 's/Never/Sometimes/' /var/lib/manifests/a.yaml");
    await_eq(
        || node.logged("agent").contains("Sometimes").to_string(),
        "true",
    );
    assert_eq!(
        node.kubectl("logs static-node"),
        "second\n",
        "an invalid manifest leaves the pod alone"
    );
    node.succeed("rm /var/lib/manifests/a.yaml");
    await_eq(
        || node.kubectl("get pod static-node --ignore-not-found"),
        "",
    );
}

fn pods_stop_before_the_machine(node: &Machine, dir: &Path) {
    let mut tidy = pod("tidy", "trap 'exit 7' TERM; echo ready; sleep 1000 & wait");
    tidy["spec"]["terminationGracePeriodSeconds"] = 30.into();
    node.apply(&tidy.to_string());
    node.succeed(&format!(
        "echo '{}' > /var/lib/manifests/a.yaml",
        pod("static", "echo up; sleep 1000")
    ));
    await_log(node, "tidy", "ready\n");
    await_log(node, "static-node", "up\n");
    // The machine has no systemd.
    node.succeed(&format!(
        "cd {}/node/bin && printf '#!/bin/sh\\necho stopping' > systemctl && chmod +x systemctl",
        dir.display()
    ));
    node.stop("agent");
    assert_eq!(
        node.kubectl("get pod tidy -o jsonpath={.status.reason},{..exitCode}"),
        "Terminated,7"
    );
    assert!(
        node.kubectl("describe node")
            .contains("node is shutting down")
    );
    node.spawn_agent(AGENT);
    await_eq(
        || node.kubectl("get pod static-node --ignore-not-found -o jsonpath={.status.phase}"),
        "Running",
    );
    assert_eq!(
        node.kubectl("get pod tidy -o jsonpath={.status.reason}"),
        "Terminated"
    );
}

/// Ten pods and kills, or `KONTIKI_TRIALS`.
#[test]
fn an_agent_that_is_killed_at_random_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    let resources = || {
        node.succeed("ps -e -o comm | grep shim; ls /run/kontiki/node-agent/pods /var/lib/kontiki/node-agent/[ps]*/ /var/log/pods | sed s/^spare-.*/spare/; grep -c . /proc/net/dev /proc/mounts")
    };
    let pods = 1..=std::env::var("KONTIKI_TRIALS").map_or(10, |count| count.parse().unwrap());
    node.apply(&pod("steady", "echo up; sleep 10000").to_string());
    await_log(&node, "steady", "up\n");

    // One link for the pod and one for the spare sandbox.
    await_eq(|| node.succeed("grep -c '^kp' /proc/net/dev"), "2\n");
    let before = resources();
    node.succeed("mkdir -p /var/lib/kontiki/node-agent/scratch/before-the-reboot/upper");
    for number in pods.clone() {
        let mut pod = pod(
            &format!("p{number:03}"),
            &format!(
                "echo {number} >> /runs/log; sleep 0.{}; exit {number}",
                number % 10
            ),
        );
        pod["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": dir.path()}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/runs"}]);
        node.apply(&pod.to_string());
        // The moment of the fault.
        std::thread::sleep(std::time::Duration::from_millis(rand::random_range(0..300)));
        node.kill("agent");
        node.spawn_agent(AGENT);
    }
    let numbers = pods
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join(" ");
    await_eq(
        || node.kubectl("get pods -o jsonpath={..exitCode}"),
        &numbers,
    );
    assert_eq!(
        node.succeed(&format!("sort -n {}/log | xargs", dir.path().display()))
            .trim(),
        numbers,
        "each pod runs once"
    );

    node.kubectl("delete pods --wait=false --field-selector metadata.name!=steady");
    await_eq(resources, &before);
    await_eq(|| node.kubectl("exec steady -- echo up || true"), "up\n");
}
