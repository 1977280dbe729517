//! Which pods leave a failed node at once.

use super::*;

fn set(kind: &str, replicas: i64, spec: Value) -> Value {
    let mut template = json!({"spec": {"containers": []}});
    json_patch::merge(&mut template["spec"], &spec);
    let spec = json!({"replicas": replicas, "selector": {}, "template": template});
    json!({"kind": kind, "metadata": {"name": "owner", "namespace": "a"}, "spec": spec})
}

/// Makes a replica that requests half a node.
fn replica(name: &str, change: Value) -> Value {
    let mut replica = pod(json!({
        "metadata": {"name": name, "labels": {"app": "web"}, "ownerReferences": owner("ReplicaSet")},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
    }));
    json_patch::merge(&mut replica, &change);
    replica
}

fn marked() -> Value {
    let condition =
        json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager"});
    json!({"status": {"conditions": [condition]}})
}

impl Timeline {
    /// The names of the pods that are marked for eviction.
    fn moved(&self) -> String {
        let plan = self.plan(&StrandedReplicas::new(&config()), &Key::cluster("replicas"));
        let name = |action: &Action| match action {
            Action::Patch { target, .. } => target.key.name.clone(),
            other => panic!("unexpected {other:?}"),
        };
        plan.actions().map(name).collect()
    }
}

#[test]
fn only_interchangeable_pods_without_a_wish_of_their_own_move() {
    let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let controlled_by = |kind| json!({"metadata": {"ownerReferences": owner(kind)}});
    let table = [
        ("ReplicaSet", json!({}), json!({}), "p"),
        (
            "ReplicationController",
            json!({}),
            controlled_by("ReplicationController"),
            "p",
        ),
        ("ReplicationController", json!({}), json!({}), ""),
        ("ReplicaSet", json!({}), controlled_by("Job"), ""),
        ("ReplicaSet", json!({}), controlled_by("StatefulSet"), ""),
        (
            "ReplicaSet",
            json!({}),
            json!({"metadata": {"ownerReferences": null}}),
            "",
        ),
        (
            "ReplicaSet",
            json!({}),
            json!({"spec": {"volumes": claim}}),
            "",
        ),
        (
            "ReplicaSet",
            json!({}),
            json!({"spec": {"tolerations": tolerating(Some(60))}}),
            "",
        ),
        (
            "ReplicaSet",
            json!({"tolerations": pod(json!({}))["spec"]["tolerations"]}),
            json!({}),
            "",
        ),
        ("ReplicaSet", json!({"nodeName": "failed"}), json!({}), ""),
        (
            "ReplicaSet",
            json!({}),
            json!({"spec": {"nodeSelector": {"host": "failed"}}}),
            "",
        ),
    ];
    for (kind, template, change, expected) in table {
        let timeline = Timeline::with_failed_node([
            set(kind, 1, template.clone()),
            replica("p", change.clone()),
        ]);
        assert_eq!(timeline.moved(), expected, "{kind} {template} {change}");
    }
}

#[test]
fn a_replica_that_writes_to_a_volume_that_outlives_it_stays() {
    let lun = |read_only| json!({"iscsi": {"targetPortal": "p", "iqn": "i", "lun": 0, "readOnly": read_only}});
    let share = json!({"nfs": {"server": "s", "path": "/"}});
    let path = json!({"hostPath": {"path": "/data"}});

    for (mut volume, is_mounted_read_only, expected) in [
        (json!({"emptyDir": {}}), false, "p"),
        (json!({"projected": {}}), false, "p"),
        (path.clone(), false, ""),
        (path, true, "p"),
        (share.clone(), false, ""),
        (share, true, "p"),
        (lun(false), true, ""),
        (lun(true), false, "p"),
        (json!({"fc": {}}), false, ""),
        (json!({"flexVolume": {"driver": "d"}}), false, ""),
        (json!({"csi": {"driver": "d"}}), false, ""),
        (json!({"csi": {"driver": "d", "readOnly": true}}), true, "p"),
        (json!({"ephemeral": {}}), false, ""),
    ] {
        volume["name"] = "v".into();
        let mount = json!({"name": "v", "mountPath": "/v", "readOnly": is_mounted_read_only});
        let spec =
            json!({"volumes": [volume], "containers": [{"name": "c", "volumeMounts": [mount]}]});

        let timeline = Timeline::with_failed_node([
            set("ReplicaSet", 1, json!({})),
            replica("p", json!({"spec": spec})),
        ]);
        assert_eq!(timeline.moved(), expected, "{spec}");
    }
}

