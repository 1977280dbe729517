//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: admission by CEL expressions.

use std::collections::HashSet;

use kontiki_rules::keywords::{FailurePolicy, Keyword};
use kontiki_rules::names;
use kontiki_schema::cel::{RESERVED_WORDS, Type};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, admissionregistration_v1};
use serde_json::{Value, json};

use super::reserved;
use super::rules::{self, REINVOCATION_POLICIES};
use super::types::PatchType;
use crate::catalog::expressions::{self, Scope};
use crate::catalog::json_fields::{object_mut, set_default};
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
const ANNOTATIONS_MAX: usize = 20;

#[derive(Debug)]
pub(crate) struct Policy {
    pub is_mutating: bool,
}

impl Strategy for Policy {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object_mut(object, "spec") else {
            return;
        };
        set_default(spec, "failurePolicy", "Fail");
        rules::default_match_resources(spec, "matchConstraints");
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let policy = admissionregistration_v1::ValidatingAdmissionPolicy::of(object);
        let mut errors = Vec::new();
        let spec = policy.spec();
        checks::optional_one_of(
            spec.failure_policy(),
            FailurePolicy::NAMES,
            "spec.failurePolicy",
            &mut errors,
        );
        if let Some(kind) = spec.param_kind().present() {
            param_kind(kind, &mut errors);
        }

        let constraints = spec.match_constraints();
        if constraints.is_present() {
            rules::match_resources(constraints, "spec.matchConstraints", &mut errors);
            if constraints.resource_rules().is_empty() {
                errors.push(FieldError::required(
                    "spec.matchConstraints.resourceRules",
                    "",
                ));
            }
        } else {
            errors.push(FieldError::required("spec.matchConstraints", ""));
        }

        let mut scope = Scope::admission();
        if spec.param_kind().is_present() {
            scope = scope.with("params", Type::Dyn);
        }
        rules::match_conditions(
            spec.match_conditions(),
            &scope,
            "spec.matchConditions",
            &mut errors,
        );

        // Added only now: match conditions cannot read variables.
        let scope = variables(spec.variables(), scope, self.is_mutating, &mut errors);
        if self.is_mutating {
            rules::mutating_operations(constraints, "spec.matchConstraints", &mut errors);
            mutations(
                admissionregistration_v1::MutatingAdmissionPolicySpec::of(spec.json()),
                &scope.mutating(),
                &mut errors,
            );
        } else {
            validations(policy, &scope, &mut errors);
            audit_annotations(policy, &scope, &mut errors);
        }

        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        reserved::name_errors(object)
    }

    fn columns(&self) -> &[Column] {
        published(if self.is_mutating {
            "MutatingAdmissionPolicy"
        } else {
            "ValidatingAdmissionPolicy"
        })
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let spec = admissionregistration_v1::ValidatingAdmissionPolicy::of(object).spec();
        let count = if self.is_mutating {
            admissionregistration_v1::MutatingAdmissionPolicy::of(object)
                .spec()
                .mutations()
                .len()
        } else {
            spec.validations().len()
        };
        let parameters = match spec.param_kind().present() {
            Some(kind) => format!("{}/{}", kind.api_version(), kind.kind()),
            None => "<unset>".to_owned(),
        };

        vec![
            name_cell(object),
            count.into(),
            parameters.into(),
            age_cell(object, now),
        ]
    }
}

fn param_kind(kind: admissionregistration_v1::ParamKind<'_>, errors: &mut Vec<FieldError>) {
    let api_version = kind.api_version();
    let name = kind.kind();
    let path = "spec.paramKind.apiVersion";
    match api_version.split_once('/') {
        None if api_version.is_empty() => errors.push(FieldError::required(path, "")),
        None => checks::named(names::dns1035_label, api_version, path, errors),
        Some((_, version)) if version.contains('/') => {
            let detail = format!("unexpected GroupVersion string: {api_version}");
            errors.push(FieldError::invalid(path, &json!(api_version), &detail));
        }
        Some((group, version)) => {
            checks::named(names::dns1123_subdomain, group, path, errors);
            checks::named(names::dns1035_label, version, path, errors);
        }
    }

    if name.is_empty() {
        errors.push(FieldError::required("spec.paramKind.kind", ""));
    } else if let Some(message) = names::dns1035_label(&name.to_lowercase()) {
        let detail = format!("may have mixed case, but should otherwise match: {message}");
        errors.push(FieldError::invalid(
            "spec.paramKind.kind",
            &json!(name),
            &detail,
        ));
    }
}

