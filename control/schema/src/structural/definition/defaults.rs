//! Whether the defaults of a schema are valid themselves.

use serde_json::{Map, Value};

use super::errors;
use crate::status::FieldError;
use crate::structural::metadata::{self, Origin};
use crate::structural::path::Path;
use crate::structural::prune::{has_unknown_fields, is_type_or_metadata};
use crate::structural::rules::Rules;
use crate::structural::schema::Schema;
use crate::structural::validate;

pub(super) fn check(schema: &Schema, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    check_node(schema, path, true, None, errors);
}

/// `in_metadata` is the way from the enclosing resource, if the node describes a part of its
/// metadata.
fn check_node(
    schema: &Schema,
    path: &Path<'_>,
    is_resource: bool,
    in_metadata: Option<&[&str]>,
    errors: &mut Vec<FieldError>,
) {
    if let Some(default) = &schema.default {
        let field = path.field("default");
        match in_metadata {
            Some(way) => check_in_metadata(default, way, &field, errors),
            None => check_default(default, schema, &field, errors),
        }

        let invalid = validate::validate(default, schema, &field.to_string(), None);
        // Rules rely on the schema's types, so they run only on a valid value.
        if invalid.is_empty() {
            errors.extend(Rules::compile(schema).validate_at(default, schema, None, &field));
        }
        errors.extend(invalid);
    }

    if let Some(item) = schema.item() {
        check_node(
            item,
            &path.field("items"),
            item.is_embedded_resource,
            in_metadata,
            errors,
        );
    }

    let properties = path.field("properties");
    for (name, property) in schema.properties() {
        let way = match in_metadata {
            _ if property.is_embedded_resource => None,
            Some(way) => Some([way, &[name]].concat()),
            None => (is_resource && is_type_or_metadata(name)).then(|| vec![name]),
        };
        let path = properties.key(name);
        check_node(
            property,
            &path,
            property.is_embedded_resource,
            way.as_deref(),
            errors,
        );
    }
}

fn check_default(default: &Value, schema: &Schema, field: &Path<'_>, errors: &mut Vec<FieldError>) {
    if has_unknown_fields(default, schema) {
        errors.push(errors::invalid(
            field,
            default,
            "must not have unknown fields",
        ));
    }
    match metadata::coerce_embedded(&mut default.clone(), schema, Origin::Request) {
        Err(error) => errors.push(errors::invalid(field, default, &error.to_string())),
        Ok(_) => metadata::validate_at(default, schema, schema.is_embedded_resource, field, errors),
    }
}

/// Puts the default into a resource that is otherwise empty, and checks that.
fn check_in_metadata(
    default: &Value,
    way: &[&str],
    field: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let around = way.iter().rev().fold(default.clone(), |inner, name| {
        Value::Object(Map::from_iter([((*name).to_owned(), inner)]))
    });
    let Value::Object(mut object) = around else {
        return;
    };
    if let Err(why) = metadata::coerce_metadata(&mut object, &Path::Root, Origin::Request) {
        errors.push(errors::invalid(
            field,
            default,
            &format!("must result in valid metadata: {why}"),
        ));
    }
}
