//! Validation of the names, lists and structures that several kinds of the group have.

use std::collections::HashSet;
use std::hash::Hash;

use kontiki_rules::names;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::device_selector::{DeviceSelector, SelectorError};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Entries, FromJson, Items, meta_v1, resource_v1};
use serde_json::{Value, json};

use crate::catalog::{checks, field_rules};

/// The most configurations of a class or a claim.
pub(super) const DRIVER_CONFIGS_MAX: usize = 32;
const SELECTORS_MAX: usize = 32;
const EXPRESSION_SIZE_MAX: usize = 10 << 10;
const OPAQUE_SIZE_MAX: usize = 10 << 10;
const DRIVER_NAME_SIZE_MAX: usize = 63;
const POOL_NAME_SIZE_MAX: usize = 253;
const ATTRIBUTE_ID_SIZE_MAX: usize = 32;
const REQUESTED_CAPACITIES_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;
const STATUS_CONDITIONS_MAX: usize = 8;
const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

pub(super) type Errors = Vec<FieldError>;

/// The items with their paths. A list that is too long is an error, and its items are not checked.
pub(super) fn bounded<'a, T: FromJson<'a>>(
    items: Items<'a, T>,
    max: usize,
    path: &str,
    errors: &mut Errors,
) -> Vec<(T, String)> {
    if items.len() > max {
        errors.push(FieldError::too_many(path, items.len(), max));
        return Vec::new();
    }

    let with_path = |(index, item)| (item, format!("{path}[{index}]"));
    items.iter().enumerate().map(with_path).collect()
}

/// The keys of the list at `path` must differ.
pub(super) fn unique<K: Eq + Hash + Into<Value>>(
    keys: impl IntoIterator<Item = K>,
    path: &str,
    errors: &mut Errors,
) {
    let mut seen = HashSet::new();
    for (index, key) in keys.into_iter().enumerate() {
        if let Some(key) = seen.replace(key) {
            errors.push(FieldError::duplicate(
                format!("{path}[{index}]"),
                &key.into(),
            ));
        }
    }
}

pub(super) fn size(text: &str, max: usize, path: &str, errors: &mut Errors) {
    if text.len() > max {
        errors.push(FieldError::too_long(path, max));
    }
}

pub(super) fn driver_name(name: &str, path: &str, errors: &mut Errors) {
    size(name, DRIVER_NAME_SIZE_MAX, path, errors);
    let in_any_case = |name: &str| names::dns1123_subdomain(&name.to_ascii_lowercase());
    checks::required_name(in_any_case, name, path, errors);
}

pub(super) fn pool_name(name: &str, path: &str, errors: &mut Errors) {
    match name.len() {
        0 => errors.push(FieldError::required(path, "")),
        1..=POOL_NAME_SIZE_MAX => {
            for part in name.split('/') {
                checks::named(names::dns1123_subdomain, part, path, errors);
            }
        }
        _ => errors.push(FieldError::too_long(path, POOL_NAME_SIZE_MAX)),
    }
}

/// The name of an attribute or a capacity: `model` or `example.com/model`.
pub(super) fn attribute_name(name: &str, path: &str, errors: &mut Errors) {
    let id = match name.split_once('/') {
        Some((domain, id)) => {
            driver_name(domain, path, errors);
            id
        }
        None => name,
    };
    size(id, ATTRIBUTE_ID_SIZE_MAX, path, errors);
    checks::named(names::c_identifier, id, path, errors);
}

/// How much of a device's capacities is requested or consumed.
pub(super) fn capacities(amounts: Entries<'_, &Value>, path: &str, errors: &mut Errors) {
    if amounts.len() > REQUESTED_CAPACITIES_MAX {
        errors.push(FieldError::too_many(
            path,
            amounts.len(),
            REQUESTED_CAPACITIES_MAX,
        ));
        return;
    }

    for (name, amount) in amounts.iter() {
        attribute_name(name, path, errors);
        not_negative(amount, &format!("{path}[{name}]"), errors);
    }
}

pub(super) fn not_negative(amount: &Value, path: &str, errors: &mut Errors) {
    if Quantity::from_json(amount).is_ok_and(|amount| amount.nanos < 0) {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(path, amount, detail));
    }
}

/// CEL expressions that select devices.
pub(super) fn selectors(
    selectors: Items<'_, resource_v1::DeviceSelector<'_>>,
    path: &str,
    errors: &mut Errors,
) {
    for (selector, path) in bounded(selectors, SELECTORS_MAX, path, errors) {
        let Some(cel) = selector.cel().present() else {
            errors.push(FieldError::required(format!("{path}.cel"), ""));
            continue;
        };

        let expression = cel.expression();
        let path = format!("{path}.cel.expression");
        if expression.len() > EXPRESSION_SIZE_MAX {
            errors.push(FieldError::too_long(path, EXPRESSION_SIZE_MAX));
        } else if let Err(error) = DeviceSelector::validate(expression) {
            errors.push(match error {
                SelectorError::Invalid(why) => FieldError::invalid(path, &json!(expression), &why),
                SelectorError::TooCostly => {
                    FieldError::forbidden(path, "too complex, exceeds cost limit")
                }
            });
        }
    }
}

