//! Controllers and the scheduler with real pods, as kubectl shows them.
//!
//! xtask: slow

use serde_json::{Value, json};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{Kubectl, await_eq, succeed, wait_for};

const SLEEP: &str = "sleep 1000";

#[test]
fn workloads_roll_out_and_back() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    a_broken_rollout_is_undone(&kubectl);
    a_daemon_set_surges_and_rolls_back(&kubectl);
    a_stateful_set_stops_at_its_partition(&kubectl);
    dev.stop();
}

fn a_broken_rollout_is_undone(kubectl: &Kubectl) {
    create(
        kubectl,
        "apps/v1/Deployment/web",
        workload("web", SLEEP, json!({"replicas": 2})),
    );
    roll_out(kubectl, "deployment/web");
    kubectl.run(&["rollout", "pause", "deployment/web"]);
    kubectl.run(&["set", "image", "deployment/web", "c=busybox:typo"]);
    patch(
        kubectl,
        "deployment/web",
        &json!({"progressDeadlineSeconds": 1}),
    );
    let generation = kubectl.field("deployment/web", ".metadata.generation");
    kubectl.await_field("deployment/web", ".status.observedGeneration", &generation);
    assert_eq!(kubectl.field("replicasets", ".items[*].spec.replicas"), "2");
    kubectl.run(&["rollout", "resume", "deployment/web"]);
    assert!(
        kubectl
            .refused(&["rollout", "status", "deployment/web", "--timeout=60s"])
            .contains("exceeded its progress deadline")
    );
    assert_eq!(
        kubectl.field("deployment/web", ".status.availableReplicas"),
        "2"
    );
    patch(
        kubectl,
        "deployment/web",
        &json!({"progressDeadlineSeconds": 600}),
    );
    kubectl.run(&["rollout", "undo", "deployment/web"]);
    await_eq(
        || of_pods(kubectl, "web", "spec.containers[0].image"),
        "busybox busybox",
    );
    roll_out(kubectl, "deployment/web");
    assert!(
        kubectl
            .run(&["rollout", "history", "deployment/web"])
            .contains("\n3 ")
    );
    patch(
        kubectl,
        "deployment/web",
        &json!({"strategy": {"type": "Recreate", "rollingUpdate": null}}),
    );
    kubectl.run(&["set", "image", "deployment/web", "c=busybox:typo"]);
    await_eq(
        || of_pods(kubectl, "web", "status.phase"),
        "Pending Pending",
    );
}

fn a_daemon_set_surges_and_rolls_back(kubectl: &Kubectl) {
    let strategy =
        json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}});
    create(
        kubectl,
        "apps/v1/DaemonSet/logs",
        workload("logs", SLEEP, strategy),
    );
    roll_out(kubectl, "daemonset/logs");
    kubectl.run(&["set", "image", "daemonset/logs", "c=busybox:typo"]);
    await_eq(
        || of_pods(kubectl, "logs", "status.phase"),
        "Pending Running Running",
    );
    kubectl.run(&["rollout", "undo", "daemonset/logs"]);
    await_eq(
        || of_pods(kubectl, "logs", "spec.nodeName"),
        "node-1 node-2",
    );
}

fn a_stateful_set_stops_at_its_partition(kubectl: &Kubectl) {
    let strategy = json!({"rollingUpdate": {"partition": 1, "maxUnavailable": 2}});
    let spec =
        json!({"replicas": 3, "podManagementPolicy": "Parallel", "updateStrategy": strategy});
    create(
        kubectl,
        "apps/v1/StatefulSet/db",
        workload("db", SLEEP, spec),
    );
    kubectl.await_field("statefulset/db", ".status.readyReplicas", "3");
    kubectl.run(&["set", "image", "statefulset/db", "c=busybox:typo"]);
    await_eq(
        || of_pods(kubectl, "db", "status.phase"),
        "Pending Pending Running",
    );
    assert_eq!(kubectl.field("pod/db-0", ".status.phase"), "Running");
}

