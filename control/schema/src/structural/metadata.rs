//! `apiVersion`, `kind` and `metadata` of custom resources and of the resources embedded in them.
//!
//! They have the same type everywhere, whatever the schema says.

use kontiki_encodings::names;
use serde_json::{Map, Value};

use super::errors;
use super::path::Path;
use super::schema::Schema;
use crate::limits;
use crate::status::FieldError;
use crate::strict;
use crate::table::Table;

/// Where an object comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Malformed metadata is an error.
    Request,
    /// Malformed metadata is dropped, because the object could not be read otherwise.
    Store,
}

/// Converts the metadata of a resource to `ObjectMeta`. Returns the paths of unknown fields.
pub(super) fn coerce_metadata(
    object: &mut Map<String, Value>,
    path: &Path<'_>,
    origin: Origin,
) -> Result<Vec<String>, String> {
    let Some(metadata) = object.get_mut("metadata") else {
        return Ok(Vec::new());
    };

    let message = Table::get()
        .named("meta.v1.ObjectMeta")
        .expect("the table has ObjectMeta");
    let at = path.field("metadata").to_string();
    let (mut read, unknown) = match strict::read_message(message, &at, metadata.clone()) {
        Ok(read) => read,
        Err(why) if origin == Origin::Request => return Err(why),
        Err(_) => (well_formed_fields(metadata), Vec::new()),
    };

    if read.is_null() {
        read = Value::Object(Map::new());
    }
    if let Value::Object(fields) = &mut read {
        // Go leaves out empty fields, except for pointers.
        fields.retain(|name, value| {
            !is_empty(value) || message.field(name).is_some_and(|field| field.is_pointer)
        });
    }
    *metadata = read;
    Ok(unknown)
}

