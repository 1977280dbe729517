use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{now, stamp};

fn deployment(replicas: i64, image: &str) -> Value {
    json!({
        "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "a", "generation": 1, "annotations": {"team": "blue"}},
        "spec": {
            "replicas": replicas,
            "progressDeadlineSeconds": 600,
            "selector": {"matchLabels": {"app": "web"}},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}},
        },
    })
}

/// Runs the controller to its fixpoint, with ReplicaSets whose pods are available at once. Returns
/// one line per action.
fn settle(cluster: &mut Cluster, first_version: i64) -> Vec<String> {
    let mut lines = Vec::new();
    for version in first_version..first_version + 60 {
        let plan =
            Deployments.reconcile(cluster, &Key::new("a", "web"), &Attempt::default(), now());
        if plan.actions().next().is_none() {
            return lines;
        }
        for action in plan.actions() {
            lines.extend(apply(cluster, action, version));
        }
    }
    panic!("does not settle: {lines:#?}");
}

fn apply(cluster: &mut Cluster, action: &Action, version: i64) -> Option<String> {
    let (mut object, line) = match action {
        Action::Create { object, .. } => (
            object.clone(),
            Some(format!("create {}", object["spec"]["replicas"])),
        ),
        Action::Patch {
            target,
            patch,
            subresource,
        } => {
            let set = cluster
                .replica_sets
                .get(&target.key)
                .map(|set| json!(set.as_ref()));
            let mut object = set
                .unwrap_or_else(|| json!(cluster.deployments.get(&target.key).unwrap().as_ref()));
            object["kind"] = target.resource.kind.as_ref().into();
            json_merge(&mut object, patch);
            let is_scaling = subresource.is_none() && patch["spec"].get("replicas").is_some();
            let image = object["spec"]["template"]["spec"]["containers"][0]["image"].clone();
            (
                object,
                is_scaling.then(|| format!("scale {image} to {}", patch["spec"]["replicas"])),
            )
        }
        Action::Event(_) | Action::RequireLive { .. } => return None,
        other => panic!("unexpected {other:?}"),
    };
    object["metadata"]["resourceVersion"] = version.to_string().into();
    if object["kind"] == "ReplicaSet" {
        let size = object["spec"]["replicas"].clone();
        object["status"] =
            json!({"replicas": size, "readyReplicas": size, "availableReplicas": size});
    }
    cluster.put(object, now());
    line
}

fn json_merge(object: &mut Value, patch: &Value) {
    let (Value::Object(object), Value::Object(patch)) = (&mut *object, patch) else {
        *object = patch.clone();
        return;
    };
    for (key, value) in patch {
        match value {
            Value::Null => drop(object.remove(key)),
            value => json_merge(object.entry(key.clone()).or_insert(Value::Null), value),
        }
    }
}

