use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;
use kontiki_informers::action::Action;
use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{at, now, stamp};

fn controller(replicas: i64) -> Value {
    json!({
        "kind": "ReplicationController",
        "metadata": {"name": "web", "namespace": "a", "generation": 1},
        "spec": {
            "replicas": replicas,
            "selector": {"app": "web"},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
        },
    })
}

fn pod(name: &str, owner: Option<&str>, status: Value) -> Value {
    let owners = owner.map(|uid| {
        json!([{"apiVersion": "v1", "kind": "ReplicationController", "name": "web", "uid": uid, "controller": true}])
    });
    json!({
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "a", "labels": {"app": "web"}, "ownerReferences": owners},
        "spec": {"nodeName": "n", "containers": []},
        "status": status,
    })
}

fn ready_since(seconds: i64) -> Value {
    let condition =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": stamp(seconds)});
    json!({"phase": "Running", "conditions": [condition]})
}

fn planned(cluster: &Cluster, attempt: &Attempt) -> Plan {
    Replication::<ReplicationController>::default().reconcile(
        cluster,
        &Key::new("a", "web"),
        attempt,
        now(),
    )
}

/// One line for each action, without the names of new pods.
fn summary(plan: &Plan) -> Vec<String> {
    plan.actions()
        .map(|action| match action {
            Action::Create { object, .. } => {
                assert_eq!(object["metadata"]["ownerReferences"][0]["controller"], true);
                assert_eq!(
                    object["metadata"]["ownerReferences"][0]["blockOwnerDeletion"],
                    true
                );
                assert!(
                    object["metadata"]["name"]
                        .as_str()
                        .unwrap()
                        .starts_with("web-")
                );
                assert_eq!(object["metadata"]["generateName"], "web-");
                "create".to_owned()
            }
            Action::Delete { target, uid, .. } => format!("delete {} {uid}", target.key.name),
            Action::Patch {
                target,
                subresource: None,
                patch,
            } => {
                let owners = patch["metadata"]["ownerReferences"]
                    .as_array()
                    .unwrap()
                    .len();
                format!("patch {} to {owners} owners", target.key.name)
            }
            Action::Patch { patch, .. } => {
                let status = &patch["status"];
                let number = |field: &str| status[field].as_i64().unwrap_or(0);
                format!(
                    "status {}/{}/{}",
                    number("replicas"),
                    number("readyReplicas"),
                    number("availableReplicas")
                )
            }
            Action::RequireLive { uid, .. } => format!("require {uid}"),
            other => panic!("unexpected {other:?}"),
        })
        .collect()
}

#[test]
fn pods_are_created_in_growing_batches() {
    let cluster = Cluster::default().with([controller(6)]);
    let plan = planned(&cluster, &Attempt::default());
    let creations: Vec<usize> = plan
        .batches
        .iter()
        .map(|batch| {
            batch
                .iter()
                .filter(|s| matches!(s.action, Action::Create { .. }))
                .count()
        })
        .filter(|n| *n > 0)
        .collect();

    assert_eq!(creations, [1, 2, 3]);
}

#[test]
fn the_same_cache_yields_the_same_pod_names() {
    let cluster = Cluster::default().with([controller(2)]);
    assert_eq!(
        planned(&cluster, &Attempt::default()),
        planned(&cluster, &Attempt::default())
    );
}

#[test]
fn finished_and_terminating_pods_are_replaced() {
    let mut terminating = pod("terminating", Some("uid-web"), ready_since(-60));
    terminating["metadata"]["deletionTimestamp"] = stamp(30).into();
    let failed = pod("failed", Some("uid-web"), json!({"phase": "Failed"}));
    let cluster = Cluster::default().with([controller(2), terminating, failed]);
    assert_eq!(
        summary(&planned(&cluster, &Attempt::default())),
        ["status 0/0/0", "create", "create"]
    );
}

