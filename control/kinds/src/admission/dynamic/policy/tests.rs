use kontiki_schema::cel::Decision;
use serde_json::json;

use super::mutating::mutated;
use super::*;
use crate::admission::dynamic::testing::{Cluster, write};

fn policy(kind: &str, spec: Value) -> Value {
    json!({"kind": format!("{kind}AdmissionPolicy"), "metadata": {"name": "p"}, "spec": spec})
}

fn binding(kind: &str, spec: Value) -> Value {
    json!({"kind": format!("{kind}AdmissionPolicyBinding"), "metadata": {"name": "b"}, "spec": spec})
}

fn validated(policy: Value, binding: Value) -> Result<(), String> {
    let limit = json!({"kind": "ConfigMap", "metadata": {"name": "limit", "namespace": "default"}, "data": {"max": "2"}});
    let cluster = Cluster::with([limit]);
    let bound = BoundPolicy {
        policy: &policy,
        programs: &Programs::default(),
        binding: &binding,
        view: &cluster,
        authorizer: &|_| Decision::default(),
    };
    let pod = json!({"kind": "Pod", "metadata": {"name": "a", "labels": {"size": "3"}}});
    write("", "pods", |write| {
        bound.validate(&Review {
            write: *write,
            object: &pod,
            requested: write.kind,
        })
    })
    .map_err(|error| error.message)
}

#[test]
fn a_violated_policy_denies_the_write() {
    let validations = json!([{"expression": "int(object.metadata.labels.size) <= variables.max", "messageExpression": "'at most ' + string(variables.max)"}]);
    let spec =
        json!({"variables": [{"name": "max", "expression": "2"}], "validations": validations});
    let deny = binding(
        "Validating",
        json!({"policyName": "p", "validationActions": ["Deny"]}),
    );
    assert_eq!(
        validated(policy("Validating", spec.clone()), deny),
        Err("pods \"a\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: at most 2"
            .to_owned())
    );

    let warn = binding(
        "Validating",
        json!({"policyName": "p", "validationActions": ["Warn"]}),
    );
    assert_eq!(validated(policy("Validating", spec), warn), Ok(()));
}

#[test]
fn policies_read_their_parameters() {
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{"expression": "int(object.metadata.labels.size) <= int(params.data.max)"}],
    });
    let bound = |name: &str| {
        let binding = binding(
            "Validating",
            json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": {"name": name, "parameterNotFoundAction": "Deny"}}),
        );
        validated(policy("Validating", spec.clone()), binding).unwrap_err()
    };

    assert!(bound("limit").contains("failed expression: int(object.metadata"));
    assert!(bound("missing").contains("no params found"));
}

#[test]
fn mutations_are_applied_in_order() {
    let spec = json!({"matchConditions": [{"expression": "!has(object.metadata.labels)"}], "mutations": [
        {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{metadata: Object.metadata{labels: {'a': 'b'}}}"}},
        {"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'add', path: '/metadata/labels/c', value: object.metadata.labels.a}]"}},
    ]});
    let (policy, binding) = (
        &policy("Mutating", spec),
        &binding("Mutating", json!({"policyName": "p"})),
    );
    let bound = BoundPolicy {
        policy,
        programs: &Programs::default(),
        binding,
        view: &Cluster::default(),
        authorizer: &|_| Decision::default(),
    };
    let object = &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
    let pod = write("", "pods", |write| {
        bound.mutate(&Review {
            write: *write,
            object,
            requested: write.kind,
        })
    })
    .unwrap();

    assert_eq!(pod["metadata"]["labels"], json!({"a": "b", "c": "b"}));
}

#[test]
fn a_failing_variable_only_counts_when_it_is_read() {
    let check = |expression: &str| {
        let variables =
            json!([{"name": "owner", "expression": "object.metadata.annotations.owner"}]);
        let spec = json!({"variables": variables, "validations": [{"expression": expression}]});
        validated(
            policy("Validating", spec),
            binding("Validating", json!({"validationActions": ["Deny"]})),
        )
    };
    assert_eq!(
        check("!has(object.metadata.annotations) || variables.owner != ''"),
        Ok(())
    );

    let error = check("variables.owner != ''").unwrap_err();
    assert!(
        error.ends_with("variable \"owner\" fails to evaluate: no such key: annotations"),
        "{error}"
    );
}

