//! What programs in pods and tools on the node expect of a kubelet with runc. `tests/pods` compares
//! with the real ones.
//!
//! xtask: root

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::await_eq;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};

/// A machine with a server and an agent, whose `/run` is `noexec` as on Debian.
pub(crate) fn start_node(network: &mut Network, dir: &Path) -> Machine {
    let node = Machine::boot(network, dir, "node");
    node.succeed("mount -o remount,bind,noexec /run");

    let join = &node.create_cluster("")[1];
    node.spawn_agent(&format!(
        "{join} --image busybox={}",
        busybox_image(dir).display()
    ));
    node.await_node("node");
    node
}

pub(crate) fn container(name: &str, script: &str, mut fields: Value) -> Value {
    fields["name"] = name.into();
    fields["image"] = "busybox".into();
    fields["imagePullPolicy"] = "Never".into();
    fields["command"] = json!(["sh", "-c", format!("{script}; exec sleep 1000")]);
    fields
}

/// Starts the pod `p`, and waits until it is ready.
pub(crate) fn run_pod(node: &Machine, mut spec: Value) {
    spec["terminationGracePeriodSeconds"] = 0.into();
    let metadata = json!({"name": "p", "labels": {"app": "p"}});

    node.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string(),
    );
    await_eq(
        || {
            node.kubectl(
                r#"get pod p -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'"#,
            )
        },
        "True",
    );
}

#[test]
fn programs_in_pods_may_do_what_runc_allows() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    node.kubectl("create secret generic scripts '--from-literal=hello=echo hello'");

    let mounts = json!([
        {"name": "scripts", "mountPath": "/scripts"},
        {"name": "scripts", "mountPath": "/proc/meminfo", "subPath": "hello"},
        {"name": "memory", "mountPath": "/new", "subPath": "new"},
    ]);
    let sidecar =
        json!({"restartPolicy": "Always", "ports": [{"name": "side", "containerPort": 81}]});
    let serve = "mkdir /www; echo served > /www/index.html; httpd -h /www -p $(hostname -i):81; httpd -h /www -p 127.0.0.1:82";
    run_pod(
        &node,
        json!({
            "initContainers": [container("sidecar", serve, sidecar)],
            "containers": [
                container("plain", "true", json!({"volumeMounts": mounts})),
                container("privileged", "true", json!({"securityContext": {"privileged": true}})),
            ],
            "volumes": [
                {"name": "scripts", "secret": {"secretName": "scripts", "defaultMode": 0o755}},
                {"name": "memory", "emptyDir": {"medium": "Memory"}},
            ],
        }),
    );

    for (name, script, expected) in [
        ("plain", "/scripts/hello", "hello\n"),
        ("plain", "cat /proc/meminfo", "echo hello"),
        ("plain", "stat -c %a /new", "1777\n"),
        ("plain", "mknod /null c 1 3 && cat /null", ""),
        (
            "plain",
            "mknod /kmsg c 1 11 && (true >> /kmsg) 2>&1 | grep -c permitted",
            "1\n",
        ),
        // The kernel may lack the driver, which is not the runtime's refusal.
        (
            "plain",
            "mknod /dev/tun c 10 200 && ! head -c 0 /dev/tun 2>&1 | grep -i permi",
            "",
        ),
        (
            "privileged",
            "cd /sys/fs/cgroup; ! test -d pids || cd pids; mkdir below && rmdir below",
            "",
        ),
    ] {
        assert_eq!(
            node.kubectl(&format!("exec p -c {name} -- sh -c '{script}'")),
            expected,
            "{script}"
        );
    }

    node.kubectl("expose pod p --port 80 --target-port side");
    await_eq(
        || {
            node.kubectl(
                "get endpoints p --ignore-not-found -o 'jsonpath={.subsets[*].ports[*].port}'",
            )
        },
        "81",
    );

    let proxy = |port: u16| {
        node.kubectl(&format!(
            "get --raw /api/v1/namespaces/default/pods/p:{port}/proxy/ || echo failed"
        ))
    };
    await_eq(|| proxy(81), "served\n");
    await_eq(
        || node.kubectl("exec p -c plain -- wget -qO- 127.0.0.1:82 || true"),
        "served\n",
    );
    assert_eq!(proxy(82), "failed\n");
}

#[test]
fn a_privileged_monitor_sees_the_nodes_processes_and_cgroups() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());

    let fields = json!({
        "securityContext": {"privileged": true},
        "volumeMounts": [{"name": "proc", "mountPath": "/proc"}],
    });
    let volume = json!({"name": "proc", "hostPath": {"path": "/proc"}});
    run_pod(
        &node,
        json!({"containers": [container("c", "true", fields)], "volumes": [volume]}),
    );

    let describe_init = "cat /proc/1/cmdline /proc/1/cgroup";
    assert_eq!(
        node.kubectl(&format!("exec p -- {describe_init}")),
        node.succeed(describe_init)
    );

    // Tools such as OpenTofu take any other annotation for drift.
    let annotations = node.kubectl("get pod p -o 'jsonpath={.metadata.annotations}'");
    let annotations: BTreeMap<String, String> = serde_json::from_str(&annotations).unwrap();
    assert!(
        annotations.keys().all(|key| key.contains("kubernetes.io/")),
        "{annotations:?}"
    );
}