#[test]
fn a_new_template_is_rolled_out() {
    let mut cluster = Cluster::default().with([deployment(4, "one")]);
    assert_eq!(settle(&mut cluster, 2), ["create 4"]);
    let set = cluster.replica_sets.iter().next().unwrap().clone();
    assert_eq!(
        (set.annotation("team"), revisions::revision(set.as_ref())),
        (Some("blue"), 1)
    );
    assert_eq!(
        set.label(revisions::HASH_LABEL).unwrap(),
        set.name().strip_prefix("web-").unwrap()
    );

    let mut stored = json!(
        cluster
            .deployments
            .get(&Key::new("a", "web"))
            .unwrap()
            .as_ref()
    );
    stored["kind"] = "Deployment".into();
    stored["spec"]["template"]["spec"]["containers"][0]["image"] = "two".into();
    stored["metadata"]["resourceVersion"] = "100".into();
    cluster.put(stored, now());
    expect_test::expect![[r#"
        [
            "create 1",
            "scale \"one\" to 2",
            "scale \"two\" to 3",
            "scale \"one\" to 0",
            "scale \"two\" to 4",
        ]
    "#]]
    .assert_debug_eq(&settle(&mut cluster, 101));
    let deployment = cluster.deployments.get(&Key::new("a", "web")).unwrap();
    assert_eq!(revisions::revision(deployment.as_ref()), 2);
    let conditions = json!(deployment.status)["conditions"].clone();
    assert_eq!(conditions[1]["reason"], "NewReplicaSetAvailable");
}

/// The reason of `Progressing`, if the rollout of the image `one` is past its deadline.
fn progress_after_deadline(image: &str) -> Value {
    let (_, mut set) = with_set();
    set["status"] = Value::Null;
    let mut stuck = deployment(4, image);
    stuck["metadata"]["annotations"][revisions::REVISION] = "1".into();
    stuck["status"] = json!({"conditions": [
        {"type": "Progressing", "status": "True", "reason": "ReplicaSetUpdated", "lastUpdateTime": stamp(-601)},
    ]});

    let stuck = Cluster::default().with([stuck, set]);
    let plan = Deployments.reconcile(&stuck, &Key::new("a", "web"), &Attempt::default(), now());
    let Some(Action::Patch { patch, .. }) = plan.actions().last() else {
        panic!("the status comes last")
    };
    patch["status"]["conditions"][0]["reason"].clone()
}

#[test]
fn a_rollout_without_progress_times_out() {
    assert_eq!(progress_after_deadline("one"), "ProgressDeadlineExceeded");
}

#[test]
fn a_rollout_times_out_although_its_scaling_is_rejected() {
    let (_, mut set) = with_set();
    set["status"] = Value::Null;
    let mut stuck = deployment(5, "one");
    stuck["metadata"]["annotations"][revisions::REVISION] = "1".into();
    stuck["status"] = json!({"conditions": [
        {"type": "Progressing", "status": "True", "reason": "ReplicaSetUpdated", "lastUpdateTime": stamp(-601)},
    ]});
    let cluster = Cluster::default().with([stuck, set]);

    let plan = Deployments.reconcile(&cluster, &Key::new("a", "web"), &rejected(), now());

    let first = format!("{:?}", plan.batches[0]);
    assert!(first.contains("ProgressDeadlineExceeded"), "{first}");
    assert_eq!(plan.batches.len(), 2, "the scaling follows");
}

#[test]
fn a_new_template_gets_a_new_deadline() {
    assert_eq!(progress_after_deadline("two"), "NewReplicaSetCreated");
}

#[test]
fn a_replica_set_without_the_empty_values_of_the_template_is_still_the_new_one() {
    let mut stored = deployment(1, "one");
    stored["spec"]["template"]["spec"]["containers"][0] =
        json!({"name": "c", "image": "one", "env": [], "tty": false});
    let mut cluster = Cluster::default().with([stored]);
    assert_eq!(settle(&mut cluster, 2), ["create 1"]);

    let mut set = json!(cluster.replica_sets.iter().next().unwrap().as_ref());
    kontiki_kinds::verbs::drop_absent(
        kontiki_kinds::catalog::kind("apps", "replicasets"),
        &mut set,
    );
    set["metadata"]["resourceVersion"] = "100".into();
    cluster.put(set, now());
    assert_eq!(settle(&mut cluster, 101), [""; 0]);
}

#[test]
fn a_replica_set_with_canonical_quantities_is_still_the_new_one() {
    let volumes = |size| json!([{"name": "v", "emptyDir": {"sizeLimit": size}}]);
    let mut stored = deployment(1, "one");
    stored["spec"]["template"]["spec"]["volumes"] = volumes("1024Mi");
    stored["spec"]["template"]["spec"]["overhead"] = json!({"cpu": "100u"});
    let mut cluster = Cluster::default().with([stored]);
    assert_eq!(settle(&mut cluster, 2), ["create 1"]);
    let mut set = json!(cluster.replica_sets.iter().next().unwrap().as_ref());
    set["spec"]["template"]["spec"]["volumes"] = volumes("1Gi");
    set["spec"]["template"]["spec"]["overhead"] = json!({"cpu": "1m"});
    set["metadata"]["resourceVersion"] = "100".into();
    cluster.put(set, now());
    assert_eq!(settle(&mut cluster, 101), [""; 0]);
}

/// A settled Deployment of four replicas, and its ReplicaSet as JSON.
fn with_set() -> (Cluster, Value) {
    let mut cluster = Cluster::default().with([deployment(4, "one")]);
    settle(&mut cluster, 2);
    let mut set = json!(cluster.replica_sets.iter().next().unwrap().as_ref());
    set["metadata"]["resourceVersion"] = "100".into();
    (cluster, set)
}

#[test]
fn a_rollout_goes_on_after_a_scaling_that_changes_no_size() {
    let (_, mut set) = with_set();
    set["metadata"]["annotations"]["deployment.kubernetes.io/desired-replicas"] = "3".into();
    let mut cluster = Cluster::default().with([deployment(4, "two"), set]);
    assert!(settle(&mut cluster, 101).contains(&r#"scale "one" to 0"#.to_owned()));
}

#[test]
fn an_orphan_is_adopted_instead_of_replaced_and_keeps_its_other_owners() {
    let (_, mut set) = with_set();
    set["metadata"]["name"] = "orphan".into();
    set["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Secret", "name": "s", "uid": "uid-s"}]);
    let mut cluster = Cluster::default().with([deployment(4, "one"), set]);
    assert_eq!(settle(&mut cluster, 101), [""; 0]);

    let owners = cluster
        .replica_sets
        .get(&Key::new("a", "orphan"))
        .unwrap()
        .owners();
    assert_eq!(
        Vec::from_iter(owners.iter().map(|owner| &owner.name)),
        ["s", "web"]
    );
}

#[test]
fn a_set_whose_labels_no_longer_match_is_released() {
    let (mut cluster, mut set) = with_set();
    let key = Key::new("a", set["metadata"]["name"].as_str().unwrap());
    set["metadata"]["labels"]["app"] = "other".into();
    cluster.put(set, now());
    let plan = Deployments.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now());
    plan.actions()
        .for_each(|action| drop(apply(&mut cluster, action, 101)));
    assert_eq!(cluster.replica_sets.get(&key).unwrap().owners(), []);
}

fn rejected() -> Attempt {
    Attempt {
        failures: 1,
        last: Some(Failure::Rejected {
            code: 403,
            reason: "Forbidden".into(),
            message: "exceeded quota".into(),
        }),
    }
}

#[test]
fn a_rejected_replica_set_is_reported_before_the_next_attempt() {
    let mut cluster = Cluster::default().with([deployment(1, "one")]);
    let attempt = rejected();
    let first_action = |cluster: &Cluster| {
        let plan = Deployments.reconcile(cluster, &Key::new("a", "web"), &attempt, now());
        plan.batches[0][0].action.clone()
    };

    let report = first_action(&cluster);
    let Action::Patch { patch, .. } = &report else {
        panic!("the status comes first")
    };
    assert!(patch.to_string().contains("ReplicaSetCreateError"));

    apply(&mut cluster, &report, 2);
    assert!(matches!(first_action(&cluster), Action::RequireLive { .. }));
}

#[test]
fn the_api_confirms_a_deployment_before_it_gets_a_replica_set() {
    let cluster = Cluster::default().with([deployment(1, "one")]);

    let plan = Deployments.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now());

    assert!(matches!(
        plan.batches[0][0].action,
        Action::RequireLive { .. }
    ));
    assert!(matches!(plan.batches[1][0].action, Action::Create { .. }));
}

