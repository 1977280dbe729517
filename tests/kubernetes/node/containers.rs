//! What containers see and may do, under each runtime.
//!
//! xtask: needs crun runc

use serde_json::{Value, json};

use super::{await_log, boot, pod};
use crate::support::await_eq;
use crate::support::machines::{Machine, Network};

#[test]
fn the_same_pod_runs_under_each_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    let rule = json!({"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28});
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
    node.succeed(&format!(
        "mkdir -p /var/lib/kubelet/seccomp && echo '{profile}' > /var/lib/kubelet/seccomp/full.json"
    ));
    let mounts = node.succeed("cat /proc/mounts");
    for handler in ["kontiki", "runc", "crun", "runsc"] {
        let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": handler}, "handler": handler});
        node.apply(&class.to_string());
        node.apply(&inspecting_pod(handler).to_string());
    }
    for handler in ["kontiki", "runc", "crun"] {
        check(&node, handler);
    }
    let refusals = || node.kubectl("get events | grep -o 'runsc is not installed' | uniq");
    await_eq(refusals, "runsc is not installed\n");

    // The agent itself shows the volume there.
    assert_eq!(
        node.succeed("grep -v ' /var/lib/kubelet/pods/[^ ]*~empty-dir/v ' /proc/mounts"),
        mounts,
        "a pod's mounts have reached the node"
    );

    node.kubectl("delete pods --all");
    await_eq(
        || node.succeed("ls /var/lib/kontiki/node-agent/scratch"),
        "",
    );
}

fn inspecting_pod(handler: &str) -> Value {
    let script = "echo $$$$ $(hostname) $(id -u) $WORD; grep -E 'CapBnd|Seccomp:' /proc/1/status | xargs; \
        cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>&-; touch /v/x 2>&1; unshare -U echo escaped 2>&-; \
        exec sleep 1000";
    let mut pod = pod(handler, script);
    let container = |name: &str, script: &str, security: Value| {
        let mounts = json!([{"name": "v", "mountPath": "/v", "readOnly": name == "c"}]);
        json!({"name": name, "image": "busybox:1", "command": ["sh", "-c", script], "securityContext": security, "volumeMounts": mounts})
    };
    let spec = &mut pod["spec"];
    spec["runtimeClassName"] = handler.into();
    spec["resources"] =
        json!({"limits": {"memory": "128Mi", "cpu": "1"}, "requests": {"cpu": "10m"}});
    spec["volumes"] = json!([{"name": "v"}]);
    spec["initContainers"] = json!([container(
        "init",
        "echo \"WORD='hello'\" > /v/env",
        json!({"privileged": true})
    )]);
    spec["containers"] = json!([
        container("c", script, json!({"runAsUser": 7})),
        container("profile", "mkdir /x; exit 3", json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "full.json"}})),
        container("terminal", "tty > /dev/tty", json!({})),
        {"name": "typo", "image": "busybox:1", "command": ["nothing"]},
    ]);
    spec["containers"][0]["env"] = json!([{"name": "WORD", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "WORD"}}}]);
    spec["containers"][2]["tty"] = true.into();
    pod
}

fn check(node: &Machine, handler: &str) {
    let field = |path: &str| node.kubectl(&format!("get pod {handler} -o 'jsonpath={{{path}}}'"));
    let seen = format!(
        "1 {handler} 7 hello\nCapBnd: 00000000a80425fb Seccomp: 2\n134217728\ntouch: /v/x: Read-only file system\n"
    );
    await_eq(
        || field(".status.initContainerStatuses..reason}{.status.initContainerStatuses..message"),
        "Completed",
    );
    await_log(node, &format!("{handler} -c c"), &seen);
    await_eq(|| field(".status.containerStatuses..exitCode"), "3 0 128");
    assert!(
        node.kubectl(&format!("logs {handler} -c profile"))
            .contains("No space left")
    );
    assert_eq!(
        node.kubectl(&format!("logs {handler} -c terminal")).trim(),
        "/dev/pts/0"
    );
    let error = field(".status.containerStatuses[3]..message");
    assert!(
        error.contains("not found in $PATH") && (handler == "kontiki" || error.contains(handler)),
        "{error}"
    );
    assert_eq!(
        node.kubectl(&format!("exec {handler} -c c -- ls /proc/1/fd")),
        "0\n1\n2\n"
    );
    node.kubectl(&format!(
        "debug {handler} --profile=baseline --image=busybox:1 --target=c -c debug -- cat /proc/1/comm"
    ));
    await_log(node, &format!("{handler} -c debug"), "sleep\n");
    assert_eq!(
        field(".spec.resources.requests.memory} {.status.qosClass"),
        "128Mi Burstable"
    );
}

#[test]
fn a_pod_restarts_in_place_by_rule_and_for_a_new_image() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    let mut again = pod(
        "again",
        "grep -c . /dev/shm/runs | grep 2 || exit 88; sleep 1000",
    );
    let spec = &mut again["spec"];
    spec["initContainers"] = json!([{"name": "init", "image": "busybox:1", "command": ["sh", "-c", "echo x >> /dev/shm/runs"]}]);
    spec["containers"][0]["restartPolicy"] = "Never".into();
    spec["containers"][0]["restartPolicyRules"] = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [88]}}]);
    node.apply(&again.to_string());
    await_log(&node, "again -c c", "2\n");

    node.succeed("kontiki image export busybox:1 ~/copy.tar && kontiki image import ~/copy.tar --name copy:2");
    node.kill("agent");
    node.kubectl("set image pod/again c=copy:2");
    node.spawn_agent(super::AGENT);
    await_eq(
        || node.kubectl("get pod again -o jsonpath={..restartCount} | xargs -n1 | sort | xargs"),
        "1 2\n",
    );
    assert!(
        node.kubectl("get pod again -o jsonpath={.status.containerStatuses[0].image}")
            .ends_with("copy:2")
    );
}
