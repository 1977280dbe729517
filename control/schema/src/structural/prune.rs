//! Removes the fields that a schema does not know, and nulls that it does not allow.

use serde_json::{Map, Value};

use super::path::Path;
use super::schema::{Additional, Schema};
use crate::limits;
use crate::status::truncated;

/// The fields that every object has.
pub(super) fn is_type_or_metadata(field: &str) -> bool {
    matches!(field, "apiVersion" | "kind" | "metadata")
}

/// Removes unknown fields of a resource. Returns their paths, sorted, at most
/// [`limits::STRICT_ERRORS_MAX`].
pub fn prune(object: &mut Value, schema: &Schema) -> Vec<String> {
    let mut unknown = Vec::new();
    let mode = Mode {
        is_resource: true,
        ..Mode::of(Some(schema))
    };
    prune_value(object, Some(schema), mode, &Path::Root, &mut unknown);
    unknown.sort_unstable();
    unknown
}

/// Whether pruning would change `value`. Unlike [`prune`], it treats it as a resource only if the
/// schema says so.
pub(super) fn has_unknown_fields(value: &Value, schema: &Schema) -> bool {
    let mut unknown = Vec::new();
    prune_value(
        &mut value.clone(),
        Some(schema),
        Mode::of(Some(schema)),
        &Path::Root,
        &mut unknown,
    );
    !unknown.is_empty()
}

#[derive(Clone, Copy, Debug)]
struct Mode {
    /// Keeps `apiVersion`, `kind` and `metadata`.
    is_resource: bool,
    /// Keeps unknown fields. Items of a list inherit it, fields do not.
    preserves: bool,
}

impl Mode {
    fn of(schema: Option<&Schema>) -> Self {
        Self {
            is_resource: schema.is_some_and(|schema| schema.is_embedded_resource),
            preserves: schema.is_some_and(|schema| schema.preserves_unknown_fields),
        }
    }
}

fn prune_value(
    value: &mut Value,
    schema: Option<&Schema>,
    mode: Mode,
    path: &Path<'_>,
    unknown: &mut Vec<String>,
) {
    match value {
        Value::Object(map) => map.retain(|name, value| {
            if mode.is_resource && is_type_or_metadata(name) {
                return true;
            }

            let path = path.field(name);
            if let Some(schema) = schema.and_then(|schema| expected(schema, name)) {
                prune_value(value, schema, Mode::of(schema), &path, unknown);
                return true;
            }
            if !mode.preserves {
                report(&path, unknown);
            }
            mode.preserves
        }),
        Value::Array(items) => {
            let item = schema.and_then(Schema::item);
            if mode.preserves && item.is_none() {
                return;
            }

            let mode = Mode {
                preserves: mode.preserves || Mode::of(item).preserves,
                ..Mode::of(item)
            };
            for (at, value) in items.iter_mut().enumerate() {
                prune_value(value, item, mode, &path.index(at), unknown);
            }
        }
        _ => {}
    }
}

/// `None` for an unknown field, `Some(None)` for one that `additionalProperties: true` allows
/// without a schema.
fn expected<'s>(schema: &'s Schema, name: &str) -> Option<Option<&'s Schema>> {
    match (schema.property(name), &schema.additional) {
        (Some(property), _) => Some(Some(property)),
        (None, Additional::Unspecified) => None,
        (None, Additional::Allowed(_)) => Some(None),
        (None, Additional::Schema(schema)) => Some(Some(schema)),
    }
}

fn report(path: &Path<'_>, unknown: &mut Vec<String>) {
    if unknown.len() < limits::STRICT_ERRORS_MAX {
        unknown.push(truncated(&path.to_string(), limits::FIELD_PATH_SIZE_MAX).into_owned());
    }
}

/// Removes nulls in objects where the schema neither allows them nor has a default for them.
pub fn prune_nulls(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => prune_null_fields(map, schema),
        Value::Array(items) => {
            let Some(schema) = schema.item() else { return };
            items.iter_mut().for_each(|item| prune_nulls(item, schema));
        }
        _ => {}
    }
}

fn prune_null_fields(map: &mut Map<String, Value>, schema: &Schema) {
    map.retain(|name, value| {
        let Some(schema) = schema.field(name) else {
            return true;
        };
        prune_nulls(value, schema);
        !value.is_null() || schema.is_nullable || schema.default.is_some()
    });
}
