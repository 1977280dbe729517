use kontiki_informers::action::{Action, Failure};
use serde_json::{Value, json};

use super::*;
use crate::plan::Step;
use crate::simulation::{Simulation, ready};

fn set(spec: &Value) -> Value {
    let mut set = json!({
        "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "a", "generation": 1},
        "spec": {
            "replicas": 3,
            "serviceName": "peers",
            "selector": {"matchLabels": {"app": "db"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "c", "image": "one"}]}},
        },
    });
    set["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    set
}

fn key() -> Key {
    Key::new("a", "db")
}

/// Lines about pods and claims.
fn settle(simulation: &mut Simulation) -> String {
    let lines = simulation.settle(&StatefulSets, &key());
    lines
        .into_iter()
        .filter(|line| !line.contains("ControllerRevision"))
        .collect::<Vec<_>>()
        .join("\n")
}

fn change_image(simulation: &mut Simulation, image: &str) {
    let containers = json!([{"name": "c", "image": image}]);
    simulation.edit(
        &KIND,
        &key(),
        &json!({"spec": {"template": {"spec": {"containers": containers}}}}),
    );
}

#[test]
fn a_pod_whose_ordinal_has_a_leading_zero_is_no_member() {
    let metadata = json!({"name": "db-00", "namespace": "a", "labels": {"app": "db"}});
    let stranger = json!({"kind": "Pod", "metadata": metadata});
    let mut simulation = Simulation::new([set(&json!({"replicas": 1})), stranger]);

    assert_eq!(settle(&mut simulation), "create Pod db-0");
}

