//! The checks of `openAPIV3Schema` beyond its structure.

use std::collections::HashSet;

use serde_json::Value;

use super::{defaults, errors, rules, structure};
use crate::status::FieldError;
use crate::structural::field_path::{self, Notation};
use crate::structural::path::Path;
use crate::structural::props::{Junctor, Props};
use crate::structural::prune::is_type_or_metadata;
use crate::structural::rules::Reason;
use crate::structural::schema::{ListType, MapType, Schema, Type};
use crate::typed::apiextensions_v1 as v1;

/// Whether a schema has to be structural.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Structure {
    Required,
    Optional,
}

/// An absent schema counts as structural.
pub(super) fn is_structural(schema: &Value) -> bool {
    Props::from_object(schema).is_none_or(|props| {
        Schema::read(props).is_ok() && structure::check(props, &Path::Root).is_empty()
    })
}

/// `path` is that of the schema, `spec.validation.openAPIV3Schema`.
pub(super) fn check(
    schema: &Value,
    has_status: bool,
    needed: Structure,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let Some(props) = Props::from_object(schema) else {
        return;
    };
    let before = errors.len();
    let root = Path::Root;
    let path = root.field(path);

    if has_status {
        check_root(props, &path, errors);
    }
    if props.nullable() {
        errors.push(FieldError::forbidden(
            &path.field("nullable"),
            "nullable cannot be true at the root",
        ));
    }

    let parsed = Schema::read(props);
    if parsed.is_ok() && needed == Structure::Required {
        let structural = structure::check(props, &path);
        let is_structural = structural.is_empty();
        errors.extend(structural);
        if is_structural && let Ok(schema) = &parsed {
            defaults::check(schema, &path, errors);
        }
    }

    check_node(
        props,
        &path,
        Context {
            is_root: true,
            ..Context::default()
        },
        errors,
    );

    // Rules are compiled only against a schema without other errors.
    if errors.len() == before {
        match &parsed {
            Ok(schema) => rules::check(schema, &path, errors),
            Err(why) => errors.push(errors::invalid(&path, &"".into(), &why.to_string())),
        }
    }
}

/// With the status subresource, the root may only describe an object.
fn check_root(props: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    const ALLOWED: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength \
                           MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties \
                           ExternalDocs Example XPreserveUnknownFields XValidations]";
    let type_ = props.type_();
    if !type_.is_empty() && props.known_type() != Type::Object {
        let why = r#"only "object" is allowed as the type at the root of the schema if the status subresource is enabled"#;
        errors.push(errors::invalid(&path.field("type"), &type_.into(), why));
        return;
    }

    // The message lists Go's field names, so compare by those. A zero value counts as unset.
    let is_allowed = |(name, value): (&String, &Value)| {
        let extension = name.strip_prefix("x-kubernetes-");
        let go_name = extension.map_or_else(
            || capitalized(name),
            |name| format!("X{}", go_extension(name)),
        );
        ALLOWED
            .trim_matches(['[', ']'])
            .split(' ')
            .any(|allowed| allowed == go_name)
            || value.is_null()
            || *value == false
            || value == ""
    };
    if !props.keywords().all(is_allowed) {
        let why = format!(
            "only {ALLOWED} fields are allowed at the root of the schema if the status subresource is enabled"
        );
        errors.push(errors::invalid_without_value(path, &why));
    }
}

fn capitalized(name: &str) -> String {
    name.chars()
        .take(1)
        .map(|c| c.to_ascii_uppercase())
        .chain(name.chars().skip(1))
        .collect()
}

fn go_extension(name: &str) -> String {
    name.split('-').map(capitalized).collect()
}

/// Where in the schema a node is, as far as rules depend on it.
#[derive(Clone, Copy, Debug, Default)]
struct Context<'p> {
    is_root: bool,
    is_inside_metadata: bool,
    /// Why it may have no default.
    no_default: Option<&'p str>,
}