/// Both wait for time to pass, so they share a cluster.
#[test]
fn jobs_follow_their_policies_and_schedules_while_a_deployment_scales() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    let schedule = json!({"schedule": "* * * * *", "timeZone": "Asia/Kolkata", "jobTemplate": {"spec": job("true", json!({}))}});
    create(&kubectl, "batch/v1/CronJob/minutely", schedule);
    let mut busy = workload("busy", "while true; do :; done", json!({}));
    busy["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "20m"}});
    create(&kubectl, "apps/v1/Deployment/busy", busy);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "busy"});
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 10}}});
    create(
        &kubectl,
        "autoscaling/v2/HorizontalPodAutoscaler/busy",
        json!({"scaleTargetRef": target, "maxReplicas": 2, "metrics": [metric]}),
    );

    let fatal = json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}]});
    for (name, script, spec, reason) in [
        (
            "fatal",
            "exit 42",
            json!({"podFailurePolicy": fatal}),
            "PodFailurePolicy",
        ),
        (
            "partial",
            "exit $JOB_COMPLETION_INDEX",
            json!({"backoffLimitPerIndex": 0}),
            "FailedIndexes",
        ),
        (
            "leader",
            "sleep ${JOB_COMPLETION_INDEX}000",
            json!({"successPolicy": {"rules": [{"succeededIndexes": "0"}]}}),
            "SuccessPolicy",
        ),
        ("later", "true", json!({"suspend": true}), "JobSuspended"),
        (
            "foreign",
            "true",
            json!({"managedBy": "example.com/queue"}),
            "",
        ),
    ] {
        create(&kubectl, &format!("batch/v1/Job/{name}"), job(script, spec));
        kubectl.await_field(
            &format!("job/{name}"),
            ".status.conditions[0].reason",
            reason,
        );
    }
    assert_eq!(kubectl.field("job/partial", ".status.failedIndexes"), "1");
    patch(
        &kubectl,
        "job/later",
        &json!({"suspend": false, "ttlSecondsAfterFinished": 0}),
    );
    await_eq(
        || kubectl.run(&["get", "job/later", "--ignore-not-found"]),
        "",
    );
    assert_eq!(kubectl.field("job/foreign", ".status"), "{}");

    kubectl.run(&[
        "wait",
        "deployment/busy",
        "--for=condition=Available",
        "--timeout=60s",
    ]);
    let is_done = || {
        !kubectl
            .field("cronjob/minutely", ".status.lastSuccessfulTime")
            .is_empty()
            && kubectl.field("deployment/busy", ".spec.replicas") == "2"
    };
    wait_for("the CronJob and the autoscaler", 2 * TIMEOUT, || {
        is_done().then_some(())
    });
    dev.stop();
}

#[test]
fn the_scheduler_honours_gates_spread_priorities_images_and_volume_limits() {
    let mut dev = Dev::start(1, 0);
    let kubectl = dev.kubectl();
    let waiting =
        |name: &str| kubectl.field(&format!("pod/{name}"), ".status.conditions[0].message");
    // Nodes without agents become unreachable.
    let pod = |name: &str, mut spec: Value| {
        spec["containers"] = json!([{"name": "c", "image": format!("{name}:1")}]);
        (spec["tolerations"], spec["terminationGracePeriodSeconds"]) =
            (json!([{"operator": "Exists"}]), 0.into());
        create(&kubectl, &format!("v1/Pod/{name}"), spec);
    };
    for name in ["a", "b"] {
        let status = json!({"capacity": {"pods": "2"}, "images": [{"names": [format!("on-{name}:1")], "sizeBytes": 1 << 30}]});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"zone": name}}, "status": status});
        kubectl.file("create", &node.to_string());
        let driver =
            json!({"name": "disks.example.com", "nodeID": name, "allocatable": {"count": 0}});
        create(
            &kubectl,
            &format!("storage.k8s.io/v1/CSINode/{name}"),
            json!({"drivers": [driver]}),
        );
    }
    kubectl.file("create", "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: disks}\nprovisioner: disks.example.com\nvolumeBindingMode: WaitForFirstConsumer");
    let claim = json!({"storageClassName": "disks", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
    pod(
        "disk",
        json!({"volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}]}),
    );
    wait_for("the limit", TIMEOUT, || {
        waiting("disk")
            .contains("2 node(s) exceed max volume count")
            .then_some(())
    });

    pod(
        "on-b",
        json!({"schedulingGates": [{"name": "example.com/hold"}]}),
    );
    assert_eq!(
        waiting("on-b"),
        "Scheduling is blocked due to non-empty scheduling gates"
    );
    patch(&kubectl, "pod/on-b", &json!({"schedulingGates": null}));
    kubectl.await_field("pod/on-b", ".spec.nodeName", "b");
    let all = json!({"matchExpressions": [{"key": "none", "operator": "DoesNotExist"}]});
    let spread = json!({"labelSelector": all, "topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"});
    pod("spread", json!({"topologySpreadConstraints": [spread]}));
    kubectl.await_field("pod/spread", ".spec.nodeName", "a");
    let alone = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"labelSelector": all, "topologyKey": "zone"}]}});
    pod("alone", json!({"affinity": alone}));
    wait_for("the conflict", TIMEOUT, || {
        waiting("alone")
            .contains("2 node(s) didn't match pod anti-affinity rules")
            .then_some(())
    });
    kubectl.run(&["create", "priorityclass", "high", "--value=1"]);
    pod(
        "important",
        json!({"affinity": alone, "priorityClassName": "high", "nodeSelector": {"zone": "a"}}),
    );
    kubectl.await_field("pod/important", ".spec.nodeName", "a");
    assert!(kubectl.refused(&["get", "pod/spread"]).contains("NotFound"));
    dev.stop();
}

