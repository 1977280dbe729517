use kontiki_informers::action::{Action, Failure};
use kontiki_rules::local_volumes::{
    DELETION_FINALIZER, KEEP_DELETED, MOVE, MOVE_EXPIRES, RESTORES, STAYS_RETAINED,
};
use serde_json::{Value, json};

use super::*;
use crate::simulation::Simulation;

fn class(name: &str, provisioner: &str, mode: &str) -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode,
           "reclaimPolicy": "Delete"})
}

fn local_class() -> Value {
    class(
        "local-path",
        volumes::LOCAL_PROVISIONER,
        "WaitForFirstConsumer",
    )
}

fn node(name: &str) -> Value {
    let annotations = json!({volumes::VOLUME_DIRECTORY: "/data/volumes"});
    json!({"kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}, "annotations": annotations}})
}

fn claim(name: &str, spec: &Value) -> Value {
    let mut claim = json!({
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": "a"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": ""},
    });
    claim["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    claim
}

fn volume(name: &str, size: &str, spec: &Value) -> Value {
    let mut volume = json!({
        "kind": "PersistentVolume",
        "metadata": {"name": name, "labels": {"disk": name}},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "hostPath": {"path": "/x"},
                 "persistentVolumeReclaimPolicy": "Retain"},
        "status": {"phase": "Available"},
    });
    volume["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    volume
}

fn data() -> Key {
    Key::new("a", "data")
}

/// Reconciles all objects until nothing changes, and returns the events.
fn settle(simulation: &mut Simulation) -> Vec<String> {
    let mut events = Vec::new();
    for _ in 0..50 {
        let claims = simulation.cluster.claims.iter().map(|claim| claim.key());
        let keys: Vec<Key> = claims
            .chain(simulation.cluster.volumes.iter().map(|volume| volume.key()))
            .collect();
        let mut is_settled = true;
        for key in keys {
            let plan = PersistentVolumes.reconcile(
                &simulation.cluster,
                &key,
                &Attempt::default(),
                simulation.now,
            );
            for step in plan.batches.into_iter().flatten() {
                match &step.action {
                    Action::Event(event) => {
                        events.push(format!("{}: {}", event.reason, event.message))
                    }
                    Action::RequireAbsent { .. } => {}
                    Action::RemoveDirectory { node, name } => {
                        events.push(format!("remove {name} on {node}"))
                    }
                    Action::KeepDirectory { node, name, claim } => {
                        events.push(format!("keep {name} of {claim} on {node}"))
                    }
                    action => {
                        simulation.apply(action);
                        is_settled = false;
                    }
                }
            }
        }
        if is_settled {
            events.sort();
            events.dedup();
            return events;
        }
    }
    panic!("does not settle: {events:#?}");
}

/// `<phase> <volume>` of the claim.
fn state(simulation: &Simulation, name: &str) -> String {
    let claim = simulation.get(&CLAIM, &Key::new("a", name)).unwrap();
    format!(
        "{} {}",
        claim["status"]["phase"].as_str().unwrap(),
        claim["spec"]["volumeName"].as_str().unwrap_or("-")
    )
}

fn phase(simulation: &Simulation, volume: &str) -> String {
    let volume = simulation.get(&VOLUME, &Key::cluster(volume)).unwrap();
    volume["status"]["phase"].as_str().unwrap().to_owned()
}

#[test]
fn a_claim_gets_the_smallest_volume_that_has_what_it_asks_for() {
    let volumes = || {
        [
            volume("small", "500Mi", &json!({})),
            volume("large", "9Gi", &json!({})),
            volume("medium", "5Gi", &json!({})),
            volume(
                "shared",
                "2Gi",
                &json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}),
            ),
            volume("block", "1Gi", &json!({"volumeMode": "Block"})),
            volume("fast", "1Gi", &json!({"storageClassName": "fast"})),
            volume(
                "taken",
                "1Gi",
                &json!({"claimRef": {"namespace": "a", "name": "other", "uid": "uid-other"}}),
            ),
            volume(
                "reserved",
                "3Gi",
                &json!({"claimRef": {"namespace": "a", "name": "known"}}),
            ),
        ]
    };
    let table = [
        ("data", json!({}), "Bound medium"),
        ("known", json!({}), "Bound reserved"),
        (
            "data",
            json!({"accessModes": ["ReadWriteMany"]}),
            "Bound shared",
        ),
        ("data", json!({"volumeMode": "Block"}), "Bound block"),
        ("data", json!({"storageClassName": "fast"}), "Bound fast"),
        (
            "data",
            json!({"selector": {"matchLabels": {"disk": "large"}}}),
            "Bound large",
        ),
        (
            "data",
            json!({"resources": {"requests": {"storage": "10Gi"}}}),
            "Pending -",
        ),
        ("data", json!({"volumeName": "large"}), "Bound large"),
        ("data", json!({"volumeName": "small"}), "Pending small"),
        ("data", json!({"volumeName": "taken"}), "Pending taken"),
        ("data", json!({"volumeName": "absent"}), "Pending absent"),
    ];
    for (name, spec, expected) in table {
        let mut simulation = Simulation::new(volumes().into_iter().chain([
            claim(name, &spec),
            claim("other", &json!({"volumeName": "taken"})),
        ]));
        settle(&mut simulation);
        assert_eq!(state(&simulation, name), expected, "{name} {spec}");
    }
}