fn check_node(
    schema: Props<'_>,
    path: &Path<'_>,
    context: Context<'_>,
    errors: &mut Vec<FieldError>,
) {
    check_supported(schema, path, context, errors);

    let inner = Context {
        is_root: false,
        ..context
    };
    let additional = schema.additional_properties();
    if !additional.is_null() {
        let field = path.field("additionalProperties");
        if schema.has_properties() && *additional != true {
            errors.push(FieldError::forbidden(
                &field,
                "additionalProperties and properties are mutual exclusive",
            ));
        }
        let why = "inside additionalProperties applying to object metadata";
        let no_default = if context.is_inside_metadata {
            Some(why)
        } else {
            context.no_default
        };
        if let Some(schema) = schema.additional_schema() {
            check_node(
                schema,
                &field,
                Context {
                    no_default,
                    ..inner
                },
                errors,
            );
        }
    }

    let properties = path.field("properties");
    for (name, property) in schema.declared_properties() {
        let is_metadata = is_type_or_metadata(name)
            && (context.is_root || schema.x_kubernetes_embedded_resource());
        let why = format!("in top-level {name}");
        let mut inner = Context {
            is_inside_metadata: inner.is_inside_metadata || is_metadata,
            ..inner
        };
        if is_metadata && context.is_root {
            inner.no_default = Some(&why);
        }
        check_node(property, &properties.key(name), inner, errors);
    }

    if let Some(not) = schema.negated() {
        check_node(not, &path.field("not"), inner, errors);
    }
    for junctor in [Junctor::AllOf, Junctor::OneOf, Junctor::AnyOf] {
        let field = path.field(junctor.name());
        for (at, operand) in schema.operands(junctor) {
            check_node(operand, &field.index(at), inner, errors);
        }
    }
    if let Some(items) = schema.item() {
        check_node(items, &path.field("items"), inner, errors);
    }

    if schema.x_kubernetes_preserve_unknown_fields() == Some(false) {
        let field = path.field("x-kubernetes-preserve-unknown-fields");
        errors.push(errors::invalid(
            &field,
            &false.into(),
            "must be true or undefined",
        ));
    }

    check_map_type(schema, path, errors);
    check_list_type(schema, path, errors);
    check_map_list(schema, path, errors);
    check_rules(schema, path, errors);
}

fn check_supported(
    schema: Props<'_>,
    path: &Path<'_>,
    context: Context<'_>,
    errors: &mut Vec<FieldError>,
) {
    let types = ["array", "boolean", "integer", "number", "object", "string"];
    let type_ = schema.type_();
    if !type_.is_empty() && !types.contains(&type_) {
        errors.push(errors::unsupported(
            &path.field("type"),
            &type_.into(),
            &types.map(Value::from),
        ));
    }
    if let Some(why) = context.no_default
        && !schema.default().is_null()
    {
        errors.push(FieldError::forbidden(
            &path.field("default"),
            &format!("must not be set {why}"),
        ));
    }

    for name in [
        "id",
        "additionalItems",
        "patternProperties",
        "definitions",
        "dependencies",
        "$ref",
    ] {
        let is_empty =
            |value: &Value| value == "" || value.as_object().is_some_and(serde_json::Map::is_empty);
        if schema.keyword(name).is_some_and(|value| !is_empty(value)) {
            errors.push(FieldError::forbidden(
                &path.field(name),
                &format!("{name} is not supported"),
            ));
        }
    }

    if type_ == "null" {
        let why = "type cannot be set to null, use nullable as an alternative";
        errors.push(FieldError::forbidden(&path.field("type"), why));
    }
    if schema
        .items()
        .as_array()
        .is_some_and(|items| !items.is_empty())
    {
        let why = "items must be a schema object and not an array";
        errors.push(FieldError::forbidden(&path.field("items"), why));
    }
    if context.is_inside_metadata && schema.x_kubernetes_embedded_resource() {
        let field = path.field("x-kubernetes-embedded-resource");
        errors.push(FieldError::forbidden(
            &field,
            "must not be used inside of resource meta",
        ));
    }
    if schema.unique_items() {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.push(FieldError::forbidden(&path.field("uniqueItems"), why));
    }
}

