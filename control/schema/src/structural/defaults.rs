//! Fills in defaults.

use serde_json::Value;

use super::schema::Schema;
use crate::limits::DEFAULTS_SIZE_MAX;

/// Adds the defaults of absent fields, and of nulls that the schema does not allow.
pub fn apply_defaults(value: &mut Value, schema: &Schema) {
    fill(value, schema, &mut 0);
}

/// `added` counts bytes, because the defaults of nested lists multiply.
fn fill(value: &mut Value, schema: &Schema, added: &mut usize) {
    match value {
        _ if *added > DEFAULTS_SIZE_MAX => {}
        Value::Object(map) => {
            for (name, property) in schema.properties() {
                let Some(default) = &property.default else {
                    continue;
                };
                match map.get_mut(name) {
                    None => {
                        *added += name.len() + size(default);
                        map.insert(name.to_owned(), default.as_ref().clone());
                    }
                    Some(value) => replace_null(value, property, added),
                }
            }

            // A second pass, so that the defaults just added get their own defaults too.
            for (name, value) in map {
                if let Some(property) = schema.property(name) {
                    fill(value, property, added);
                } else if let Some(schema) = schema.additional_schema() {
                    replace_null(value, schema, added);
                    fill(value, schema, added);
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = schema.item() else { return };
            for item in items {
                replace_null(item, schema, added);
                fill(item, schema, added);
            }
        }
        _ => {}
    }
}

fn replace_null(value: &mut Value, schema: &Schema, added: &mut usize) {
    if let Some(default) = &schema.default
        && value.is_null()
        && !schema.is_nullable
        && *added <= DEFAULTS_SIZE_MAX
    {
        *added += size(default);
        *value = default.as_ref().clone();
    }
}

/// A lower bound of the size as JSON.
fn size(value: &Value) -> usize {
    match value {
        Value::String(text) => 2 + text.len(),
        Value::Array(items) => 1 + items.len() + items.iter().map(size).sum::<usize>(),
        Value::Object(map) => map
            .iter()
            .fold(2, |sum, (name, value)| sum + name.len() + 3 + size(value)),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_defaults_stop_growing_beyond_what_can_be_stored() {
        let text = json!({"properties": {"a": {"default": "x".repeat(10_000)}}});
        let list = |item| json!({"items": item, "default": vec![json!({}); 10]});
        let schema = (0..3).fold(text, |item, _| json!({"properties": {"a": list(item)}}));

        let mut object = json!({});
        apply_defaults(&mut object, &Schema::parse(&schema).unwrap());
        assert_eq!(object.to_string().len() >> 20, 2);
    }
}
