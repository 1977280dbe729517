//! Invalid bodies and their error messages.

use serde_json::json;

use super::*;
use crate::limits;

fn pod() -> Gvk {
    Gvk::new("", "v1", "Pod")
}

fn strict_errors(raw: &str) -> Vec<String> {
    check(&pod(), raw.as_bytes()).unwrap().strict_errors
}

fn refused(raw: &str) -> String {
    let error = check(&pod(), raw.as_bytes()).unwrap_err();
    assert_eq!(error.code, 400);
    let prefix = "Pod in version \"v1\" cannot be handled as a Pod: ";
    error
        .message
        .strip_prefix(prefix)
        .unwrap_or(&error.message)
        .to_owned()
}

#[test]
fn unknown_fields_are_pruned_and_reported_with_their_path() {
    let raw = r#"{"apiVersion": "v1", "kind": "Pod", "foo": 1, "metadata": {"name": "p", "labels": {"any": "thing"}},
        "spec": {"containers": [{"name": "a"}, {"name": "b", "imag": "x", "env": [{"name": "E", "val": [{"x": 1}]}]}]}}"#;
    let decoded = check(&pod(), raw.as_bytes()).unwrap();
    let expected = [
        "unknown field \"foo\"",
        "unknown field \"spec.containers[1].imag\"",
        "unknown field \"spec.containers[1].env[0].val\"",
    ];
    assert_eq!(decoded.strict_errors, expected);

    let pruned = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"any": "thing"}},
        "spec": {"containers": [{"name": "a"}, {"name": "b", "env": [{"name": "E"}]}]}});
    assert_eq!(decoded.value, pruned);

    let mut whole: Value = serde_json::from_str(raw).unwrap();
    // A patched object has sorted keys upstream.
    let sorted = [expected[0], expected[2], expected[1]];
    assert_eq!(prune(&pod(), &mut whole).unwrap(), sorted);
    assert_eq!(whole, pruned);
}

#[test]
fn duplicate_fields_are_reported_and_the_last_wins() {
    let raw = r#"{"spec": {"nodeName": "a", "nodeName": "b", "nodeName": "c"}, "metadata": {"labels": {"x": "1", "x": "2"}}}"#;
    let decoded = check(&pod(), raw.as_bytes()).unwrap();

    assert_eq!(
        decoded.strict_errors,
        [
            "duplicate field \"spec.nodeName\"",
            "duplicate field \"metadata.labels.x\""
        ]
    );
    assert_eq!(
        decoded.value,
        json!({"spec": {"nodeName": "c"}, "metadata": {"labels": {"x": "2"}}})
    );
    assert_eq!(
        duplicates(br#"{"a": {"b": 1, "b": 2}, "c": [{"d": 1, "d": 1}]}"#),
        ["duplicate field \"a.b\"", "duplicate field \"c[0].d\""]
    );
}

#[test]
fn repeated_objects_merge_in_json_only() {
    let raw = br#"{"metadata": {"name": "a", "labels": {"x": "1"}, "finalizers": ["a"]},
                   "metadata": {"labels": {"y": "2"}, "finalizers": ["b"]}}"#;
    let merged = json!({"name": "a", "labels": {"x": "1", "y": "2"}, "finalizers": ["b"]});
    assert_eq!(check(&pod(), raw).unwrap().value["metadata"], merged);
    let last = json!({"labels": {"y": "2"}, "finalizers": ["b"]});
    assert_eq!(
        check_json_or_yaml(&pod(), raw).unwrap().value["metadata"],
        last
    );
}