#[test]
fn a_custom_resource_keeps_its_dependents_when_its_definition_gains_a_version() {
    let mut dev = Dev::start(1, 0);
    let kubectl = dev.kubectl();
    let schema =
        json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object"}}}});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1beta1", "schema": schema});
    let names = json!({"kind": "Shop", "plural": "shops"});
    let definition = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version("v1beta1")]});
    create(
        &kubectl,
        "apiextensions.k8s.io/v1/CustomResourceDefinition/shops.example.com",
        definition,
    );
    kubectl.run(&["wait", "--for=condition=Established", "crd", "--all"]);
    let own = |version: &str, name: &str| {
        create(
            &kubectl,
            &format!("example.com/{version}/Shop/{name}"),
            json!({}),
        );
        let uid = kubectl.field(&format!("shop/{name}"), ".metadata.uid");
        let owner = json!({"apiVersion": format!("example.com/{version}"), "kind": "Shop", "name": name, "uid": uid});
        kubectl.file(
            "create",
            &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "ownerReferences": [owner]}})
                .to_string(),
        );
    };
    own("v1beta1", "kept");
    for name in ["v1beta1", "v1"] {
        own(name, "deleted");
        kubectl.run(&["delete", "shop", "deleted"]);
        await_eq(
            || kubectl.field("secrets", ".items[*].metadata.name"),
            "kept",
        );
        patch(
            &kubectl,
            "crd/shops.example.com",
            &json!({"versions": [version("v1beta1"), version("v1")]}),
        );
        wait_for("v1", TIMEOUT, || {
            kubectl
                .run(&["api-versions"])
                .contains("example.com/v1\n")
                .then_some(())
        });
    }
    dev.stop();
}

/// `what` is `APIVERSION/KIND/NAME`.
fn create(kubectl: &Kubectl, what: &str, spec: Value) {
    let [name, kind, api_version] = what.rsplitn(3, '/').collect::<Vec<_>>()[..] else {
        panic!("{what}")
    };
    kubectl.file(
        "create",
        &json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
            .to_string(),
    );
}

fn patch(kubectl: &Kubectl, object: &str, spec: &Value) {
    kubectl.run(&[
        "patch",
        object,
        "--type=merge",
        "-p",
        &json!({"spec": spec}).to_string(),
    ]);
}

fn roll_out(kubectl: &Kubectl, object: &str) {
    succeed(&mut kubectl.command(&["rollout", "status", object, "--timeout=60s"]));
}

/// A field of each pod of a workload, sorted.
fn of_pods(kubectl: &Kubectl, app: &str, field: &str) -> String {
    let values = kubectl.run(&[
        "get",
        "pods",
        &format!("-lapp={app}"),
        &format!("-ojsonpath={{.items[*].{field}}}"),
    ]);
    let mut values = Vec::from_iter(values.split(' '));
    values.sort_unstable();
    values.join(" ")
}

fn workload(app: &str, script: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": app}});
    spec["template"] =
        json!({"metadata": {"labels": {"app": app}}, "spec": pod_spec(script, "Always")});
    spec
}

fn job(script: &str, mut spec: Value) -> Value {
    (
        spec["completionMode"],
        spec["completions"],
        spec["parallelism"],
    ) = ("Indexed".into(), 2.into(), 2.into());
    spec["template"] = json!({"spec": pod_spec(script, "Never")});
    spec
}

fn pod_spec(script: &str, restart_policy: &str) -> Value {
    let container = json!({"name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": ["sh", "-c", script]});
    json!({"containers": [container], "restartPolicy": restart_policy, "terminationGracePeriodSeconds": 0})
}