#[test]
fn matching_orphans_are_adopted_and_pods_that_no_longer_match_released() {
    let mut mismatched = pod("mismatched", Some("uid-web"), ready_since(-60));
    mismatched["metadata"]["labels"] = json!({"app": "other"});
    let orphan = pod("orphan", None, ready_since(-60));
    let foreign = pod("foreign", Some("uid-another"), ready_since(-60));
    let cluster = Cluster::default().with([controller(1), mismatched, orphan, foreign]);
    let plan = summary(&planned(&cluster, &Attempt::default()));

    assert_eq!(
        plan,
        [
            "require uid-web",
            "patch mismatched to 0 owners",
            "patch orphan to 1 owners",
            "status 1/1/1"
        ]
    );
}

#[test]
fn surplus_pods_are_deleted_in_upstreams_order() {
    let mut unassigned = pod("unassigned", Some("uid-web"), json!({"phase": "Pending"}));
    unassigned["spec"]["nodeName"] = Value::Null;
    let mut cheap = pod("cheap", Some("uid-web"), ready_since(-60));
    cheap["metadata"]["annotations"] = json!({"controller.kubernetes.io/pod-deletion-cost": "-5"});
    let all = [
        pod("old", Some("uid-web"), ready_since(-600)),
        pod("young", Some("uid-web"), ready_since(-10)),
        cheap,
        pod("running", Some("uid-web"), json!({"phase": "Running"})),
        pod("pending", Some("uid-web"), json!({"phase": "Pending"})),
        unassigned,
    ];
    let order = ["unassigned", "pending", "running", "cheap", "young", "old"];
    for count in 0..=6 {
        let cluster =
            Cluster::default().with([controller(6 - count)].into_iter().chain(all.clone()));
        let plan = planned(&cluster, &Attempt::default());
        let deleted: Vec<String> = summary(&plan)
            .into_iter()
            .filter_map(|t| Some(t.strip_prefix("delete ")?.to_owned()))
            .collect();
        let expected: Vec<String> = order
            .iter()
            .take(usize::try_from(count).unwrap())
            .map(|n| format!("{n} uid-{n}"))
            .collect();
        assert_eq!(deleted, expected);
    }
}

#[test]
fn a_pod_is_available_after_min_ready_seconds() {
    let mut delayed = controller(1);
    delayed["spec"]["minReadySeconds"] = 10.into();
    let cluster = Cluster::default().with([delayed, pod("p", Some("uid-web"), ready_since(-4))]);
    let plan = planned(&cluster, &Attempt::default());
    assert_eq!(summary(&plan), ["status 1/1/0"]);
    assert_eq!(plan.wake_at, Some(at(6)));
}

#[test]
fn a_rejected_request_sets_a_condition_until_the_next_success() {
    let refused = Failure::Rejected {
        code: 403,
        reason: "Forbidden".into(),
        message: "quota".into(),
    };
    let attempt = Attempt {
        failures: 1,
        last: Some(refused),
    };
    let cluster = Cluster::default().with([controller(1)]);
    let plan = planned(&cluster, &attempt);
    let Some(Action::Patch { patch, .. }) = plan.actions().next() else {
        panic!("the status comes first")
    };
    assert_eq!(patch["status"]["conditions"][0]["type"], "ReplicaFailure");
    assert_eq!(patch["status"]["conditions"][0]["message"], "quota");

    let mut failing = controller(0);
    failing["status"] = json!({"replicas": 0, "observedGeneration": 1, "conditions": patch["status"]["conditions"]});
    let plan = planned(&Cluster::default().with([failing]), &Attempt::default());
    let Some(Action::Patch { patch, .. }) = plan.actions().next() else {
        panic!("the status is updated")
    };
    assert_eq!(patch["status"]["conditions"], Value::Null);
}

