//! Fills in defaults.

use serde_json::Value;

use super::schema::Schema;

/// Adds the defaults of absent fields, and of nulls that the schema does not allow.
pub fn apply_defaults(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => {
            for (name, property) in schema.properties() {
                let Some(default) = &property.default else {
                    continue;
                };
                match map.get_mut(name) {
                    None => _ = map.insert(name.to_owned(), default.as_ref().clone()),
                    Some(value) => replace_null(value, property),
                }
            }

            for (name, value) in map {
                if let Some(property) = schema.property(name) {
                    apply_defaults(value, property);
                } else if let Some(schema) = schema.additional_schema() {
                    replace_null(value, schema);
                    apply_defaults(value, schema);
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = schema.item() else { return };
            for item in items {
                replace_null(item, schema);
                apply_defaults(item, schema);
            }
        }
        _ => {}
    }
}

fn replace_null(value: &mut Value, schema: &Schema) {
    if let Some(default) = &schema.default
        && value.is_null()
        && !schema.is_nullable
    {
        *value = default.as_ref().clone();
    }
}
