//! Validates values against their schema, as `k8s.io/kube-openapi/pkg/validation` does.
//!
//! On updates, errors in parts that the update does not change are ignored, so that a schema can
//! become stricter.

use serde_json::{Map, Value};

use super::errors;
use super::map_list::{MapList, is_unchanged};
use super::numbers;
use super::path::Path;
use super::pattern;
use super::schema::{Additional, Limits, Schema, Type};
use super::{formats, prune};
use crate::limits;
use crate::status::FieldError;

/// Validates `value` at the field `base`, which is empty for a whole object. `old` is its previous
/// value.
pub fn validate(
    value: &Value,
    schema: &Schema,
    base: &str,
    old: Option<&Value>,
) -> Vec<FieldError> {
    let old = old.map(|value| Old { value, schema });
    Validation { base }
        .node(value, schema, &Path::Root, old)
        .errors
}

/// Errors, and how many checks were done: of several alternatives that fail, the one with most
/// checks is reported.
#[derive(Debug, Default)]
struct Outcome {
    errors: Vec<FieldError>,
    checks: usize,
}

impl Outcome {
    fn is_valid(&self) -> bool {
        self.errors.is_empty()
    }

    fn error(&mut self, error: FieldError) {
        if self.errors.len() < limits::FIELD_ERRORS_FOUND_MAX && !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    fn merge(&mut self, other: Self) {
        self.checks += other.checks;
        other.errors.into_iter().for_each(|error| self.error(error));
    }
}

/// The previous value at the same place, with the schema that says how lists correlate.
#[derive(Clone, Copy, Debug)]
struct Old<'v> {
    value: &'v Value,
    schema: &'v Schema,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Validation<'b> {
    base: &'b str,
}

impl Validation<'_> {
    /// The path of a field error. Upstream shows none as `<nil>`.
    fn field(&self, path: &str) -> String {
        match (self.base, path) {
            ("", "") => "<nil>".to_owned(),
            (base, "") => base.to_owned(),
            ("", path) => path.to_owned(),
            (base, path) => format!("{base}.{path}"),
        }
    }

    /// An error that upstream does not attribute to a field.
    pub(super) fn general(&self, why: &str) -> FieldError {
        errors::invalid(self.field(""), &"".into(), why)
    }

    pub(super) fn invalid(&self, path: &Path<'_>, value: &Value, why: &str) -> FieldError {
        let path = path.to_string();
        errors::invalid(self.field(&path), value, &format!("{path} in body {why}"))
    }

    /// Makes the error for a `multipleOf` that is not positive, which includes a fraction that is
    /// truncated for an integer.
    pub(super) fn bad_factor(&self, path: &Path<'_>, factor: &str) -> FieldError {
        let why =
            format!("{factor}: factor MultipleOf declared for {path} must be positive: {factor}");
        errors::invalid_without_value(self.field(&path.to_string()), &why)
    }

    fn wrong_type(&self, path: &Path<'_>, expected: &str, got: &str) -> FieldError {
        let path = path.to_string();
        let why = format!("{path} in body must be of type {expected}: {got:?}");
        errors::type_invalid(self.field(&path), &got.into(), &why)
    }

    fn node(
        &self,
        value: &Value,
        schema: &Schema,
        path: &Path<'_>,
        old: Option<Old<'_>>,
    ) -> Outcome {
        let outcome = self.checks(value, schema, path, old);
        match old {
            Some(old) if !outcome.is_valid() && is_unchanged(value, old.value, old.schema) => {
                Outcome {
                    checks: outcome.checks,
                    ..Outcome::default()
                }
            }
            _ => outcome,
        }
    }