fn check_map_type(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let Some(given) = schema.x_kubernetes_map_type() else {
        return;
    };

    check_type(schema, Type::Object, "x-kubernetes-map-type", path, errors);
    if schema.map_type().is_none() {
        let field = path.field("x-kubernetes-map-type");
        let supported = MapType::ALL.map(|known| Value::from(known.name()));
        errors.push(errors::unsupported(&field, &given.into(), &supported));
    }
}

fn check_type(
    schema: Props<'_>,
    expected: Type,
    extension: &str,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    if schema.known_type() == expected {
        return;
    }

    let field = path.field("type");
    let why = format!("must be {} if {extension} is specified", expected.name());
    errors.push(match schema.type_() {
        "" => FieldError::required(&field, &why),
        other => errors::invalid(&field, &other.into(), &why),
    });
}

fn check_list_type(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let field = path.field("x-kubernetes-list-type");
    let has_keys = !schema.x_kubernetes_list_map_keys().is_empty();
    let why = "must be map if x-kubernetes-list-map-keys is non-empty";
    let Some(given) = schema.x_kubernetes_list_type() else {
        if has_keys {
            errors.push(FieldError::required(&field, why));
        }
        return;
    };

    let list_type = schema.list_type();
    check_type(schema, Type::Array, "x-kubernetes-list-type", path, errors);
    if schema.known_type() == Type::Array
        && list_type == Some(ListType::Set)
        && let Some(item) = schema.item()
    {
        check_set_item(item, &path.field("items"), errors);
    }

    if list_type.is_none() {
        let supported = ListType::ALL.map(|known| Value::from(known.name()));
        errors.push(errors::unsupported(&field, &given.into(), &supported));
    }
    if has_keys && list_type != Some(ListType::Map) {
        errors.push(errors::invalid(&field, &given.into(), why));
    }
    if matches!(list_type, Some(ListType::Set | ListType::Map))
        && schema.item().is_some_and(Props::nullable)
    {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {given}");
        errors.push(FieldError::forbidden(
            &path.field("items").field("nullable"),
            &why,
        ));
    }
}

/// The items of a set are compared as a whole, so they must be atomic.
fn check_set_item(item: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let given = item.x_kubernetes_list_type();
    let is_atomic_list =
        given.is_none_or(str::is_empty) || item.list_type() == Some(ListType::Atomic);
    let extension = match item.known_type() {
        Type::Array if !is_atomic_list => "x-kubernetes-list-type",
        Type::Object if item.map_type() != Some(MapType::Atomic) => "x-kubernetes-map-type",
        _ => return,
    };

    // Upstream shows the list type even when the map type is at fault.
    let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
    errors.push(errors::invalid(&path.field(extension), &given.into(), why));
}

