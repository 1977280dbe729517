//! Checks an applied configuration against its type: unknown fields, wrong types, and list items
//! without identity.

use std::collections::BTreeSet;

use serde_json::Value;

use super::walk::{field_type, identity, item_type};
use crate::limits;
use crate::status::{ApiError, truncated};
use crate::types::{Container, Scalar, Shape, TypeRef};

/// 500 with upstream's message for an invalid configuration.
pub(super) fn check(type_: TypeRef<'_>, applied: &Value) -> Result<(), ApiError> {
    let mut errors = Vec::new();
    visit(type_, applied, "", &mut errors);
    let list = match errors.as_slice() {
        [] => return Ok(()),
        [one] => one.clone(),
        more => format!("errors:\n  {}", more.join("\n  ")),
    };

    let text = |path: &str| {
        applied
            .pointer(path)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let namespace = text("/metadata/namespace");
    let name = text("/metadata/name");
    let kind = text("/kind");
    let (group, version) = text("/apiVersion")
        .split_once('/')
        .unwrap_or(("", text("/apiVersion")));
    let object = format!("{namespace}/{name}; {group}/{version}, Kind={kind}");
    Err(ApiError::new(
        500,
        "",
        format!("failed to create typed patch object ({object}): {list}"),
    ))
}

fn visit(type_: TypeRef<'_>, value: &Value, path: &str, errors: &mut Vec<String>) {
    if value.is_null() || errors.len() >= limits::FIELD_ERRORS_MAX {
        return;
    }

    // Each part of the value repeats it.
    let path = truncated(path, limits::FIELD_PATH_SIZE_MAX);
    let shape = type_.shape();
    // Atomic values of built-in kinds were checked when the body was decoded.
    let has_fields = matches!(
        (shape, type_),
        (Shape::Struct | Shape::Map(_), _) | (Shape::Atomic(Container::Object), TypeRef::Custom(_))
    );

    match (shape, value) {
        (Shape::Atomic(Container::List), Value::Array(items)) => {
            let Some(item_type) = type_.custom_item() else {
                return;
            };
            for (at, item) in items.iter().enumerate() {
                visit(item_type, item, &format!("{path}[{at}]"), errors);
            }
        }
        (_, Value::Object(fields)) if has_fields => {
            for (name, value) in fields {
                let (field, is_declared) = field_type(type_, name);
                if !is_declared && type_.other_fields().is_none() {
                    errors.push(format!("{path}.{name}: field not declared in schema"));
                    return;
                }
                visit(field, value, &format!("{path}.{name}"), errors);
            }
        }
        (Shape::Set(_) | Shape::ListMap { .. }, Value::Array(items)) => {
            let mut seen = BTreeSet::new();
            for (at, item) in items.iter().enumerate() {
                match identity(shape, at, item) {
                    Ok(id) => {
                        visit(item_type(shape), item, &format!("{path}{id}"), errors);
                        let shown = id.to_string();
                        if !seen.insert(id) {
                            errors.push(format!("{path}: duplicate entries for key {shown}"));
                        }
                    }
                    Err(why) => return errors.push(format!("{path}{why}")),
                }
            }
        }
        _ => errors.extend(mismatch(shape, value).map(|why| format!("{path}: {why}"))),
    }
}

/// Why a value does not have the shape of its type, as Go prints it.
fn mismatch(shape: Shape<'_>, value: &Value) -> Option<String> {
    let is_scalar = !value.is_object() && !value.is_array();
    match shape {
        Shape::Scalar(Scalar::String) if !value.is_string() => Some(format!(
            "expected string, got &value.valueUnstructured{{Value:{}}}",
            plain(value)
        )),
        Shape::Scalar(Scalar::Number) if !value.is_number() => {
            let got = match value {
                Value::Array(_) => "[]interface {}",
                Value::Object(_) => "map[string]interface {}",
                Value::Bool(_) => "bool",
                _ => "string",
            };
            Some(format!("expected numeric (int or float), got {got}"))
        }
        Shape::Scalar(Scalar::Bool) if !value.is_boolean() => {
            Some(format!("expected boolean, got &{{{}}}", plain(value)))
        }
        Shape::Scalar(Scalar::Any) if !is_scalar => {
            Some(format!("expected any scalar, got &{{{}}}", plain(value)))
        }
        Shape::Set(_) | Shape::ListMap { .. } | Shape::Atomic(Container::List)
            if !value.is_array() =>
        {
            Some(format!("expected list, got &{{{}}}", plain(value)))
        }
        Shape::Struct | Shape::Map(_) | Shape::Atomic(Container::Object) if !value.is_object() => {
            Some(format!("expected map, got &{{{}}}", plain(value)))
        }
        _ => None,
    }
}

/// Formats a value as Go's `%v` does.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(plain).collect::<Vec<_>>().join(" ")
        ),
        Value::Object(fields) => {
            let mut fields: Vec<String> = fields
                .iter()
                .map(|(name, value)| format!("{name}:{}", plain(value)))
                .collect();
            fields.sort_unstable();
            format!("map[{}]", fields.join(" "))
        }
        scalar => scalar.to_string(),
    }
}
