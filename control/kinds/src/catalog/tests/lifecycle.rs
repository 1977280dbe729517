//! The life cycle of each kind through the verbs: create, update, delete.

use serde_json::Value;

use crate::catalog::core::{namespace, pod};
use crate::catalog::testing::{context, object, yaml};
use crate::catalog::{Kind, Target, kind};
use crate::verbs;
use crate::verbs::{DeleteOptions, Deletion, Update};

/// The object as stored.
fn stored(kind: &Kind, manifest: &str) -> Value {
    let namespace = kind.namespaced.then_some("default");
    let mut made =
        verbs::create(kind, namespace, object(manifest), &context()).expect("a valid manifest");
    made["metadata"]["resourceVersion"] = "7".into();
    made
}

fn updated(kind: &Kind, old: &Value, new: Value, target: Target) -> Update {
    let namespace = kind.namespaced.then_some("default");
    verbs::update(kind, namespace, old, new, target, &context()).expect("a valid update")
}

const TEMPLATE: &str = "{metadata: {labels: {app: a}}, spec: {restartPolicy: Never, containers: [{name: a, image: b}]}}";

fn manifests() -> Vec<(&'static Kind, String)> {
    vec![
        (
            kind("", "configmaps"),
            "{metadata: {name: a}, data: {k: v}}".to_owned(),
        ),
        (
            kind("", "secrets"),
            "{metadata: {name: a}, stringData: {k: v}}".to_owned(),
        ),
        (kind("", "namespaces"), "{metadata: {name: a}}".to_owned()),
        (
            kind("", "nodes"),
            "{metadata: {name: a}, status: {capacity: {cpu: '2'}}}".to_owned(),
        ),
        (
            kind("", "pods"),
            "{metadata: {name: a}, spec: {containers: [{name: a, image: b}]}}".to_owned(),
        ),
        (
            kind("", "services"),
            "{metadata: {name: a}, spec: {ports: [{port: 80}]}}".to_owned(),
        ),
        (
            kind("batch", "jobs"),
            format!("{{metadata: {{name: a}}, spec: {{template: {TEMPLATE}}}}}"),
        ),
        (
            kind("", "replicationcontrollers"),
            format!(
                "{{metadata: {{name: a}}, spec: {{template: {}}}}}",
                TEMPLATE.replace("Never", "Always")
            ),
        ),
    ]
}

#[test]
fn an_update_without_changes_writes_nothing() {
    for (kind, manifest) in manifests() {
        let old = stored(kind, &manifest);
        for target in [Target::Main, Target::Status, Target::Exact] {
            assert_eq!(
                updated(kind, &old, old.clone(), target),
                Update::Unchanged,
                "{} {target:?}",
                kind.kind
            );
        }
    }
}

#[test]
fn reapplying_a_manifest_writes_nothing() {
    for (kind, manifest) in manifests() {
        // Their manifests lack fields that admission added, so upstream rejects the PUT as well.
        if matches!(kind.kind.as_str(), "Pod" | "Job" | "Node") {
            continue;
        }
        let old = stored(kind, &manifest);
        assert_eq!(
            updated(kind, &old, object(&manifest), Target::Main),
            Update::Unchanged,
            "{}",
            kind.kind
        );
    }
}

#[test]
fn a_status_update_keeps_the_generation() {
    for (kind, manifest) in manifests() {
        let old = stored(kind, &manifest);
        let mut new = old.clone();
        new["status"]["phase"] = "Strange".into();
        let Update::Write(written) = updated(kind, &old, new, Target::Status) else {
            panic!("{}", &kind.kind)
        };
        assert_eq!(written["status"]["phase"], "Strange", "{}", kind.kind);
        assert_eq!(
            written["metadata"]["generation"], old["metadata"]["generation"],
            "{}",
            kind.kind
        );
    }
}

#[test]
fn a_namespace_is_removed_once_finalized() {
    let old = stored(kind("", "namespaces"), "{metadata: {name: team}}");
    let Ok(Deletion::Mark(marked)) = verbs::delete(
        kind("", "namespaces"),
        &old,
        &DeleteOptions::default(),
        &context(),
    ) else {
        panic!("the finalizer delays the removal");
    };
    assert_eq!(marked["status"]["phase"], "Terminating");

    let body = object("{metadata: {name: team}, spec: {finalizers: []}}");
    let empty = namespace::finalize(&body, &marked);
    assert!(matches!(
        updated(kind("", "namespaces"), &marked, empty, Target::Exact),
        Update::Remove(_)
    ));
}

