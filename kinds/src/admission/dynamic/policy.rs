//! Evaluates ValidatingAdmissionPolicies and MutatingAdmissionPolicies.

use kontiki_schema::apply::{Writer, apply};
use kontiki_schema::cel::{Budget, Place};
use kontiki_schema::patch;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::constraints::policy_applies;
use super::expressions::{Authorizer, Scope};
use super::{denied, fails_closed};
use crate::admission::{Attributes, Operation, View};
use crate::catalog::json_fields::{items, text};
use crate::verbs::meta;
use crate::verbs::selector::LabelSelector;

const GROUP: &str = "admissionregistration.k8s.io";
/// Longer messages of expressions are ignored, as upstream does.
const MESSAGE_SIZE_MAX: usize = 5 * 1024;

/// A policy, one of its bindings, and one of the objects that parametrise it.
struct Case<'a> {
    policy: &'a Value,
    binding: &'a Value,
    params: Value,
}

/// Why a policy rejects an object.
struct Violation {
    message: String,
    reason: String,
}

/// Checks an object against all ValidatingAdmissionPolicies.
///
/// # Errors
/// If one denies the write.
pub fn validate(
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
    authorizer: Authorizer<'_>,
) -> Result<(), ApiError> {
    let policies = view.list(GROUP, "validatingadmissionpolicies", None);
    if policies.is_empty() {
        return Ok(());
    }
    let bindings = view.list(GROUP, "validatingadmissionpolicybindings", None);
    let shown = if write.operation == Operation::Delete { &Value::Null } else { object };
    for case in cases(&policies, &bindings, write, object, view)? {
        let scope = Scope::new(write, shown, view, authorizer).with_params(&case.params);
        for violation in violations(&scope, case.policy) {
            enforce(write, &case, &violation)?;
        }
    }
    Ok(())
}

fn enforce(write: &Attributes<'_>, case: &Case<'_>, violation: &Violation) -> Result<(), ApiError> {
    let (policy, binding) = (meta(case.policy, "name"), meta(case.binding, "name"));
    let has = |action: &str| items(case.binding, "/spec/validationActions").iter().any(|set| set == action);
    if has("Warn") {
        let Violation { message, .. } = violation;
        write.warnings.add(format!(
            "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
        ));
    }
    if !has("Deny") {
        return Ok(());
    }
    let message =
        format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {}", violation.message);
    Err(denied(write, &message, &violation.reason))
}

/// Lets all MutatingAdmissionPolicies change an object.
///
/// # Errors
/// If one fails and must not be ignored.
pub fn mutate(
    write: &Attributes<'_>,
    object: &mut Value,
    view: &dyn View,
    authorizer: Authorizer<'_>,
) -> Result<(), ApiError> {
    let policies = view.list(GROUP, "mutatingadmissionpolicies", None);
    if policies.is_empty() || write.operation == Operation::Delete {
        return Ok(());
    }
    let bindings = view.list(GROUP, "mutatingadmissionpolicybindings", None);
    for case in cases(&policies, &bindings, write, object, view)? {
        for mutation in items(case.policy, "/spec/mutations") {
            match mutated(write, object, &case, mutation, view, authorizer) {
                Ok(Some(new)) => *object = new,
                Ok(None) => {}
                Err(_) if !fails_closed(&case.policy["spec"]) => {}
                Err(error) => {
                    let (policy, binding) = (meta(case.policy, "name"), meta(case.binding, "name"));
                    let message = format!("policy '{policy}' with binding '{binding}' denied request: {error}");
                    return Err(denied(write, &message, ""));
                }
            }
        }
    }
    Ok(())
}

