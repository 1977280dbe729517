//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding: where a policy applies, and
//! with which parameters.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use super::rules;
use crate::catalog::json_fields::{object_mut, text};
use crate::catalog::{Column, Strategy, age_cell, checks, label_selector, name_cell, published};

const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];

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
        let (mut errors, spec) = (Vec::new(), &object["spec"]);
        checks::required_name(
            names::dns1123_subdomain,
            text(spec, "/policyName"),
            "spec.policyName",
            &mut errors,
        );
        if let Some(reference) = spec
            .get("paramRef")
            .filter(|reference| reference.is_object())
        {
            param_ref(reference, &mut errors);
        }
        rules::match_resources(&spec["matchResources"], "spec.matchResources", &mut errors);
        if self.is_mutating {
            rules::mutating_operations(&spec["matchResources"], "spec.matchResources", &mut errors);
        } else {
            actions(&checks::strings(spec, "/validationActions"), &mut errors);
        }
        errors
    }

    fn columns(&self) -> &[Column] {
        published(if self.is_mutating {
            "MutatingAdmissionPolicyBinding"
        } else {
            "ValidatingAdmissionPolicyBinding"
        })
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let reference = &object["spec"]["paramRef"];
        let parameters = match (text(reference, "/namespace"), text(reference, "/name")) {
            (_, "") if reference.get("selector").is_some() => {
                label_selector::shown(&reference["selector"])
            }
            (_, "") => "<unset>".to_owned(),
            ("", name) => format!("*/{name}"),
            (namespace, name) => format!("{namespace}/{name}"),
        };
        vec![
            name_cell(object),
            text(object, "/spec/policyName").into(),
            parameters.into(),
            age_cell(object, now),
        ]
    }
}

fn param_ref(reference: &Value, errors: &mut Vec<FieldError>) {
    let (path, name) = ("spec.paramRef", text(reference, "/name"));
    let selector = reference
        .get("selector")
        .filter(|selector| selector.is_object());
    checks::named(names::path_segment, name, format!("{path}.name"), errors);
    if let Some(selector) = selector {
        errors.extend(label_selector::errors(
            selector,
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
    match text(reference, "/parameterNotFoundAction") {
        "" => errors.push(FieldError::required(
            format!("{path}.parameterNotFoundAction"),
            "",
        )),
        action => checks::one_of(
            action,
            &["Deny", "Allow"],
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
        checks::one_of(action, &ACTIONS, format!("{path}[{index}]"), errors);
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
