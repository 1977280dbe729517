//! Whether a schema is structural: each value has a type outside of `allOf`, `anyOf`, `oneOf` and
//! `not`, and these only restrict what is specified outside.

use serde_json::{Value, json};

use super::errors;
use crate::status::FieldError;
use crate::structural::path::Path;
use crate::structural::pattern;
use crate::structural::schema::Props;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Errors are sorted by their text.
pub(super) fn check(schema: Props<'_>, path: &Path<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    check_node(schema, Level::Root, path, &mut errors);
    check_alternatives(schema, schema, path, path, &mut errors);
    errors.sort_by_cached_key(|error| format!("{}: {}", error.field, error.message));
    errors
}

fn check_node(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let type_ = schema.text("type");
    match schema.nested("items") {
        Some(item) => check_node(item, Level::Item, &path.field("items"), errors),
        None if type_ == "array" => errors.push(FieldError::required(
            &path.field("items"),
            "must be specified",
        )),
        None => {}
    }
    let properties = path.field("properties");
    for (name, property) in schema.nested_by_name("properties") {
        check_node(property, Level::Field, &properties.key(name), errors);
    }

    let is_embedded = schema.flag("x-kubernetes-embedded-resource");
    if schema.get("additionalProperties").is_some() {
        let path = path.field("additionalProperties");
        if level == Level::Root {
            errors.push(FieldError::forbidden(&path, "must not be used at the root"));
        }
        if let Some(schema) = schema.nested("additionalProperties") {
            check_node(schema, Level::Field, &path, errors);
        }
        if is_embedded {
            errors.push(FieldError::forbidden(
                &path,
                "must not be used if x-kubernetes-embedded-resource is set",
            ));
        }
    }

    if schema.flag("x-kubernetes-int-or-string") {
        for name in [
            "x-kubernetes-preserve-unknown-fields",
            "x-kubernetes-embedded-resource",
        ] {
            if schema.flag(name) {
                let why = "must be false if x-kubernetes-int-or-string is true";
                errors.push(errors::invalid(&path.field(name), &true.into(), why));
            }
        }
    }

    // The one exception to "no nested types": `anyOf` integer or string, here or in the first
    // `allOf`.
    let all_of = schema
        .list("allOf")
        .first()
        .and_then(Value::as_object)
        .map(Props);
    let skips = Skips {
        any_of: is_int_or_string(schema.list("anyOf")),
        first_all_of: all_of.is_some_and(|all_of| is_int_or_string(all_of.list("anyOf"))),
    };
    check_values(schema, skips, path, errors);
    check_type(schema, level, path, errors);

    if level == Level::Root || is_embedded {
        for name in ["kind", "apiVersion"] {
            if let Some((_, property)) = schema
                .nested_by_name("properties")
                .find(|(known, _)| *known == name)
                && property.text("type") != "string"
            {
                let field = path.field("properties");
                let field = field.key(name);
                errors.push(errors::invalid(
                    &field.field("type"),
                    &property.text("type").into(),
                    "must be string",
                ));
            }
        }
    }

    check_metadata(schema, level, path, errors);
    let has_properties = schema.nested_by_name("properties").next().is_some();
    if is_embedded && !schema.flag("x-kubernetes-preserve-unknown-fields") && !has_properties {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without \
                   x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(&properties, why));
    }
}

fn check_type(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let type_ = schema.text("type");
    let field = path.field("type");
    if schema.flag("x-kubernetes-embedded-resource") && type_ != "object" {
        let why = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match type_ {
            "" => FieldError::required(&field, why),
            _ => errors::invalid(&field, &type_.into(), why),
        });
    } else if type_.is_empty()
        && !schema.flag("x-kubernetes-int-or-string")
        && !schema.flag("x-kubernetes-preserve-unknown-fields")
    {
        let place = match level {
            Level::Root => "at the root",
            Level::Item => "for specified array items",
            Level::Field => "for specified object fields",
        };
        errors.push(FieldError::required(
            &field,
            &format!("must not be empty {place}"),
        ));
    }

    if level == Level::Root && !matches!(type_, "" | "object") {
        errors.push(errors::invalid(
            &field,
            &type_.into(),
            "must be object at the root",
        ));
    }
}

/// The schema may only restrict the names of objects.
fn check_metadata(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let Some((_, metadata)) = schema
        .nested_by_name("properties")
        .find(|(name, _)| *name == "metadata")
    else {
        return;
    };

    let properties = path.field("properties");
    let field = properties.key("metadata");
    let type_ = metadata.text("type");
    if (level == Level::Root || schema.flag("x-kubernetes-embedded-resource")) && type_ != "object"
    {
        errors.push(errors::invalid(
            &field.field("type"),
            &type_.into(),
            "must be object",
        ));
    }

    let is_allowed = |(name, value): (&String, &Value)| match name.as_str() {
        "type" | "default" => true,
        "properties" => metadata
            .nested_by_name("properties")
            .all(|(name, _)| matches!(name, "name" | "generateName")),
        _ => value.is_null() || *value == false || value == "" || *value == json!([]),
    };
    if level == Level::Root && !metadata.0.iter().all(is_allowed) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(&field, why));
    }
}

