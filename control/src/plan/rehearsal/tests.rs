use serde_json::json;

use super::*;

/// An object of the namespace `n`, whose uid is its name. `owner` is a kind of `apps` and a name.
fn object(kind: &str, name: &str, owner: Option<(&str, &str)>, mut fields: Value) -> Value {
    fields["kind"] = kind.into();
    let metadata = &mut fields["metadata"];
    metadata["name"] = name.into();
    metadata["uid"] = name.into();
    metadata["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
    metadata["labels"]["app"] = "a".into();
    if let Some((kind, name)) = owner {
        let reference = json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true});
        metadata["ownerReferences"] = json!([reference]);
    }
    fields
}

fn findings(objects: &[Value]) -> String {
    let mut rehearsal = Rehearsal::default();
    let namespace = object("Namespace", "n", None, json!({}));

    for given in objects.iter().chain([&namespace]) {
        let kind = catalog::kinds()
            .iter()
            .find(|it| it.kind == given["kind"])
            .unwrap();
        let mut stored = given.clone();
        stored["apiVersion"] = kind.api_version().into();
        if kind.namespaced {
            stored["metadata"]["namespace"] = "n".into();
        }
        kind.strategy.default(&mut stored);
        kind.type_ref().complete(&mut stored);
        rehearsal.add(&kind.group, &kind.resource, &stored);
    }
    format!("{:?}", rehearsal.run())
}

fn template(image: &str) -> Value {
    let mut object = json!({"template": {
        "metadata": {"labels": {"app": "a"}},
        "spec": {"containers": [{"name": "c", "image": image}]},
    }});
    let kind = catalog::kind("", "podtemplates");
    kind.strategy.default(&mut object);
    kind.type_ref().complete(&mut object);
    object["template"].take()
}

fn workload(kind: &str, metadata: &Value) -> Value {
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template("now")});
    object(kind, "w", None, json!({"metadata": metadata, "spec": spec}))
}

fn running_pod(name: &str, owner: (&str, &str), labels: &Value) -> Value {
    let ready =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let mut spec = template("now")["spec"].take();
    spec["nodeName"] = "node".into();
    let status = json!({"phase": "Running", "conditions": [ready]});
    let fields = json!({"metadata": {"labels": labels}, "spec": spec, "status": status});
    object("Pod", name, Some(owner), fields)
}

/// A revision as Kubernetes 1.33 writes it.
fn revision(owner: &str, image: &str) -> Value {
    let mut template = template(image);
    template["$patch"] = "replace".into();
    template["metadata"]["creationTimestamp"] = Value::Null;
    let metadata = json!({"labels": {"controller-revision-hash": "old"}});
    let fields =
        json!({"metadata": metadata, "revision": 1, "data": {"spec": {"template": template}}});
    object("ControllerRevision", "w-old", Some((owner, "w")), fields)
}

fn node(status: &Value) -> Value {
    object("Node", "node", None, json!({"status": status}))
}

#[test]
fn a_stateful_set_restarts_only_if_its_template_has_changed() {
    let with_revision = |image| {
        let labels = json!({"controller-revision-hash": "w-old"});
        findings(&[
            node(&json!({})),
            workload("StatefulSet", &json!({})),
            revision("StatefulSet", image),
            running_pod("w-0", ("StatefulSet", "w"), &labels),
        ])
    };

    assert_eq!(with_revision("now"), "{}");
    assert_eq!(with_revision("earlier"), r#"{Restarted: {"Pod n/w-0"}}"#);
}

#[test]
fn a_daemon_pod_with_another_hash_is_current_by_its_generation() {
    let with_generation = |generation| {
        let annotations = json!({"deprecated.daemonset.template.generation": "3"});
        let labels =
            json!({"controller-revision-hash": "older", "pod-template-generation": generation});
        findings(&[
            node(&json!({})),
            workload("DaemonSet", &json!({"annotations": annotations})),
            revision("DaemonSet", "now"),
            running_pod("w-x", ("DaemonSet", "w"), &labels),
        ])
    };

    assert_eq!(with_generation("3"), "{}");
    assert_eq!(with_generation("2"), r#"{Restarted: {"Pod n/w-x"}}"#);
}

#[test]
fn a_deployment_without_a_replica_set_of_its_template_restarts() {
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template("earlier")});
    let set = object(
        "ReplicaSet",
        "w-1",
        Some(("Deployment", "w")),
        json!({"spec": spec}),
    );

    let found = findings(&[workload("Deployment", &json!({})), set]);

    assert_eq!(found, r#"{Restarted: {"Deployment n/w"}}"#);
}

#[test]
fn the_dependents_of_an_object_that_stays_behind_are_deleted() {
    let settings = object(
        "ConfigMap",
        "settings",
        Some(("Deployment", "w")),
        json!({}),
    );

    assert_eq!(
        findings(std::slice::from_ref(&settings)),
        r#"{Deleted: {"ConfigMap n/settings"}}"#
    );
    let mut paused = workload("Deployment", &json!({}));
    paused["spec"]["paused"] = true.into();
    assert_eq!(findings(&[settings, paused]), "{}");
}

#[test]
fn a_volume_that_would_leave_its_nodes_list_is_detached() {
    let attached = json!([{"name": "kubernetes.io/aws-ebs/vol-1", "devicePath": ""}]);
    let status = json!({"volumesAttached": attached, "nodeInfo": {"containerRuntimeVersion": "containerd://2"}});

    let found = findings(&[node(&status)]);

    assert_eq!(
        found,
        r#"{Detached: {"kubernetes.io/aws-ebs/vol-1 on node"}}"#
    );
}

#[test]
fn an_object_that_would_refuse_a_label_is_frozen() {
    let labels = json!({"not a key": "a"});

    let found = findings(&[object(
        "ConfigMap",
        "c",
        None,
        json!({"metadata": {"labels": labels}}),
    )]);

    assert!(
        found.starts_with(r#"{Frozen: {"ConfigMap n/c ("#),
        "{found}"
    );
}

/// Reads back a Relic of a definition with this setting, whose schema knows only `spec.known`.
fn findings_of_relic(preserves: bool, relic: &Value) -> String {
    let spec = json!({"type": "object", "properties": {"known": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let names =
        json!({"plural": "relics", "singular": "relic", "kind": "Relic", "listKind": "RelicList"});
    let established = |type_| json!({"type": type_, "status": "True"});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "relics.example.org", "uid": "1", "generation": 1},
        "spec": {
            "group": "example.org", "scope": "Cluster", "names": names, "preserveUnknownFields": preserves,
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
        "status": {
            "acceptedNames": names, "storedVersions": ["v1"],
            "conditions": [established("NamesAccepted"), established("Established")],
        },
    });
    let mut relic = object("Relic", "vase", None, relic.clone());
    relic["apiVersion"] = "example.org/v1".into();

    let mut rehearsal = Rehearsal::default();
    rehearsal.add(
        "apiextensions.k8s.io",
        "customresourcedefinitions",
        &definition,
    );
    rehearsal.read_back("relics.example.org", &relic);
    format!("{:?}", rehearsal.run())
}

#[test]
fn a_custom_resource_is_read_back_and_updated_on_trial() {
    for preserves in [true, false] {
        let unknown = json!({"spec": {"known": 1, "unknown": null}});
        assert_eq!(findings_of_relic(preserves, &unknown), "{}");

        let found = findings_of_relic(
            preserves,
            &json!({"metadata": {"labels": {"not a key": "a"}}}),
        );
        assert!(found.starts_with(r#"{Frozen: {"Relic vase ("#), "{found}");
    }
}
