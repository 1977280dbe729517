use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{at, now, stamp};
use crate::simulation::Simulation;

fn pod(name: &str, node: Option<&str>, status: Value) -> Value {
    json!({
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "a", "creationTimestamp": stamp(0)},
        "spec": {"nodeName": node, "containers": []},
        "status": status,
    })
}

fn summary(plan: &Plan) -> Vec<String> {
    let lines = plan.actions().map(|action| match action {
        Action::RequireAbsent { target, .. } => format!("require no {}", target.path()),
        Action::Patch { patch, .. } if patch["status"]["phase"] == "Failed" => "fail".into(),
        Action::Patch { .. } => "mark".into(),
        Action::Delete {
            target,
            grace_period_s: Some(0),
            ..
        } => format!("remove {}", target.key.name),
        other => panic!("unexpected {other:?}"),
    });
    lines.collect()
}

fn planned(cluster: &Cluster, seconds: i64) -> Plan {
    PodGarbageCollector::default().reconcile(
        cluster,
        &Key::new("a", "p"),
        &Attempt::default(),
        at(seconds),
    )
}

#[test]
fn pods_of_a_deleted_node_are_deleted_after_a_grace_period() {
    let cluster = Cluster::default().with([pod("p", Some("gone"), json!({}))]);
    assert_eq!(
        summary(&planned(&cluster, 0)),
        ["require no /api/v1/nodes/gone", "mark"]
    );
    let mark = json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByPodGC", "lastTransitionTime": stamp(0)});
    let cluster = Cluster::default().with([pod("p", Some("gone"), json!({"conditions": [mark]}))]);
    assert_eq!(planned(&cluster, 39).wake_at, Some(at(40)));
    assert_eq!(
        summary(&planned(&cluster, 40)),
        ["require no /api/v1/nodes/gone", "fail", "remove p"]
    );
}

#[test]
fn pods_of_an_existing_node_and_pending_pods_are_kept() {
    let node = json!({"kind": "Node", "metadata": {"name": "n"}});
    assert_eq!(
        planned(
            &Cluster::default().with([node, pod("p", Some("n"), json!({}))]),
            999
        ),
        Plan::nothing()
    );
    assert_eq!(
        planned(&Cluster::default().with([pod("p", None, json!({}))]), 999),
        Plan::nothing()
    );
}

#[test]
fn the_oldest_terminated_pods_are_deleted_first() {
    let mut finished: Vec<Value> = ["x", "y", "z"]
        .iter()
        .map(|name| pod(name, Some("n"), json!({"phase": "Succeeded"})))
        .collect();
    finished[1]["metadata"]["creationTimestamp"] = stamp(-100).into();
    let cluster = Cluster::default().with(finished.into_iter().chain([pod(
        "running",
        Some("n"),
        json!({"phase": "Running"}),
    )]));
    let plan = PodGarbageCollector { terminated_max: 2 }.reconcile(
        &cluster,
        &Key::cluster(FINISHED),
        &Attempt::default(),
        now(),
    );

    assert_eq!(summary(&plan), ["remove y"]);
}

#[test]
fn an_unscheduled_pod_that_a_finalizer_holds_is_failed() {
    for (phase, expected) in [("Pending", vec!["fail"]), ("Failed", vec![])] {
        let mut held = pod("p", None, json!({"phase": phase}));
        held["metadata"]["deletionTimestamp"] = stamp(0).into();
        held["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);

        let cluster = Cluster::default().with([held]);
        assert_eq!(summary(&planned(&cluster, 0)), expected);
    }
}

#[test]
fn a_pod_whose_node_returns_is_no_longer_a_disruption_target() {
    let metadata = json!({"name": "p", "namespace": "a"});
    let spec = json!({"nodeName": "n", "containers": []});
    let mut simulation =
        Simulation::new([json!({"kind": "Pod", "metadata": metadata, "spec": spec})]);
    let settled = |simulation: &mut Simulation| {
        let key = Key::new("a", "p");
        simulation.settle(&PodGarbageCollector::default(), &key);
        simulation.get(&Resource::POD, &key).unwrap()["status"]["conditions"][0]["status"].take()
    };
    assert_eq!(settled(&mut simulation), "True");

    let node = json!({"kind": "Node", "metadata": {"name": "n"}});
    simulation.cluster.put(node, simulation.now);
    assert_eq!(settled(&mut simulation), "False");
}

#[test]
fn an_abandoned_disruption_is_withdrawn_unless_the_node_has_begun_it() {
    for (reason, second, expected) in [
        ("PreemptionByScheduler", 119, "True"),
        ("PreemptionByScheduler", 120, "False"),
        ("TerminationByKubelet", 120, "True"),
    ] {
        let mark = json!({
            "type": "DisruptionTarget", "status": "True", "reason": reason,
            "lastTransitionTime": stamp(0),
        });
        let node = json!({"kind": "Node", "metadata": {"name": "n"}});
        let mut simulation =
            Simulation::new([node, pod("p", Some("n"), json!({"conditions": [mark]}))]);

        let key = Key::new("a", "p");
        simulation.now = at(second);
        simulation.settle(&PodGarbageCollector::default(), &key);

        let pod = simulation.get(&Resource::POD, &key).unwrap();
        assert_eq!(pod["status"]["conditions"][0]["status"], expected);
    }
}
