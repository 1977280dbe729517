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
use crate::typed::meta_v1::ObjectMeta;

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
) -> Result<Vec<String>, FieldError> {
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
) -> Result<(), FieldError> {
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
) -> Result<(), FieldError> {
    for name in ["apiVersion", "kind"] {
        let Some(value) = map.get(name).filter(|value| !value.is_string()) else {
            continue;
        };
        // A stored object must stay readable, so it only loses the field.
        if origin == Origin::Request {
            return Err(errors::invalid(
                &path.field(name),
                value,
                "must be a string",
            ));
        }
        map.shift_remove(name);
    }

    let before = map.get("metadata").cloned().unwrap_or_default();
    let found = coerce_metadata(map, path, origin)
        .map_err(|why| errors::invalid(&path.field("metadata"), &before, &why))?;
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
    validate_text(map, "apiVersion", malformed_api_version, path, errors);
    validate_text(map, "kind", malformed_kind, path, errors);

    if let Some(metadata) = map.get("metadata") {
        validate_object_meta(ObjectMeta::of(metadata), &path.field("metadata"), errors);
    }
}

/// Validates a required string. `malformed` says what is wrong with one that is not empty.
fn validate_text(
    map: &Map<String, Value>,
    name: &str,
    malformed: fn(&str) -> Option<String>,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let field = path.field(name);
    let Some(value) = map.get(name) else {
        errors.push(FieldError::required(&field, ""));
        return;
    };

    let why = match value.as_str() {
        None => Some("must be a string".to_owned()),
        Some("") => Some("must not be empty".to_owned()),
        Some(text) => malformed(text),
    };
    errors.extend(why.map(|why| errors::invalid(&field, value, &why)));
}

fn malformed_api_version(text: &str) -> Option<String> {
    (text.matches('/').count() > 1).then(|| format!("unexpected GroupVersion string: {text}"))
}

fn malformed_kind(text: &str) -> Option<String> {
    let why = names::dns1035_label(&text.to_lowercase())?;
    Some(format!(
        "may have mixed case, but should otherwise match: {why}"
    ))
}

fn validate_object_meta(metadata: ObjectMeta<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let mut check = |field: &str, text: &str, malformed: fn(&str) -> Option<String>| {
        if let Some(why) = malformed(text) {
            errors.push(errors::invalid(&path.field(field), &text.into(), &why));
        }
    };

    check("generateName", metadata.generate_name(), malformed_prefix);
    check("name", metadata.name(), malformed_name);
    if !metadata.namespace().is_empty() {
        check("namespace", metadata.namespace(), names::dns1123_label);
    }

    for (key, value) in metadata.labels().iter() {
        check("labels", key, names::qualified_name);
        check("labels", value, names::label_value);
    }
    for key in metadata.annotations().keys() {
        check("annotations", key, |key| {
            names::qualified_name(&key.to_lowercase())
        });
    }

    let finalizers = metadata.finalizers().as_slice();
    for finalizer in finalizers.iter().filter_map(Value::as_str) {
        check("finalizers", finalizer, names::qualified_name);
    }
}

/// Names of embedded resources only have to be usable in a path, because their kind's rules are
/// unknown.
fn malformed_name(name: &str) -> Option<String> {
    match name {
        "." | ".." => Some(format!("may not be '{name}'")),
        _ => malformed_prefix(name),
    }
}

fn malformed_prefix(prefix: &str) -> Option<String> {
    let found = ['/', '%'].into_iter().find(|c| prefix.contains(*c))?;
    Some(format!("may not contain '{found}'"))
}
