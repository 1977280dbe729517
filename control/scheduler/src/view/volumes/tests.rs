use kontiki_informers::cache::WatchEvent;
use serde_json::{Value, json};

use super::*;
use crate::decide::{Decision, schedule};
use crate::preempt::{Preemption, preempt};
use crate::view::ClusterView;

fn node(name: &str) -> Arc<Node> {
    let node = json!({
        "metadata": {"name": name, "labels": {"host": name}},
        "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"}},
    });
    Arc::new(serde_json::from_value(node).unwrap())
}

/// Two nodes, `a` and `b`, and these objects.
fn view(objects: impl IntoIterator<Item = Value>) -> ClusterView {
    let mut view = ClusterView::default();
    ["a", "b"]
        .into_iter()
        .for_each(|name| view.set_node(node(name)));
    let classes = [
        ("later", "example.org/p", "WaitForFirstConsumer"),
        ("by-hand", volumes::NO_PROVISIONER, "WaitForFirstConsumer"),
        ("now", "example.org/p", "Immediate"),
    ];
    for (name, provisioner, mode) in classes {
        let class = json!({"metadata": {"name": name, "uid": name}, "provisioner": provisioner, "volumeBindingMode": mode});
        view.storage.classes.feed(WatchEvent::Apply(Arc::new(
            serde_json::from_value(class).unwrap(),
        )));
    }
    for mut object in objects {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        object["metadata"]["uid"] = format!("uid-{name}").into();
        object["metadata"]["resourceVersion"] = "1".into();
        if object["spec"].get("capacity").is_some() {
            view.storage.volumes.feed(WatchEvent::Apply(Arc::new(
                serde_json::from_value(object).unwrap(),
            )));
        } else {
            view.storage.claims.feed(WatchEvent::Apply(Arc::new(
                serde_json::from_value(object).unwrap(),
            )));
        }
    }
    view
}

fn claim(class: &str, volume: &str) -> Value {
    let annotations = if volume.is_empty() {
        json!({})
    } else {
        json!({volumes::BIND_COMPLETED: "yes"})
    };
    json!({
        "metadata": {"name": "data", "namespace": "default", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class, "volumeName": volume},
    })
}

fn volume(name: &str, node: &str, class: &str) -> Value {
    let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [node]}]});
    json!({
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": class,
                 "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
        "status": {"phase": "Available"},
    })
}

fn pod(name: &str) -> Arc<Pod> {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    let metadata = json!({"name": name, "namespace": "default", "uid": name});
    Arc::new(
        serde_json::from_value(
            json!({"metadata": metadata, "spec": {"containers": [], "volumes": [volume]}}),
        )
        .unwrap(),
    )
}

fn decided(view: &ClusterView) -> String {
    match schedule(view, &pod("p"), &mut |_| 0) {
        Decision::Bind { node } => node,
        Decision::Unschedulable { message } => message,
    }
}

#[test]
fn a_pod_runs_where_its_volumes_are() {
    let changed = |change: &dyn Fn(&mut Value)| {
        let mut claim = claim("now", "");
        change(&mut claim);
        claim
    };
    let table = [
        (vec![claim("now", "disk"), volume("disk", "b", "now")], "b"),
        (vec![claim("later", "")], "a"),
        (
            vec![claim("by-hand", ""), volume("disk", "b", "by-hand")],
            "b",
        ),
        (
            vec![claim("now", "disk"), volume("disk", "c", "now")],
            "0/2 nodes are available: 2 node(s) didn't match PersistentVolume's node affinity.",
        ),
        (
            vec![claim("by-hand", "")],
            "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.",
        ),
        (
            vec![claim("now", "gone")],
            "0/2 nodes are available: 2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s).",
        ),
        (
            vec![],
            "0/2 nodes are available: persistentvolumeclaim \"data\" not found.",
        ),
        (
            vec![claim("now", "")],
            "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
        ),
        (
            vec![changed(&|claim| {
                claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into()
            })],
            "0/2 nodes are available: persistentvolumeclaim \"data\" is being deleted.",
        ),
        (
            vec![changed(&|claim| {
                claim["metadata"]["annotations"] = json!({volumes::SELECTED_NODE: "b"})
            })],
            "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
        ),
    ];
    for (objects, expected) in table {
        assert_eq!(decided(&view(objects.clone())), expected, "{objects:?}");
    }
}

