//! Evaluates ValidatingAdmissionPolicies and MutatingAdmissionPolicies.

use std::sync::Arc;

use kontiki_schema::apply::{Writer, apply};
use kontiki_schema::cel::{Budget, Place};
use kontiki_schema::status::{ApiError, truncated};
use kontiki_schema::typed::{self, admissionregistration_v1 as v1};
use serde_json::{Value, json};

use super::expressions::{Authorizer, Programs, Scope};
use super::review::Review;
use super::{denied, fails_closed};
use crate::admission::{Attributes, View};
use crate::catalog::json_fields::text;
use crate::catalog::selector::LabelSelector;

/// Longer messages of expressions are ignored, as upstream does.
const MESSAGE_SIZE_MAX: usize = 5 * 1024;
/// Longer values of audit annotations are truncated, as upstream does.
const ANNOTATION_SIZE_MAX: usize = 10 * 1024;

/// A policy and one of its bindings, which both match the write.
#[derive(Clone, Copy)]
pub struct BoundPolicy<'a> {
    pub policy: &'a Value,
    /// Those of the policy.
    pub programs: &'a Programs,
    pub binding: &'a Value,
    pub view: &'a dyn View,
    pub authorizer: Authorizer<'a>,
}

/// Why a policy rejects an object.
struct Violation {
    /// Position in the policy's `validations`.
    index: usize,
    message: String,
    reason: String,
}