#[test]
fn a_controller_in_the_desired_state_plans_nothing() {
    let mut settled = controller(1);
    settled["status"] = json!({"replicas": 1, "fullyLabeledReplicas": 1, "readyReplicas": 1, "availableReplicas": 1, "observedGeneration": 1});
    let cluster = Cluster::default().with([settled, pod("p", Some("uid-web"), ready_since(-60))]);
    assert_eq!(planned(&cluster, &Attempt::default()), Plan::nothing());
}

#[test]
fn a_terminating_controller_changes_no_pods() {
    let mut terminating = controller(3);
    terminating["metadata"]["deletionTimestamp"] = stamp(0).into();
    let cluster = Cluster::default().with([terminating, pod("orphan", None, ready_since(-60))]);
    assert_eq!(
        summary(&planned(&cluster, &Attempt::default())),
        ["status 0/0/0"]
    );
}

#[test]
fn nothing_is_created_in_a_terminating_namespace() {
    let terminating =
        json!({"kind": "Namespace", "metadata": {"name": "a", "deletionTimestamp": stamp(0)}});
    let cluster = Cluster::default().with([controller(3), terminating]);
    assert_eq!(
        summary(&planned(&cluster, &Attempt::default())),
        ["status 0/0/0"]
    );
}

#[test]
fn a_replacement_does_not_get_the_name_of_the_removed_pod() {
    let created = |cluster: &Cluster| {
        let plan = planned(cluster, &Attempt::default());
        let Some(Action::Create { object, .. }) = plan.actions().last() else {
            panic!("no pod is created: {plan:?}")
        };
        object["metadata"]["name"].as_str().unwrap().to_owned()
    };
    let first = created(&Cluster::default().with([controller(1)]));
    let mut cluster =
        Cluster::default().with([controller(1), pod(&first, Some("uid-web"), json!({}))]);
    let kind = kontiki_informers::resource::Resource::POD;
    cluster.record_removal(
        &kind,
        &Key::new("a", &first),
        &format!("uid-{first}"),
        now(),
    );

    assert_ne!(created(&cluster), first);
}

#[test]
fn a_pod_that_is_ready_at_the_end_of_time_is_not_available() {
    let mut delayed = controller(1);
    delayed["spec"]["minReadySeconds"] = 10.into();
    let ready = ready_since(Timestamp::MAX.as_second() - at(1).as_second());
    let cluster = Cluster::default().with([delayed, pod("p", Some("uid-web"), ready)]);
    let plan = planned(&cluster, &Attempt::default());
    assert_eq!(summary(&plan), ["status 1/1/0"]);
}

#[test]
fn an_old_pod_beside_one_of_the_new_set_is_deleted_first() {
    let parent = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d", "uid": "d", "controller": true});
    let set = |name: &str| {
        json!({
            "kind": "ReplicaSet",
            "metadata": {"name": name, "namespace": "a", "ownerReferences": [parent]},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}}},
        })
    };
    let mut alone = pod("alone", Some("uid-web"), ready_since(-10));
    alone["spec"]["nodeName"] = "elsewhere".into();
    let beside = pod("beside", Some("uid-web"), ready_since(-600));
    let successor = pod("successor", Some("uid-new"), ready_since(-1));
    let cluster = Cluster::default().with([set("web"), set("new"), alone, beside, successor]);

    let sets = Replication::<ReplicaSet>::default();
    let plan = sets.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now());
    assert_eq!(summary(&plan)[1..], ["delete beside uid-beside"]);
}

#[test]
fn a_set_without_a_controller_loses_its_youngest_pod_whatever_the_node() {
    let [p, q, mut r] = [("p", -90), ("q", -90), ("r", -1)]
        .map(|(name, ready_s)| pod(name, Some("uid-web"), ready_since(ready_s)));
    r["spec"]["nodeName"] = "other".into();

    let cluster = Cluster::default().with([controller(2), p, q, r]);
    let plan = planned(&cluster, &Attempt::default());
    assert_eq!(summary(&plan)[1..], ["delete r uid-r"]);
}
