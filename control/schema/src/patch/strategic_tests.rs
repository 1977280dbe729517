//! Patches from kubectl, and each directive on its own.

use serde_json::{Value, json};

use super::strategic;
use crate::Gvk;

fn check(kind: (&str, &str), doc: &Value, patch: &Value, expected: &Value) {
    let gvk = Gvk::from_api_version(kind.0, kind.1);
    let merged = strategic(doc, patch, &gvk).unwrap_or_else(|e| panic!("{patch}: {e}"));
    assert_eq!(&merged, expected, "{doc} + {patch}");
    // `==` ignores the order of keys but not of list items, which is tested here.
}

fn refused(kind: (&str, &str), doc: &Value, patch: &Value) -> u16 {
    strategic(doc, patch, &Gvk::from_api_version(kind.0, kind.1))
        .unwrap_err()
        .code
}

const POD: (&str, &str) = ("v1", "Pod");
const DEPLOYMENT: (&str, &str) = ("apps/v1", "Deployment");

#[test]
fn kubectl_apply_changes_one_containers_image() {
    let doc = json!({"metadata": {"name": "p", "annotations": {"a": "1"}}, "spec": {"nodeName": "n", "containers": [
        {"name": "one", "image": "x:1", "terminationMessagePath": "/dev/termination-log"},
        {"name": "injected", "image": "sidecar"},
        {"name": "two", "image": "y:1"}]}});
    let patch = json!({
        "metadata": {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"}},
        "spec": {"$setElementOrder/containers": [{"name": "one"}, {"name": "two"}],
                 "containers": [{"name": "two", "image": "y:2"}]}});
    let expected = json!({"metadata": {"name": "p",
        "annotations": {"a": "1", "kubectl.kubernetes.io/last-applied-configuration": "{}"}},
        "spec": {"nodeName": "n", "containers": [
            {"name": "one", "image": "x:1", "terminationMessagePath": "/dev/termination-log"},
            {"name": "injected", "image": "sidecar"},
            {"name": "two", "image": "y:2"}]}});
    check(POD, &doc, &patch, &expected);
}

#[test]
fn kubectl_apply_deletes_and_reorders_variables() {
    let env = |items: Value| json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "env": items}]}}}});
    let doc = env(
        json!([{"name": "A", "value": "1"}, {"name": "B", "value": "2"}, {"name": "C", "value": "3"}]),
    );
    let patch = json!({"spec": {"template": {"spec": {
        "$setElementOrder/containers": [{"name": "c"}],
        "containers": [{"name": "c",
            "$setElementOrder/env": [{"name": "C"}, {"name": "A"}],
            "env": [{"$patch": "delete", "name": "B"}]}]}}}});
    check(
        DEPLOYMENT,
        &doc,
        &patch,
        &env(json!([{"name": "C", "value": "3"}, {"name": "A", "value": "1"}])),
    );
}

#[test]
fn pod_templates_merge_like_pods() {
    for kind in [
        ("v1", "ReplicationController"),
        ("batch/v1", "Job"),
        ("apps/v1", "DaemonSet"),
    ] {
        let doc = json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "image": "1"}, {"name": "b"}]}}}});
        let patch =
            json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "image": "2"}]}}}});
        let expected = json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "image": "2"}, {"name": "b"}]}}}});
        check(kind, &doc, &patch, &expected);
    }
}

#[test]
fn null_replaces_a_variables_value_by_a_source() {
    let doc =
        json!({"spec": {"containers": [{"name": "c", "env": [{"name": "A", "value": "1"}]}]}});
    let source = json!({"fieldRef": {"fieldPath": "metadata.name"}});
    let patch = json!({"spec": {"containers": [{"name": "c", "env": [{"name": "A", "value": null, "valueFrom": source}]}]}});
    let expected = json!({"spec": {"containers": [{"name": "c", "env": [{"name": "A", "valueFrom": source}]}]}});
    check(POD, &doc, &patch, &expected);
}