#[test]
fn both_sides_of_a_binding_refer_to_each_other() {
    let mut simulation =
        Simulation::new([claim("data", &json!({})), volume("disk", "2Gi", &json!({}))]);
    settle(&mut simulation);
    let claim = simulation.get(&CLAIM, &data()).unwrap();
    let annotations = json!({volumes::BIND_COMPLETED: "yes", volumes::BOUND_BY_CONTROLLER: "yes"});
    assert_eq!(claim["metadata"]["annotations"], annotations);
    assert_eq!(
        claim["status"],
        json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}})
    );

    let volume = simulation.get(&VOLUME, &Key::cluster("disk")).unwrap();
    assert_eq!(
        (
            &volume["spec"]["claimRef"]["uid"],
            phase(&simulation, "disk")
        ),
        (&json!("uid-data"), "Bound".to_owned())
    );
}

#[test]
fn a_bound_claim_has_the_attributes_class_of_its_volume() {
    let gold = json!({"volumeAttributesClassName": "gold"});
    let mut simulation = Simulation::new([claim("data", &gold), volume("disk", "2Gi", &gold)]);
    settle(&mut simulation);
    assert_eq!(
        simulation.get(&CLAIM, &data()).unwrap()["status"]["currentVolumeAttributesClassName"],
        "gold"
    );
}

#[test]
fn two_claims_never_share_a_volume() {
    let volume = volume("disk", "2Gi", &json!({}));
    let cluster =
        Cluster::default().with([claim("one", &json!({})), claim("two", &json!({})), volume]);
    // Both decide at the same time. The writes are conditional on the same version of the volume.
    for name in ["one", "two"] {
        let plan = PersistentVolumes.reconcile(
            &cluster,
            &Key::new("a", name),
            &Attempt::default(),
            Timestamp::UNIX_EPOCH,
        );
        let Some(Action::Patch { target, patch, .. }) = plan.actions().next() else {
            panic!("unexpected {plan:?}")
        };
        assert_eq!(
            (&target.resource, &patch["metadata"]["resourceVersion"]),
            (&VOLUME, &json!("1"))
        );
    }
}

