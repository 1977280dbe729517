//! The checks of `openAPIV3Schema` beyond its structure.

use std::collections::HashSet;

use serde_json::Value;

use super::{defaults, errors, rules, structure};
use crate::status::FieldError;
use crate::structural::field_path;
use crate::structural::path::Path;
use crate::structural::prune::is_type_or_metadata;
use crate::structural::schema::{Props, Schema};
use crate::typed::apiextensions_v1 as v1;

/// Whether a schema has to be structural.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Structure {
    Required,
    Optional,
}

/// An absent schema counts as structural.
pub(super) fn is_structural(schema: &Value) -> bool {
    schema.as_object().map(Props).is_none_or(|props| {
        Schema::parse(schema).is_ok() && structure::check(props, &Path::Root).is_empty()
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
    let Some(props) = schema.as_object().map(Props) else {
        return;
    };
    let before = errors.len();
    let root = Path::Root;
    let path = root.field(path);

    if has_status {
        check_root(props, &path, errors);
    }
    if props.flag("nullable") {
        errors.push(FieldError::forbidden(
            &path.field("nullable"),
            "nullable cannot be true at the root",
        ));
    }

    let parsed = Schema::parse(schema);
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
            Err(why) => errors.push(errors::invalid(&path, &"".into(), why)),
        }
    }
}