impl BoundPolicy<'_> {
    /// Runs a ValidatingAdmissionPolicy.
    ///
    /// # Errors
    /// If it denies the write.
    pub fn validate(&self, review: &Review<'_>) -> Result<(), ApiError> {
        for params in self.params(&review.write)? {
            let scope =
                Scope::new(self.programs, review, self.view, self.authorizer).with_params(&params);
            for violation in self.evaluate(&review.write, scope) {
                self.enforce(&review.write, &violation)?;
            }
        }
        Ok(())
    }

    /// Runs a MutatingAdmissionPolicy, and returns the new object.
    ///
    /// # Errors
    /// If it fails and must not be ignored.
    pub fn mutate(&self, review: &Review<'_>) -> Result<Value, ApiError> {
        let mut object = review.object.clone();
        for params in self.params(&review.write)? {
            match self.mutate_with(review, &params, &mut object) {
                Err(why) if fails_closed(spec_of(self.policy).json()) => {
                    return Err(self.denial(&review.write, &why, ""));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(object)
    }

    fn params(&self, write: &Attributes<'_>) -> Result<Vec<Arc<Value>>, ApiError> {
        match params(self.policy, self.binding, write, self.view) {
            Ok(found) => Ok(found),
            Err(_) if !fails_closed(spec_of(self.policy).json()) => Ok(Vec::new()),
            Err(why) => Err(self.denial(write, &format!("failed to configure binding: {why}"), "")),
        }
    }

    /// Runs the validations and records the audit annotations.
    fn evaluate(&self, write: &Attributes<'_>, mut scope: Scope<'_>) -> Vec<Violation> {
        let policy = self.policy;
        let spec = spec_of(policy);
        let mut budget = Budget::default();
        // An error counts as a violation, unless the policy ignores failures.
        let failure = |index, message| {
            fails_closed(spec.json()).then(|| Violation {
                index,
                message,
                reason: String::new(),
            })
        };
        match scope.matches(spec.match_conditions().as_slice(), &mut budget) {
            Ok(true) => {}
            Ok(false) => return Vec::new(),
            Err(why) => return Vec::from_iter(failure(0, why)),
        }

        scope.define_variables(policy, Place::Validation, &mut budget);
        let mut run = |expression: &str| {
            let value = scope.run(expression, Place::Validation, &mut budget);
            value.map_err(|why| format!("expression '{expression}' resulted in error: {why}"))
        };

        let mut violations = Vec::new();
        for (index, validation) in spec.validations().iter().enumerate() {
            match run(validation.expression()) {
                Ok(Value::Bool(true)) => {}
                Ok(_) => {
                    // If the message's expression fails, the static message is used.
                    let computed = run(validation.message_expression()).ok();
                    let message = message(validation, computed.as_ref());
                    violations.push(Violation {
                        index,
                        message,
                        reason: validation.reason().unwrap_or_default().to_owned(),
                    });
                }
                Err(why) => violations.extend(failure(index, why)),
            }
        }

        for annotation in spec.audit_annotations() {
            match run(annotation.value_expression()) {
                Ok(Value::String(value)) if !value.is_empty() => {
                    let key = format!("{}/{}", typed::metadata(policy).name(), annotation.key());
                    write.audit.set(key, truncated(&value, ANNOTATION_SIZE_MAX));
                }
                Ok(_) => {}
                Err(why) => violations.extend(failure(0, why)),
            }
        }

        violations
    }

    fn enforce(&self, write: &Attributes<'_>, violation: &Violation) -> Result<(), ApiError> {
        let Violation {
            index,
            message,
            reason,
        } = violation;
        let policy = typed::metadata(self.policy).name();
        let binding = typed::metadata(self.binding).name();
        let actions = binding_spec(self.binding).validation_actions();

        if actions.contains("Warn") {
            write.warnings.add(format!(
                "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
            ));
        }
        if actions.contains("Audit") {
            let failure = json!({
                "message": message, "policy": policy, "binding": binding,
                "expressionIndex": index, "validationActions": actions,
            });
            write.audit.append(
                "validation.policy.admission.k8s.io/validation_failure",
                failure,
            );
        }

        if actions.contains("Deny") {
            Err(self.denial(write, message, reason))
        } else {
            Ok(())
        }
    }

    fn denial(&self, write: &Attributes<'_>, why: &str, reason: &str) -> ApiError {
        let policy = typed::metadata(self.policy).name();
        let binding = typed::metadata(self.binding).name();
        let kind = match text(self.policy, "/kind") {
            "MutatingAdmissionPolicy" => "policy",
            kind => kind,
        };
        denied(
            write,
            &format!("{kind} '{policy}' with binding '{binding}' denied request: {why}"),
            reason,
        )
    }

    /// The conditions are checked once: the first mutation often makes them false.
    fn mutate_with(
        &self,
        review: &Review<'_>,
        params: &Value,
        object: &mut Value,
    ) -> Result<(), String> {
        let spec = v1::MutatingAdmissionPolicy::of(self.policy).spec();
        for (index, mutation) in spec.mutations().iter().enumerate() {
            let review = Review { object, ..*review };
            let mut budget = Budget::default();
            let mut scope =
                Scope::new(self.programs, &review, self.view, self.authorizer).with_params(params);
            if index == 0 && !scope.matches(spec.match_conditions().as_slice(), &mut budget)? {
                break;
            }

            scope.define_variables(self.policy, Place::Mutation, &mut budget);
            *object = mutated(&review, mutation, |expression| {
                scope.run(expression, Place::Mutation, &mut budget)
            })?;
        }
        Ok(())
    }
}

/// Mutating policies and their bindings have the same fields for parameters and failures.
fn spec_of(policy: &Value) -> v1::ValidatingAdmissionPolicySpec<'_> {
    v1::ValidatingAdmissionPolicy::of(policy).spec()
}

fn binding_spec(binding: &Value) -> v1::ValidatingAdmissionPolicyBindingSpec<'_> {
    v1::ValidatingAdmissionPolicyBinding::of(binding).spec()
}