#[test]
fn a_claim_of_the_local_class_gets_a_directory_on_the_selected_node() {
    let spec = json!({"storageClassName": "local-path"});
    let mut simulation = Simulation::new([local_class(), node("n1"), claim("data", &spec)]);
    let waiting = "WaitForFirstConsumer: waiting for first consumer to be created before binding";
    assert_eq!(settle(&mut simulation), [waiting]);
    assert_eq!(state(&simulation, "data"), "Pending -");

    simulation.edit(
        &CLAIM,
        &data(),
        &json!({"metadata": {"annotations": {volumes::SELECTED_NODE: "n1"}}}),
    );
    settle(&mut simulation);
    assert_eq!(state(&simulation, "data"), "Bound pvc-uid-data");
    let volume = simulation
        .get(&VOLUME, &Key::cluster("pvc-uid-data"))
        .unwrap();
    assert_eq!(
        volume["spec"]["local"]["path"],
        "/data/volumes/pvc-uid-data"
    );
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
    assert_eq!(
        volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0],
        on_node
    );
}

#[test]
fn a_volume_is_reclaimed_when_its_claim_is_deleted() {
    let spec = json!({"storageClassName": "local-path"});
    let provisioned = || {
        let mut simulation = Simulation::new([local_class(), node("n1"), claim("data", &spec)]);
        simulation.edit(
            &CLAIM,
            &data(),
            &json!({"metadata": {"annotations": {volumes::SELECTED_NODE: "n1"}}}),
        );
        settle(&mut simulation);
        simulation
    };
    let delete_claim = |simulation: &mut Simulation| {
        let now = simulation.now;
        simulation
            .cluster
            .record_removal(&CLAIM, &data(), "uid-data", now);
        settle(simulation)
    };
    let key = Key::cluster("pvc-uid-data");

    let mut simulation = provisioned();
    assert_eq!(
        delete_claim(&mut simulation),
        ["keep pvc-uid-data of a/data on n1"]
    );
    assert!(simulation.cluster.volumes.get(&key).is_none());

    let unkept = json!({"metadata": {"annotations": {KEEP_DELETED: "false"}}});
    for (kind, name) in [
        (VOLUME, "pvc-uid-data"),
        (Resource::STORAGE_CLASS, "local-path"),
    ] {
        let mut simulation = provisioned();
        simulation.edit(&kind, &Key::cluster(name), &unkept);
        assert_eq!(delete_claim(&mut simulation), ["remove pvc-uid-data on n1"]);
    }

    // A move that is renewed goes on, and one that is not ends.
    let mut simulation = provisioned();
    let mut is_moving_after = |annotations: Value| {
        simulation.edit(
            &VOLUME,
            &key,
            &json!({"metadata": {"annotations": annotations}}),
        );
        settle(&mut simulation);
        simulation.now += crate::limits::VOLUME_MOVE_LEASE * 2 / 3;
        settle(&mut simulation);
        simulation
            .cluster
            .volumes
            .get(&key)
            .unwrap()
            .annotation(MOVE)
            .is_some()
    };
    assert!(is_moving_after(json!({MOVE: "{}"})));
    assert!(is_moving_after(json!({MOVE_EXPIRES: null})));
    assert!(!is_moving_after(json!({})));

    let mut simulation = provisioned();
    simulation.edit(
        &VOLUME,
        &key,
        &json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}),
    );
    assert_eq!(delete_claim(&mut simulation), Vec::<String>::new());
    assert_eq!(phase(&simulation, &key.name), "Released");
    assert_eq!(
        simulation
            .cluster
            .volumes
            .get(&key)
            .unwrap()
            .metadata
            .finalizers,
        Some(Vec::new())
    );

    let mut simulation = provisioned();
    let now = simulation.now;
    simulation
        .cluster
        .record_removal(&Resource::NODE, &Key::cluster("n1"), "uid-n1", now);
    assert_eq!(
        delete_claim(&mut simulation),
        Vec::<String>::new(),
        "the data is gone with the node"
    );
    assert!(simulation.cluster.volumes.get(&key).is_none());
}

#[test]
fn a_claim_that_is_only_missing_in_the_cache_keeps_its_volume() {
    let reference = json!({"namespace": "a", "name": "data", "uid": "uid-data"});
    let bound = volume("disk", "1Gi", &json!({"claimRef": reference}));
    let cluster = Cluster::default().with([bound]);
    let plan = PersistentVolumes.reconcile(
        &cluster,
        &Key::cluster("disk"),
        &Attempt::default(),
        Timestamp::UNIX_EPOCH,
    );
    let first = plan.batches[0]
        .iter()
        .map(|step| &step.action)
        .collect::<Vec<_>>();

    assert!(
        matches!(first[..], [Action::RequireAbsent { uid, .. }] if uid == "uid-data"),
        "{plan:?}"
    );
}