#[test]
fn an_apply_configuration_must_be_an_object() {
    let error = mutated_by("ApplyConfiguration", json!("a")).unwrap_err();
    assert_eq!(error, "the apply configuration is not an object");
}

/// An empty pod after a mutation whose expression has this `result`.
fn mutated_by(patch_type: &str, result: Value) -> Result<Value, String> {
    write("", "pods", |write| {
        let review = Review {
            write: *write,
            object: &json!({}),
            requested: write.kind,
        };
        let mutation = json!({"patchType": patch_type});
        mutated(&review, v1::Mutation::of(&mutation), |_| Ok(result))
            .map_err(|error| error.to_string())
    })
}

#[test]
fn a_failed_test_leaves_the_object_alone() {
    let patch = json!([{"op": "add", "path": "/spec", "value": {}}, {"op": "test", "path": "/spec/hostname", "value": "a"}]);
    assert_eq!(mutated_by("JSONPatch", patch), Ok(json!({})));
}

/// Costs 350,000.
const ASKS: &str = "!authorizer.path('/').check('get').allowed()";
const OUT_OF_BUDGET: &str = "running out of cost budget";

/// Variables, conditions or validations, named `v0`, `v1` and so on.
fn named(expressions: &[&str]) -> Value {
    let entry = |(at, text)| json!({"name": format!("v{at}"), "expression": text});
    expressions.iter().enumerate().map(entry).collect()
}

fn enforced(spec: Value) -> Result<(), String> {
    let deny = binding("Validating", json!({"validationActions": ["Deny"]}));
    validated(policy("Validating", spec), deny)
}

#[test]
fn guards_on_an_absent_old_object_admit_a_create() {
    let guards = [
        "!has(oldObject.data)",
        "oldObject.?data.a.orValue(true)",
        "!has(params.data)",
    ];
    assert_eq!(enforced(json!({"validations": named(&guards)})), Ok(()));
}

#[test]
fn variables_keep_types_that_json_lacks() {
    let variables = named(&[
        "quantity('1Gi')",
        "object.?absent",
        "[duration('1h')]",
        "variables.v2[0]",
    ]);
    let validations = named(&[
        "variables.v0.isLessThan(quantity('2Gi'))",
        "variables.v1.orValue(true)",
        "variables.v3 < duration('2h')",
    ]);
    assert_eq!(
        enforced(json!({"variables": variables, "validations": validations})),
        Ok(())
    );
}

#[test]
fn a_variable_costs_once_and_only_if_it_is_mentioned() {
    let spec =
        json!({"variables": named(&[ASKS; 30]), "validations": named(&["variables.v29"; 30])});
    assert_eq!(enforced(spec), Ok(()));
}

#[test]
fn conditions_and_validations_have_separate_budgets() {
    let check = |conditions, validations| {
        let conditions = named(&[ASKS].repeat(conditions));
        enforced(
            json!({"matchConditions": conditions, "validations": named(&[ASKS].repeat(validations))}),
        )
    };
    assert_eq!(check(7, 28), Ok(()));
    assert!(check(8, 1).unwrap_err().contains(OUT_OF_BUDGET));
    assert!(check(1, 29).unwrap_err().contains(OUT_OF_BUDGET));
}

#[test]
fn parameters_of_a_version_that_is_not_served_fail_the_policy() {
    let error =
        enforced(json!({"paramKind": {"apiVersion": "v2", "kind": "ConfigMap"}})).unwrap_err();
    assert!(
        error.contains("'p' denied request: failed to configure policy"),
        "{error}"
    );
}

#[test]
fn an_ignored_failure_does_not_stop_later_mutations() {
    let mutations = [
        "object.absent",
        "Object{?data: object.?absent, ?immutable: optional.of(true)}",
    ]
    .map(|text| json!({"applyConfiguration": {"expression": text}}));
    let run = |failure_policy| {
        let spec = json!({"failurePolicy": failure_policy, "mutations": mutations});
        let bound = BoundPolicy {
            policy: &policy("Mutating", spec),
            programs: &Programs::default(),
            binding: &binding("Mutating", json!({})),
            view: &Cluster::default(),
            authorizer: &|_| Decision::default(),
        };
        let object = &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        write("", "configmaps", |write| {
            bound.mutate(&Review {
                write: *write,
                object,
                requested: write.kind,
            })
        })
    };

    assert_eq!(run("Ignore").unwrap()["immutable"], true);
    assert_eq!(run("Fail").unwrap_err().code, 403);
}
