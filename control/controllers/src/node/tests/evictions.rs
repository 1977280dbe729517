//! When the pod of a failed node is deleted, and when it is removed.

use k8s_openapi::api::core::v1::PodSpec;
use kontiki_rules::annotations::{ENDS_PODS, UNFENCED};
use kontiki_rules::fencing;

use super::*;

fn deleted_at(change: Value) -> Option<i64> {
    Timeline::with_failed_node([pod(change)]).deleted_at()
}

/// The pod with a claim, the claim, and its volume.
fn with_volume(mut pod: Value, spec: Value) -> [Value; 3] {
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let metadata = json!({"name": "c", "namespace": "a"});
    let claim =
        json!({"kind": "PersistentVolumeClaim", "metadata": metadata, "spec": {"volumeName": "v"}});
    [
        pod,
        claim,
        json!({"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec}),
    ]
}

#[test]
fn pods_of_a_failed_node_are_first_marked_as_not_ready() {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let mut timeline = Timeline::with_failed_node([pod(ready)]);

    assert_eq!(
        timeline.eviction(),
        ["Ready=False(NodeNotReady)", "event NodeNotReady"]
    );
    assert!(
        timeline
            .until(6, &["alive", "failed"])
            .eviction()
            .is_empty(),
        "the node is back"
    );
}

#[test]
fn being_cut_off_briefly_does_not_keep_the_pods_of_a_failed_node_ready() {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let mut timeline = Timeline::with_failed_node([pod(ready)]);

    timeline.until(8, &[]).until(9, &["alive"]);
    assert_eq!(
        timeline.eviction(),
        ["Ready=False(NodeNotReady)", "event NodeNotReady"]
    );
}

#[test]
fn a_pod_is_evicted_when_its_toleration_expires() {
    assert_eq!(deleted_at(json!({})), Some(305));
    for (seconds, expected) in [(Some(60), Some(65)), (Some(0), Some(5)), (None, None)] {
        assert_eq!(
            deleted_at(json!({"spec": {"tolerations": tolerating(seconds)}})),
            expected,
            "{seconds:?}"
        );
    }
    let timeline = Timeline::with_failed_node([pod(json!({"spec": {"tolerations": []}}))]);
    let expected = [
        "event TaintManagerEviction",
        "Ready=False() DisruptionTarget=True(DeletionByTaintManager)",
        "delete None",
    ];
    assert_eq!(timeline.eviction(), expected);
}

#[test]
fn a_toleration_for_the_whole_cluster_replaces_only_the_default() {
    for (change, expected) in [
        (json!({}), 8),
        (json!({"spec": {"tolerations": tolerating(Some(60))}}), 65),
    ] {
        let mut timeline = Timeline::with_failed_node([pod(change)]);
        timeline.cluster.unreachable_toleration_s = Some(3);
        assert_eq!(timeline.deleted_at(), Some(expected));
    }
    let asked = |own: Value, seconds| {
        let mut spec: PodSpec =
            serde_json::from_value(json!({"containers": [], "tolerations": own})).unwrap();
        ask_for_fencing(&mut spec, seconds);
        Vec::from_iter(
            spec.tolerations
                .into_iter()
                .flatten()
                .filter_map(|toleration| toleration.toleration_seconds),
        )
    };

    assert_eq!(asked(Value::Null, Some(3)), [3]);
    assert_eq!(asked(tolerating(Some(60)), Some(3)), [60]);
    assert!(asked(Value::Null, Some(300)).is_empty() && asked(Value::Null, None).is_empty());
}

#[test]
fn a_toleration_that_expired_during_an_outage_leaves_the_node_time_to_return() {
    for (ready, key) in [("Unknown", UNREACHABLE), ("False", NOT_READY)] {
        let taints = json!([{"key": key, "effect": "NoExecute", "timeAdded": stamp(-9000)}]);
        let objects = [
            node("alive", "True", Value::Null),
            node("failed", ready, taints.clone()),
            pod(json!({})),
        ];
        let mut timeline = Timeline::new(objects);
        assert_eq!(timeline.clone().deleted_at(), Some(40), "{key}");
        assert_eq!(
            timeline
                .put(node("failed", "True", taints))
                .clone()
                .deleted_at(),
            None,
            "{key}"
        );
    }
    let mut timeline = Timeline::with_failed_node([pod(json!({}))]);

    assert!(timeline.until(1000, &[]).eviction().is_empty());
    assert_eq!(
        timeline.deleted_at(),
        Some(1041),
        "40 seconds after the first heartbeat"
    );
}

#[test]
fn a_pod_whose_volume_is_on_the_node_is_never_evicted_for_its_failure() {
    let on = |hosts: &[&str]| {
        let term =
            json!({"matchExpressions": [{"key": "host", "operator": "In", "values": hosts}]});
        json!({"csi": {"driver": "d", "volumeHandle": "h"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})
    };
    let local = json!({"local": {"path": "/v"}});
    let impatient = pod(json!({"spec": {"tolerations": tolerating(Some(10))}}));
    for (spec, expected) in [
        (local.clone(), None),
        (on(&["failed"]), None),
        (on(&["failed", "alive"]), Some(15)),
    ] {
        let timeline = Timeline::with_failed_node(with_volume(impatient.clone(), spec.clone()));
        assert_eq!(timeline.deleted_at(), expected, "{spec}");
    }
    let mut timeline = Timeline::with_failed_node(with_volume(pod(json!({})), local));
    timeline.put(node(
        "failed",
        "Unknown",
        json!([{"key": "maintenance", "effect": "NoExecute"}]),
    ));

    assert_eq!(
        timeline.deleted_at(),
        Some(5),
        "other taints are somebody's wish"
    );
}

#[test]
fn a_deleted_pod_on_a_failed_node_is_removed_without_its_agent() {
    let mut timeline =
        Timeline::with_failed_node([pod(json!({"metadata": {"deletionTimestamp": stamp(30)}}))]);
    assert_eq!(timeline.clone().deleted_at(), Some(35));
    assert_eq!(
        timeline.clone().until(35, &["alive"]).eviction(),
        ["delete Some(0)"]
    );

    timeline.put(node("failed", "True", Value::Null));
    assert_eq!(
        timeline.deleted_at(),
        None,
        "the agent confirms the deletion"
    );
}

#[test]
fn a_deleted_pod_keeps_a_claim_for_one_pod_until_its_toleration_ends() {
    for (source, expected) in [("hostPath", 310), ("local", 35)] {
        let deleted = pod(json!({"metadata": {"deletionTimestamp": stamp(30)}}));
        let mut objects = with_volume(deleted, json!({source: {"path": "/v"}}));
        objects[1]["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);

        let removed_at = Timeline::with_failed_node(objects).deleted_at();
        assert_eq!(removed_at, Some(expected), "{source}");
    }
}

#[test]
fn a_pod_of_a_stateful_set_is_removed_only_after_its_node_has_stopped_it() {
    let db = |seconds, annotations: Value| {
        let metadata = json!({"deletionTimestamp": stamp(5), "ownerReferences": owner("StatefulSet"), "annotations": annotations});
        pod(json!({"metadata": metadata, "spec": {"tolerations": tolerating(Some(seconds))}}))
    };

    // The lease was renewed at second 1, for 20 seconds.
    let removed_at = |promise: &str, objects: &[Value]| {
        let mut lease = lease("failed", 1);
        lease["metadata"]["annotations"] = json!({ENDS_PODS: promise});
        Timeline::with_failed_node(objects.iter().cloned().chain([lease])).deleted_at()
    };
    assert_eq!(
        removed_at(fencing::ON_REQUEST, &[db(0, Value::Null)]),
        Some(22)
    );
    assert_eq!(
        removed_at(fencing::ON_REQUEST, &[db(60, Value::Null)]),
        Some(82)
    );
    assert_eq!(
        removed_at(fencing::ON_REQUEST, &[db(300, Value::Null)]),
        None
    );
    assert_eq!(
        removed_at(fencing::ON_REQUEST, &[db(0, json!({UNFENCED: "true"}))]),
        None
    );
    assert_eq!(
        removed_at(fencing::ALL, &[db(300, Value::Null)]),
        Some(22),
        "an older agent"
    );
    assert_eq!(removed_at("", &[db(0, Value::Null)]), None, "a kubelet");

    for (source, expected) in [("hostPath", Some(22)), ("local", None)] {
        let objects = with_volume(db(0, Value::Null), json!({source: {"path": "/v"}}));
        assert_eq!(
            removed_at(fencing::ON_REQUEST, &objects),
            expected,
            "{source}"
        );
    }
    let out = node(
        "failed",
        "Unknown",
        json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]),
    );
    assert_eq!(
        removed_at("", &[db(300, Value::Null), out]),
        Some(5),
        "the taint is set by an administrator"
    );
}

#[test]
fn an_event_says_why_an_evicted_pod_of_a_stateful_set_is_not_replaced() {
    let mut timeline = Timeline::with_failed_node([pod(
        json!({"metadata": {"ownerReferences": owner("StatefulSet")}}),
    )]);
    assert_eq!(
        timeline.until(305, &["alive"]).eviction().last().unwrap(),
        "event NotFenced"
    );
}

#[test]
fn a_pod_with_a_finalizer_fails_once_its_node_is_out_of_service() {
    let held = pod(json!({"metadata": {"deletionTimestamp": stamp(0), "finalizers": ["a/b"]}}));
    let mut timeline = Timeline::with_failed_node([held]);
    timeline.until(35, &["alive"]);
    assert_eq!(timeline.eviction(), ["delete Some(0)"], "it may still run");

    let taints = json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]);
    timeline.put(node("failed", "Unknown", taints));
    let plan = timeline.plan(&Evictions::new(&config()), &Key::new("a", "p"));
    let first = &plan.batches[0][0].action;
    assert!(matches!(first, Action::Patch { patch, .. } if patch["status"]["phase"] == "Failed"));
}

#[test]
fn the_toleration_of_a_users_taint_starts_when_pod_and_taint_meet() {
    for added in [None, Some(stamp(-9000))] {
        let taints = json!([{"key": "repair", "effect": "NoExecute", "timeAdded": added}]);
        let pod = pod(json!({"spec": {"nodeName": "n", "tolerations": tolerating(Some(60))}}));
        let mut timeline = Timeline::new([node("n", "True", taints.clone()), pod]);
        let evictions = Evictions::new(&config());
        let mut plan_at = |second, taints: &Value| {
            timeline
                .until(second, &["n"])
                .put(node("n", "True", taints.clone()));
            timeline.plan(&evictions, &Key::new("a", "p"))
        };

        assert_eq!(plan_at(0, &taints).wake_at, Some(at(60)));
        assert_eq!(plan_at(10, &Value::Null), Plan::nothing());
        assert_eq!(plan_at(20, &taints).wake_at, Some(at(80)));
        assert!(summary(&plan_at(80, &taints)).contains(&"delete None".into()));
    }
}