#[test]
fn a_failed_deletion_is_reported_and_retried() {
    let reference = json!({"namespace": "a", "name": "data", "uid": "uid-data"});
    let mut released = volume(
        "disk",
        "1Gi",
        &json!({"claimRef": reference, "persistentVolumeReclaimPolicy": "Delete",
                                                      "local": {"path": "/data/volumes/disk"}}),
    );
    released["metadata"]["annotations"] =
        json!({volumes::PROVISIONED_BY: volumes::LOCAL_PROVISIONER});
    released["metadata"]["finalizers"] = json!([DELETION_FINALIZER]);
    released["status"]["phase"] = "Released".into();
    let mut simulation = Simulation::new([node("n1"), released]);
    let failure = Failure::NoResponse("node n1 did not answer".into());
    let attempt = Attempt {
        failures: 1,
        last: Some(failure),
    };
    let plan = |simulation: &Simulation| {
        PersistentVolumes.reconcile(
            &simulation.cluster,
            &Key::cluster("disk"),
            &attempt,
            simulation.now,
        )
    };
    let actions = plan(&simulation).actions().cloned().collect::<Vec<_>>();
    let [status @ Action::Patch { .. }] = &actions[..] else {
        panic!("unexpected {actions:?}")
    };
    simulation.apply(status);

    assert_eq!(phase(&simulation, "disk"), "Failed");
    assert!(matches!(
        plan(&simulation).actions().next(),
        Some(Action::KeepDirectory { .. })
    ));
}

#[test]
fn volumes_that_nobody_can_delete_fail() {
    let reference = json!({"namespace": "a", "name": "gone", "uid": "u"});
    let policy =
        |policy: &str| json!({"claimRef": reference, "persistentVolumeReclaimPolicy": policy});
    for (volume_policy, expected) in [
        ("Retain", "Released"),
        ("Delete", "Failed"),
        ("Recycle", "Failed"),
    ] {
        let mut simulation = Simulation::new([volume("disk", "1Gi", &policy(volume_policy))]);
        settle(&mut simulation);
        assert_eq!(phase(&simulation, "disk"), expected, "{volume_policy}");
    }
}

#[test]
fn claims_report_why_they_are_pending() {
    let selected = |class: &str| {
        let mut claim = claim("data", &json!({"storageClassName": class}));
        claim["metadata"]["annotations"] = json!({volumes::SELECTED_NODE: "n1"});
        claim
    };
    let pod = json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"}, "spec": {
        "containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let table = [
        (
            vec![claim("data", &json!({}))],
            "FailedBinding: no persistent volumes available for this claim and no storage class is set",
        ),
        (
            vec![claim("data", &json!({"storageClassName": "x"}))],
            "ProvisioningFailed: storageclass.storage.k8s.io \"x\" not found",
        ),
        (
            vec![
                claim("data", &json!({"storageClassName": "local-path"})),
                pod,
            ],
            "WaitForPodScheduled: waiting for pod p to be scheduled",
        ),
        (
            vec![
                selected("nfs"),
                class("nfs", "example.org/nfs", "Immediate"),
            ],
            "ExternalProvisioning: Waiting for a volume to be created either by the external provisioner 'example.org/nfs' \
             or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is \
             running and correctly registered.",
        ),
        (
            vec![claim(
                "data",
                &json!({"storageClassName": "local-path", "volumeMode": "Block"}),
            )],
            "ProvisioningFailed: Failed to provision volume with StorageClass \"local-path\": a local volume cannot be a \
             block device",
        ),
        (
            vec![selected("local-path")],
            "ProvisioningFailed: Failed to get target node: node \"n1\" not found",
        ),
    ];
    for (objects, expected) in table {
        let mut simulation = Simulation::new(objects.into_iter().chain([local_class()]));
        let events = settle(&mut simulation);
        assert!(
            events.iter().any(|event| event == expected),
            "{expected} is not in {events:#?}"
        );
    }
}