fn mutated(
    write: &Attributes<'_>,
    object: &Value,
    case: &Case<'_>,
    mutation: &Value,
    view: &dyn View,
    authorizer: Authorizer<'_>,
) -> Result<Option<Value>, String> {
    let scope = Scope::new(write, object, view, authorizer).with_params(&case.params);
    let mut budget = Budget::default();
    if !scope.matches(items(case.policy, "/spec/matchConditions"), &mut budget)? {
        return Ok(None);
    }
    let variables = scope.variables(case.policy, &mut budget)?;
    let mut run = |expression: &str| scope.run(expression, &variables, Place::Mutation, &mut budget);
    let failed = |error: ApiError| error.message;
    if text(mutation, "/patchType") == "JSONPatch" {
        let operations = run(text(mutation, "/jsonPatch/expression"))?;
        return patch::json(object, operations.to_string().as_bytes()).map(Some).map_err(failed);
    }
    let mut configuration = run(text(mutation, "/applyConfiguration/expression"))?;
    for field in ["apiVersion", "kind"] {
        configuration[field] = object[field].clone();
    }
    // Merged like a forced server-side apply, but the fields stay with the writer.
    let api_version = write.kind.api_version();
    let writer = Writer { manager: "policy", api_version: &api_version, subresource: "", now: "", resets: &[] };
    let mut merged = apply(write.kind.type_ref(), Some(object), &configuration, &writer, true).map_err(failed)?;
    merged["metadata"]["managedFields"] = object["metadata"]["managedFields"].clone();
    crate::verbs::drop_absent(write.kind, &mut merged);
    Ok(Some(merged))
}

/// The policies that apply to a write, with their bindings and parameters.
fn cases<'a>(
    policies: &'a [Value],
    bindings: &'a [Value],
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
) -> Result<Vec<Case<'a>>, ApiError> {
    let mut cases = Vec::new();
    for policy in
        policies.iter().filter(|policy| policy_applies(&policy["spec"]["matchConstraints"], write, object, view))
    {
        let own = bindings.iter().filter(|binding| text(binding, "/spec/policyName") == meta(policy, "name"));
        for binding in own.filter(|binding| policy_applies(&binding["spec"]["matchResources"], write, object, view)) {
            match params(policy, binding, write, view) {
                Ok(found) => cases.extend(found.into_iter().map(|params| Case { policy, binding, params })),
                Err(_) if !fails_closed(&policy["spec"]) => {}
                Err(why) => {
                    let (policy, binding) = (meta(policy, "name"), meta(binding, "name"));
                    let message = format!(
                        "{}AdmissionPolicy '{policy}' with binding '{binding}' denied request: failed to configure binding: {why}",
                        if bindings_validate(bindings) { "Validating" } else { "Mutating" }
                    );
                    return Err(denied(write, &message, ""));
                }
            }
        }
    }
    Ok(cases)
}

fn bindings_validate(bindings: &[Value]) -> bool {
    bindings.first().is_some_and(|binding| binding["kind"] == "ValidatingAdmissionPolicyBinding")
}

/// The parameters of a binding; a single `null` if the policy takes none.
fn params(policy: &Value, binding: &Value, write: &Attributes<'_>, view: &dyn View) -> Result<Vec<Value>, String> {
    let (kind, reference) = (&policy["spec"]["paramKind"], &binding["spec"]["paramRef"]);
    if kind.is_null() || reference.is_null() {
        return Ok(vec![Value::Null]);
    }
    let (group, _) = text(kind, "/apiVersion").rsplit_once('/').unwrap_or(("", ""));
    let Some((resource, is_namespaced)) = view.resource(group, text(kind, "/kind")) else {
        return Err(format!("failed to find resource referenced by paramKind: '{}'", kind["kind"]));
    };
    let namespace = match text(reference, "/namespace") {
        _ if !is_namespaced => None,
        "" => Some(
            write
                .namespace
                .ok_or("can't use namespaced paramRef to match cluster-scoped resources that don't set namespace")?,
        ),
        namespace => Some(namespace),
    };
    let found: Vec<Value> = match text(reference, "/name") {
        "" => {
            let selector = LabelSelector::of_object(&reference["selector"]).unwrap_or_default();
            let has_labels =
                |object: &Value| selector.matches(|key| object["metadata"]["labels"].get(key).and_then(Value::as_str));
            view.list(group, &resource, namespace).into_iter().filter(has_labels).collect()
        }
        name => view.get(group, &resource, namespace, name).into_iter().collect(),
    };
    if found.is_empty() && reference["parameterNotFoundAction"] != "Allow" {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
    }
    Ok(found)
}

