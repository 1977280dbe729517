//! What custom resources need from their schema: pruning, defaults, validation, printer columns,
//! and the checks of the definition itself.
//!
//! All functions are pure. [`Schema`] is the parsed `openAPIV3Schema` of one version. Messages and
//! field paths are those of `k8s.io/apiextensions-apiserver`. A write passes through [`decode`],
//! [`apply_defaults`] and [`validate_object`].

mod props;
mod schema;

mod path;

mod prune;

mod defaults;

mod metadata;

mod validate;

mod rules;

mod definition;

mod columns;
mod scale;

pub(crate) mod errors;
mod field_path;
pub(crate) mod formats;
mod json_path;
mod lists;
mod map_list;
mod numbers;
pub(crate) mod pattern;

use serde_json::Value;

pub use self::columns::Columns;
pub use self::defaults::apply_defaults;
pub use self::definition::{
    Approval, default_definition, definition_warnings, validate_definition,
};
pub use self::lists::validate_lists;
pub use self::metadata::{Origin, validate_embedded};
pub use self::prune::{prune, prune_nulls};
pub use self::rules::Rules;
pub use self::scale::ScalePaths;
pub use self::schema::{Additional, Limits, ListType, MapType, Rule, Schema, Type};
pub use self::validate::validate;
use crate::limits;
use crate::status::FieldError;
use crate::strict::StrictError;

/// Brings a decoded custom resource into the form of its schema: without unknown fields and
/// forbidden nulls, and with well-formed metadata. Returns the strict decoding errors:
/// `unknown field "spec.x"`.
///
/// The error is one of type, for a 400.
pub fn decode(object: &mut Value, schema: &Schema, origin: Origin) -> Result<Vec<String>, String> {
    let mut unknown = coerce_own_metadata(object, origin)?;
    unknown.extend(prune(object, schema));
    prune_nulls(object, schema);

    let embedded = metadata::coerce_embedded(object, schema, origin);
    unknown.extend(embedded.map_err(|error| error.to_string())?);
    Ok(strict_errors(unknown))
}

/// Works like [`decode`], for the configuration of a server-side apply. Only its metadata change: a
/// `null` claims a field, whereas leaving the field out would remove it.
pub fn decode_configuration(configuration: &mut Value) -> Result<Vec<String>, String> {
    coerce_own_metadata(configuration, Origin::Request).map(strict_errors)
}

/// Works like [`decode_configuration`], for a caller that tells the errors apart.
pub fn read_configuration(configuration: &mut Value) -> Result<Vec<StrictError>, String> {
    let unknown = coerce_own_metadata(configuration, Origin::Request)?;

    Ok(unknown.into_iter().map(StrictError::Unknown).collect())
}

/// Works like [`decode`], for the result of a server-side apply. As in Kubernetes, that comes after
/// validation, which refuses forbidden nulls.
pub fn decode_applied(object: &mut Value, schema: &Schema) -> Result<(), String> {
    prune(object, schema);
    let embedded = metadata::coerce_embedded(object, schema, Origin::Request);
    embedded.map(drop).map_err(|error| error.to_string())
}

fn coerce_own_metadata(object: &mut Value, origin: Origin) -> Result<Vec<String>, String> {
    object.as_object_mut().map_or(Ok(Vec::new()), |map| {
        metadata::coerce_metadata(map, &path::Path::Root, origin)
    })
}

fn strict_errors(unknown: Vec<String>) -> Vec<String> {
    unknown
        .into_iter()
        .take(limits::STRICT_ERRORS_MAX)
        .map(|path| StrictError::Unknown(path).to_string())
        .collect()
}

/// Validates a custom resource, except for its own metadata. `old` is the object before an update.
pub fn validate_object(
    object: &Value,
    schema: &Schema,
    rules: &Rules,
    old: Option<&Value>,
) -> Vec<FieldError> {
    validate_further(Vec::new(), object, schema, rules, None, old)
}

/// [`validate_object`], with the replicas, and after the `errors` of the metadata, which can keep
/// the rules from running.
pub fn validate_further(
    mut errors: Vec<FieldError>,
    object: &Value,
    schema: &Schema,
    rules: &Rules,
    scale: Option<&ScalePaths>,
    old: Option<&Value>,
) -> Vec<FieldError> {
    errors.extend(validate(object, schema, "", old));
    validate_beyond_schema(errors, object, schema, rules, scale, old)
}

/// [`validate_further`] for an update that changes nothing but the status. Its messages name
/// fields from there.
pub fn validate_status(
    mut errors: Vec<FieldError>,
    object: &Value,
    schema: &Schema,
    rules: &Rules,
    scale: Option<&ScalePaths>,
    old: &Value,
) -> Vec<FieldError> {
    if let Some((status, schema)) = object.get("status").zip(schema.property("status")) {
        errors.extend(validate(status, schema, "status", old.get("status")));
    }
    validate_beyond_schema(errors, object, schema, rules, scale, Some(old))
}

/// Replicas, embedded objects, list types and rules.
fn validate_beyond_schema(
    mut errors: Vec<FieldError>,
    object: &Value,
    schema: &Schema,
    rules: &Rules,
    scale: Option<&ScalePaths>,
    old: Option<&Value>,
) -> Vec<FieldError> {
    errors.extend(scale.into_iter().flat_map(|scale| scale.validate(object)));
    errors.extend(validate_embedded(object, schema));
    // A stored object that has duplicates already must stay writable.
    if old.is_none_or(|old| validate_lists(old, schema).is_empty()) {
        errors.extend(validate_lists(object, schema));
    }

    // Rules rely on types, sizes and required fields.
    let blocks = |error: &FieldError| {
        !matches!(
            error.reason,
            "FieldValueInvalid" | "FieldValueDuplicate" | "FieldValueForbidden"
        )
    };
    if !errors.iter().any(blocks) {
        errors.extend(rules.validate(object, schema, old));
    } else if rules.is_some() {
        let why = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                   complete validation";
        errors.push(errors::invalid("<nil>", &Value::Null, why));
    }
    errors
}

pub mod cel;
#[cfg(test)]
mod oracle;