/// Validates the variables, each of which can read those before it, and adds them to the scope.
fn variables(
    variables: Items<'_, admissionregistration_v1::Variable<'_>>,
    scope: Scope,
    is_mutating: bool,
    errors: &mut Vec<FieldError>,
) -> Scope {
    let mut known: Vec<(String, Type<'static>)> = Vec::new();
    let with = |known: &[(String, Type<'static>)]| match known {
        [] if !is_mutating => scope.clone(),
        known => scope
            .clone()
            .with("variables", Type::Variables(known.into())),
    };

    for (index, variable) in variables.iter().enumerate() {
        let path = format!("spec.variables[{index}]");
        variable_name(variable, &path, errors);
        if let Some(type_) = expression(variable.expression(), &with(&known), &[], &path, errors) {
            known.push((variable.name().to_owned(), type_));
        }
    }
    with(&known)
}

fn variable_name(
    variable: admissionregistration_v1::Variable<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let name = variable.name();
    let is_word = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');

    if name.trim().is_empty() {
        errors.push(FieldError::required(
            format!("{path}.name"),
            "name is not specified",
        ));
    } else if !is_word
        || name.starts_with(|c: char| c.is_ascii_digit())
        || RESERVED_WORDS.contains(&name)
    {
        errors.push(FieldError::invalid(
            format!("{path}.name"),
            &json!(name),
            "must be a valid CEL identifier",
        ));
    }
}

/// Validates the field `expression` and returns its type.
fn expression(
    text: &str,
    scope: &Scope,
    expected: &[Type<'static>],
    path: &str,
    errors: &mut Vec<FieldError>,
) -> Option<Type<'static>> {
    let path = format!("{path}.expression");
    if text.trim().is_empty() {
        errors.push(FieldError::required(path, "expression is not specified"));
        return None;
    }
    Some(expressions::compiled(text, scope, expected, path, errors))
}

fn validations(
    policy: admissionregistration_v1::ValidatingAdmissionPolicy<'_>,
    scope: &Scope,
    errors: &mut Vec<FieldError>,
) {
    let validations = policy.spec().validations();
    let annotations = policy.spec().audit_annotations();
    if validations.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.push(FieldError::required("spec.validations", detail));
        errors.push(FieldError::required("spec.auditAnnotations", detail));
    }

    for (index, validation) in validations.iter().enumerate() {
        let path = format!("spec.validations[{index}]");
        expression(validation.expression(), scope, &[Type::Bool], &path, errors);

        let message = validation.message_expression();
        if !message.trim().is_empty() {
            expressions::compiled(
                message,
                &scope.clone().without("authorizer"),
                &[Type::String],
                format!("{path}.messageExpression"),
                errors,
            );
        }

        for (field, message) in [
            ("messageExpression", validation.message_expression()),
            ("message", validation.message()),
        ] {
            if !message.is_empty() && message.trim().is_empty() {
                let detail = "must be non-empty if specified";
                errors.push(FieldError::invalid(
                    format!("{path}.{field}"),
                    &json!(message),
                    detail,
                ));
            } else if field == "message" && message.trim().contains(['\n', '\r']) {
                let detail = "must not contain line breaks";
                errors.push(FieldError::invalid(
                    format!("{path}.message"),
                    &json!(message),
                    detail,
                ));
            }
        }

        checks::optional_one_of(
            validation.reason(),
            &REASONS,
            format_args!("{path}.reason"),
            errors,
        );
    }
}

fn audit_annotations(
    policy: admissionregistration_v1::ValidatingAdmissionPolicy<'_>,
    scope: &Scope,
    errors: &mut Vec<FieldError>,
) {
    let annotations = policy.spec().audit_annotations();
    if annotations.len() > ANNOTATIONS_MAX {
        let detail = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.push(FieldError::invalid(
            "spec.auditAnnotations",
            annotations.json(),
            &detail,
        ));
    }

    let mut seen = HashSet::new();
    for (index, annotation) in annotations.iter().enumerate() {
        let path = format!("spec.auditAnnotations[{index}]");
        let key = annotation.key();
        // Audit events have the key with this prefix, so the whole must be a valid name.
        let full_key = format!("{}/{key}", policy.metadata().name());
        checks::named(
            names::qualified_name_errors,
            &full_key,
            format!("{path}.key"),
            errors,
        );
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(format!("{path}.key"), &json!(key)));
        }

        let value = annotation.value_expression();
        let path = format!("{path}.valueExpression");
        if value.trim().is_empty() {
            errors.push(FieldError::required(
                path,
                "valueExpression is not specified",
            ));
        } else {
            expressions::compiled(value, scope, &[Type::String, Type::Null], path, errors);
        }
    }
}