fn violations(scope: &Scope<'_>, policy: &Value) -> Vec<Violation> {
    let mut budget = Budget::default();
    // An error counts as a violation, unless the policy ignores failures.
    let failure = |message: String| {
        let violation = Violation { message, reason: String::new() };
        if fails_closed(&policy["spec"]) { vec![violation] } else { Vec::new() }
    };
    match scope.matches(items(policy, "/spec/matchConditions"), &mut budget) {
        Ok(true) => {}
        Ok(false) => return Vec::new(),
        Err(why) => return failure(why),
    }
    let variables = match scope.variables(policy, &mut budget) {
        Ok(variables) => variables,
        Err(why) => return failure(why),
    };
    let mut violations = Vec::new();
    for validation in items(policy, "/spec/validations") {
        let expression = text(validation, "/expression");
        match scope.run(expression, &variables, Place::Validation, &mut budget) {
            Ok(Value::Bool(true)) => {}
            Ok(_) => {
                let own = scope.run(text(validation, "/messageExpression"), &variables, Place::Validation, &mut budget);
                let message = message(validation, own.ok().as_ref());
                violations.push(Violation { message, reason: text(validation, "/reason").to_owned() });
            }
            Err(why) => violations.extend(failure(format!("expression '{expression}' resulted in error: {why}"))),
        }
    }
    violations
}

fn message(validation: &Value, own: Option<&Value>) -> String {
    let own = own.and_then(Value::as_str).map(str::trim).unwrap_or_default();
    let is_usable = !own.is_empty() && own.len() <= MESSAGE_SIZE_MAX && !own.contains('\n');
    match text(validation, "/message").trim() {
        _ if is_usable => own.to_owned(),
        "" => format!("failed expression: {}", text(validation, "/expression").trim()),
        message => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schema::cel::Decision;
    use serde_json::json;

    use super::*;
    use crate::admission::dynamic::testing::{Cluster, write};

    fn policy(kind: &str, spec: Value) -> Value {
        let mut spec = spec;
        spec["matchConstraints"] = json!({"resourceRules": [
            {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]},
        ]});
        json!({"kind": format!("{kind}AdmissionPolicy"), "metadata": {"name": "p"}, "spec": spec})
    }

    fn binding(kind: &str, spec: Value) -> Value {
        json!({"kind": format!("{kind}AdmissionPolicyBinding"), "metadata": {"name": "b"}, "spec": spec})
    }

    fn validated(policy: Value, binding: Value) -> Result<(), String> {
        let limit =
            json!({"kind": "ConfigMap", "metadata": {"name": "limit", "namespace": "default"}, "data": {"max": "2"}});
        let cluster = Cluster::with([policy, binding, limit]);
        let pod = json!({"kind": "Pod", "metadata": {"name": "a", "labels": {"size": "3"}}});
        write("", "pods", |write| validate(write, &pod, &cluster, &|_| Decision::default()))
            .map_err(|error| error.message)
    }

    #[test]
    fn a_violated_policy_denies_the_write() {
        let validations = json!([{"expression": "int(object.metadata.labels.size) <= variables.max", "messageExpression": "'at most ' + string(variables.max)"}]);
        let spec = json!({"variables": [{"name": "max", "expression": "2"}], "validations": validations});
        let deny = binding("Validating", json!({"policyName": "p", "validationActions": ["Deny"]}));
        assert_eq!(
            validated(policy("Validating", spec.clone()), deny),
            Err("pods \"a\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: at most 2"
                .to_owned())
        );
        let warn = binding("Validating", json!({"policyName": "p", "validationActions": ["Warn"]}));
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
        let spec = json!({"mutations": [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{metadata: Object.metadata{labels: {'a': 'b'}}}"}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'add', path: '/metadata/labels/c', value: object.metadata.labels.a}]"}},
        ]});
        let cluster = Cluster::with([policy("Mutating", spec), binding("Mutating", json!({"policyName": "p"}))]);
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
        write("", "pods", |write| mutate(write, &mut pod, &cluster, &|_| Decision::default())).unwrap();
        assert_eq!(pod["metadata"]["labels"], json!({"a": "b", "c": "b"}));
    }
}