#[test]
fn pods_get_a_stable_identity_and_volumes() {
    let template =
        json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}});
    let mut simulation = Simulation::new([set(
        &json!({"replicas": 2, "ordinals": {"start": 5}, "volumeClaimTemplates": [template]}),
    )]);
    expect_test::expect![[r#"
        create PersistentVolumeClaim data-db-5
        create Pod db-5
        create PersistentVolumeClaim data-db-6
        create Pod db-6"#]]
    .assert_eq(&settle(&mut simulation));
    let pod = simulation
        .get(&Resource::POD, &Key::new("a", "db-5"))
        .unwrap();
    let labels = &pod["metadata"]["labels"];
    assert_eq!(labels["statefulset.kubernetes.io/pod-name"], "db-5");
    assert_eq!(labels["apps.kubernetes.io/pod-index"], "5");
    assert_eq!(
        (&pod["spec"]["hostname"], &pod["spec"]["subdomain"]),
        (&json!("db-5"), &json!("peers"))
    );
    assert_eq!(
        pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
        "data-db-5"
    );

    let status = simulation.get(&KIND, &key()).unwrap()["status"].clone();
    assert_eq!(
        status["currentRevision"],
        labels["controller-revision-hash"]
    );
    assert_eq!(
        (&status["availableReplicas"], &status["updatedReplicas"]),
        (&json!(2), &json!(2))
    );
}

#[test]
fn an_ordered_set_waits_for_each_pod_and_a_parallel_one_does_not() {
    for (policy, expected) in [("OrderedReady", 1), ("Parallel", 3)] {
        let mut simulation = Simulation::new([set(&json!({"podManagementPolicy": policy}))]);
        simulation.start = |pod| pod["status"] = json!({"phase": "Pending"});
        assert_eq!(
            settle(&mut simulation).lines().count(),
            expected,
            "{policy}"
        );
    }
}

#[test]
fn a_sync_creates_a_bounded_number_of_pods_whatever_the_replicas() {
    for (policy, expected) in [
        ("OrderedReady", 1),
        ("Parallel", crate::limits::PODS_PER_SYNC_MAX),
    ] {
        let mut simulation =
            Simulation::new([set(&json!({"podManagementPolicy": policy, "replicas": 0}))]);
        settle(&mut simulation);
        simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": i32::MAX}}));
        let plan = StatefulSets.reconcile(
            &simulation.cluster,
            &key(),
            &Attempt::default(),
            Timestamp::UNIX_EPOCH,
        );
        let creations = plan
            .batches
            .iter()
            .flatten()
            .filter(|step| matches!(step.action, Action::Create { .. }));
        assert_eq!(creations.count(), expected, "{policy}");
    }
}

#[test]
fn a_rolling_update_replaces_the_highest_pod_first_down_to_the_partition() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    let mut simulation = Simulation::new([set(&json!({"updateStrategy": strategy}))]);
    settle(&mut simulation);
    change_image(&mut simulation, "two");
    expect_test::expect![[r#"
        delete Pod db-2
        create Pod db-2
        delete Pod db-1
        create Pod db-1"#]]
    .assert_eq(&settle(&mut simulation));

    // A pod below the partition keeps its revision even if it is replaced.
    let pod = simulation
        .cluster
        .pods
        .get(&Key::new("a", "db-0"))
        .unwrap()
        .clone();
    simulation.apply(&pods::delete_action(&pod, None));
    settle(&mut simulation);
    let image = |pod| {
        let pod = simulation.get(&Resource::POD, &Key::new("a", pod)).unwrap();
        pod["spec"]["containers"][0]["image"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    assert_eq!((image("db-0"), image("db-1")), ("one".into(), "two".into()));
}

#[test]
fn recreate_removes_all_old_pods_before_it_starts_a_new_one() {
    let spec = json!({"replicas": 2, "updateStrategy": {"type": "Recreate"}});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);

    change_image(&mut simulation, "two");
    expect_test::expect![[r#"
        delete Pod db-0
        delete Pod db-1
        create Pod db-0
        create Pod db-1"#]]
    .assert_eq(&settle(&mut simulation));
}

#[test]
fn on_delete_leaves_old_pods_alone() {
    let mut simulation = Simulation::new([set(&json!({"updateStrategy": {"type": "OnDelete"}}))]);
    settle(&mut simulation);
    change_image(&mut simulation, "two");
    assert_eq!(settle(&mut simulation), "");
}

#[test]
fn scaling_down_removes_the_highest_pod_first_and_hands_its_claim_to_the_garbage_collector() {
    let template = json!({"metadata": {"name": "data"}, "spec": {}});
    let policy = json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    let spec =
        json!({"volumeClaimTemplates": [template], "persistentVolumeClaimRetentionPolicy": policy});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);
    simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": 1}}));
    expect_test::expect![[r#"
        patch PersistentVolumeClaim data-db-2
        patch PersistentVolumeClaim data-db-1
        delete Pod db-2
        delete Pod db-1"#]]
    .assert_eq(&settle(&mut simulation));
    let claim = simulation
        .cluster
        .claims
        .get(&Key::new("a", "data-db-1"))
        .unwrap();
    assert_eq!(claim.owners()[0].kind, "Pod");

    // The claim is still there, so its successor has to wait.
    simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": 2}}));
    assert_eq!(settle(&mut simulation), "");
}

#[test]
fn the_set_becomes_the_controller_of_a_claim_that_it_merely_owned() {
    let template = json!({"metadata": {"name": "data"}, "spec": {}});
    let spec = json!({"volumeClaimTemplates": [template], "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);
    let claim = Key::new("a", "data-db-0");
    let mut owners = json!(simulation.cluster.claims.get(&claim).unwrap().owners());
    owners[0]["controller"] = false.into();
    simulation.edit(
        &Resource::PERSISTENT_VOLUME_CLAIM,
        &claim,
        &json!({"metadata": {"ownerReferences": owners}}),
    );
    settle(&mut simulation);

    assert!(
        simulation
            .cluster
            .claims
            .get(&claim)
            .unwrap()
            .controller()
            .is_some()
    );
}

#[test]
fn an_existing_claim_gets_its_owner_with_a_new_pod_but_not_from_a_namesake() {
    let spec = json!({
        "replicas": 0,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    });
    let named = |kind, name| json!({"kind": kind, "metadata": {"name": name, "namespace": "a"}, "spec": {"containers": []}});

    for (other_pod, expected) in [("other", true), ("db-0", false)] {
        let claim = named("PersistentVolumeClaim", "data-db-0");
        let mut simulation = Simulation::new([set(&spec), claim, named("Pod", other_pod)]);
        settle(&mut simulation);
        simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": 1}}));

        let Simulation { cluster, now, .. } = &simulation;
        let plan = StatefulSets.reconcile(cluster, &key(), &Attempt::default(), *now);

        let patches_claim = plan.actions().any(
            |action| matches!(action, Action::Patch { target, .. } if target.key.name == "data-db-0"),
        );
        assert_eq!(patches_claim, expected, "{other_pod}");
    }
}

#[test]
fn a_claim_whose_new_owner_is_refused_does_not_hold_up_its_pod() {
    let spec = json!({
        "replicas": 0,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    });
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data-db-0", "namespace": "a"}});
    let mut simulation = Simulation::new([set(&spec), claim]);
    settle(&mut simulation);
    simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": 1}}));
    let refusal = Failure::Rejected {
        code: 403,
        reason: "Forbidden".into(),
        message: "denied".into(),
    };
    let attempt = Attempt {
        failures: 1,
        last: Some(refusal),
    };

    let plan = StatefulSets.reconcile(&simulation.cluster, &key(), &attempt, simulation.now);

    let patches_claim = |step: &Step| matches!(&step.action, Action::Patch { target, .. } if target.key.name == "data-db-0");
    let creates_pod = |step: &Step| matches!(&step.action, Action::Create { resource, .. } if resource.kind == "Pod");
    let batch_of = |test: &dyn Fn(&Step) -> bool| {
        let mut batches = plan.batches.iter();
        batches.position(|batch| batch.iter().any(test)).unwrap()
    };
    assert!(batch_of(&creates_pod) <= batch_of(&patches_claim));
}

#[test]
fn a_template_that_returns_gets_its_old_revision() {
    let mut simulation = Simulation::new([set(&json!({"replicas": 1, "revisionHistoryLimit": 1}))]);
    let mut revisions = Vec::new();
    for image in ["one", "two", "one", "three", "four"] {
        change_image(&mut simulation, image);
        settle(&mut simulation);
        let history = Revisions::of(
            &simulation.cluster,
            simulation
                .cluster
                .stateful_sets
                .get(&key())
                .unwrap()
                .as_ref(),
        );
        revisions.push(
            history
                .0
                .iter()
                .map(|revision| revision.revision.unwrap())
                .collect::<Vec<_>>(),
        );
    }

    assert_eq!(
        revisions,
        [vec![1], vec![1, 2], vec![2, 3], vec![3, 4], vec![4, 5]]
    );
}

#[test]
fn finished_pods_are_replaced() {
    let mut simulation = Simulation::new([set(&json!({"replicas": 1}))]);
    settle(&mut simulation);
    simulation.edit(
        &Resource::POD,
        &Key::new("a", "db-0"),
        &json!({"status": {"phase": "Succeeded"}}),
    );
    simulation.start = ready;
    assert_eq!(settle(&mut simulation), "delete Pod db-0\ncreate Pod db-0");
}

#[test]
fn an_orphaned_revision_is_adopted() {
    let key = Key::new("a", "db");
    let mut simulation = Simulation::new([set(&json!({}))]);
    simulation.settle(&StatefulSets, &key);

    let revision = simulation.cluster.revisions.iter().next().unwrap().key();
    let orphaned = json!({"metadata": {"ownerReferences": null}});
    simulation.edit(&Resource::CONTROLLER_REVISION, &revision, &orphaned);

    assert_eq!(
        simulation.settle(&StatefulSets, &key),
        [format!("patch ControllerRevision {}", revision.name)]
    );
}

#[test]
fn adopting_an_older_copy_of_the_revision_replaces_no_pod() {
    let mut simulation = Simulation::new([set(&json!({}))]);
    settle(&mut simulation);

    let mut orphan = json!(simulation.cluster.revisions.iter().next().unwrap().as_ref());
    orphan["revision"] = 7.into();
    orphan["metadata"] = json!({
        "name": "db-older", "namespace": "a", "labels": {"app": "db"},
        "creationTimestamp": "2025-01-01T00:00:00Z",
    });
    simulation.cluster.put(orphan, simulation.now);

    assert_eq!(settle(&mut simulation), "");
}

#[test]
fn a_finished_orphan_is_adopted_and_replaced() {
    let mut simulation = Simulation::new([set(&json!({"replicas": 1}))]);
    settle(&mut simulation);

    let failed = json!({"metadata": {"ownerReferences": null}, "status": {"phase": "Failed"}});
    simulation.edit(&Resource::POD, &Key::new("a", "db-0"), &failed);
    assert_eq!(
        settle(&mut simulation),
        "patch Pod db-0\ndelete Pod db-0\ncreate Pod db-0"
    );
}

#[test]
fn a_set_notices_when_a_foreign_pod_frees_its_name() {
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "j", "controller": true});
    let metadata = json!({"name": "db-0", "namespace": "a", "ownerReferences": [owner]});
    let pod = json!({"kind": "Pod", "metadata": metadata});
    let Simulation {
        mut cluster, now, ..
    } = Simulation::new([set(&json!({})), pod]);

    let mut keys = Vec::new();
    for changed in cluster.record_removal(&Resource::POD, &Key::new("a", "db-0"), "uid-db-0", now) {
        StatefulSets.affected(&cluster, &changed, &mut keys);
    }
    assert_eq!(keys, [key()]);
}

#[test]
fn a_pod_gets_the_label_with_its_name_back() {
    let mut simulation = Simulation::new([set(&json!({}))]);
    settle(&mut simulation);

    let removal = json!({"metadata": {"labels": {"statefulset.kubernetes.io/pod-name": null}}});
    simulation.edit(&Resource::POD, &Key::new("a", "db-1"), &removal);
    assert_eq!(settle(&mut simulation), "patch Pod db-1");
}

#[test]
fn a_new_retention_policy_reaches_the_claims_of_unready_pods() {
    for (management, phase) in [("Parallel", "Running"), ("OrderedReady", "Pending")] {
        let mut simulation = Simulation::new([set(&json!({
            "replicas": 1,
            "podManagementPolicy": management,
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        }))]);
        settle(&mut simulation);
        let unready = json!({"status": {"phase": phase, "conditions": null}});
        simulation.edit(&Resource::POD, &Key::new("a", "db-0"), &unready);

        let retain = json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}});
        simulation.edit(&KIND, &key(), &json!({"spec": retain}));
        settle(&mut simulation);

        let claim = simulation.cluster.claims.iter().next().unwrap();
        assert_eq!(claim.owners(), [], "{management}");
    }
}

#[test]
fn a_claim_gets_the_finalizers_and_owners_of_its_template() {
    let owners = json!([{"apiVersion": "v1", "kind": "Secret", "name": "s", "uid": "s"}]);
    let metadata = json!({"name": "data", "finalizers": ["a.org/b"], "ownerReferences": owners});
    let spec = json!({"volumeClaimTemplates": [{"metadata": metadata}]});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);

    let claim = simulation.cluster.claims.iter().next().unwrap();
    assert!(claim.has_finalizer("a.org/b"));
    assert_eq!(json!(claim.owners()), owners);
}

#[test]
fn a_parallel_set_creates_pods_in_growing_batches() {
    let spec = json!({"podManagementPolicy": "Parallel", "replicas": 2});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);

    simulation.edit(&KIND, &key(), &json!({"spec": {"replicas": 9}}));
    let mut plan = StatefulSets.reconcile(
        &simulation.cluster,
        &key(),
        &Attempt::default(),
        simulation.now,
    );

    plan.batches
        .retain(|batch| matches!(batch[0].action, Action::Create { .. }));
    let sizes: Vec<_> = plan.batches.iter().map(Vec::len).collect();
    assert_eq!(sizes, [1, 4, 2], "the ordinals 2, 3 to 6, and the rest");
}

#[test]
fn a_parallel_set_deletes_surplus_pods_before_it_creates_missing_ones() {
    let spec = json!({"podManagementPolicy": "Parallel", "replicas": 1, "ordinals": {"start": 1}});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);

    simulation.edit(&KIND, &key(), &json!({"spec": {"ordinals": {"start": 0}}}));
    assert_eq!(settle(&mut simulation), "delete Pod db-1\ncreate Pod db-0");
}

#[test]
fn an_unready_pod_below_the_partition_does_not_stop_a_parallel_update() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}});
    let spec = json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy});
    let mut simulation = Simulation::new([set(&spec)]);
    settle(&mut simulation);

    let unready = json!({"status": {"conditions": null}});
    simulation.edit(&Resource::POD, &Key::new("a", "db-0"), &unready);
    change_image(&mut simulation, "two");
    assert_eq!(settle(&mut simulation), "delete Pod db-2\ncreate Pod db-2");
}