#[test]
fn only_a_set_that_the_cache_shows_is_a_collision() {
    let key = Key::new("a", "web");
    let mut cluster = Cluster::default().with([deployment(4, "one")]);
    let repeated = Attempt {
        failures: 1,
        last: Some(Failure::AlreadyExists(String::new())),
    };
    assert_eq!(
        Deployments.reconcile(&cluster, &key, &repeated, now()),
        Deployments.reconcile(&cluster, &key, &Attempt::default(), now())
    );

    let (_, mut foreign) = with_set();
    foreign["metadata"]["ownerReferences"][0]["uid"] = "another".into();
    cluster.put(foreign, now());
    assert_eq!(settle(&mut cluster, 101), ["create 4"]);
    let status = json!(cluster.deployments.get(&key).unwrap().status);
    assert_eq!(status["collisionCount"], 1);
}

#[test]
fn a_deployment_that_creates_no_set_has_no_collision() {
    let (_, mut set) = with_set();
    let mut paused = deployment(4, "one");
    paused["spec"]["paused"] = true.into();
    set["metadata"]["ownerReferences"][0]["uid"] = "another".into();
    let beside_a_foreign_set = [paused, set.clone()];

    let mut deleted = deployment(4, "one");
    deleted["metadata"]["deletionTimestamp"] = json!(now());
    set["metadata"]["ownerReferences"] = json!([]);
    let beside_its_orphan = [deleted, set];

    for objects in [beside_a_foreign_set, beside_its_orphan] {
        let mut cluster = Cluster::default().with(objects);
        assert_eq!(settle(&mut cluster, 101), [""; 0]);
        let deployment = cluster.deployments.get(&Key::new("a", "web")).unwrap();
        assert_eq!(deployment.status.as_ref().unwrap().collision_count, None);
    }
}