#[test]
fn a_pod_follows_another_whose_choice_for_their_claim_is_not_written_yet() {
    let mut view = view([claim("later", "")]);
    for name in ["first", "second"] {
        view.storage.assume(&pod(name), &node("b"));
    }
    view.storage.forget(&pod("second"));
    assert_eq!(decided(&view), "b");
    view.storage.forget(&pod("first"));
    assert_eq!(decided(&view), "a");
}

#[test]
fn an_exclusive_claim_has_one_pod() {
    let mut exclusive = claim("now", "disk");
    exclusive["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    let mut view = view([exclusive, volume("disk", "a", "now")]);
    assert_eq!(decided(&view), "a");
    let first = pod("first");
    view.place(&first, "a");
    let taken = "0/2 nodes are available: 2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access \
                 mode already in-use by another pod.";
    assert_eq!(decided(&view), taken);
    view.displace(&first.key());
    assert_eq!(decided(&view), "a");
}

#[test]
fn waiting_claims_are_bound_before_the_pod() {
    let writes = |view: &ClusterView| -> Vec<String> {
        let actions = view.storage.binding(&pod("p"), &node("b"));
        let describe = |action| match action {
            Action::Patch { target, patch, .. } => format!(
                "{} {} {}",
                target.resource.kind,
                patch["metadata"]["annotations"],
                patch["spec"]["claimRef"]["name"]
            ),
            other => panic!("unexpected {other:?}"),
        };
        actions.into_iter().map(describe).collect()
    };
    let mut provisioned = view([claim("later", "")]);
    assert_eq!(
        writes(&provisioned),
        [r#"PersistentVolumeClaim {"volume.kubernetes.io/selected-node":"b"} null"#]
    );
    let existing = view([claim("later", ""), volume("disk", "b", "later")]);
    assert_eq!(
        writes(&existing),
        [r#"PersistentVolume {"pv.kubernetes.io/bound-by-controller":"yes"} "data""#]
    );

    let mut progress = |change: Value, node_name: &str| {
        let old = provisioned.storage.claims.iter().next().unwrap();
        let mut new = json!(old.as_ref());
        let version = old.resource_version_number() + 1;
        new["metadata"]["annotations"] = change["annotations"].clone();
        new["spec"]["volumeName"] = change["volumeName"].clone();
        new["metadata"]["resourceVersion"] = version.to_string().into();
        provisioned.storage.claims.feed(WatchEvent::Apply(Arc::new(
            serde_json::from_value(new).unwrap(),
        )));
        provisioned.storage.progress(&pod("p"), &node(node_name))
    };
    let selected = json!({volumes::SELECTED_NODE: "b"});
    assert_eq!(
        progress(json!({"annotations": selected}), "b"),
        Progress::Pending
    );
    assert_eq!(
        progress(json!({"annotations": selected}), "a"),
        Progress::Undone
    );
    assert_eq!(
        progress(json!({"annotations": {}}), "b"),
        Progress::Undone,
        "the provisioner gave up"
    );
    let bound = json!({volumes::SELECTED_NODE: "b", volumes::BIND_COMPLETED: "yes"});
    // The volume's own event may come later.
    assert_eq!(
        progress(json!({"annotations": bound, "volumeName": "disk"}), "b"),
        Progress::Pending
    );
    let mut disk = volume("disk", "b", "later");
    disk["metadata"]["uid"] = "uid-disk".into();
    provisioned.storage.volumes.feed(WatchEvent::Apply(Arc::new(
        serde_json::from_value(disk).unwrap(),
    )));
    assert_eq!(
        provisioned.storage.progress(&pod("p"), &node("b")),
        Progress::Bound
    );
    assert_eq!(
        provisioned.storage.progress(&pod("p"), &node("a")),
        Progress::Undone
    );
}

#[test]
fn only_an_unknown_claim_is_looked_up() {
    assert_eq!(
        view([]).storage.missing_claim(&pod("p")),
        Some(Key::new("default", "data"))
    );
    assert_eq!(
        view([claim("now", "")]).storage.missing_claim(&pod("p")),
        None
    );
}

#[test]
fn a_node_takes_no_more_volumes_than_its_driver_allows() {
    let mut view = view([claim("later", "")]);
    for name in ["a", "b"] {
        let driver = json!({"name": "example.org/p", "nodeID": name, "allocatable": {"count": 0}});
        let node = json!({"metadata": {"name": name, "uid": name}, "spec": {"drivers": [driver]}});
        view.storage
            .csi_nodes
            .feed(WatchEvent::Apply(serde_json::from_value(node).unwrap()));
    }
    assert!(
        decided(&view).contains("2 node(s) exceed max volume count"),
        "{}",
        decided(&view)
    );

    view.place(&pod("other"), "b");
    assert_eq!(decided(&view), "b", "the volume is already there");
}

#[test]
fn a_driver_that_publishes_its_capacity_provisions_only_where_the_volume_fits() {
    let decided_with = |publishes: bool, fields: Value| {
        let mut claim = claim("later", "");
        claim["spec"]["resources"] = json!({"requests": {"storage": "2Gi"}});
        let mut view = view([claim]);

        let driver = json!({"metadata": {"name": "example.org/p", "uid": "d"}, "spec": {"storageCapacity": publishes}});
        let mut capacity = json!({
            "metadata": {"name": "c", "namespace": "driver", "uid": "c"},
            "storageClassName": "later", "capacity": "2Gi", "nodeTopology": {"matchLabels": {"host": "b"}},
        });
        capacity
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());

        let storage = &mut view.storage;
        storage
            .csi_drivers
            .feed(WatchEvent::Apply(serde_json::from_value(driver).unwrap()));
        storage
            .capacities
            .feed(WatchEvent::Apply(serde_json::from_value(capacity).unwrap()));
        decided(&view)
    };
    let not_b =
        json!({"matchExpressions": [{"key": "host", "operator": "NotIn", "values": ["b"]}]});

    assert_eq!(decided_with(true, json!({})), "b");
    assert_eq!(decided_with(true, json!({"nodeTopology": not_b})), "a");
    for fields in [
        json!({"capacity": "1Gi"}),
        json!({"capacity": null}),
        json!({"maximumVolumeSize": "1Gi"}),
        json!({"storageClassName": "now"}),
        json!({"nodeTopology": null}),
    ] {
        let refused = decided_with(true, fields.clone());
        assert!(
            refused.contains(&format!("2 {NO_ROOM}")),
            "{fields}: {refused}"
        );
        assert!(["a", "b"].contains(&&*decided_with(false, fields)));
    }
}

#[test]
fn a_claim_that_a_pod_names_twice_needs_one_volume() {
    let view = view([claim("by-hand", ""), volume("disk", "b", "by-hand")]);
    let mut pod = Pod::clone(&pod("p"));
    let volumes = pod.spec.as_mut().unwrap().volumes.as_mut().unwrap();
    volumes.push(volumes[0].clone());
    volumes[1].name = "again".into();

    let decision = schedule(&view, &pod, &mut |_| 0);
    assert!(matches!(decision, Decision::Bind { node } if node == "b"));
}

#[test]
fn a_pod_of_a_higher_priority_takes_over_an_exclusive_claim() {
    let mut exclusive = claim("now", "disk");
    exclusive["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    let mut view = view([exclusive, volume("disk", "b", "now")]);
    let holder = pod("holder");
    view.place(&holder, "b");
    let mut bystander = Pod::clone(&pod("bystander"));
    bystander.spec = None;
    view.place(&Arc::new(bystander), "b");

    let mut urgent = Pod::clone(&pod("urgent"));
    urgent.spec.as_mut().unwrap().priority = Some(9);
    let Preemption::Victims { node, victims } = preempt(&view, &urgent, &mut |_| 0) else {
        panic!("nobody is preempted")
    };
    assert_eq!(victims, std::slice::from_ref(&holder));

    view.nominate(&Arc::new(urgent.clone()), &node);
    view.displace(&holder.key());
    assert!(decided(&view).contains(TAKEN), "kept for the nominated pod");
    assert_eq!(
        schedule(&view, &urgent, &mut |_| 0),
        Decision::Bind { node }
    );
}

#[test]
fn the_zone_labels_of_a_volume_exclude_the_nodes_of_other_zones() {
    for (label, zones, expected) in [
        ("topology.kubernetes.io/zone", "west", "b"),
        ("topology.kubernetes.io/zone", "west__east", "a"),
        ("failure-domain.beta.kubernetes.io/zone", "east", "a"),
    ] {
        let mut disk = volume("disk", "", "now");
        disk["spec"]["nodeAffinity"] = Value::Null;
        disk["metadata"]["labels"] = json!({label: zones});
        let mut view = view([claim("now", "disk"), disk]);

        let mut east = Node::clone(&node("a"));
        east.metadata.labels = Some([("topology.kubernetes.io/zone".into(), "east".into())].into());
        view.set_node(Arc::new(east));

        assert_eq!(decided(&view), expected, "{label}={zones}");
    }
}

#[test]
fn a_driver_can_keep_pods_from_nodes_that_lack_it() {
    fn applied<K: serde::de::DeserializeOwned>(name: &str, spec: &Value) -> WatchEvent<K> {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        WatchEvent::Apply(Arc::new(serde_json::from_value(object).unwrap()))
    }

    for (prevents, expected) in [(false, "a"), (true, "b")] {
        let mut view = view([claim("later", "")]);
        let driver = json!({"preventPodSchedulingIfMissing": prevents});
        view.storage
            .csi_drivers
            .feed(applied("example.org/p", &driver));
        let installed = json!({"drivers": [{"name": "example.org/p", "nodeID": "b"}]});
        view.storage.csi_nodes.feed(applied("b", &installed));

        assert_eq!(decided(&view), expected);
    }
}

fn other_claim(class: &str) -> Value {
    let mut other = claim(class, "");
    other["metadata"]["name"] = "other".into();
    other
}

fn pod_with(claims: &[&str]) -> Pod {
    let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    let spec = json!({"containers": [], "volumes": claims.iter().map(volume).collect::<Value>()});
    let metadata = json!({"name": "q", "namespace": "default", "uid": "q"});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

#[test]
fn a_volume_that_is_being_reserved_is_not_chosen_again() {
    let mut view = view([
        claim("by-hand", ""),
        other_claim("by-hand"),
        volume("first", "a", "by-hand"),
        volume("second", "b", "by-hand"),
    ]);

    view.storage.assume(&pod_with(&["other"]), &node("a"));
    assert_eq!(decided(&view), "b");

    view.storage.forget(&pod_with(&["other"]));
    assert_eq!(decided(&view), "a");
}

#[test]
fn of_equal_claims_the_first_of_the_pod_gets_the_existing_volume() {
    let view = view([
        claim("later", ""),
        other_claim("later"),
        volume("disk", "a", "later"),
    ]);

    let mut choices = view
        .storage
        .choices(&pod_with(&["other", "data"]), &node("a"));
    let (claim, source) = choices.next().unwrap();
    assert_eq!(claim.name(), "other");
    assert!(matches!(source, Source::Existing(_)));
}

#[test]
fn the_node_with_most_free_storage_is_preferred() {
    let mut claim = claim("by-hand", "");
    claim["spec"]["resources"] = json!({"requests": {"storage": "1Gi"}});
    let mut large = volume("large", "b", "by-hand");
    large["spec"]["capacity"]["storage"] = "9Gi".into();

    assert_eq!(
        decided(&view([claim, volume("small", "a", "by-hand"), large])),
        "b"
    );
}

#[test]
fn a_pod_is_bound_once_its_claim_shows_that_it_is() {
    for (phase, expected) in [("Pending", Progress::Pending), ("Bound", Progress::Bound)] {
        let mut claim = claim("later", "disk");
        claim["metadata"]["annotations"][volumes::BOUND_BY_CONTROLLER] = "yes".into();
        claim["status"] = json!({"phase": phase});
        let view = view([claim, volume("disk", "a", "later")]);

        assert_eq!(view.storage.progress(&pod("p"), &node("a")), expected);
    }
}