    fn checks(
        &self,
        value: &Value,
        schema: &Schema,
        path: &Path<'_>,
        old: Option<Old<'_>>,
    ) -> Outcome {
        // The counts of checks only rank the failing alternatives of `anyOf` and `oneOf`.
        let mut outcome = Outcome::default();
        let no_limits = Limits::default();
        let limits = schema.limits.as_deref().unwrap_or(&no_limits);
        let types = expected_types(schema);

        if value.is_null() {
            if schema.is_nullable || types.is_empty() {
                outcome.checks += 1
            } else {
                outcome.error(self.wrong_type(path, &names(types), "null"))
            }
            self.enumeration(value, limits, path, &mut outcome);
            return outcome;
        }

        if !types.is_empty() || !limits.format.is_empty() {
            match self.type_error(value, types, &limits.format, path) {
                Some(error) => outcome.error(error),
                None => outcome.checks += 1,
            }
            outcome.checks += 1;
        }

        outcome.merge(self.alternatives(value, limits, path, old));
        outcome.checks += 1;

        match value {
            Value::String(text) => self.text(text, limits, path, &mut outcome),
            Value::Number(number) => {
                let type_ = if let [type_] = types {
                    *type_
                } else {
                    Type::Any
                };
                numbers::check(*self, number, type_, limits, path)
                    .into_iter()
                    .for_each(|error| outcome.error(error));
                outcome.checks += 2;
            }
            Value::Array(items) => self.items(items, schema, limits, path, old, &mut outcome),
            _ => {}
        }

        self.enumeration(value, limits, path, &mut outcome);
        outcome.checks += 1;
        if let Value::Object(map) = value {
            self.object(map, schema, limits, path, old, &mut outcome);
            outcome.checks += 1;
        }
        outcome.checks += 1;
        outcome
    }

    /// Checks a value's type. Like upstream, it accepts any string and list for a type with a
    /// string format.
    fn type_error(
        &self,
        value: &Value,
        types: &[Type],
        format: &str,
        path: &Path<'_>,
    ) -> Option<FieldError> {
        let (type_, value_format) = match value {
            Value::Null => return None,
            Value::Bool(_) => (Type::Boolean, ""),
            Value::String(_) => (Type::String, ""),
            Value::Array(_) => (Type::Array, ""),
            Value::Object(_) => (Type::Object, ""),
            Value::Number(number) if number.is_i64() => (Type::Integer, "int64"),
            Value::Number(_) => (Type::Number, "float64"),
        };

        let is_integral = type_ == Type::Number && value.as_f64().is_some_and(numbers::is_integral);
        let is_accepted = types.contains(&type_)
            || (is_integral && types.contains(&Type::Integer))
            || (type_ == Type::Integer && types.contains(&Type::Number));
        let is_text = matches!(type_, Type::String | Type::Array);

        if !format.is_empty() && !is_text && !is_accepted && format != value_format {
            return Some(self.wrong_type(path, format, value_format));
        }
        if !format.is_empty()
            && is_text
            && !types.contains(&Type::Number)
            && !types.contains(&Type::Integer)
        {
            return None;
        }
        (!is_accepted).then(|| self.wrong_type(path, &names(types), type_.name()))
    }

    fn enumeration(&self, value: &Value, limits: &Limits, path: &Path<'_>, outcome: &mut Outcome) {
        let is_equal = |allowed: &Value| match (value, allowed) {
            (Value::Null, _) | (_, Value::Null) => false,
            (Value::Number(a), Value::Number(b)) => a == b || a.as_f64() == b.as_f64(),
            _ => value == allowed,
        };
        if !limits.enumeration.is_empty() && !limits.enumeration.iter().any(is_equal) {
            let field = self.field(&path.to_string());
            outcome.error(errors::unsupported(field, value, &limits.enumeration));
        }
    }

    fn text(&self, text: &str, limits: &Limits, path: &Path<'_>, outcome: &mut Outcome) {
        let length = || i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
        // As upstream, only the first violation of length and pattern is reported.
        if let Some(max) = limits.max_length
            && length() > max
        {
            outcome.error(errors::too_long(self.field(&path.to_string()), max));
        } else if let Some(min) = limits.min_length
            && length() < min
        {
            let why = format!("should be at least {min} chars long");
            outcome.error(self.invalid(path, &text.into(), &why));
        } else if !limits.pattern.is_empty() {
            let pattern = &limits.pattern;
            let why = match pattern::compile(pattern) {
                Ok(regex) if regex.is_match(text) => None,
                Ok(_) => Some(format!("should match '{pattern}'")),
                Err(error) => Some(format!(
                    "should match '{pattern}, but pattern is invalid: {error}'"
                )),
            };
            if let Some(why) = why {
                outcome.error(self.invalid(path, &text.into(), &why));
            }
        }
        outcome.checks += 1;

        if let Some(is_match) = formats::matches(&limits.format, text) {
            if !is_match {
                outcome.error(self.wrong_type(path, &limits.format, text));
            }
            outcome.checks += 1;
        }
    }