#[test]
fn lists_without_merge_key_are_replaced() {
    let doc = json!({"spec": {"tolerations": [{"key": "a"}, {"key": "b"}], "containers": [{"name": "c", "args": ["1", "2"]}]}});
    let patch = json!({"spec": {"tolerations": [{"key": "z"}], "containers": [{"name": "c", "args": ["3"]}]}});
    let expected = json!({"spec": {"tolerations": [{"key": "z"}], "containers": [{"name": "c", "args": ["3"]}]}});
    check(POD, &doc, &patch, &expected);
}

#[test]
fn null_deletes_fields_and_is_never_stored() {
    let doc = json!({"metadata": {"labels": {"a": "1", "b": "2"}, "finalizers": ["x"]}, "spec": {"hostname": "h"}});
    let patch = json!({"metadata": {"labels": {"a": null, "z": null}, "finalizers": null},
        "spec": {"hostname": null, "securityContext": {"runAsUser": null, "runAsGroup": 1}}});
    let expected =
        json!({"metadata": {"labels": {"b": "2"}}, "spec": {"securityContext": {"runAsGroup": 1}}});
    check(POD, &doc, &patch, &expected);
}

#[test]
fn finalizers_merge_as_a_set() {
    let doc = json!({"metadata": {"finalizers": ["a", "b", "c"]}});
    let merged = json!({"metadata": {"finalizers": ["c", "d"]}});
    check(
        POD,
        &doc,
        &merged,
        &json!({"metadata": {"finalizers": ["a", "b", "c", "d"]}}),
    );
    let deleted = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["b"]}});
    check(
        POD,
        &doc,
        &deleted,
        &json!({"metadata": {"finalizers": ["a", "c"]}}),
    );
    let both = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"],
        "$setElementOrder/finalizers": ["d", "c", "b"], "finalizers": ["d"]}});
    check(
        POD,
        &doc,
        &both,
        &json!({"metadata": {"finalizers": ["d", "c", "b"]}}),
    );
}

