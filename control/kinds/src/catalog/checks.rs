//! Checks of single fields, which add upstream's errors to a list.

use std::collections::HashSet;
use std::fmt::Display;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

/// The text must satisfy a rule of [`kontiki_rules::names`].
pub(crate) fn named<Messages: IntoIterator<Item = String>>(
    rule: fn(&str) -> Messages,
    value: &str,
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    for why in rule(value) {
        errors.push(FieldError::invalid(path.to_string(), &json!(value), &why));
    }
}

/// Works like [`named`], for a mandatory field.
pub(crate) fn required_name<Messages: IntoIterator<Item = String>>(
    rule: fn(&str) -> Messages,
    value: &str,
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    if value.is_empty() {
        errors.push(FieldError::required(path.to_string(), ""));
    } else {
        named(rule, value, path, errors);
    }
}

/// The text must be one of `supported`.
pub(crate) fn one_of(
    value: &str,
    supported: &[&str],
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    optional_one_of(Some(value), supported, path, errors);
}

/// The text must be one of `supported`, if there is one.
pub(crate) fn optional_one_of(
    value: Option<&str>,
    supported: &[&str],
    path: impl Display,
    errors: &mut Vec<FieldError>,
) {
    if let Some(value) = value.filter(|value| !supported.contains(value)) {
        errors.push(FieldError::not_supported(
            path.to_string(),
            value,
            supported,
        ));
    }
}

/// The fields, given as `spec.controller`, must not change.
pub(crate) fn immutable(new: &Value, old: &Value, fields: &[&str]) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in fields {
        let pointer = format!("/{}", field.replace('.', "/"));
        let (new, old) = (new.pointer(&pointer), old.pointer(&pointer));
        if new != old {
            errors.push(FieldError::invalid(
                *field,
                new.unwrap_or(&Value::Null),
                "field is immutable",
            ));
        }
    }
    errors
}

/// There must be at most `max` of something that is not the length of a single list.
pub(crate) fn at_most(count: usize, max: usize, what: &str, path: &str) -> Option<FieldError> {
    let message = format!("Too many: {count}: must have at most {max} {what}");
    (count > max).then(|| FieldError {
        message,
        ..FieldError::too_many(path, count, max)
    })
}

/// The errors of `rule` that an update introduces. A stored object may be older than the rule, and
/// must stay writable.
pub(crate) fn introduced(
    rule: fn(&Value) -> Vec<FieldError>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let mut errors = rule(new);
    if !errors.is_empty() {
        let known: HashSet<String> = rule(old).into_iter().map(|error| error.message).collect();
        errors.retain(|error| !known.contains(&error.message));
    }
    errors
}

/// A reference by group, kind and name, as in the parameters of an IngressClass.
pub(crate) fn typed_reference(
    reference: core_v1::TypedLocalObjectReference<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    use kontiki_rules::names::{dns1123_subdomain, path_segment};
    if let Some(group) = reference.api_group() {
        named(dns1123_subdomain, group, format!("{path}.apiGroup"), errors);
    }
    required_name(
        path_segment,
        reference.kind(),
        format!("{path}.kind"),
        errors,
    );
    required_name(
        path_segment,
        reference.name(),
        format!("{path}.name"),
        errors,
    );
}