    fn items(
        &self,
        items: &[Value],
        schema: &Schema,
        limits: &Limits,
        path: &Path<'_>,
        old: Option<Old<'_>>,
        outcome: &mut Outcome,
    ) {
        if let Some(item_schema) = schema.item() {
            let old_items = old.and_then(|old| {
                Some((MapList::new(old.schema, old.value.as_array()?), old.schema))
            });
            for (at, item) in items.iter().enumerate() {
                let old = old_items.as_ref().and_then(|(items, list)| {
                    Some(Old {
                        value: items.get(list, item)?,
                        schema: list.item()?,
                    })
                });
                outcome.merge(self.node(item, item_schema, &path.index(at), old));
            }
        }

        let count = i64::try_from(items.len()).unwrap_or(i64::MAX);
        if let Some(min) = limits.min_items
            && count < min
        {
            outcome.error(self.invalid(
                path,
                &count.into(),
                &format!("should have at least {min} items"),
            ));
        }
        if let Some(max) = limits.max_items
            && count > max
        {
            outcome.error(errors::too_many(
                self.field(&path.to_string()),
                items.len(),
                max,
            ));
        }
        outcome.checks += 2;
    }

    fn object(
        &self,
        map: &Map<String, Value>,
        schema: &Schema,
        limits: &Limits,
        path: &Path<'_>,
        old: Option<Old<'_>>,
        outcome: &mut Outcome,
    ) {
        let count = i64::try_from(map.len()).unwrap_or(i64::MAX);
        if let Some(min) = limits.min_properties
            && count < min
        {
            outcome.error(self.invalid(
                path,
                &count.into(),
                &format!("should have at least {min} properties"),
            ));
        }
        if let Some(max) = limits.max_properties
            && count > max
        {
            outcome.error(errors::too_many(
                self.field(&path.to_string()),
                map.len(),
                max,
            ));
        }

        for (name, value) in map {
            let Some(field) = schema.field(name) else {
                if schema.additional == Additional::Allowed(false) {
                    let field = path.field(name).to_string();
                    let why = format!("{field} in body is a forbidden property");
                    outcome.error(errors::invalid(
                        self.field(&path.to_string()),
                        &name.as_str().into(),
                        &why,
                    ));
                }
                continue;
            };

            // `apiVersion` and `kind` are validated even if the update leaves them unchanged.
            let is_type = matches!(path, Path::Root)
                && prune::is_type_or_metadata(name)
                && name != "metadata";
            let old = if is_type { None } else { old };
            let old = old.and_then(|old| {
                Some(Old {
                    value: old.value.as_object()?.get(name)?,
                    schema: old.schema.field(name)?,
                })
            });
            outcome.merge(self.node(value, field, &path.field(name), old));
        }

        for name in limits
            .required
            .iter()
            .filter(|name| !map.contains_key(name.as_ref()))
        {
            outcome.error(FieldError::required(
                self.field(&path.field(name).to_string()),
                "",
            ));
        }
    }

    /// `anyOf`, `oneOf`, `allOf` and `not`.
    fn alternatives(
        &self,
        value: &Value,
        limits: &Limits,
        path: &Path<'_>,
        old: Option<Old<'_>>,
    ) -> Outcome {
        let mut outcome = Outcome {
            checks: 1,
            ..Outcome::default()
        };
        let quoted = || format!("{:?}", path.to_string());

        if !limits.any_of.is_empty() {
            let (valid, reported) = self.best(value, &limits.any_of, path, old, true);
            if valid == 0 {
                outcome.error(self.general(&format!(
                    "{} must validate at least one schema (anyOf)",
                    quoted()
                )));
            }
            outcome.merge(reported);
        }

        if !limits.one_of.is_empty() {
            let (valid, reported) = self.best(value, &limits.one_of, path, old, false);
            let why = match valid {
                1 => None,
                0 => Some("Found none valid".to_owned()),
                _ => Some(format!("Found {valid} valid alternatives")),
            };
            if let Some(why) = &why {
                let why = format!(
                    "{} must validate one and only one schema (oneOf). {why}",
                    quoted()
                );
                outcome.error(self.general(&why));
            }
            if valid <= 1 {
                outcome.merge(reported);
            }
        }

        let mut valid = 0;
        for schema in &limits.all_of {
            let part = self.checks(value, schema, path, old);
            valid += usize::from(part.is_valid());
            outcome.merge(part);
        }
        if valid != limits.all_of.len() {
            let none = if valid == 0 { ". None validated" } else { "" };
            outcome.error(self.general(&format!(
                "{} must validate all the schemas (allOf){none}",
                quoted()
            )));
        }

        if let Some(schema) = &limits.not
            && self.checks(value, schema, path, old).is_valid()
        {
            outcome
                .error(self.general(&format!("{} must not validate the schema (not)", quoted())));
        }
        outcome
    }

