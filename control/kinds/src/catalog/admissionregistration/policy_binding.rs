//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding: where a policy applies, and
//! with which parameters.

use std::collections::HashSet;

use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::admissionregistration_v1;
use serde_json::{Value, json};

use super::types::{NotFoundAction, ValidationAction};
use super::{reserved, rules};
use crate::catalog::json_fields::object_mut;
use crate::catalog::{Column, Strategy, age_cell, checks, label_selector, name_cell, published};

#[derive(Debug)]
pub(crate) struct PolicyBinding {
    pub is_mutating: bool,
}

impl Strategy for PolicyBinding {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object_mut(object, "spec") {
            rules::default_match_resources(spec, "matchResources");
        }
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = admissionregistration_v1::ValidatingAdmissionPolicyBinding::of(object).spec();
        checks::required_name(
            names::dns1123_subdomain,
            spec.policy_name(),
            "spec.policyName",
            &mut errors,
        );
        if let Some(reference) = spec.param_ref().present() {
            param_ref(reference, &mut errors);
        }

        rules::match_resources(spec.match_resources(), "spec.matchResources", &mut errors);
        if self.is_mutating {
            rules::mutating_operations(spec.match_resources(), "spec.matchResources", &mut errors);
        } else {
            actions(&spec.validation_actions().to_vec(), &mut errors);
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        reserved::name_errors(object)
    }

    fn columns(&self) -> &[Column] {
        published(if self.is_mutating {
            "MutatingAdmissionPolicyBinding"
        } else {
            "ValidatingAdmissionPolicyBinding"
        })
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let binding = admissionregistration_v1::ValidatingAdmissionPolicyBinding::of(object);
        let reference = binding.spec().param_ref();
        let parameters = match (reference.namespace(), reference.name()) {
            (_, "") if reference.selector().is_present() => {
                label_selector::shown(reference.selector().json())
            }
            (_, "") => "<unset>".to_owned(),
            ("", name) => format!("*/{name}"),
            (namespace, name) => format!("{namespace}/{name}"),
        };

        vec![
            name_cell(object),
            binding.spec().policy_name().into(),
            parameters.into(),
            age_cell(object, now),
        ]
    }
}

fn param_ref(reference: admissionregistration_v1::ParamRef<'_>, errors: &mut Vec<FieldError>) {
    let path = "spec.paramRef";
    let name = reference.name();
    let selector = reference.selector().present();
    checks::named(names::path_segment, name, format!("{path}.name"), errors);
    if let Some(selector) = selector {
        errors.extend(label_selector::errors(
            selector.json(),
            &format!("{path}.selector"),
        ));
    }

    match (name.is_empty(), selector) {
        (false, Some(_)) => {
            for field in ["name", "selector"] {
                errors.push(FieldError::forbidden(
                    format!("{path}.{field}"),
                    "name and selector are mutually exclusive",
                ));
            }
        }
        (true, None) => errors.push(FieldError::required(
            path,
            "one of name or selector must be specified",
        )),
        _ => {}
    }

    match reference.parameter_not_found_action().unwrap_or_default() {
        "" => errors.push(FieldError::required(
            format!("{path}.parameterNotFoundAction"),
            "",
        )),
        action => checks::one_of(
            action,
            NotFoundAction::NAMES,
            format!("{path}.parameterNotFoundAction"),
            errors,
        ),
    }
}

fn actions(actions: &[&str], errors: &mut Vec<FieldError>) {
    let path = "spec.validationActions";
    if actions.is_empty() {
        errors.push(FieldError::required(path, ""));
    }

    let mut seen = HashSet::new();
    for (index, action) in actions.iter().enumerate() {
        checks::one_of(
            action,
            ValidationAction::NAMES,
            format!("{path}[{index}]"),
            errors,
        );
        if !seen.insert(action) {
            errors.push(FieldError::duplicate(
                format!("{path}[{index}]"),
                &json!(action),
            ));
        }
    }

    if actions.contains(&"Deny") && actions.contains(&"Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API response \
                      and headers serves no purpose)";
        errors.push(FieldError::invalid(path, &json!(actions), detail));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn actions_and_parameters_are_validated() {
        let kind = kind(
            "admissionregistration.k8s.io",
            "validatingadmissionpolicybindings",
        );
        assert_eq!(
            invalid(
                kind,
                "{spec: {policyName: p, validationActions: [Deny, Audit]}}"
            ),
            ""
        );
        expect![[r#"
            spec.policyName: Required value
            spec.paramRef: Required value: one of name or selector must be specified
            spec.paramRef.parameterNotFoundAction: Required value
            spec.validationActions[1]: Duplicate value: "Warn""#]]
        .assert_eq(&invalid(
            kind,
            "{spec: {paramRef: {}, validationActions: [Warn, Warn]}}",
        ));

        let binding = "{metadata: {name: a}, spec: {policyName: p, paramRef: {name: n1}}}";
        assert_eq!(row(kind, binding), "a | p | */n1 | <unknown>");
    }
}
