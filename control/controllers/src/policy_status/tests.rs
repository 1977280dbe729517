use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicySpec;
use kontiki_schema::Gvk;
use kontiki_schema::structural::Schema;

use super::*;
use crate::cluster::fixture::now;
use crate::limits;

fn spec(spec: Value) -> ValidatingAdmissionPolicySpec {
    serde_json::from_value(spec).unwrap()
}

fn reference(name: &str) -> Value {
    json!({"allOf": [{"$ref": format!("#/components/schemas/{name}")}]})
}

/// The kind `Widget`, whose `spec` has the schema `Spec`.
fn widget(mut schemas: Value) -> (Gvk, Schema) {
    schemas["Widget"] = json!({
        "type": "object", "properties": {"spec": reference("Spec")},
        "x-kubernetes-group-version-kind": [{"kind": "Widget", "group": "test.io", "version": "v1"}],
    });
    let gvk = Gvk::new("test.io", "v1", "Widget");
    let schema = schemas::of_kind(&json!({"components": {"schemas": schemas}}), &gvk).unwrap();
    (gvk, schema)
}

fn warnings(policy: Value) -> Vec<ExpressionWarning> {
    let properties = json!({
        "size": {"type": "integer"}, "port": {"type": "string", "format": "int-or-string"},
        "parts": {"type": "array", "items": reference("Spec")},
    });
    let kinds = [widget(
        json!({"Spec": {"type": "object", "properties": properties}}),
    )];
    check::warnings(&spec(policy), &kinds, Some(&kinds[0].1))
}

#[test]
fn each_generation_is_checked_once() {
    for (observed, is_due) in [(json!(null), true), (json!(1), true), (json!(2), false)] {
        let cluster = Cluster::default().with([json!({
            "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p", "generation": 2},
            "status": {"observedGeneration": observed},
        })]);
        let plan = PolicyStatus.reconcile(&cluster, &Key::cluster("p"), &Attempt::default(), now());
        assert_eq!(plan.actions().count(), usize::from(is_due), "{observed}");
    }
}

#[test]
fn all_variables_of_an_expression_have_types() {
    let variables = json!([
        {"name": "size", "expression": "object.spec.size"},
        {"name": "sizes", "expression": "[variables.size]"},
        {"name": "spec", "expression": "object.spec"},
        {"name": "wrong", "expression": "object.nothing"},
    ]);
    let mismatch = "found no matching overload for '_==_' applied to '(int, string)'";
    for (expression, problem) in [
        (
            "object.spec.size > oldObject.spec.size && object.spec.port == 1 && object.spec.port == 'a'",
            "",
        ),
        (
            "oldObject == null || object.spec.parts.all(part, part.size > 0)",
            "",
        ),
        ("variables.spec.anything == variables.wrong", ""),
        (
            "'a' in request.userInfo.groups && namespaceObject.metadata.labels['a'] == request.namespace",
            "",
        ),
        ("authorizer.requestResource.check('get').allowed()", ""),
        ("object.spec.size == 'a'", mismatch),
        ("variables.sizes[0] == 'a'", mismatch),
        ("params.spec.size == 'a'", mismatch),
        ("has(oldObject.spec.sise)", "undefined field 'sise'"),
        ("request.user == 'a'", "undefined field 'user'"),
        (
            "namespaceObject.labels.a == 'a'",
            "undefined field 'labels'",
        ),
    ] {
        let found = warnings(
            json!({"paramKind": {}, "variables": variables, "validations": [{"expression": expression}]}),
        );
        assert_eq!(
            found.len(),
            usize::from(!problem.is_empty()),
            "{expression}: {found:?}"
        );
        assert!(
            found.iter().all(|found| found.warning.contains(problem)),
            "{expression}: {found:?}"
        );
    }
}

#[test]
fn a_warning_names_the_field_and_the_kind() {
    let found =
        warnings(json!({"validations": [{"expression": "true", "messageExpression": "object.a"}]}));
    let warning = "test.io/v1, Kind=Widget: ERROR: <input>:1:7: undefined field 'a'\n | object.a\n | ......^\n";
    assert_eq!(
        json!(found),
        json!([{"fieldRef": "spec.validations[0].messageExpression", "warning": warning}])
    );
}

#[test]
fn the_first_kinds_that_are_named_without_wildcards_are_checked() {
    let version = |number: u32| Resource {
        version: format!("v{number}").into(),
        ..Resource::DEPLOYMENT
    };
    let served: Vec<Resource> = (10..30)
        .rev()
        .map(version)
        .chain([Resource::POD, Resource::JOB])
        .collect();
    let versions: Vec<String> = (10..30).map(|number| format!("v{number}")).collect();
    let rules = json!([
        {"apiGroups": ["apps"], "apiVersions": versions, "resources": ["deployments"]},
        {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["*", "pods/status"]},
        {"apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["pods"]},
    ]);
    let policy = spec(
        json!({"matchConstraints": {"resourceRules": rules}, "paramKind": {"apiVersion": "v1", "kind": "Pod"}}),
    );
    let first: Vec<Gvk> = versions[..10]
        .iter()
        .map(|version| Gvk::new("apps", version, "Deployment"))
        .collect();

    assert_eq!(kinds::matched(&policy, &served), first);
    assert_eq!(
        kinds::of_params(&policy, &served),
        Some(Gvk::new("", "v1", "Pod"))
    );
}

#[test]
fn a_large_policy_is_checked_in_part() {
    let wrong = json!({"expression": vec!["object.a"; 100].join(" || ")});
    let variable = |number: u32| json!({"name": format!("v{number}"), "expression": "1"});
    let variables: Vec<Value> = (0..4000).map(variable).collect();
    for policy in [
        json!({"validations": vec![&wrong; 100]}),
        json!({"variables": variables, "validations": [wrong]}),
    ] {
        let found = warnings(policy);
        assert!(found.last().unwrap().warning.contains("were not checked"));
        assert!(json!(found).to_string().len() < 2 * limits::TYPE_WARNINGS_SIZE_MAX);
    }
}

#[test]
fn references_that_multiply_are_not_all_followed() {
    let pair = |next: u32| {
        let next = reference(&next.to_string());
        json!({"type": "object", "properties": {"a": next, "b": next}})
    };
    let mut schemas = json!({"Spec": pair(0)});
    for level in 0..100 {
        schemas[level.to_string()] = pair(level + 1);
    }
    let (_, schema) = widget(schemas);

    assert!(
        schema
            .property("spec")
            .unwrap()
            .property("b")
            .unwrap()
            .is_int_or_string
    );
}