/// What a driver is told.
pub(super) fn driver_config(
    opaque: resource_v1::OpaqueDeviceConfiguration<'_>,
    path: &str,
    errors: &mut Errors,
) {
    let path = format!("{path}.opaque");
    if !opaque.is_present() {
        errors.push(FieldError::required(path, ""));
        return;
    }

    let driver_path = format!("{path}.driver");
    size(opaque.driver(), DRIVER_NAME_SIZE_MAX, &driver_path, errors);
    checks::required_name(
        names::mixed_case_subdomain,
        opaque.driver(),
        driver_path,
        errors,
    );
    raw_object(opaque.parameters(), &format!("{path}.parameters"), errors);
}

pub(super) fn raw_object(value: &Value, path: &str, errors: &mut Errors) {
    match value {
        Value::Null => errors.push(FieldError::required(path, "")),
        Value::Object(_) => size(&value.to_string(), OPAQUE_SIZE_MAX, path, errors),
        _ => errors.push(FieldError::invalid(
            path,
            &json!("<value omitted>"),
            "must be a valid JSON object",
        )),
    }
}

pub(super) fn taint(taint: resource_v1::DeviceTaint<'_>, path: &str, errors: &mut Errors) {
    checks::named(
        names::qualified_name_errors,
        taint.key(),
        format!("{path}.key"),
        errors,
    );
    checks::named(
        names::label_value,
        taint.value(),
        format!("{path}.value"),
        errors,
    );
    field_rules::enumerated(taint.effect(), &EFFECTS, format!("{path}.effect"), errors);
}

/// Validates the tolerations of the request or result at `path`.
pub(super) fn tolerations(
    tolerations: Items<'_, resource_v1::DeviceToleration<'_>>,
    path: &str,
    errors: &mut Errors,
) {
    for (index, toleration) in tolerations.iter().enumerate() {
        let at = |field| format!("{path}.tolerations[{index}].{field}");
        if !toleration.key().is_empty() {
            checks::named(
                names::qualified_name_errors,
                toleration.key(),
                at("key"),
                errors,
            );
        }

        let value = toleration.value();
        match toleration.operator() {
            "Exists" if !value.is_empty() => {
                let detail = "must be empty for operator `Exists`";
                errors.push(FieldError::invalid(at("value"), &json!(value), detail));
            }
            "Equal" => checks::named(names::label_value, value, at("value"), errors),
            other => checks::one_of(other, &["Equal", "Exists"], at("operator"), errors),
        }

        if !toleration.effect().is_empty() {
            checks::one_of(toleration.effect(), &EFFECTS, at("effect"), errors);
        }
    }
}

/// The conditions that the binding of a pod waits for, and those that make it fail.
pub(super) fn binding_conditions<'a>(
    awaited: Items<'a, &'a str>,
    failures: Items<'a, &'a str>,
    path: &str,
    errors: &mut Errors,
) {
    let lists = [
        ("bindingConditions", awaited),
        ("bindingFailureConditions", failures),
    ];
    for ((field, list), (other_field, other)) in lists.into_iter().zip(lists.into_iter().rev()) {
        let path = format!("{path}.{field}");
        for (name, path) in bounded(list, BINDING_CONDITIONS_MAX, &path, errors) {
            checks::named(names::qualified_name_errors, name, path, errors);
        }
        unique(list, &path, errors);

        if list.is_empty() && !other.is_empty() {
            let detail = format!("{field} are required to use {other_field}");
            errors.push(FieldError::invalid(path, list.json(), &detail));
        }
    }

    for (index, name) in failures.iter().enumerate().take(BINDING_CONDITIONS_MAX) {
        if awaited.contains(name) {
            let path = format!("{path}.bindingFailureConditions[{index}]");
            let detail = "bindingFailureConditions must not overlap with bindingConditions";
            errors.push(FieldError::invalid(path, &json!(name), detail));
        }
    }
}

pub(super) fn conditions(
    conditions: Items<'_, meta_v1::Condition<'_>>,
    path: &str,
    errors: &mut Errors,
) {
    unique(conditions.iter().map(|it| it.type_()), path, errors);
    for (condition, path) in bounded(conditions, STATUS_CONDITIONS_MAX, path, errors) {
        let at = |field| format!("{path}.{field}");
        let time = condition.last_transition_time().unwrap_or_default();
        checks::required_name(
            names::qualified_name_errors,
            condition.type_(),
            at("type"),
            errors,
        );
        field_rules::enumerated(
            condition.status(),
            &["False", "True", "Unknown"],
            at("status"),
            errors,
        );
        field_rules::required(time, at("lastTransitionTime"), errors);
        field_rules::required(condition.reason(), at("reason"), errors);
    }
}
