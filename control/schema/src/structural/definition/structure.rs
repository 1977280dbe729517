//! Whether a schema is structural: each value has a type outside of `allOf`, `anyOf`, `oneOf` and
//! `not`, and these only restrict what is specified outside.

use serde_json::{Value, json};

use super::errors;
use crate::status::FieldError;
use crate::structural::path::Path;
use crate::structural::pattern;
use crate::structural::props::{Junctor, Props};
use crate::structural::schema::Type;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// What a keyword must be to count as not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unset {
    Empty,
    False,
    /// Go has a pointer, so even `false`, `""` and `[]` count as set.
    Undefined,
}

/// The keywords that must not be set below a junctor or `not`.
const STRUCTURAL_KEYWORDS: [(&str, Unset); 13] = [
    ("type", Unset::Empty),
    ("additionalProperties", Unset::Undefined),
    ("default", Unset::Undefined),
    ("title", Unset::Empty),
    ("description", Unset::Empty),
    ("nullable", Unset::False),
    ("x-kubernetes-preserve-unknown-fields", Unset::False),
    ("x-kubernetes-embedded-resource", Unset::False),
    ("x-kubernetes-int-or-string", Unset::False),
    ("x-kubernetes-list-map-keys", Unset::Empty),
    ("x-kubernetes-list-type", Unset::Undefined),
    ("x-kubernetes-map-type", Unset::Undefined),
    ("x-kubernetes-validations", Unset::Empty),
];

impl Unset {
    fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::False => "false",
            Self::Undefined => "undefined",
        }
    }

    fn allows(self, value: &Value) -> bool {
        let is_zero = match value {
            Value::Bool(flag) => !flag,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            _ => false,
        };
        is_zero && self != Self::Undefined
    }
}

/// Errors are sorted by their text.
pub(super) fn check(schema: Props<'_>, path: &Path<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    check_node(schema, Level::Root, path, &mut errors);
    check_alternatives(schema, schema, path, path, &mut errors);
    errors.sort_by_cached_key(FieldError::to_string);
    errors
}

fn check_node(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    match schema.item() {
        Some(item) => check_node(item, Level::Item, &path.field("items"), errors),
        None if schema.known_type() == Type::Array => errors.push(FieldError::required(
            &path.field("items"),
            "must be specified",
        )),
        None => {}
    }
    let properties = path.field("properties");
    for (name, property) in schema.declared_properties() {
        check_node(property, Level::Field, &properties.key(name), errors);
    }

    let is_embedded = schema.x_kubernetes_embedded_resource();
    if !schema.additional_properties().is_null() {
        let path = path.field("additionalProperties");
        if level == Level::Root {
            errors.push(FieldError::forbidden(&path, "must not be used at the root"));
        }
        if let Some(schema) = schema.additional_schema() {
            check_node(schema, Level::Field, &path, errors);
        }
        if is_embedded {
            errors.push(FieldError::forbidden(
                &path,
                "must not be used if x-kubernetes-embedded-resource is set",
            ));
        }
    }

    if schema.x_kubernetes_int_or_string() {
        for (name, is_set) in [
            (
                "x-kubernetes-preserve-unknown-fields",
                schema.preserves_unknown_fields(),
            ),
            ("x-kubernetes-embedded-resource", is_embedded),
        ] {
            if is_set {
                let why = "must be false if x-kubernetes-int-or-string is true";
                errors.push(errors::invalid(&path.field(name), &true.into(), why));
            }
        }
    }

    // The one exception to "no nested types": `anyOf` integer or string, here or in the first
    // `allOf`.
    let skips = Skips {
        any_of: has_int_or_string(schema),
        first_all_of: schema.all_of().first().is_some_and(has_int_or_string),
    };
    check_values(schema, skips, path, errors);
    check_type(schema, level, path, errors);

    if level == Level::Root || is_embedded {
        for name in ["kind", "apiVersion"] {
            if let Some(property) = schema.property(name)
                && property.known_type() != Type::String
            {
                let field = path.field("properties");
                let field = field.key(name);
                errors.push(errors::invalid(
                    &field.field("type"),
                    &property.type_().into(),
                    "must be string",
                ));
            }
        }
    }

    check_metadata(schema, level, path, errors);

    if is_embedded && !schema.preserves_unknown_fields() && !schema.has_properties() {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without \
                   x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(&properties, why));
    }
}