#[test]
fn strict_validation_reports_all_errors() {
    let list = strict_errors(r#"{"spec": {"foo": 1, "hostname": "a", "hostname": "b"}}"#);
    assert_eq!(
        strict_decoding_error(&pod(), &list).message,
        "Pod in version \"v1\" cannot be handled as a Pod: strict decoding error: \
         unknown field \"spec.foo\", duplicate field \"spec.hostname\""
    );
}

#[test]
fn type_errors_match_gos_messages() {
    for (raw, expected) in [
        (
            r#"{"spec": {"containers": [{"env": [{"name": "A", "value": 1}]}]}}"#,
            "json: cannot unmarshal number into Go struct field EnvVar.spec.containers.env.value of type string",
        ),
        (
            r#"{"spec": {"containers": "nginx"}}"#,
            "json: cannot unmarshal string into Go struct field PodSpec.spec.containers of type []v1.Container",
        ),
        (
            r#"{"spec": {"terminationGracePeriodSeconds": "30"}}"#,
            "json: cannot unmarshal string into Go struct field PodSpec.spec.terminationGracePeriodSeconds of type int64",
        ),
        (
            r#"{"spec": {"priority": 1.5}}"#,
            "json: cannot unmarshal number 1.5 into Go struct field PodSpec.spec.priority of type int32",
        ),
        (
            r#"{"metadata": {"labels": {"a": true}}}"#,
            "json: cannot unmarshal bool into Go struct field ObjectMeta.metadata.labels of type string",
        ),
        (
            r#"{"spec": []}"#,
            "json: cannot unmarshal array into Go struct field Pod.spec of type v1.PodSpec",
        ),
        (
            "[]",
            "json: cannot unmarshal array into Go value of type v1.Pod",
        ),
        (
            r#"{"spec": {"containers": [{"resources": {"limits": {"cpu": "lots"}}}]}}"#,
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        ),
    ] {
        assert_eq!(refused(raw), expected);
    }
}

#[test]
fn null_counts_as_absent() {
    let raw = r#"{"metadata": {"creationTimestamp": null, "labels": null, "annotations": {"a": null}},
        "spec": {"containers": [null], "hostname": null}}"#;
    let decoded = check(&pod(), raw.as_bytes()).unwrap();
    assert_eq!(
        decoded.value,
        json!({"metadata": {"annotations": {"a": ""}}, "spec": {"containers": [{}]}})
    );
    assert!(decoded.strict_errors.is_empty());
}

#[test]
fn invalid_json_is_rejected_and_unknown_kinds_are_only_parsed() {
    assert!(refused("{\"spec\": ").contains("EOF"));
    assert!(refused("{} {}").contains("trailing"));
    let widget = Gvk::new("example.com", "v1", "Widget");
    let decoded = check(
        &widget,
        br#"{"kind": "Widget", "spec": {"any": [1, null, "x"]}}"#,
    )
    .unwrap();
    assert_eq!(
        decoded.value,
        json!({"kind": "Widget", "spec": {"any": [1, null, "x"]}})
    );
}

/// StatefulSet's volumeClaimTemplates are complete objects, unlike pod templates.
#[test]
fn embedded_objects_may_have_a_type() {
    let set = Gvk::new("apps", "v1", "StatefulSet");
    let raw = br#"{"spec": {"template": {"kind": "Pod"},
        "volumeClaimTemplates": [{"apiVersion": "v1", "kind": "PersistentVolumeClaim"}]}}"#;
    assert_eq!(
        check(&set, raw).unwrap().strict_errors,
        ["unknown field \"spec.template.kind\""]
    );
}

#[test]
fn strict_errors_are_limited_in_number_and_length() {
    let many: Vec<String> = (0..1000).map(|n| format!("\"u{n}\": 1")).collect();
    assert_eq!(
        strict_errors(&format!("{{{}}}", many.join(","))).len(),
        limits::STRICT_ERRORS_MAX
    );

    let long = "k".repeat(1 << 20);
    let below = vec!["\"a\": 1"; 1000].join(",");
    let errors = duplicates(format!("{{\"{long}\": {{{below}}}}}").as_bytes());
    assert!(
        errors.len() == 1 && errors[0].len() < 2 * limits::FIELD_PATH_SIZE_MAX,
        "{}",
        errors[0].len()
    );
}

#[test]
fn bytes_are_stored_as_one_line_of_base64() {
    let read = |data: Value| {
        let body = json!({"data": {"a": data}}).to_string();
        let decoded = check(&Gvk::new("", "v1", "Secret"), body.as_bytes());
        decoded
            .map(|mut decoded| decoded.value["data"]["a"].take())
            .map_err(|error| error.message)
    };
    for data in [
        json!("b25l\r\nIQ==\n"),
        json!("b25lIR=="),
        json!([111, 110, 101, 33]),
    ] {
        assert_eq!(read(data), Ok(json!("b25lIQ==")));
    }

    assert!(
        read(json!("b25l\nI?=="))
            .unwrap_err()
            .ends_with("illegal base64 data at input byte 6")
    );
    assert!(
        read(json!([256]))
            .unwrap_err()
            .ends_with("number 256 into Go struct field Secret.data of type uint8")
    );
}

#[test]
fn quantities_are_canonical_in_every_field() {
    let raw = br#"{"spec": {"overhead": {"cpu": 0.5}, "volumes": [{"emptyDir": {"sizeLimit": " 0.5Gi "}}]}}"#;
    let expected =
        json!({"overhead": {"cpu": "500m"}, "volumes": [{"emptyDir": {"sizeLimit": "512Mi"}}]});
    assert_eq!(check(&pod(), raw).unwrap().value["spec"], expected);
}