#[test]
fn a_claim_without_a_class_gets_the_default_one_later() {
    let mut late = claim("data", &json!({}));
    late["spec"]
        .as_object_mut()
        .unwrap()
        .remove("storageClassName");
    let mut class = local_class();
    class["metadata"]["annotations"] =
        json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let mut simulation = Simulation::new([late, class]);
    settle(&mut simulation);

    assert_eq!(
        simulation.get(&CLAIM, &data()).unwrap()["spec"]["storageClassName"],
        "local-path"
    );
}

#[test]
fn a_claim_that_has_lost_its_volume_is_reported() {
    let mut lost = claim("data", &json!({"volumeName": "gone"}));
    lost["metadata"]["annotations"] = json!({volumes::BIND_COMPLETED: "yes"});
    lost["status"] = json!({"phase": "Bound"});
    let mut simulation = Simulation::new([lost]);
    let event = "ClaimLost: Bound claim has lost its PersistentVolume. Data on the volume is lost!";
    assert_eq!(settle(&mut simulation), [event]);
    assert_eq!(state(&simulation, "data"), "Lost gone");
}

#[test]
fn a_local_volume_is_marked_once_a_pod_has_run_with_it() {
    let mut claim = claim("data", &json!({"storageClassName": "local-path"}));
    claim["metadata"]["annotations"] = json!({volumes::SELECTED_NODE: "n"});
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let spec = json!({"nodeName": "n", "containers": [], "volumes": volumes});
    let pod = json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"}, "spec": spec});
    let mut simulation = Simulation::new([local_class(), node("n"), claim, pod]);
    let is_unused = |simulation: &Simulation| {
        volume::is_unused(simulation.cluster.volumes.iter().next().unwrap())
    };
    settle(&mut simulation);
    assert!(is_unused(&simulation));

    let status = json!({"name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 0, "containerID": "kontiki://1"});
    simulation.edit(
        &Resource::POD,
        &Key::new("a", "p"),
        &json!({"status": {"containerStatuses": [status]}}),
    );
    settle(&mut simulation);
    assert!(!is_unused(&simulation));
}

#[test]
fn a_claim_of_a_half_expanded_volume_shows_the_old_capacity() {
    let mut grown = volume("disk", "5Gi", &json!({}));
    grown["metadata"]["annotations"] =
        json!({"volume.alpha.kubernetes.io/pre-resize-capacity": "2Gi"});
    let mut simulation = Simulation::new([grown, claim("data", &json!({}))]);
    settle(&mut simulation);

    let claim = simulation.get(&CLAIM, &data()).unwrap();
    assert_eq!(claim["status"]["capacity"]["storage"], "2Gi");
}

#[test]
fn a_volume_that_an_undo_has_brought_back_gets_its_former_policy() {
    for (annotations, expected) in [
        (json!({RESTORES: "uid"}), "Delete"),
        (json!({RESTORES: "uid", STAYS_RETAINED: "true"}), "Retain"),
    ] {
        let spec = json!({
            "claimRef": {"namespace": "a", "name": "data", "uid": "uid-data"},
            "persistentVolumeReclaimPolicy": "Retain",
        });
        let mut restored = volume("disk", "1Gi", &spec);
        restored["metadata"]["annotations"] = annotations;
        let mut simulation = Simulation::new([restored, claim("data", &json!({}))]);

        settle(&mut simulation);

        let volume = simulation
            .cluster
            .volumes
            .get(&Key::cluster("disk"))
            .unwrap();
        let policy = &volume
            .spec
            .as_ref()
            .unwrap()
            .persistent_volume_reclaim_policy;
        assert_eq!(volume.annotation(RESTORES), None);
        assert_eq!(policy.as_deref(), Some(expected));
    }
}