/// `anyOf: [{type: integer}, {type: string}]`, which may accompany `x-kubernetes-int-or-string`.
fn is_int_or_string(any_of: &[Value]) -> bool {
    *any_of == [json!({"type": "integer"}), json!({"type": "string"})]
}

/// Where types of integers or strings are allowed although they are nested.
#[derive(Clone, Copy, Debug, Default)]
struct Skips {
    any_of: bool,
    first_all_of: bool,
}

fn check_values(schema: Props<'_>, skips: Skips, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["anyOf", "allOf", "oneOf"]
        .into_iter()
        .filter(|name| *name != "anyOf" || !skips.any_of)
    {
        let field = path.field(name);
        for (at, nested) in schema.list(name).iter().enumerate() {
            let any_of = name == "allOf" && at == 0 && skips.first_all_of;
            if let Some(nested) = nested.as_object() {
                check_nested(
                    Props(nested),
                    Skips {
                        any_of,
                        ..Skips::default()
                    },
                    &field.index(at),
                    errors,
                );
            }
        }
    }
    if let Some(not) = schema.nested("not") {
        check_nested(not, Skips::default(), &path.field("not"), errors);
    }

    let pattern = schema.text("pattern");
    if !pattern.is_empty()
        && let Err(error) = pattern::compile(pattern)
    {
        let why = format!("must be a valid regular expression, but isn't: {error}");
        errors.push(errors::invalid(
            &path.field("pattern"),
            &pattern.into(),
            &why,
        ));
    }
}

fn check_nested(schema: Props<'_>, skips: Skips, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    check_values(schema, skips, path, errors);
    if let Some(items) = schema.nested("items") {
        check_nested(items, Skips::default(), &path.field("items"), errors);
    }
    let properties = path.field("properties");
    for (name, property) in schema.nested_by_name("properties") {
        check_nested(property, Skips::default(), &properties.key(name), errors);
        if name == "metadata" {
            errors.push(FieldError::forbidden(
                &properties.key(name),
                "must not be specified in a nested context",
            ));
        }
    }

    let is_set = |name: &str| match schema.get(name) {
        None | Some(Value::Bool(false)) => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Array(items)) => !items.is_empty(),
        Some(_) => true,
    };
    for (name, must_be) in [
        ("type", "empty"),
        ("additionalProperties", "undefined"),
        ("default", "undefined"),
        ("title", "empty"),
        ("description", "empty"),
        ("nullable", "false"),
        ("x-kubernetes-preserve-unknown-fields", "false"),
        ("x-kubernetes-embedded-resource", "false"),
        ("x-kubernetes-int-or-string", "false"),
        ("x-kubernetes-list-map-keys", "empty"),
        ("x-kubernetes-list-type", "undefined"),
        ("x-kubernetes-map-type", "undefined"),
        ("x-kubernetes-validations", "empty"),
    ] {
        // These are pointers in Go, so `false`, `""` and `[]` count as set.
        if is_set(name) || (must_be == "undefined" && schema.get(name).is_some()) {
            errors.push(FieldError::forbidden(
                &path.field(name),
                &format!("must be {must_be} to be structural"),
            ));
        }
    }
}

/// What the alternatives of `values` mention must also be specified outside of them, in `schema` at
/// `path`.
fn check_alternatives(
    values: Props<'_>,
    schema: Props<'_>,
    path: &Path<'_>,
    values_path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    if let Some(not) = values.nested("not") {
        check_completeness(not, Some(schema), path, &values_path.field("not"), errors);
    }
    for name in ["allOf", "anyOf", "oneOf"] {
        let values_path = values_path.field(name);
        for (at, nested) in values.list(name).iter().enumerate() {
            if let Some(nested) = nested.as_object() {
                check_completeness(
                    Props(nested),
                    Some(schema),
                    path,
                    &values_path.index(at),
                    errors,
                );
            }
        }
    }
}

fn check_completeness(
    nested: Props<'_>,
    schema: Option<Props<'_>>,
    path: &Path<'_>,
    nested_path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let Some(schema) = schema else {
        errors.push(FieldError::required(
            path,
            &format!("because it is defined in {nested_path}"),
        ));
        return;
    };

    check_alternatives(nested, schema, path, nested_path, errors);
    if let Some(items) = nested.nested("items") {
        let nested_path = nested_path.field("items");
        check_completeness(
            items,
            schema.nested("items"),
            &path.field("items"),
            &nested_path,
            errors,
        );
    }

    let (properties, nested_properties) =
        (path.field("properties"), nested_path.field("properties"));
    for (name, property) in nested.nested_by_name("properties") {
        let specified = schema.property(name);
        check_completeness(
            property,
            specified,
            &properties.key(name),
            &nested_properties.key(name),
            errors,
        );
    }
}
