//! Validation rules that several kinds share, with upstream's messages.

use std::fmt::Display;

use kontiki_rules::names;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::Entries;
use serde_json::{Value, json};

use super::json_fields;

pub(crate) const IP_RULE: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";

/// The field must be a non-empty string.
pub(crate) fn required(value: &str, path: impl Display, errors: &mut Vec<FieldError>) {
    if value.is_empty() {
        errors.push(FieldError::required(path.to_string(), ""));
    }
}

/// The field is a file's path, and must not have a `..` segment.
pub(crate) fn no_backsteps(value: &str, path: impl Display, errors: &mut Vec<FieldError>) {
    if value.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(
            path.to_string(),
            &json!(value),
            "must not contain '..'",
        ));
    }
}

/// The field must have one of the `supported` values.
pub(crate) fn enumerated(
    value: &str,
    supported: &[&str],
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    match value {
        "" => errors.push(FieldError::required(path.to_string(), "")),
        value if supported.contains(&value) => {}
        value => errors.push(FieldError::not_supported(
            path.to_string(),
            value,
            supported,
        )),
    }
}

/// Validates the keys and values of a label map.
pub(crate) fn labels(labels: Entries<'_, &str>, path: &str, errors: &mut Vec<FieldError>) {
    for (key, value) in labels.iter() {
        for message in names::qualified_name_errors(key) {
            errors.push(FieldError::invalid(path, &json!(key), &message));
        }
        if let Some(message) = names::label_value(value) {
            errors.push(FieldError::invalid(path, &json!(value), &message));
        }
    }
}

/// Validates a port number.
pub(crate) fn port_error(field: &str, number: i64) -> Option<FieldError> {
    let detail = "must be between 1 and 65535, inclusive";
    (!(1..=65_535).contains(&number)).then(|| FieldError::invalid(field, &json!(number), detail))
}

/// The number must not be negative, if there is one.
pub(crate) fn not_negative(
    number: impl Into<Option<i64>>,
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    if let Some(number @ ..0) = number.into() {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(
            path.to_string(),
            &number.into(),
            detail,
        ));
    }
}

/// None of these fields of the object at `path` may be negative.
pub(crate) fn none_negative<'a>(
    fields: impl IntoIterator<Item = (&'a str, impl Into<Option<i64>>)>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (field, number) in fields {
        not_negative(number, format_args!("{path}.{field}"), errors);
    }
}

/// The fields of `spec` must not change.
pub(crate) fn immutable(new: &Value, old: &Value, fields: &[&str]) -> Vec<FieldError> {
    let new = &new["spec"];
    let old = &old["spec"];
    let changed = fields
        .iter()
        .filter(|field| !json_fields::same(&new[**field], &old[**field]));
    changed
        .map(|field| {
            FieldError::invalid(format!("spec.{field}"), &new[*field], "field is immutable")
        })
        .collect()
}

/// Validates a quantity of a resource: a request, a limit, or a node's capacity.
pub(crate) fn resource_amount(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for message in names::qualified_name_errors(name) {
        errors.push(FieldError::invalid(path, &json!(name), &message));
    }
    match Quantity::from_json(value) {
        Err(error) => errors.push(FieldError::invalid(path, value, &error.to_string())),
        Ok(quantity) if quantity.nanos < 0 => {
            errors.push(FieldError::invalid(
                path,
                value,
                "must be greater than or equal to 0",
            ));
        }
        Ok(quantity) => {
            let whole_only = name == "pods" || name.starts_with("hugepages-") || name.contains('/');
            if whole_only && quantity.nanos % 1_000_000_000 != 0 {
                errors.push(FieldError::invalid(path, value, "must be an integer"));
            }
        }
    }
}

/// Addresses shown in a row; the rest is only counted.
pub(super) const SHOWN_MAX: usize = 3;

/// Shortens a list of `count` items, given its `start`, for a table cell: `a,b,c + 4 more...`.
pub(super) fn first_few(start: &[String], count: usize) -> String {
    let more = count.saturating_sub(SHOWN_MAX);
    let shown = start[..start.len().min(SHOWN_MAX)].join(",");
    if more == 0 {
        shown
    } else {
        format!("{shown} + {more} more...")
    }
}

/// An unsupported value that is not a string, such as a strategy.
pub(super) fn unsupported(path: &str, value: &Value, supported: &[&str]) -> FieldError {
    let list = supported
        .iter()
        .map(|each| format!("{each:?}"))
        .collect::<Vec<_>>()
        .join(", ");
    let mut error = FieldError::invalid(path, value, &format!("supported values: {list}"));
    error.reason = "FieldValueNotSupported";
    error.message = error.message.replacen("Invalid", "Unsupported", 1);
    error
}

/// An invalid object that the message does not repeat.
pub(super) fn invalid_whole(path: impl Into<String>, detail: &str) -> FieldError {
    let message = format!("Invalid value: {detail}");
    FieldError {
        reason: "FieldValueInvalid",
        field: path.into(),
        message,
    }
}