fn mutated(
    review: &Review<'_>,
    mutation: v1::Mutation<'_>,
    run: impl FnOnce(&str) -> Result<Value, String>,
) -> Result<Value, String> {
    let kind = review.write.kind;
    let object = review.object;
    let failed = |error: ApiError| error.message;
    if mutation.patch_type() == "JSONPatch" {
        let operations = run(mutation.json_patch().expression())?;
        let patched =
            kontiki_schema::patch::json_if_tests_pass(object, operations.to_string().as_bytes());
        // As upstream, a failed `test` operation skips the patch and is no error.
        let patched = patched.map_err(failed)?.unwrap_or_else(|| object.clone());
        return review.decoded(patched).map_err(failed);
    }

    let mut configuration = run(mutation.apply_configuration().expression())?;
    if !configuration.is_object() {
        return Err("the apply configuration is not an object".to_owned());
    }
    for field in ["apiVersion", "kind"] {
        configuration[field] = object[field].clone();
    }

    // Merged like a forced server-side apply, but the fields stay with the writer.
    let api_version = kind.api_version();
    let writer = Writer {
        manager: "policy",
        api_version: &api_version,
        subresource: "",
        now: "",
        resets: &[],
    };
    let mut merged =
        apply(kind.type_ref(), Some(object), &configuration, &writer, true).map_err(failed)?;
    merged["metadata"]["managedFields"] = object["metadata"]["managedFields"].clone();
    review.decoded(merged).map_err(failed)
}

/// Group and resource of a policy's parameters, and whether they are namespaced.
pub fn param_resource<'a>(policy: &'a Value, view: &dyn View) -> Option<(&'a str, String, bool)> {
    let kind = spec_of(policy).param_kind().present()?;
    let (group, _) = kind.api_version().rsplit_once('/').unwrap_or_default();
    let (resource, is_namespaced) = view.resource(group, kind.kind())?;
    Some((group, resource, is_namespaced))
}

/// The parameters of a binding; a single `null` if the policy takes none.
fn params(
    policy: &Value,
    binding: &Value,
    write: &Attributes<'_>,
    view: &dyn View,
) -> Result<Vec<Arc<Value>>, String> {
    let kind = spec_of(policy).param_kind();
    let reference = binding_spec(binding).param_ref();
    if !kind.is_present() || !reference.is_present() {
        return Ok(vec![Arc::default()]);
    }

    let Some((group, resource, is_namespaced)) = param_resource(policy, view) else {
        return Err(format!(
            "failed to find resource referenced by paramKind: '{}'",
            json!(kind.kind())
        ));
    };

    let namespace = match reference.namespace() {
        _ if !is_namespaced => None,
        "" => Some(
            write
                .namespace
                .ok_or("can't use namespaced paramRef to match cluster-scoped resources that don't set namespace")?,
        ),
        namespace => Some(namespace),
    };

    let found: Vec<Arc<Value>> = match reference.name() {
        "" => {
            let selector =
                LabelSelector::of_object(reference.selector().json()).unwrap_or_default();
            let mut all = view.list_shared(group, &resource, namespace);
            all.retain(|object| super::constraints::has_labels(&selector, object));
            all
        }
        name => view
            .get_shared(group, &resource, namespace, name)
            .into_iter()
            .collect(),
    };

    if found.is_empty() && reference.parameter_not_found_action() != Some("Allow") {
        return Err(
            "no params found for policy binding with `Deny` parameterNotFoundAction".to_owned(),
        );
    }
    Ok(found)
}

fn message(validation: v1::Validation<'_>, own: Option<&Value>) -> String {
    let own = own
        .and_then(Value::as_str)
        .map(str::trim)
        .unwrap_or_default();
    let is_usable = !own.is_empty() && own.len() <= MESSAGE_SIZE_MAX && !own.contains('\n');
    match validation.message().trim() {
        _ if is_usable => own.to_owned(),
        "" => format!("failed expression: {}", validation.expression().trim()),
        message => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schema::cel::Decision;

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
        })
    }

    #[test]
    fn a_failed_test_leaves_the_object_alone() {
        let patch = json!([{"op": "add", "path": "/spec", "value": {}}, {"op": "test", "path": "/spec/hostname", "value": "a"}]);
        assert_eq!(mutated_by("JSONPatch", patch), Ok(json!({})));
    }
}