#[test]
fn tools_on_the_node_find_volumes_logs_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    node.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim}).to_string());

    let fields = json!({
        "volumeMounts": [{"name": "empty", "mountPath": "/empty"}, {"name": "data", "mountPath": "/data"}],
        "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}},
    });
    run_pod(
        &node,
        json!({
            "containers": [container("c", "echo one > /empty/file; echo two > /data/file; echo logged", fields)],
            "volumes": [{"name": "empty", "emptyDir": {}}, {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        }),
    );

    let volume = node.kubectl("get pvc data -o 'jsonpath={.spec.volumeName}'");
    let backup =
        format!("cd /var/lib/kubelet/pods/*/volumes && cat */empty/file */{volume}/file || true");
    await_eq(|| node.succeed(&backup), "one\ntwo\n");

    let collect = "setpriv --reuid 1000 --regid 0 --clear-groups sh -c 'cut -d\" \" -f4 /var/log/containers/p_*' || true";
    await_eq(|| node.succeed(collect), "logged\n");

    let page = node.kubectl("get --raw /api/v1/nodes/node/proxy/metrics/cadvisor");
    for (name, expected) in [
        ("spec_memory_limit_bytes", f64::from(64 << 20)),
        ("spec_cpu_quota", 50_000.0),
        ("oom_events_total", 0.0),
    ] {
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("container_{name}{{")));
        assert_eq!(
            line.and_then(|line| line.rsplit(' ').next()?.parse().ok()),
            Some(expected),
            "{name} in {page}"
        );
    }

    for total in [r#"{id="/"}"#, r#"{namespace="default",pod="p"}"#] {
        assert!(
            page.contains(&format!("container_memory_working_set_bytes{total} ")),
            "{page}"
        );
    }

    let summary = node.kubectl("get --raw /api/v1/nodes/node/proxy/stats/summary");
    let summary: Value = serde_json::from_str(&summary).unwrap();
    for path in [
        "/node/fs/capacityBytes",
        "/node/network/interfaces/0/name",
        "/pods/0/network/rxBytes",
        "/pods/0/ephemeral-storage/usedBytes",
        "/pods/0/containers/0/rootfs/usedBytes",
    ] {
        assert!(summary.pointer(path).is_some(), "{path} in {summary}");
    }
    let volumes = &summary["pods"][0]["volume"];
    assert_eq!(
        (&volumes[0]["name"], &volumes[0]["inodesUsed"]),
        (&json!("empty"), &json!(1))
    );
    assert_eq!(volumes[1]["pvcRef"]["name"], "data");

    node.kubectl("delete pod p");
    await_eq(|| node.succeed("ls /var/lib/kubelet/pods"), "");
    assert_eq!(
        node.succeed(&format!(
            "cat /var/lib/kontiki/node-agent/volumes/{volume}/file"
        )),
        "two\n"
    );
}

#[test]
fn a_container_has_its_disk_usage_although_its_pod_was_measured_before_it_started() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    let first_container = || {
        let summary = node.kubectl("get --raw /api/v1/nodes/node/proxy/stats/summary");
        serde_json::from_str::<Value>(&summary).unwrap()["pods"][0]["containers"][0].clone()
    };

    let init = container(
        "init",
        "until test -e /go; do sleep 1; done; exit",
        json!({}),
    );
    let spec = json!({"initContainers": [init], "containers": [container("c", "true", json!({}))]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    node.apply(&pod.to_string());
    await_eq(|| first_container()["name"].to_string(), r#""init""#);

    // The end of the container may also end this command.
    node.kubectl("exec p --container=init -- touch /go || true");
    await_eq(|| first_container()["name"].to_string(), r#""c""#);
    let stats = first_container();
    assert!(stats["rootfs"]["usedBytes"].is_u64(), "{stats}");
}

#[test]
fn a_local_disk_is_formatted_only_while_it_is_blank() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    // The device goes away with the last process that has it open.
    node.spawn(
        "disk",
        "sh -c 'cd /var/lib && truncate -s 16M disk.img && loop=$(losetup --find --show disk.img) \
         && exec 3< $loop && losetup --detach $loop && ln -s $loop disk && exec sleep 1000'",
    );
    await_eq(
        || node.succeed("test -b /var/lib/disk && echo there || true"),
        "there\n",
    );
    node.apply(
        "---
        {apiVersion: v1, kind: List, items: [
          {apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, spec: {
            local: {path: /var/lib/disk}, accessModes: [ReadWriteOnce], capacity: {storage: 1Mi},
            nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
              {key: kubernetes.io/hostname, operator: In, values: [node]}]}]}}}},
          {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: disk}, spec: {
            storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]}",
    );

    let fields = json!({"volumeMounts": [{"name": "disk", "mountPath": "/disk"}]});
    let spec = json!({
        "containers": [container("c", "echo run >> /disk/runs; ls /disk; cat /disk/runs", fields)],
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}],
    });
    for runs in ["run\n", "run\nrun\n"] {
        run_pod(&node, spec.clone());
        await_eq(
            || node.kubectl("logs p"),
            &format!("lost+found\nruns\n{runs}"),
        );
        node.kubectl("delete pod p");
        await_eq(
            || node.succeed("grep -c local-volume /proc/mounts || true"),
            "0\n",
        );
    }
}

#[test]
fn volumes_in_memory_stay_out_of_swap() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = start_node(&mut network, dir.path());
    // Before Linux 6.4, the pod must start without the option.
    let probe = node.run("mount -t tmpfs -o noswap tmpfs /mnt");
    let expected = if probe.status.success() { "2\n" } else { "0\n" };

    let mounts = json!([{"name": "memory", "mountPath": "/memory"}]);
    run_pod(
        &node,
        json!({
            "containers": [container("c", "true", json!({"volumeMounts": mounts}))],
            "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
        }),
    );

    let count = "exec p -- grep -cE '(/memory|/serviceaccount) .*noswap' /proc/mounts || true";
    assert_eq!(node.kubectl(count), expected);

    node.lose_pods();
    assert_eq!(node.succeed("grep /run/kontiki /proc/mounts || true"), "");
}
