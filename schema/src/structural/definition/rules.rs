//! Whether the rules of a schema compile.

use serde_json::{Value, json};

use super::errors;
use crate::status::FieldError;
use crate::structural::path::Path;
use crate::structural::rules::CompiledRule;
use crate::structural::schema::{ListType, Rule, Schema};

/// `uncorrelated` is the list around the node whose items have no previous values.
pub(super) fn check(
    schema: &Schema,
    is_resource: bool,
    path: &Path<'_>,
    uncorrelated: Option<&Path<'_>>,
    errors: &mut Vec<FieldError>,
) {
    let rules = path.field("x-kubernetes-validations");
    for (at, rule) in schema.rules.iter().enumerate() {
        let compiled = CompiledRule::new(rule, schema, is_resource);
        check_rule(rule, &compiled, &rules.index(at), uncorrelated, errors);
    }
    if let Some(item) = schema.item() {
        let uncorrelated = uncorrelated.or((schema.list_type() != Some(ListType::Map)).then_some(path));
        check(item, item.is_embedded_resource, &path.field("items"), uncorrelated, errors);
    }
    if let Some(value) = schema.additional_schema() {
        let path = path.field("additionalProperties");
        check(value, value.is_embedded_resource, &path, uncorrelated, errors);
    }
    let properties = path.field("properties");
    for (name, property) in schema.properties() {
        check(property, property.is_embedded_resource, &properties.key(name), uncorrelated, errors);
    }
}

fn check_rule(
    rule: &Rule,
    compiled: &CompiledRule,
    path: &Path<'_>,
    uncorrelated: Option<&Path<'_>>,
    errors: &mut Vec<FieldError>,
) {
    let (error, message_error) = compiled.error();
    for (name, why) in [("rule", error), ("messageExpression", message_error)] {
        if let Some(why) = why {
            errors.push(errors::invalid_without_value(&path.field(name), &format!("{}: {why}", go_text(rule))));
        }
    }
    if compiled.reads_old_self {
        if let Some(list) = uncorrelated {
            let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            errors.push(errors::invalid(&path.field("rule"), &rule.rule.as_str().into(), &why));
        }
    } else if let Some(is_optional) = rule.optional_old_self {
        let why = "may not be set if oldSelf is not used in rule";
        errors.push(errors::invalid(&path.field("optionalOldSelf"), &is_optional.into(), why));
    }
}

/// The rule as upstream shows it: with the names of its Go struct, and HTML escaped.
fn go_text(rule: &Rule) -> String {
    let fields: [(&str, Value); 6] = [
        ("Rule", json!(rule.rule)),
        ("Message", json!(rule.message)),
        ("MessageExpression", json!(rule.message_expression)),
        ("Reason", json!(rule.reason)),
        ("FieldPath", json!(rule.field_path)),
        ("OptionalOldSelf", json!(rule.optional_old_self)),
    ];
    let fields = fields.map(|(name, value)| format!("\"{name}\":{value}")).join(",");
    format!("{{{fields}}}").replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}