#[test]
fn a_pod_is_bound_and_deleted_gracefully() {
    let pending = stored(
        kind("", "pods"),
        "{metadata: {name: a}, spec: {containers: [{name: a, image: b}]}}",
    );
    let binding = object("{metadata: {name: a}, target: {kind: Node, name: n1}}");
    let bound = pod::binding::bind(&pending, &binding, &context()).expect("the pod is unassigned");
    let Update::Write(bound) = updated(kind("", "pods"), &pending, bound, Target::Exact) else {
        panic!("the binding is written")
    };
    assert_eq!(bound["spec"]["nodeName"], "n1");

    let Ok(Deletion::Mark(going)) = verbs::delete(
        kind("", "pods"),
        &bound,
        &DeleteOptions::default(),
        &context(),
    ) else {
        panic!("the agent has to stop the pod first");
    };
    assert_eq!(going["metadata"]["deletionGracePeriodSeconds"], 30);
    assert_eq!(
        kind("", "pods")
            .strategy
            .cells(&going, "2026-01-01T00:05:00Z")[2],
        "Terminating"
    );

    let now = DeleteOptions {
        grace_period_s: Some(0),
        ..DeleteOptions::default()
    };
    assert!(matches!(
        verbs::delete(kind("", "pods"), &going, &now, &context()),
        Ok(Deletion::Remove(_))
    ));
}

#[test]
fn a_job_is_stored_with_a_generated_selector() {
    let made = stored(
        kind("batch", "jobs"),
        &format!("{{metadata: {{name: a}}, spec: {{template: {TEMPLATE}}}}}"),
    );
    expect_test::expect![[r#"
        matchLabels:
          batch.kubernetes.io/controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
    "#]]
    .assert_eq(&yaml(&made["spec"]["selector"]));
    assert_eq!(made["metadata"]["generation"], 1);
}

#[test]
fn errors_name_the_object_and_its_kind() {
    let invalid = object("{metadata: {name: A, labels: {a b: c}}, spec: {containers: []}}");
    let error = verbs::create(kind("", "pods"), Some("default"), invalid, &context())
        .expect_err("an invalid pod");
    expect_test::expect![[r#"Pod "A" is invalid: [metadata.name: Invalid value: "A": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'), metadata.labels: Invalid value: "a b": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]'), spec.containers: Required value]"#]].assert_eq(&error.message);
}

#[test]
fn an_object_that_breaks_a_newer_rule_or_limit_can_lose_its_finalizers() {
    let kind = kind("", "configmaps");
    let mut old = stored(
        kind,
        "{metadata: {name: a, finalizers: [a.io/one, a.io/two]}}",
    );
    old["data"]["large"] = "x".repeat(2 << 20).into();
    let patched = |old: &Value, patch: &str| {
        let mut new = kontiki_schema::patch::merge(old, &object(patch))?;
        verbs::prune_patched(kind, &mut new, old)?;
        verbs::update(kind, Some("default"), old, new, Target::Main, &context())
    };
    let release = "{metadata: {finalizers: [a.io/one]}}";
    assert!(matches!(patched(&old, release), Ok(Update::Write(_))));

    for more in [
        "{metadata: {finalizers: [a.io/three]}}",
        "{metadata: {finalizers: null}, data: {b: c}}",
    ] {
        assert_eq!(patched(&old, more).unwrap_err().code, 422, "{more}");
    }

    // More values than a body may have.
    old["data"] = vec![0; 400_000].into();
    let mut new = kontiki_schema::patch::merge(&old, &object(release)).unwrap();
    assert!(verbs::prune_patched(kind, &mut new, &old).is_ok());
}

#[test]
fn an_update_may_keep_an_error_of_the_stored_object_but_not_add_one() {
    let kind = kind("", "podtemplates");
    let mut old = stored(
        kind,
        &format!("{{metadata: {{name: a}}, template: {TEMPLATE}}}"),
    );
    old["template"]["spec"]["os"] = object("{name: plan9}");
    let mut new = old.clone();
    new["template"]["spec"]["containers"][0]["image"] = "c".into();
    assert!(matches!(
        updated(kind, &old, new.clone(), Target::Main),
        Update::Write(_)
    ));

    new["template"]["spec"]["os"]["name"] = "beos".into();
    assert_eq!(
        verbs::update(kind, Some("default"), &old, new, Target::Main, &context())
            .unwrap_err()
            .code,
        422
    );
}

#[test]
fn an_empty_list_is_stored_as_null_and_an_older_one_is_no_change() {
    let kind = kind("resource.k8s.io", "resourceclaims");
    let mut old = stored(
        kind,
        "{metadata: {name: a}, spec: {devices: {requests: []}}}",
    );
    assert_eq!(old.pointer("/spec/devices/requests"), Some(&Value::Null));

    old["spec"]["devices"]["requests"] = object("[]");
    let mut new = old.clone();
    new["metadata"]["labels"] = object("{a: b}");
    assert!(matches!(
        updated(kind, &old, new, Target::Main),
        Update::Write(_)
    ));
}
