//! What webhooks and policies match: operations, resources and selectors.

use std::collections::HashSet;

use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::cel::Type;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, admissionregistration_v1};
use serde_json::{Value, json};

use super::types::MatchPolicy;
use crate::catalog::expressions::{self, Scope};
use crate::catalog::json_fields::{items_mut, object_mut, set_default};
use crate::catalog::{checks, label_selector};

pub(super) const REINVOCATION_POLICIES: [&str; 2] = ["IfNeeded", "Never"];
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];
const CONDITIONS_MAX: usize = 64;

/// Defaults of whatever has selectors and a match policy.
pub(super) fn default_matching(object: &mut Value) {
    set_default(object, "matchPolicy", "Equivalent");
    set_default(object, "namespaceSelector", json!({}));
    set_default(object, "objectSelector", json!({}));
}

pub(super) fn default_scopes(object: &mut Value, list: &str) {
    for rule in items_mut(object, list) {
        set_default(rule, "scope", "*");
    }
}

/// Defaults of `matchConstraints` and `matchResources`.
pub(super) fn default_match_resources(spec: &mut Value, field: &str) {
    if !spec.get(field).is_some_and(Value::is_object) {
        return;
    }
    if let Some(resources) = object_mut(spec, field) {
        default_matching(resources);
        default_scopes(resources, "resourceRules");
        default_scopes(resources, "excludeResourceRules");
    }
}

pub(super) fn match_resources(
    resources: admissionregistration_v1::MatchResources<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    checks::optional_one_of(
        resources.match_policy(),
        MatchPolicy::NAMES,
        format_args!("{path}.matchPolicy"),
        errors,
    );
    for (field, selector) in [
        ("namespaceSelector", resources.namespace_selector()),
        ("objectSelector", resources.object_selector()),
    ] {
        errors.extend(label_selector::errors(
            selector.json(),
            &format!("{path}.{field}"),
        ));
    }

    for (list, rules) in [
        ("resourceRules", resources.resource_rules()),
        ("excludeResourceRules", resources.exclude_resource_rules()),
    ] {
        for (index, item) in rules.iter().enumerate() {
            let path = format!("{path}.{list}[{index}]");
            let names = item.resource_names();
            let mut seen = HashSet::new();
            for (index, name) in names.iter().enumerate() {
                let path = format!("{path}.resourceNames[{index}]");
                checks::named(names::path_segment, name, path.as_str(), errors);
                if !seen.insert(name) {
                    errors.push(FieldError::duplicate(path, &json!(name)));
                }
            }
            rule(
                admissionregistration_v1::RuleWithOperations::of(item.json()),
                &path,
                errors,
            );
        }
    }
}

/// Policies that change objects cannot match deletions.
pub(super) fn mutating_operations(
    resources: admissionregistration_v1::MatchResources<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for operation in resources
        .resource_rules()
        .iter()
        .flat_map(|rule| rule.operations().to_vec())
    {
        checks::one_of(
            operation,
            &MUTATING_OPERATIONS,
            format!("{path}.resourceRules.operations"),
            errors,
        );
    }
}

/// Operations on resources.
pub(super) fn rule(
    rule: admissionregistration_v1::RuleWithOperations<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let operations = rule.operations().to_vec();
    wildcard_alone(&operations, "operations", "operations", path, errors);
    for (index, operation) in operations.into_iter().enumerate() {
        checks::one_of(
            operation,
            &OPERATIONS,
            format!("{path}.operations[{index}]"),
            errors,
        );
    }

    wildcard_alone(
        &rule.api_groups().to_vec(),
        "apiGroups",
        "API groups",
        path,
        errors,
    );
    let versions = rule.api_versions().to_vec();
    wildcard_alone(&versions, "apiVersions", "API versions", path, errors);
    for (index, _) in versions
        .iter()
        .enumerate()
        .filter(|(_, version)| version.is_empty())
    {
        errors.push(FieldError::required(
            format!("{path}.apiVersions[{index}]"),
            "",
        ));
    }

    resources(
        &rule.resources().to_vec(),
        &format!("{path}.resources"),
        errors,
    );
    checks::optional_one_of(rule.scope(), &SCOPES, format_args!("{path}.scope"), errors);
}

/// The list must not be empty, and `*` must be its only item.
fn wildcard_alone(
    list: &[&str],
    field: &str,
    what: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if list.is_empty() {
        errors.push(FieldError::required(format!("{path}.{field}"), ""));
    } else if list.len() > 1 && list.contains(&"*") {
        let detail = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(list),
            &detail,
        ));
    }
}

/// Resources such as `pods`, `pods/status`, `pods/*`, `*/scale` and `*/*`, none covered by another.
fn resources(list: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    if list.is_empty() {
        errors.push(FieldError::required(path, ""));
    }

    let mut seen = HashSet::new();
    for (index, item) in list.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if item.is_empty() {
            errors.push(FieldError::required(path, ""));
            continue;
        }

        let Some((resource, subresource)) = item.split_once('/') else {
            continue;
        };
        // As upstream, only a wildcard earlier in the list counts.
        for wildcard in [format!("{resource}/*"), format!("*/{subresource}")] {
            if seen.contains(wildcard.as_str()) {
                let detail = format!("if '{wildcard}' is present, must not specify {item}");
                errors.push(FieldError::invalid(path.as_str(), &json!(item), &detail));
            }
        }
        seen.insert(*item);
    }

    if list.len() > 1 && list.contains(&"*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.push(FieldError::invalid(path, &json!(list), detail));
    }
    if list.contains(&"*")
        && list
            .iter()
            .any(|item| *item != "*" && !item.is_empty() && !item.contains('/'))
    {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path, &json!(list), detail));
    }
}

/// CEL expressions that must all hold.
pub(super) fn match_conditions(
    conditions: Items<'_, admissionregistration_v1::MatchCondition<'_>>,
    scope: &Scope,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }

    let mut seen = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        match condition.expression() {
            blank if blank.trim().is_empty() => {
                errors.push(FieldError::required(format!("{path}.expression"), ""))
            }
            text => drop(expressions::compiled(
                text,
                scope,
                &[Type::Bool],
                format!("{path}.expression"),
                errors,
            )),
        }

        let name = condition.name();
        checks::required_name(
            names::qualified_name_errors,
            name,
            format!("{path}.name"),
            errors,
        );
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }
    }
}
