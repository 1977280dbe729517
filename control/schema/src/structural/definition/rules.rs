//! Whether the rules of a schema compile, and are cheap enough.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::errors;
use crate::limits::{CEL_ESTIMATED_RULE_COST_MAX, CEL_ESTIMATED_SCHEMA_COST_MAX};
use crate::status::FieldError;
use crate::structural::cel::occurrences_max;
use crate::structural::path::Path;
use crate::structural::rules::CompiledRule;
use crate::structural::schema::{Additional, ListType, Rule, Schema, Type};

/// How many expressions are blamed when a schema is too expensive.
const BLAMED_MAX: usize = 4;

pub(super) fn check(schema: &Schema, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let mut walk = Walk {
        errors,
        costs: Vec::new(),
    };
    walk.node(
        schema,
        path,
        Context {
            is_resource: true,
            uncorrelated: None,
            occurrences: Some(1),
        },
    );

    let mut costs = walk.costs;
    let total = costs
        .iter()
        .fold(0_u64, |total, (_, cost)| total.saturating_add(*cost));
    let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
    let Some(why) = over_budget(what, total, CEL_ESTIMATED_SCHEMA_COST_MAX) else {
        return;
    };

    // As upstream, a rule below 1% of the limit is not blamed.
    costs.retain(|(_, cost)| *cost >= CEL_ESTIMATED_SCHEMA_COST_MAX / 100);
    costs.sort_by_key(|(_, cost)| Reverse(*cost));
    let blame =
        "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
    errors.extend(
        costs
            .into_iter()
            .take(BLAMED_MAX)
            .map(|(field, _)| FieldError::forbidden(field, blame)),
    );
    errors.push(FieldError::forbidden(path, &why));
}

#[derive(Clone, Copy)]
struct Context<'p> {
    is_resource: bool,
    /// The list around the node whose items have no previous values.
    uncorrelated: Option<&'p Path<'p>>,
    /// How many values of one object the node describes, if the lists and maps around it have
    /// limits.
    occurrences: Option<u64>,
}

struct Walk<'e> {
    errors: &'e mut Vec<FieldError>,
    /// The cost of each expression, with its field.
    costs: Vec<(String, u64)>,
}

impl Walk<'_> {
    fn node<'p>(&mut self, schema: &Schema, path: &'p Path<'p>, context: Context<'p>) {
        let rules = path.field("x-kubernetes-validations");
        for (at, rule) in schema.rules.iter().enumerate() {
            let compiled = CompiledRule::new(rule, schema, context.is_resource);
            let path = rules.index(at);
            let occurrences = context
                .occurrences
                .unwrap_or_else(|| occurrences_max(schema));
            self.charge(&path, "rule", compiled.cost.saturating_mul(occurrences));
            self.charge(&path, "messageExpression", compiled.message_cost);
            check_rule(rule, &compiled, &path, context.uncorrelated, self.errors);
        }

        let occurrences = context
            .occurrences
            .zip(elements_max(schema))
            .map(|(outer, inner)| outer.saturating_mul(inner));
        let inside = |part: &Schema| Context {
            is_resource: part.is_embedded_resource,
            occurrences,
            ..context
        };

        if let Some(item) = schema.item() {
            // Only in a list of type `map` can an item be paired with its old version.
            let uncorrelated = context
                .uncorrelated
                .or((schema.list_type() != Some(ListType::Map)).then_some(path));
            self.node(
                item,
                &path.field("items"),
                Context {
                    uncorrelated,
                    ..inside(item)
                },
            );
        }
        if let Some(value) = schema.additional_schema() {
            self.node(value, &path.field("additionalProperties"), inside(value));
        }
        let properties = path.field("properties");
        for (name, property) in schema.properties() {
            self.node(property, &properties.key(name), inside(property));
        }
    }

    fn charge(&mut self, rule: &Path<'_>, name: &str, cost: u64) {
        let field = rule.field(name).to_string();
        if let Some(why) = over_budget(
            &format!("estimated {name} cost"),
            cost,
            CEL_ESTIMATED_RULE_COST_MAX,
        ) {
            self.errors.push(FieldError::forbidden(&field, &why));
        }
        self.costs.push((field, cost));
    }
}

/// The limit of a list or map, if it has one. An object has each property once.
fn elements_max(schema: &Schema) -> Option<u64> {
    let limit = match (schema.type_, &schema.additional) {
        (Type::Array, _) => schema.limits.as_ref()?.max_items?,
        (_, Additional::Unspecified) => 1,
        _ => schema.limits.as_ref()?.max_properties?,
    };
    Some(limit.try_into().unwrap_or(0))
}

fn over_budget(what: &str, cost: u64, budget: u64) -> Option<String> {
    let factor = match cost as f64 / budget as f64 {
        _ if cost <= budget => return None,
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    Some(format!(
        "{what} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    ))
}

fn check_rule(
    rule: &Rule,
    compiled: &CompiledRule,
    path: &Path<'_>,
    uncorrelated: Option<&Path<'_>>,
    errors: &mut Vec<FieldError>,
) {
    if let Some(error) = compiled.error() {
        errors.push(errors::invalid_without_value(
            &path.field(error.expression().field_name()),
            &format!("{}: {error}", go_text(rule)),
        ));
    }

    if compiled.reads_old_self {
        if let Some(list) = uncorrelated {
            let why = format!(
                "oldSelf cannot be used on the uncorrelatable portion of the schema within {list}"
            );
            errors.push(errors::invalid(
                &path.field("rule"),
                &rule.rule.as_str().into(),
                &why,
            ));
        }
    } else if let Some(is_optional) = rule.optional_old_self {
        let why = "may not be set if oldSelf is not used in rule";
        errors.push(errors::invalid(
            &path.field("optionalOldSelf"),
            &is_optional.into(),
            why,
        ));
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
    let fields = fields
        .map(|(name, value)| format!("\"{name}\":{value}"))
        .join(",");
    crate::json::html_escaped(&format!("{{{fields}}}"))
}