fn mutations(
    spec: admissionregistration_v1::MutatingAdmissionPolicySpec<'_>,
    scope: &Scope,
    errors: &mut Vec<FieldError>,
) {
    let mutations = spec.mutations();
    if mutations.is_empty() {
        errors.push(FieldError::required(
            "spec.mutations",
            "mutations must contain at least one item",
        ));
    }

    for (index, mutation) in mutations.iter().enumerate() {
        let path = format!("spec.mutations[{index}]");
        let json_patch = (
            "jsonPatch",
            mutation
                .json_patch()
                .present()
                .map(|patch| patch.expression()),
        );
        let configuration = (
            "applyConfiguration",
            mutation
                .apply_configuration()
                .present()
                .map(|patch| patch.expression()),
        );
        let ((wanted, expression), (other, unwanted)) =
            match PatchType::parse(mutation.patch_type()) {
                Some(PatchType::JsonPatch) => (json_patch, configuration),
                Some(PatchType::ApplyConfiguration) => (configuration, json_patch),
                None if mutation.patch_type().is_empty() => {
                    errors.push(FieldError::required(format!("{path}.patchType"), ""));
                    continue;
                }
                None => {
                    errors.push(FieldError::not_supported(
                        format!("{path}.patchType"),
                        mutation.patch_type(),
                        PatchType::NAMES,
                    ));
                    continue;
                }
            };

        let patch_type = mutation.patch_type();
        match expression {
            None => {
                let detail = format!("must be specified when patchType is {patch_type}");
                errors.push(FieldError::required(format!("{path}.{wanted}"), &detail));
            }
            Some(expression) if expression.trim().is_empty() => {
                errors.push(FieldError::required(
                    format!("{path}.{wanted}.expression"),
                    "",
                ));
            }
            Some(expression) => {
                let path = format!("{path}.{wanted}.expression");
                expressions::compiled(expression, scope, &[], path, errors);
            }
        }
        if unwanted.is_some() {
            let detail = format!("must not be specified when patchType is {patch_type}");
            errors.push(FieldError::invalid(
                format!("{path}.{other}"),
                &json!(format!("{{{other}}}")),
                &detail,
            ));
        }
    }

    match spec.reinvocation_policy() {
        "" => errors.push(FieldError::required("spec.reinvocationPolicy", "")),
        policy => checks::one_of(
            policy,
            &REINVOCATION_POLICIES,
            "spec.reinvocationPolicy",
            errors,
        ),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    const GROUP: &str = "admissionregistration.k8s.io";
    const CONSTRAINTS: &str = "matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}";

    #[test]
    fn a_validating_policy_needs_rules_and_expressions() {
        let kind = kind(GROUP, "validatingadmissionpolicies");
        let valid = format!(
            "{{metadata: {{name: a}}, spec: {{{CONSTRAINTS}, validations: [{{expression: 'true'}}]}}}}"
        );

        assert_eq!(invalid(kind, &valid), "");
        assert_eq!(row(kind, &valid), "a | 1 | <unset> | <unknown>");
        expect![[r#"
            spec.matchConstraints: Required value
            spec.validations: Required value: validations or auditAnnotations must contain at least one item
            spec.auditAnnotations: Required value: validations or auditAnnotations must contain at least one item"#]]
        .assert_eq(&invalid(kind, "{spec: {}}"));
        expect![[r#"
            spec.paramKind.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c
            spec.paramKind.kind: Required value
            spec.variables[0].name: Invalid value: "in": must be a valid CEL identifier
            spec.variables[0].expression: Required value: expression is not specified
            spec.validations[0].expression: Required value: expression is not specified
            spec.validations[0].message: Invalid value: " ": must be non-empty if specified
            spec.validations[0].reason: Unsupported value: "Because": supported values: "Forbidden", "Invalid", "RequestEntityTooLarge"
            spec.auditAnnotations[0].key: Invalid value: "a/a b": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
            spec.auditAnnotations[0].valueExpression: Required value: valueExpression is not specified"#]].assert_eq(&invalid(
            kind,
            &format!("{{metadata: {{name: a}}, spec: {{{CONSTRAINTS}, paramKind: {{apiVersion: a/b/c}}, variables: [{{name: in}}],
                       validations: [{{message: ' ', reason: Because}}], auditAnnotations: [{{key: 'a b'}}]}}}}"),
        ));
    }

    #[test]
    fn a_mutating_policy_needs_one_patch_for_each_mutation() {
        let kind = kind(GROUP, "mutatingadmissionpolicies");
        let with = |mutation: &str| {
            format!(
                "{{spec: {{{CONSTRAINTS}, reinvocationPolicy: Never, mutations: [{mutation}]}}}}"
            )
        };

        assert_eq!(
            invalid(
                kind,
                &with("{patchType: JSONPatch, jsonPatch: {expression: '[]'}}")
            ),
            ""
        );
        expect![[r#"
            spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch
            spec.mutations[0].applyConfiguration: Invalid value: "{applyConfiguration}": must not be specified when patchType is JSONPatch"#]]
        .assert_eq(&invalid(kind, &with("{patchType: JSONPatch, applyConfiguration: {expression: a}}")));
    }

    #[test]
    fn expressions_must_compile() {
        let errors = |spec: &str| {
            let policy = format!("{{metadata: {{name: a}}, spec: {{{CONSTRAINTS}, {spec}}}}}");
            invalid(kind(GROUP, "validatingadmissionpolicies"), &policy)
        };
        let valid = "paramKind: {apiVersion: v1, kind: ConfigMap}, variables: [{name: a, expression: '1'}, {name: b, expression: variables.a + 1}],
                     validations: [{expression: variables.b > 2 && params.data.x == object.metadata.name, messageExpression: string(variables.b)}]";

        assert_eq!(errors(valid), "");
        expect![[r#"
            spec.matchConditions[0].expression: Invalid value: "1 +": compilation failed: ERROR: <input>:1:4: Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}
             | 1 +
             | ...^
            spec.variables[0].expression: Invalid value: "variables.b": compilation failed: ERROR: <input>:1:1: undeclared reference to 'variables' (in container '')
             | variables.b
             | ^
            spec.validations[0].expression: Invalid value: "variables.c": compilation failed: ERROR: <input>:1:10: undefined field 'c'
             | variables.c
             | .........^
            spec.validations[1].expression: Invalid value: "variables.b": must evaluate to bool but got int
            spec.validations[2].expression: Invalid value: "params.x": compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')
             | params.x
             | ^
            spec.validations[2].messageExpression: Invalid value: "1": must evaluate to string but got int"#]].assert_eq(&errors(
            "variables: [{name: a, expression: variables.b}, {name: b, expression: '1'}], matchConditions: [{name: c, expression: 1 +}],
             validations: [{expression: variables.c}, {expression: variables.b}, {expression: params.x, messageExpression: '1'}]",
        ));
    }

    #[test]
    fn a_message_cannot_ask_the_authorizer() {
        let message = "authorizer.path('/').check('get').reason()";
        let policy = serde_json::json!({"spec": {"validations": [{"messageExpression": message}]}});
        let kind = crate::catalog::kind(
            "admissionregistration.k8s.io",
            "validatingadmissionpolicies",
        );

        let errors = kind.strategy.validate(&policy);
        assert!(errors.iter().any(|error| {
            error
                .message
                .contains("undeclared reference to 'authorizer'")
        }));
    }
}
