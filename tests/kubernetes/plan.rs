//! `kontiki plan` and `kontiki trace`, beside what the cluster then does.
//!
//! xtask: slow

use std::path::Path;
use std::process::Command;

use super::history::words;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, text, wait_for};

const SHOP: &str = "---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: small, namespace: shop}, spec: {hard: {pods: 4}}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web, namespace: shop}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: shop}, stringData: {word: horse}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      terminationGracePeriodSeconds: 0
      containers:
        - name: web
          image: busybox
          imagePullPolicy: Never
          command: [sh, -c, 'echo ready; exec sleep 600']
          env: [{name: KEPT, value: a}, {name: DROPPED, value: b}]
          resources: {requests: {cpu: 1m}}
---
";

/// A pod with a priority class of its own. No node has room for two of them.
fn holding_a_port(name: &str, priority: i32) -> String {
    format!(
        "---
{{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {{name: {name}}}, value: {priority}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  priorityClassName: {name}
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: busybox
      imagePullPolicy: Never
      command: [sh, -c, 'exec sleep 600']
      ports: [{{containerPort: 80, hostPort: 8099}}]
"
    )
}

fn plan(dev: &Dev, manifest: &str) -> (i32, String) {
    plan_as(dev, dev.kubeconfig(), manifest)
}

/// The exit code, and all that was printed. The manifest comes through a pipe, as Helm's does.
fn plan_as(dev: &Dev, kubeconfig: &Path, manifest: &str) -> (i32, String) {
    let input = dev.kubectl().manifest(manifest).reopen().unwrap();
    let mut command = Command::new(KONTIKI);
    let output = command
        .args(["plan", "--exit-code", "-f", "-"])
        .env("KUBECONFIG", kubeconfig)
        .stdin(input)
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        text(&output.stdout) + &text(&output.stderr),
    )
}

#[track_caller]
fn check(dev: &Dev, manifest: &str, code: i32, parts: &[(&str, usize)]) {
    let (exited, shown) = plan(dev, manifest);
    assert_eq!(exited, code, "{shown}");
    for (part, count) in parts {
        assert_eq!(shown.matches(part).count(), *count, "{part}: {shown}");
    }
}

fn a_colleague_is_not_told_that_pods_fit(dev: &Dev) {
    let binding = "-n shop create rolebinding ann --clusterrole=edit --user=ann";
    dev.kubectl().run(&words(binding));
    let ann = dev.kubeconfig_of("ann");
    let deployment = SHOP.rsplit("---").nth(1).unwrap();

    let (code, shown) = plan_as(dev, &ann, deployment);
    assert_eq!(code, 0, "{shown}");
    let (code, shown) = plan_as(dev, &ann, &deployment.replace("cpu: 1m", "cpu: 999"));
    assert_eq!(code, 5, "{shown}");
    assert!(shown.contains("the new pods may not fit"), "{shown}");
}

#[test]
fn a_plan_foresees_pods_and_changes_nothing_and_a_trace_follows_the_command() {
    let mut dev = Dev::start(3, 1);
    let kubectl = dev.kubectl();
    let windows = format!("\u{feff}{}", SHOP.replace('\n', "\r\n"));
    check(
        &dev,
        &windows,
        4,
        &[
            ("  create web-", 2),
            (" on node-1", 2),
            ("horse", 0),
            ("5 to create", 1),
        ],
    );
    let error = kubectl.refused(&["get", "namespace", "shop"]);
    assert!(error.contains("(NotFound)"), "{error}");

    kubectl.file("apply", SHOP);
    kubectl.run(&["-n", "shop", "rollout", "status", "deployment/web"]);
    check(
        &dev,
        SHOP,
        0,
        &[("0 to create, 0 to change, 5 unchanged; 0 problems", 1)],
    );
    check(
        &dev,
        &SHOP.replace(", {name: DROPPED, value: b}", ""),
        4,
        &[("DROPPED", 1), ("  replace web-", 2)],
    );
    check(
        &dev,
        &SHOP.replace("horse", "zebra"),
        4,
        &[("(hidden, changed)", 1), ("emVicmE", 0), ("pods of", 0)],
    );
    check(
        &dev,
        &SHOP.replace("replicas: 2", "replicas: 5"),
        3,
        &[("  create web-", 2), ("exceeded quota: small", 1)],
    );
    check(
        &dev,
        &SHOP.replace("cpu: 1m", "cpu: 9999"),
        3,
        &[("1 pod would not fit", 1), ("  replace", 0)],
    );
    check(
        &dev,
        &SHOP.replace("replicas:", "replica:"),
        3,
        &[("unknown field \"spec.replica\"", 1)],
    );
    check(&dev, "", 1, &[("no objects", 1)]);
    a_colleague_is_not_told_that_pods_fit(&dev);
    assert_eq!(
        kubectl.run(&[
            "-n",
            "shop",
            "get",
            "deployment/web",
            "-ojsonpath={.metadata.generation}"
        ]),
        "1"
    );

    kubectl.file("apply", &holding_a_port("low", 1));
    kubectl.await_field("pod/low", ".spec.nodeName", "node-1");
    dev.kill_leader();
    wait_for("a plan after the election", TIMEOUT, || {
        (plan(&dev, SHOP).0 == 0).then_some(())
    });
    check(
        &dev,
        &holding_a_port("high", 2),
        4,
        &[
            ("  preempt low on node-1", 1),
            ("  create high on node-1", 1),
        ],
    );

    let pod = kubectl.run(&[
        "-n",
        "shop",
        "get",
        "pods",
        "-ojsonpath={.items[0].metadata.name}",
    ]);
    let traced = wait_for("the first log line", TIMEOUT, || {
        let output = Command::new(KONTIKI)
            .args(["trace", "pod", "-n", "shop", &pod])
            .env("KUBECONFIG", dev.kubeconfig())
            .output();
        Some(text(&output.unwrap().stdout)).filter(|traced| traced.contains("web: first log line"))
    });
    let stages = [
        "Deployment web: request by kubernetes-admin",
        "Deployment web: admitted",
        "request by deployment-controller",
        "request by replicaset-controller",
        "Raft commit",
        "scheduled",
        "seen by the agent",
        "web: image ready",
        "web: first log line",
    ];
    let places = stages.map(|stage| traced.find(stage));
    assert!(places[0].is_some() && places.is_sorted(), "{traced}");
    dev.stop();
}