fn check_type(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let type_ = schema.type_();
    let field = path.field("type");
    if schema.x_kubernetes_embedded_resource() && schema.known_type() != Type::Object {
        let why = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match type_ {
            "" => FieldError::required(&field, why),
            _ => errors::invalid(&field, &type_.into(), why),
        });
    } else if type_.is_empty()
        && !schema.x_kubernetes_int_or_string()
        && !schema.preserves_unknown_fields()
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

    if level == Level::Root && !type_.is_empty() && schema.known_type() != Type::Object {
        errors.push(errors::invalid(
            &field,
            &type_.into(),
            "must be object at the root",
        ));
    }
}

/// The schema may only restrict the names of objects.
fn check_metadata(schema: Props<'_>, level: Level, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let Some(metadata) = schema.property("metadata") else {
        return;
    };

    let properties = path.field("properties");
    let field = properties.key("metadata");
    let is_resource = level == Level::Root || schema.x_kubernetes_embedded_resource();
    if is_resource && metadata.known_type() != Type::Object {
        errors.push(errors::invalid(
            &field.field("type"),
            &metadata.type_().into(),
            "must be object",
        ));
    }

    let is_allowed = |(name, value): (&String, &Value)| match name.as_str() {
        "type" | "default" => true,
        "properties" => metadata
            .declared_properties()
            .all(|(name, _)| matches!(name, "name" | "generateName")),
        _ => value.is_null() || *value == false || value == "" || *value == json!([]),
    };
    if level == Level::Root && !metadata.keywords().all(is_allowed) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(&field, why));
    }
}

/// `anyOf: [{type: integer}, {type: string}]`, which may accompany `x-kubernetes-int-or-string`.
fn has_int_or_string(schema: Props<'_>) -> bool {
    *schema.any_of().as_slice() == [json!({"type": "integer"}), json!({"type": "string"})]
}

/// Where types of integers or strings are allowed although they are nested.
#[derive(Clone, Copy, Debug, Default)]
struct Skips {
    any_of: bool,
    first_all_of: bool,
}

fn check_values(schema: Props<'_>, skips: Skips, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for junctor in [Junctor::AnyOf, Junctor::AllOf, Junctor::OneOf] {
        if junctor == Junctor::AnyOf && skips.any_of {
            continue;
        }

        let field = path.field(junctor.name());
        for (at, operand) in schema.operands(junctor) {
            let skips = Skips {
                any_of: junctor == Junctor::AllOf && at == 0 && skips.first_all_of,
                first_all_of: false,
            };
            check_nested(operand, skips, &field.index(at), errors);
        }
    }
    if let Some(not) = schema.negated() {
        check_nested(not, Skips::default(), &path.field("not"), errors);
    }

    let pattern = schema.pattern();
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
    if let Some(items) = schema.item() {
        check_nested(items, Skips::default(), &path.field("items"), errors);
    }
    let properties = path.field("properties");
    for (name, property) in schema.declared_properties() {
        check_nested(property, Skips::default(), &properties.key(name), errors);
        if name == "metadata" {
            errors.push(FieldError::forbidden(
                &properties.key(name),
                "must not be specified in a nested context",
            ));
        }
    }

    for (name, unset) in STRUCTURAL_KEYWORDS {
        if schema
            .keyword(name)
            .is_some_and(|value| !unset.allows(value))
        {
            let why = format!("must be {} to be structural", unset.name());
            errors.push(FieldError::forbidden(&path.field(name), &why));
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
    if let Some(not) = values.negated() {
        check_completeness(not, Some(schema), path, &values_path.field("not"), errors);
    }
    for junctor in Junctor::ALL {
        let values_path = values_path.field(junctor.name());
        for (at, operand) in values.operands(junctor) {
            check_completeness(operand, Some(schema), path, &values_path.index(at), errors);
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
    if let Some(items) = nested.item() {
        let nested_path = nested_path.field("items");
        check_completeness(
            items,
            schema.item(),
            &path.field("items"),
            &nested_path,
            errors,
        );
    }

    let properties = path.field("properties");
    let nested_properties = nested_path.field("properties");
    for (name, property) in nested.declared_properties() {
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