fn well_formed_fields(metadata: &Value) -> Value {
    let message = Table::get()
        .named("meta.v1.ObjectMeta")
        .expect("the table has ObjectMeta");
    let mut kept = Map::new();
    for (name, value) in metadata.as_object().into_iter().flatten() {
        let field = Value::Object(Map::from_iter([(name.clone(), value.clone())]));
        if let Ok((Value::Object(field), _)) = strict::read_message(message, "metadata", field) {
            kept.extend(field);
        }
    }
    Value::Object(kept)
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Coerces the metadata of embedded resources. Returns the paths of unknown fields.
pub(super) fn coerce_embedded(
    value: &mut Value,
    schema: &Schema,
    origin: Origin,
) -> Result<Vec<String>, String> {
    let mut unknown = Vec::new();
    coerce(value, schema, &Path::Root, origin, &mut unknown)?;
    unknown.sort_unstable();
    unknown.truncate(limits::STRICT_ERRORS_MAX);
    Ok(unknown)
}

fn coerce(
    value: &mut Value,
    schema: &Schema,
    path: &Path<'_>,
    origin: Origin,
    unknown: &mut Vec<String>,
) -> Result<(), String> {
    match value {
        Value::Object(map) => {
            if schema.is_embedded_resource {
                coerce_resource(map, path, origin, unknown)?;
            }

            for (name, value) in map {
                if let Some(property) = schema.property(name) {
                    coerce(value, property, &path.field(name), origin, unknown)?;
                } else if let Some(schema) = schema.additional_schema() {
                    coerce(value, schema, &path.key(name), origin, unknown)?;
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = schema.item() else {
                return Ok(());
            };
            for (at, item) in items.iter_mut().enumerate() {
                coerce(item, schema, &path.index(at), origin, unknown)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn coerce_resource(
    map: &mut Map<String, Value>,
    path: &Path<'_>,
    origin: Origin,
    unknown: &mut Vec<String>,
) -> Result<(), String> {
    let text = |error: FieldError| format!("{}: {}", error.field, error.message);
    for name in ["apiVersion", "kind"] {
        let Some(value) = map.get(name).filter(|value| !value.is_string()) else {
            continue;
        };
        // A stored object must stay readable, so it only loses the field.
        if origin == Origin::Request {
            return Err(text(errors::invalid(
                &path.field(name),
                value,
                "must be a string",
            )));
        }
        map.shift_remove(name);
    }

    let before = map.get("metadata").cloned().unwrap_or_default();
    let found = coerce_metadata(map, path, origin)
        .map_err(|why| text(errors::invalid(&path.field("metadata"), &before, &why)))?;
    if unknown.len() < limits::STRICT_ERRORS_MAX {
        unknown.extend(found);
    }
    Ok(())
}

/// Validates `apiVersion`, `kind` and `metadata` of embedded resources.
pub fn validate_embedded(value: &Value, schema: &Schema) -> Vec<FieldError> {
    let mut errors = Vec::new();
    validate_at(
        value,
        schema,
        schema.is_embedded_resource,
        &Path::Root,
        &mut errors,
    );
    errors
}

pub(super) fn validate_at(
    value: &Value,
    schema: &Schema,
    is_resource: bool,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    if errors.len() >= limits::FIELD_ERRORS_FOUND_MAX {
        return;
    }

    match value {
        Value::Object(map) => {
            if is_resource {
                validate_resource(map, path, errors);
            }

            for (name, value) in map {
                if let Some(property) = schema.property(name) {
                    validate_at(
                        value,
                        property,
                        property.is_embedded_resource,
                        &path.field(name),
                        errors,
                    );
                } else if let Some(schema) = schema.additional_schema() {
                    validate_at(
                        value,
                        schema,
                        schema.is_embedded_resource,
                        &path.key(name),
                        errors,
                    );
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = schema.item() else { return };
            for (at, item) in items.iter().enumerate() {
                validate_at(
                    item,
                    schema,
                    schema.is_embedded_resource,
                    &path.index(at),
                    errors,
                );
            }
        }
        _ => {}
    }
}

fn validate_resource(map: &Map<String, Value>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["apiVersion", "kind"] {
        let field = path.field(name);
        let why = match map.get(name) {
            None => {
                errors.push(FieldError::required(&field, ""));
                continue;
            }
            Some(Value::String(text)) if text.is_empty() => Some("must not be empty".to_owned()),
            Some(Value::String(text)) if name == "apiVersion" => (text.matches('/').count() > 1)
                .then(|| format!("unexpected GroupVersion string: {text}")),
            Some(Value::String(text)) => names::dns1035_label(&text.to_lowercase())
                .map(|why| format!("may have mixed case, but should otherwise match: {why}")),
            Some(_) => Some("must be a string".to_owned()),
        };
        if let Some(why) = why {
            errors.push(errors::invalid(&field, &map[name], &why));
        }
    }

    if let Some(metadata) = map.get("metadata") {
        validate_object_meta(metadata, &path.field("metadata"), errors);
    }
}

/// Names of embedded resources only have to be usable in a path, because their kind's rules are
/// unknown.
fn validate_object_meta(metadata: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["generateName", "name"] {
        let text = metadata[name].as_str().unwrap_or_default();
        let why = match text {
            "." | ".." if name == "name" => format!("may not be '{text}'"),
            _ => match ['/', '%'].into_iter().find(|c| text.contains(*c)) {
                Some(c) => format!("may not contain '{c}'"),
                None => continue,
            },
        };
        errors.push(errors::invalid(&path.field(name), &text.into(), &why));
    }

    if let Some(namespace) = metadata["namespace"]
        .as_str()
        .filter(|namespace| !namespace.is_empty())
        && let Some(why) = names::dns1123_label(namespace)
    {
        errors.push(errors::invalid(
            &path.field("namespace"),
            &namespace.into(),
            &why,
        ));
    }

    for (name, check) in [
        (
            "labels",
            names::qualified_name as fn(&str) -> Option<String>,
        ),
        ("annotations", |key| {
            names::qualified_name(&key.to_lowercase())
        }),
    ] {
        let field = path.field(name);
        for (key, value) in metadata[name].as_object().into_iter().flatten() {
            if let Some(why) = check(key) {
                errors.push(errors::invalid(&field, &key.as_str().into(), &why));
            }
            let text = value.as_str().unwrap_or_default();
            if name == "labels"
                && let Some(why) = names::label_value(text)
            {
                errors.push(errors::invalid(&field, &text.into(), &why));
            }
        }
    }

    for finalizer in metadata["finalizers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
    {
        if let Some(why) = names::qualified_name(finalizer) {
            errors.push(errors::invalid(
                &path.field("finalizers"),
                &finalizer.into(),
                &why,
            ));
        }
    }
}