#[test]
fn owners_merge_by_uid_and_conditions_by_type() {
    let doc = json!({"metadata": {"ownerReferences": [{"uid": "1", "name": "a"}]},
        "status": {"conditions": [{"type": "Ready", "status": "False"}, {"type": "X", "status": "True"}]}});
    let patch = json!({"metadata": {"ownerReferences": [{"uid": "1", "controller": true}, {"uid": "2"}]},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let expected = json!({"metadata": {"ownerReferences": [{"uid": "1", "name": "a", "controller": true}, {"uid": "2"}]},
        "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "X", "status": "True"}]}});
    check(POD, &doc, &patch, &expected);
    check(
        ("v1", "Node"),
        &json!({"status": doc["status"]}),
        &json!({"status": patch["status"]}),
        &json!({"status": expected["status"]}),
    );
}

#[test]
fn ports_merge_by_number_and_secrets_by_name() {
    check(
        ("v1", "Service"),
        &json!({"spec": {"ports": [{"port": 80, "nodePort": 30000}, {"port": 443}]}}),
        &json!({"spec": {"$setElementOrder/ports": [{"port": 443}, {"port": 80}], "ports": [{"port": 80, "name": "web"}]}}),
        &json!({"spec": {"ports": [{"port": 443}, {"port": 80, "nodePort": 30000, "name": "web"}]}}),
    );
    check(
        ("v1", "ServiceAccount"),
        &json!({"secrets": [{"name": "a"}]}),
        &json!({"secrets": [{"name": "b"}]}),
        &json!({"secrets": [{"name": "b"}, {"name": "a"}]}),
    );
}

#[test]
fn retain_keys_removes_other_union_members() {
    check(
        DEPLOYMENT,
        &json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}}),
        &json!({"spec": {"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}}),
        &json!({"spec": {"strategy": {"type": "Recreate"}}}),
    );
    check(
        POD,
        &json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
        &json!({"spec": {"volumes": [{"name": "v", "$retainKeys": ["name", "hostPath"], "hostPath": {"path": "/x"}}]}}),
        &json!({"spec": {"volumes": [{"name": "v", "hostPath": {"path": "/x"}}]}}),
    );
    let uncovered = json!({"spec": {"strategy": {"$retainKeys": ["type"], "rollingUpdate": {}}}});

    assert_eq!(
        refused(DEPLOYMENT, &json!({"spec": {"strategy": {}}}), &uncovered),
        422
    );
}

#[test]
fn patch_directives_replace_and_delete() {
    let doc = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"nodeSelector": {"x": "y"},
        "containers": [{"name": "a"}, {"name": "b"}]}});
    let patch = json!({"metadata": {"labels": {"$patch": "replace", "b": "2"}},
        "spec": {"nodeSelector": {"$patch": "delete"}, "containers": [{"$patch": "replace"}, {"name": "z"}]}});
    let expected = json!({"metadata": {"labels": {"b": "2"}}, "spec": {"nodeSelector": {}, "containers": [{"name": "z"}]}});
    check(POD, &doc, &patch, &expected);
    let unknown = json!({"spec": {"containers": [{"$patch": "twist", "name": "a"}]}});
    assert_eq!(refused(POD, &doc, &unknown), 500);
}

#[test]
fn fields_with_replace_strategy_are_not_merged() {
    check(
        ("policy/v1", "PodDisruptionBudget"),
        &json!({"spec": {"selector": {"matchLabels": {"a": "1"}}}}),
        &json!({"spec": {"selector": {"matchLabels": {"b": "2"}}}}),
        &json!({"spec": {"selector": {"matchLabels": {"b": "2"}}}}),
    );
}

#[test]
fn directives_are_not_stored_in_new_items() {
    let patch = json!({"spec": {"$setElementOrder/containers": [{"name": "n"}],
        "containers": [{"name": "n", "$setElementOrder/env": [{"name": "A"}], "env": [{"name": "A", "value": null}]}]}});
    let expected = json!({"spec": {"containers": [{"name": "n", "env": [{"name": "A"}]}]}});
    check(POD, &json!({"spec": {}}), &patch, &expected);
    check(POD, &json!({"spec": {"containers": []}}), &patch, &expected);
}

#[test]
fn malformed_patches_are_rejected() {
    let doc = json!({"spec": {"containers": [{"name": "a"}]}});
    assert_eq!(
        refused(
            POD,
            &doc,
            &json!({"spec": {"containers": [{"image": "x"}]}})
        ),
        500
    );
    assert_eq!(refused(POD, &doc, &json!([1])), 400);

    let disordered = json!({"spec": {"$setElementOrder/containers": [{"name": "a"}, {"name": "b"}],
        "containers": [{"name": "b"}, {"name": "a"}]}});
    assert_eq!(refused(POD, &doc, &disordered), 400);
    assert_eq!(
        refused(("example.com/v1", "Widget"), &doc, &json!({"spec": {}})),
        415
    );
}

#[test]
fn unknown_fields_merge_as_in_rfc_7386() {
    check(
        POD,
        &json!({"spec": {"odd": {"a": [1], "b": 1}}}),
        &json!({"spec": {"odd": {"a": [2], "b": null}}}),
        &json!({"spec": {"odd": {"a": [2]}}}),
    );
}

#[test]
fn an_item_cannot_be_merged_again_and_again() {
    let patched = |times| {
        let patch =
            serde_json::json!({"spec": {"ports": vec![serde_json::json!({"port": 53}); times]}});
        super::strategic(
            &serde_json::json!({"spec": {"ports": []}}),
            &patch,
            &crate::Gvk::new("", "v1", "Service"),
        )
    };
    assert!(patched(crate::limits::PATCH_REPETITIONS_MAX).is_ok());

    let refused = patched(crate::limits::PATCH_REPETITIONS_MAX + 1).unwrap_err();
    assert_eq!(
        refused.message,
        "a patch can have at most 16 list items with the same port"
    );
}

#[test]
fn a_replaced_list_has_exactly_the_items_of_the_patch() {
    let [tcp, udp] = ["TCP", "UDP"].map(|protocol| json!({"port": 53, "protocol": protocol}));
    let patch = json!({"spec": {"ports": [{"$patch": "replace"}, tcp, udp]}});
    let patched = [json!({"ports": [{"port": 80}]}), json!({})].map(|spec| {
        let service = crate::Gvk::new("", "v1", "Service");
        super::strategic(&json!({"spec": spec}), &patch, &service).unwrap()
    });

    let expected = json!({"spec": {"ports": [tcp, udp]}});
    assert_eq!(patched, [expected.clone(), expected]);
}