/// A Deployment with its ReplicaSet and the pod `p`.
fn deployed(strategy: &str, change: Value) -> Timeline {
    let mut replicas = set("ReplicaSet", 1, json!({}));
    replicas["metadata"]["ownerReferences"] = owner("Deployment");
    let mut deployment = set("Deployment", 1, json!({}));
    deployment["spec"]["strategy"] = json!({"type": strategy});

    Timeline::with_failed_node([deployment, replicas, replica("p", change)])
}

#[test]
fn a_replica_under_recreate_gets_the_default_time() {
    assert_eq!(deployed("RollingUpdate", json!({})).moved(), "p");
    assert_eq!(deployed("Recreate", json!({})).moved(), "");
    assert_eq!(deployed("Recreate", json!({})).deleted_at(), Some(305));
}

#[test]
fn a_rollout_does_not_replace_a_single_writer_before_its_toleration_ends() {
    let mut deleted = json!({"metadata": {"deletionTimestamp": stamp(30)}});
    let removed_at = |strategy, pod: &Value| deployed(strategy, pod.clone()).deleted_at();
    assert_eq!(removed_at("RollingUpdate", &deleted), Some(35));
    assert_eq!(removed_at("Recreate", &deleted), Some(310));

    deleted["spec"] = json!({"tolerations": tolerating(Some(0))});
    assert_eq!(removed_at("Recreate", &deleted), Some(35));
}

#[test]
fn room_is_not_promised_twice() {
    let moved = |first: Value, more: &[Value]| {
        let objects = [
            set("ReplicaSet", 3, json!({})),
            replica("p", first),
            replica("q", json!({})),
            replica("r", json!({})),
        ];
        Timeline::with_failed_node(objects.into_iter().chain(more.iter().cloned())).moved()
    };
    let deleted = json!({"metadata": {"deletionTimestamp": stamp(35)}});
    assert_eq!(moved(json!({}), &[]), "pq");
    assert_eq!(moved(marked(), &[]), "q");
    assert_eq!(
        moved(deleted.clone(), &[]),
        "q",
        "the replacement has yet to be created"
    );

    for node in [Value::Null, json!("alive")] {
        assert_eq!(
            moved(
                deleted.clone(),
                &[replica("s", json!({"spec": {"nodeName": node}}))]
            ),
            "q",
            "{node}"
        );
    }
}

#[test]
fn a_replica_without_a_place_stays_until_there_is_one_or_for_the_default_time() {
    let term = json!({"topologyKey": "host", "labelSelector": {"matchLabels": {"app": "web"}}});
    let affinity =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let on = |name, node: &str| {
        replica(
            name,
            json!({"spec": {"nodeName": node, "affinity": affinity}}),
        )
    };
    let mut timeline = Timeline::with_failed_node([
        set("ReplicaSet", 2, json!({})),
        on("p", "failed"),
        on("q", "alive"),
    ]);
    let plan = timeline.plan(&StrandedReplicas::new(&config()), &Key::cluster("replicas"));

    assert_eq!(
        plan,
        Plan {
            wake_at: Some(at(7)),
            ..Plan::nothing()
        }
    );
    assert_eq!(timeline.clone().deleted_at(), Some(305));
    assert_eq!(timeline.put(node("new", "True", Value::Null)).moved(), "p");
    assert_eq!(timeline.until(20, &[]).moved(), "", "not during an outage");
}

#[test]
fn a_marked_replica_is_deleted_unless_its_node_has_returned() {
    let mut timeline = Timeline::with_failed_node([replica("p", marked())]);
    assert_eq!(
        timeline.eviction(),
        ["event TaintManagerEviction", "delete None"]
    );
    assert_eq!(
        timeline.put(node("failed", "True", Value::Null)).eviction(),
        ["DisruptionTarget=False()"]
    );
}