#[test]
fn yaml_in_flow_style_is_not_taken_for_invalid_json() {
    for raw in [
        "{spec: {priority: 1}}",
        "{\"spec\": {\"priority\": 1}}\n---\n",
        "spec:\n  priority: 1\n",
    ] {
        assert_eq!(
            check_json_or_yaml(&pod(), raw.as_bytes()).unwrap().value,
            json!({"spec": {"priority": 1}})
        );
    }
    assert_eq!(
        check_json_or_yaml(&pod(), b"{spec: {").unwrap_err().code,
        400
    );
}

#[test]
fn yaml_bodies_are_validated_like_json() {
    let decoded = check_yaml(
        &pod(),
        b"spec:\n  priority: 1.0\n  foo: 1\n  nodeName: a\n  nodeName: b\n",
    )
    .unwrap();
    assert_eq!(
        decoded.value,
        json!({"spec": {"priority": 1, "nodeName": "b"}})
    );
    assert_eq!(
        decoded.strict_errors,
        [
            "line 5: key \"nodeName\" already set in map",
            "unknown field \"spec.foo\""
        ]
    );
}

#[test]
fn expansion_and_depth_of_yaml_are_limited() {
    let list = |item: &str, count: usize| vec![item; count].join(",");
    let aliases = list("*a", 10_000);
    for (name, text) in [
        (
            "values",
            format!("a: &a [{}]\nb: [{aliases}]", list("x", 10_000)),
        ),
        (
            "text",
            format!("a: &a \"{}\"\nb: [{aliases}]", "x".repeat(10_000)),
        ),
        ("depth", format!("{}x", "- ".repeat(1000))),
        (
            "depth of a flow",
            format!("{}{}", "[".repeat(1000), "]".repeat(1000)),
        ),
    ] {
        let refused = plain_yaml(text.as_bytes()).unwrap_err();
        assert!(
            refused.code == 400 && refused.message.len() < 1000,
            "{name}: {refused}"
        );
    }
    let deep = format!("{}x", "- ".repeat(limits::OBJECT_DEPTH_MAX));

    assert!(
        plain_yaml(deep.as_bytes()).is_ok(),
        "the maximum depth fits onto the stack"
    );
}

/// In a CustomResourceDefinition, a boolean, a list or strings may replace a schema. Go decodes
/// these leniently.
#[test]
fn schemas_of_custom_resources_have_simpler_forms() {
    let gvk = Gvk::new("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let decoded = |schema: &str| {
        let body = format!(
            r#"{{"spec": {{"versions": [{{"schema": {{"openAPIV3Schema": {schema}}}}}]}}}}"#
        );
        check(&gvk, body.as_bytes())
    };
    let valid = decoded(
        r#"{"x-kubernetes-list-type": "map", "default": {"any": 1}, "additionalProperties": false, "items": {"nonsense": 1},
            "additionalItems": {"type": "string", "nonsense": 1}, "dependencies": {"a": ["b"], "c": {}}, "nonsense": 1}"#,
    )
    .unwrap();
    assert_eq!(
        valid.strict_errors,
        [r#"unknown field "spec.versions[0].schema.openAPIV3Schema.nonsense""#]
    );

    let schema = &valid.value["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    assert_eq!(
        *schema,
        json!({"x-kubernetes-list-type": "map", "default": {"any": 1}, "additionalProperties": false, "items": {},
            "additionalItems": {"type": "string"}, "dependencies": {"a": ["b"], "c": {}}})
    );
    assert!(
        decoded(r#"{"items": [{"type": "string"}, {}]}"#)
            .unwrap()
            .strict_errors
            .is_empty()
    );

    let error = decoded(r#"{"additionalProperties": "yes"}"#).unwrap_err();
    assert!(
        error.message.ends_with("boolean or JSON schema expected"),
        "{}",
        error.message
    );
}

#[test]
fn yaml_reports_its_duplicate_keys_as_one_error_and_sorts_unknown_fields() {
    let decoded = check_yaml(&pod(), b"z: 1\nz: 2\na: 3\n").unwrap();
    let message = strict_decoding_error(&pod(), &decoded.strict_errors).message;

    let expected = r#"yaml: unmarshal errors:
  line 2: key "z" already set in map, unknown field "a", unknown field "z""#;
    assert!(message.ends_with(expected), "{message}");
}

#[test]
fn odd_fields_of_a_json_patch_are_reported_by_operation() {
    let patch = br#"[{"op": "remove", "why": 1}, {"op": "add", "op": "test"}]"#;
    assert_eq!(
        check_json_patch(patch),
        [
            r#"json patch unknown field "[0].why""#,
            r#"json patch duplicate field "[1].op""#
        ]
    );
}
