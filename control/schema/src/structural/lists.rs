//! Finds duplicates in lists that are sets or maps.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::errors;
use super::path::Path;
use super::schema::{ListType, Schema};
use crate::limits;
use crate::status::FieldError;

/// Checks `x-kubernetes-list-type: set` and `map` in an object.
pub fn validate_lists(value: &Value, schema: &Schema) -> Vec<FieldError> {
    let mut errors = Vec::new();
    walk(value, schema, &Path::Root, &mut errors);
    errors
}

fn walk(value: &Value, schema: &Schema, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                if let Some(schema) = schema.additional_schema() {
                    walk(value, schema, &path.key(name), errors);
                }
                if let Some(schema) = schema.property(name) {
                    walk(value, schema, &path.field(name), errors);
                }
            }
        }
        Value::Array(items) => {
            match schema.list_type() {
                Some(ListType::Set) => report_duplicates(items.iter().cloned(), path, errors),
                Some(ListType::Map) => check_map(items, schema, path, errors),
                Some(ListType::Atomic) | None => {}
            }

            if let Some(schema) = schema.item() {
                items
                    .iter()
                    .enumerate()
                    .for_each(|(at, item)| walk(item, schema, &path.index(at), errors));
            }
        }
        _ => {}
    }
}

fn check_map(items: &[Value], schema: &Schema, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if let Some((at, item)) = items
        .iter()
        .enumerate()
        .find(|(_, item)| !item.is_object() && !item.is_null())
    {
        let why = "must be an object for an array of list-type map";
        errors.push(errors::invalid(&path.index(at), item, why));
        return;
    }

    let keys = items.iter().map(|item| {
        let key = |name: &str| Some((name.to_owned(), item.get(name)?.clone()));
        Value::Object(
            schema
                .list_map_keys()
                .filter_map(key)
                .collect::<Map<_, _>>(),
        )
    });
    report_duplicates(keys, path, errors);
}

/// Reports each duplicated value once, at its second occurrence.
fn report_duplicates(
    values: impl Iterator<Item = Value>,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let mut counts: HashMap<String, usize> = HashMap::new();
    for (at, mut value) in values.enumerate() {
        value.sort_all_objects();
        let count = counts.entry(value.to_string()).or_default();
        *count += 1;
        if *count == 2 && errors.len() < limits::FIELD_ERRORS_FOUND_MAX {
            errors.push(errors::duplicate(&path.index(at), &value));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn duplicates_are_reported_once() {
        let schema = Schema::parse(&json!({"type": "object", "properties": {
            "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"],
                    "items": {"type": "object"}},
        }}))
        .unwrap();
        let value = json!({
            "set": ["a", "b", "a", "a"],
            "map": [{"port": 1, "protocol": "TCP"}, {"port": 1}, {"protocol": "TCP", "port": 1, "x": 1}],
        });
        let texts: Vec<String> = validate_lists(&value, &schema)
            .iter()
            .map(|e| format!("{}: {}", e.field, e.message))
            .collect();

        assert_eq!(
            texts,
            [
                r#"set[2]: Duplicate value: "a""#,
                r#"map[2]: Duplicate value: {"port":1,"protocol":"TCP"}"#
            ]
        );
    }
}