    /// How many alternatives are valid, and the outcome to report: the first valid one, or the one
    /// that got furthest.
    fn best(
        &self,
        value: &Value,
        alternatives: &[Schema],
        path: &Path<'_>,
        old: Option<Old<'_>>,
        is_one_enough: bool,
    ) -> (usize, Outcome) {
        let mut valid = 0;
        let mut best: Option<Outcome> = None;
        for schema in alternatives {
            let outcome = self.checks(value, schema, path, old);
            let is_better = match (&best, outcome.is_valid()) {
                (_, true) => valid == 0,
                (None, false) => true,
                (Some(best), false) => valid == 0 && outcome.checks > best.checks,
            };
            valid += usize::from(outcome.is_valid());
            if is_better {
                best = Some(outcome);
            }
            if valid > 0 && is_one_enough {
                break;
            }
        }
        (valid, best.unwrap_or_default())
    }
}

fn expected_types(schema: &Schema) -> &[Type] {
    match schema.type_ {
        _ if schema.is_int_or_string => &[Type::Integer, Type::String],
        Type::Any => &[],
        _ => std::slice::from_ref(&schema.type_),
    }
}

fn names(types: &[Type]) -> String {
    types
        .iter()
        .map(|type_| type_.name())
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(schema: Value, value: Value, old: Option<Value>, expected: &[&str]) {
        let schema = Schema::parse(&schema).unwrap();
        let errors = validate(&value, &schema, "", old.as_ref());
        let texts: Vec<String> = errors
            .iter()
            .map(|e| format!("{}: {}", e.field, e.message))
            .collect();
        assert_eq!(texts, expected);
    }

    #[test]
    fn a_wrong_type_is_named_twice_as_upstream_does() {
        check(
            json!({"properties": {"spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}}}}),
            json!({"spec": {"replicas": "3"}}),
            None,
            &[
                r#"spec.replicas: Invalid value: "string": spec.replicas in body must be of type integer: "string""#,
            ],
        );
    }

    #[test]
    fn errors_in_unchanged_parts_are_ignored() {
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "string", "maxLength": 1},
            "l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                  "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer", "maximum": 1}}}},
        }});
        let old = json!({"a": "xx", "l": [{"k": "a", "v": 5}, {"k": "b", "v": 5}]});
        check(
            schema.clone(),
            json!({"a": "xx", "l": [{"k": "b", "v": 5}]}),
            Some(old.clone()),
            &[],
        );
        check(
            schema,
            json!({"a": "yy", "l": [{"k": "b", "v": 6}]}),
            Some(old),
            &[
                "a: Too long: may not be more than 1 bytes".trim_end_matches('s'),
                "l[0].v: Invalid value: 6: l[0].v in body should be less than or equal to 1",
            ],
        );
    }

    #[test]
    fn alternatives_report_the_one_that_got_furthest() {
        let one_of = json!({"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}]});
        let general =
            r#"<nil>: Invalid value: "": "" must validate one and only one schema (oneOf). "#;
        check(one_of.clone(), json!({"a": 1}), None, &[]);
        check(
            one_of.clone(),
            json!({}),
            None,
            &[&format!("{general}Found none valid"), "a: Required value"],
        );
        check(
            one_of,
            json!({"a": 1, "b": 1}),
            None,
            &[&format!("{general}Found 2 valid alternatives")],
        );
    }
}