/// The keys of `x-kubernetes-list-type: map`.
fn check_map_list(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if schema.list_type() != Some(ListType::Map) {
        return;
    }
    let keys_field = path.field("x-kubernetes-list-map-keys");
    let keys = schema.x_kubernetes_list_map_keys();
    if keys.is_empty() {
        let why = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&keys_field, why));
    }

    let items = path.field("items");
    let Some(item) = schema.item() else {
        let why = "must have a schema if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&items, why));
        return;
    };
    if item.known_type() != Type::Object {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(errors::invalid(
            &items.field("type"),
            &item.type_().into(),
            why,
        ));
        return;
    }

    let shown = keys.json();
    let properties = items.field("properties");
    let mut seen = HashSet::new();
    let required: HashSet<&Value> = item.required().as_slice().iter().collect();
    for key in keys.as_slice() {
        if !seen.insert(key) {
            errors.push(errors::invalid(
                &keys_field,
                shown,
                "must not contain duplicate entries",
            ));
        }
        let Some((name, property)) = key
            .as_str()
            .and_then(|name| Some((name, item.property(name)?)))
        else {
            errors.push(errors::invalid(
                &keys_field,
                shown,
                "entries must all be names of item properties",
            ));
            continue;
        };

        let field = properties.key(name);
        if matches!(property.known_type(), Type::Array | Type::Object) {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            // Upstream shows the item's type here, not the key's.
            errors.push(errors::invalid(
                &field.field("type"),
                &item.type_().into(),
                why,
            ));
        }
        let this = "this property is in x-kubernetes-list-map-keys, so it";
        if !required.contains(key) && property.default().is_null() {
            let why = format!("{this} must have a default or be a required property");
            errors.push(FieldError::required(&field.field("default"), &why));
        }
        if property.nullable() {
            errors.push(FieldError::forbidden(
                &field.field("nullable"),
                &format!("{this} cannot be nullable"),
            ));
        }
    }
}

/// `x-kubernetes-validations`, except for the expressions.
fn check_rules(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let rules = schema.x_kubernetes_validations();
    // Parsing copies the whole subtree, and only `fieldPath` needs it.
    let has_field_paths = rules.iter().any(|rule| !rule.field_path().is_empty());
    let parsed = has_field_paths.then(|| Schema::read(schema).ok()).flatten();

    let field = path.field("x-kubernetes-validations");
    let rules = rules.iter().filter(|rule| rule.json().is_object());
    for (at, rule) in rules.enumerate() {
        let path = field.index(at);
        check_messages(rule, &path, errors);
        check_reason(rule, &path.field("reason"), errors);
        check_field_path(rule, parsed.as_ref(), &path.field("fieldPath"), errors);
    }
}

fn check_messages(rule: v1::ValidationRule<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let message = rule.message();
    let field = path.field("message");
    if rule.rule().trim().is_empty() {
        errors.push(FieldError::required(
            &path.field("rule"),
            "rule is not specified",
        ));
    } else if is_blank(message) {
        let why = "must be non-empty if specified";
        errors.push(errors::invalid(&field, &message.into(), why));
    } else if has_line_breaks(message.trim()) {
        let why = "must not contain line breaks";
        errors.push(errors::invalid(&field, &message.into(), why));
    } else if has_line_breaks(rule.rule().trim()) && message.is_empty() {
        let why = "message must be specified if rule contains line breaks";
        errors.push(FieldError::required(&field, why));
    }

    if is_blank(rule.message_expression()) {
        let why = "messageExpression must be non-empty if specified";
        errors.push(FieldError::required(&path.field("messageExpression"), why));
    }
}

fn check_reason(rule: v1::ValidationRule<'_>, field: &Path<'_>, errors: &mut Vec<FieldError>) {
    if let Some(given) = rule.reason()
        && Reason::named(given).is_none()
    {
        let supported = Reason::ALL.map(|known| Value::from(known.name()));
        errors.push(errors::unsupported(field, &given.into(), &supported));
    }
}

/// Without a `schema`, only the form of the path is checked.
fn check_field_path(
    rule: v1::ValidationRule<'_>,
    schema: Option<&Schema>,
    field: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let given = rule.field_path();
    let mut refuse = |why: &str| errors.push(errors::invalid(field, &given.into(), why));

    if is_blank(given) {
        refuse("must be non-empty if specified");
    }
    if has_line_breaks(given) {
        refuse("must not contain line breaks");
    }
    if let Some(schema) = schema
        && !given.is_empty()
        && field_path::resolve(given, schema, Notation::DotsAndBrackets).is_err()
    {
        refuse("must be a valid path");
    }
}

/// Whether the text is given, but is all white space.
fn is_blank(text: &str) -> bool {
    !text.is_empty() && text.trim().is_empty()
}

fn has_line_breaks(text: &str) -> bool {
    text.contains(['\n', '\r'])
}