#[test]
fn zero_terminating_replicas_are_reported() {
    let (cluster, _) = with_set();
    let deployment = cluster.deployments.iter().next().unwrap();
    assert_eq!(json!(deployment.status)["terminatingReplicas"], 0);
}

#[test]
fn a_replica_set_lists_its_revisions_before_rollbacks() {
    let (mut cluster, first) = with_set();
    for (version, image) in [(100, "two"), (200, "one"), (300, "two"), (400, "one")] {
        let mut edited = deployment(4, image);
        edited["metadata"]["resourceVersion"] = version.to_string().into();
        cluster.put(edited, now());
        settle(&mut cluster, version + 1);
    }

    let key = Key::new("a", first["metadata"]["name"].as_str().unwrap());
    let set = cluster.replica_sets.get(&key).unwrap();
    assert_eq!(
        set.annotation("deployment.kubernetes.io/revision-history"),
        Some("1,3")
    );
}

#[test]
fn progress_is_left_alone_while_no_replica_set_can_be_created() {
    for (reason, deleted) in [
        ("NewReplicaSetAvailable", None),
        ("ReplicaSetUpdated", Some(stamp(0))),
    ] {
        let mut waiting = deployment(4, "two");
        waiting["metadata"]["deletionTimestamp"] = json!(deleted);
        let progress = json!({"type": "Progressing", "status": "True", "reason": reason, "lastUpdateTime": stamp(-601)});
        waiting["status"] = json!({"conditions": [progress]});
        let waiting = serde_json::from_value(waiting).unwrap();

        let (status, _) = status::status(
            &waiting,
            &Revisions::default(),
            &goal(&waiting),
            &Attempt::default(),
            None,
            now(),
        );
        assert_eq!(json!(status)["conditions"][0], progress);
    }
}

#[test]
fn a_paused_deployment_does_not_report_the_failure_of_its_replica_set() {
    for is_paused in [false, true] {
        let (mut cluster, mut set) = with_set();
        let failure = json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"});
        set["status"]["conditions"] = json!([failure]);
        set["metadata"]["resourceVersion"] = "100".into();
        cluster.put(set, now());
        let mut edited = deployment(4, "one");
        edited["spec"]["paused"] = is_paused.into();
        edited["metadata"]["resourceVersion"] = "101".into();
        cluster.put(edited, now());

        settle(&mut cluster, 102);

        let status = json!(cluster.deployments.iter().next().unwrap().status);
        assert_eq!(status.to_string().contains("ReplicaFailure"), !is_paused);
    }
}