/// With the status subresource, the root may only describe an object.
fn check_root(props: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    const ALLOWED: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength \
                           MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties \
                           ExternalDocs Example XPreserveUnknownFields XValidations]";
    let type_ = props.text("type");
    if !matches!(type_, "" | "object") {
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
    if !props.0.iter().all(is_allowed) {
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
    if let Some(additional) = schema.get("additionalProperties") {
        let field = path.field("additionalProperties");
        if schema.nested_by_name("properties").next().is_some() && *additional != true {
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
        if let Some(schema) = schema.nested("additionalProperties") {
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
    for (name, property) in schema.nested_by_name("properties") {
        let is_metadata = is_type_or_metadata(name)
            && (context.is_root || schema.flag("x-kubernetes-embedded-resource"));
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

    if let Some(not) = schema.nested("not") {
        check_node(not, &path.field("not"), inner, errors);
    }
    for name in ["allOf", "oneOf", "anyOf"] {
        let field = path.field(name);
        for (at, nested) in schema.list(name).iter().enumerate() {
            if let Some(nested) = nested.as_object() {
                check_node(Props(nested), &field.index(at), inner, errors);
            }
        }
    }
    if let Some(items) = schema.nested("items") {
        check_node(items, &path.field("items"), inner, errors);
    }

    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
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
    let type_ = schema.text("type");
    if !type_.is_empty() && !types.contains(&type_) {
        errors.push(errors::unsupported(
            &path.field("type"),
            &type_.into(),
            &types.map(Value::from),
        ));
    }
    if let Some(why) = context.no_default
        && schema.get("default").is_some()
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
        if schema.get(name).is_some_and(|value| !is_empty(value)) {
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
    if !schema.list("items").is_empty() {
        let why = "items must be a schema object and not an array";
        errors.push(FieldError::forbidden(&path.field("items"), why));
    }
    if context.is_inside_metadata && schema.flag("x-kubernetes-embedded-resource") {
        let field = path.field("x-kubernetes-embedded-resource");
        errors.push(FieldError::forbidden(
            &field,
            "must not be used inside of resource meta",
        ));
    }
    if schema.flag("uniqueItems") {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.push(FieldError::forbidden(&path.field("uniqueItems"), why));
    }
}

fn check_map_type(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let Some(map_type) = schema.get("x-kubernetes-map-type") else {
        return;
    };
    check_type(schema, "object", "x-kubernetes-map-type", path, errors);
    if !matches!(map_type.as_str(), Some("atomic" | "granular")) {
        let field = path.field("x-kubernetes-map-type");
        errors.push(errors::unsupported(
            &field,
            map_type,
            &["atomic".into(), "granular".into()],
        ));
    }
}

fn check_type(
    schema: Props<'_>,
    expected: &str,
    extension: &str,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let type_ = schema.text("type");
    let why = format!("must be {expected} if {extension} is specified");
    match type_ {
        "" => errors.push(FieldError::required(&path.field("type"), &why)),
        _ if type_ == expected => {}
        _ => errors.push(errors::invalid(&path.field("type"), &type_.into(), &why)),
    }
}

fn check_list_type(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let field = path.field("x-kubernetes-list-type");
    let list_type = schema.text("x-kubernetes-list-type");
    let has_keys = !schema.list("x-kubernetes-list-map-keys").is_empty();
    let why = "must be map if x-kubernetes-list-map-keys is non-empty";
    let Some(value) = schema.get("x-kubernetes-list-type") else {
        if has_keys {
            errors.push(FieldError::required(&field, why));
        }
        return;
    };

    check_type(schema, "array", "x-kubernetes-list-type", path, errors);
    if schema.text("type") == "array"
        && list_type == "set"
        && let Some(item) = schema.nested("items")
    {
        let extension = match item.text("type") {
            "array" if !matches!(item.text("x-kubernetes-list-type"), "" | "atomic") => {
                "x-kubernetes-list-type"
            }
            "object" if item.text("x-kubernetes-map-type") != "atomic" => "x-kubernetes-map-type",
            _ => "",
        };
        if !extension.is_empty() {
            // Upstream shows the list type even when the map type is at fault.
            let shown = item.get("x-kubernetes-list-type").unwrap_or(&Value::Null);
            let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
            errors.push(errors::invalid(
                &path.field("items").field(extension),
                shown,
                why,
            ));
        }
    }

    if !matches!(list_type, "atomic" | "set" | "map") {
        errors.push(errors::unsupported(
            &field,
            value,
            &["atomic".into(), "set".into(), "map".into()],
        ));
    }
    if has_keys && list_type != "map" {
        errors.push(errors::invalid(&field, value, why));
    }
    if matches!(list_type, "set" | "map")
        && schema
            .nested("items")
            .is_some_and(|item| item.flag("nullable"))
    {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(FieldError::forbidden(
            &path.field("items").field("nullable"),
            &why,
        ));
    }
}

/// The keys of `x-kubernetes-list-type: map`.
fn check_map_list(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if schema.text("x-kubernetes-list-type") != "map" {
        return;
    }
    let keys_field = path.field("x-kubernetes-list-map-keys");
    let keys = schema.list("x-kubernetes-list-map-keys");
    if keys.is_empty() {
        let why = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&keys_field, why));
    }

    let items = path.field("items");
    let Some(item) = schema.nested("items") else {
        let why = "must have a schema if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&items, why));
        return;
    };
    if item.text("type") != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(errors::invalid(
            &items.field("type"),
            &item.text("type").into(),
            why,
        ));
        return;
    }

    let shown = schema
        .get("x-kubernetes-list-map-keys")
        .unwrap_or(&Value::Null);
    let properties = items.field("properties");
    let mut seen = HashSet::new();
    let required = HashSet::<&Value>::from_iter(item.list("required"));
    for key in keys {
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
        if matches!(property.text("type"), "array" | "object") {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            // Upstream shows the item's type here, not the key's.
            errors.push(errors::invalid(
                &field.field("type"),
                &item.text("type").into(),
                why,
            ));
        }
        let this = "this property is in x-kubernetes-list-map-keys, so it";
        if !required.contains(key) && property.get("default").is_none() {
            let why = format!("{this} must have a default or be a required property");
            errors.push(FieldError::required(&field.field("default"), &why));
        }
        if property.flag("nullable") {
            errors.push(FieldError::forbidden(
                &field.field("nullable"),
                &format!("{this} cannot be nullable"),
            ));
        }
    }
}

/// `x-kubernetes-validations`, except for the expressions.
fn check_rules(schema: Props<'_>, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let rules = path.field("x-kubernetes-validations");
    let has_field_paths = schema
        .list("x-kubernetes-validations")
        .iter()
        .any(|rule| !v1::ValidationRule::of(rule).field_path().is_empty());
    // Parsing copies the whole subtree, and only `fieldPath` needs it.
    let parsed = has_field_paths
        .then(|| Schema::parse(&Value::Object(schema.0.clone())).ok())
        .flatten();

    for (at, rule) in schema
        .list("x-kubernetes-validations")
        .iter()
        .filter_map(Value::as_object)
        .enumerate()
    {
        let rule = Props(rule);
        let path = rules.index(at);
        let is_blank =
            |name: &str| !rule.text(name).is_empty() && rule.text(name).trim().is_empty();
        let has_breaks = |text: &str| text.contains(['\n', '\r']);
        let message = rule.text("message");
        if rule.text("rule").trim().is_empty() {
            errors.push(FieldError::required(
                &path.field("rule"),
                "rule is not specified",
            ));
        } else if is_blank("message") {
            errors.push(errors::invalid(
                &path.field("message"),
                &message.into(),
                "must be non-empty if specified",
            ));
        } else if has_breaks(message.trim()) {
            errors.push(errors::invalid(
                &path.field("message"),
                &message.into(),
                "must not contain line breaks",
            ));
        } else if has_breaks(rule.text("rule").trim()) && message.is_empty() {
            let why = "message must be specified if rule contains line breaks";
            errors.push(FieldError::required(&path.field("message"), why));
        }
        if is_blank("messageExpression") {
            let why = "messageExpression must be non-empty if specified";
            errors.push(FieldError::required(&path.field("messageExpression"), why));
        }

        let reasons = [
            "FieldValueDuplicate",
            "FieldValueForbidden",
            "FieldValueInvalid",
            "FieldValueRequired",
        ];
        if let Some(reason) = rule
            .get("reason")
            .filter(|reason| !reasons.contains(&reason.as_str().unwrap_or_default()))
        {
            errors.push(errors::unsupported(
                &path.field("reason"),
                reason,
                &reasons.map(Value::from),
            ));
        }

        let field_path = rule.text("fieldPath");
        let mut refuse = |why: &str| {
            errors.push(errors::invalid(
                &path.field("fieldPath"),
                &field_path.into(),
                why,
            ))
        };
        if is_blank("fieldPath") {
            refuse("must be non-empty if specified");
        }
        if has_breaks(field_path) {
            refuse("must not contain line breaks");
        }
        if let Some(schema) = &parsed
            && !field_path.is_empty()
            && field_path::resolve(field_path, schema, true).is_err()
        {
            refuse("must be a valid path");
        }
    }
}
