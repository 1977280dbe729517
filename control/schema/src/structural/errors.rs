//! Field errors in the words of `k8s.io/apimachinery/pkg/util/validation/field`.

use serde_json::Value;

use crate::limits;
use crate::status::{FieldError, truncated};

pub(super) fn invalid(field: impl Into<String>, value: &Value, detail: &str) -> FieldError {
    with_value("FieldValueInvalid", "Invalid value", field, value, detail)
}

/// Makes an error for values that would only be long.
pub(super) fn invalid_without_value(field: impl Into<String>, detail: &str) -> FieldError {
    FieldError {
        reason: "FieldValueInvalid",
        field: field.into(),
        message: format!("Invalid value: {detail}"),
    }
}

/// Makes an error whose reason tells clients that the value has another type.
pub(super) fn type_invalid(field: impl Into<String>, value: &Value, detail: &str) -> FieldError {
    with_value(
        "FieldValueTypeInvalid",
        "Invalid value",
        field,
        value,
        detail,
    )
}

pub(super) fn duplicate(field: impl Into<String>, value: &Value) -> FieldError {
    with_value("FieldValueDuplicate", "Duplicate value", field, value, "")
}

pub(super) fn unsupported<'v>(
    field: impl Into<String>,
    value: &Value,
    supported: impl IntoIterator<Item = &'v Value>,
) -> FieldError {
    let quoted = |value: &Value| match value {
        Value::String(text) => format!("{text:?}"),
        other => format!("{:?}", json_text(other)),
    };
    let supported = supported
        .into_iter()
        .map(quoted)
        .collect::<Vec<_>>()
        .join(", ");
    with_value(
        "FieldValueNotSupported",
        "Unsupported value",
        field,
        value,
        &format!("supported values: {supported}"),
    )
}

pub(super) fn too_long(field: impl Into<String>, size_max: i64) -> FieldError {
    let unit = if size_max == 1 { "byte" } else { "bytes" };
    let message = format!("Too long: may not be more than {size_max} {unit}");
    FieldError {
        reason: "FieldValueTooLong",
        field: field.into(),
        message,
    }
}

pub(super) fn too_many(field: impl Into<String>, count: usize, count_max: i64) -> FieldError {
    let unit = if count_max == 1 { "item" } else { "items" };
    let message = format!("Too many: {count}: must have at most {count_max} {unit}");
    FieldError {
        reason: "FieldValueTooMany",
        field: field.into(),
        message,
    }
}

fn with_value(
    reason: &'static str,
    what: &str,
    field: impl Into<String>,
    value: &Value,
    detail: &str,
) -> FieldError {
    let shown = shown(value);
    let mut message = format!(
        "{what}: {}",
        truncated(&shown, limits::SHOWN_VALUE_SIZE_MAX)
    );
    if !detail.is_empty() {
        message.push_str(": ");
        message.push_str(detail);
    }

    FieldError {
        reason,
        field: field.into(),
        message,
    }
}

/// A value as Go shows it in a field error.
fn shown(value: &Value) -> String {
    match value {
        Value::Number(number) if number.is_f64() => {
            number.as_f64().map(go_float).unwrap_or_default()
        }
        Value::Array(_) | Value::Object(_) => json_text(value),
        _ => value.to_string(),
    }
}

/// The name of the Go type that a value is decoded into.
pub(crate) fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

/// Go's `%v` of a decoded value, truncated.
pub(crate) fn go_value(value: &Value) -> String {
    let text = match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => shown(value),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(go_value).collect::<Vec<_>>().join(" ")
        ),
        Value::Object(map) => {
            let mut entries: Vec<_> = map
                .iter()
                .map(|(key, value)| format!("{key}:{}", go_value(value)))
                .collect();
            entries.sort_unstable();
            format!("map[{}]", entries.join(" "))
        }
    };
    truncated(&text, limits::SHOWN_VALUE_SIZE_MAX).into_owned()
}

/// Go's `json.Marshal`: fields sorted, and HTML escaped.
fn json_text(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    crate::json::html_escaped(&sorted.to_string())
}

/// Go's `%v`: an exponent from a million on, and below 0.0001.
pub(crate) fn go_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_look_as_in_go() {
        for (number, text) in [
            (1e6, "1e+06"),
            (1_234_567.0, "1.234567e+06"),
            (999_999.0, "999999"),
            (12345.678, "12345.678"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (-3.0, "-3"),
            (0.0, "0"),
        ] {
            assert_eq!(go_float(number), text);
        }
    }
}
