//! Items of `x-kubernetes-list-type: map` lists, found by their keys.

use std::collections::HashMap;

use serde_json::Value;

use super::schema::{ListType, Schema};

/// The items of a list by key. Empty for other lists, whose items cannot be correlated.
#[derive(Debug, Default)]
pub(crate) struct MapList<'v>(HashMap<String, &'v Value>);

impl<'v> MapList<'v> {
    pub(crate) fn new(schema: &Schema, items: &'v [Value]) -> Self {
        if schema.list_type() != Some(ListType::Map) || schema.list_map_keys().len() == 0 {
            return Self::default();
        }

        let mut by_key = HashMap::with_capacity(items.len());
        for item in items {
            if let Some(key) = key(schema, item) {
                by_key.entry(key).or_insert(item);
            }
        }
        Self(by_key)
    }

    /// The item with the same keys as `item`.
    pub(crate) fn get(&self, schema: &Schema, item: &Value) -> Option<&'v Value> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&key(schema, item)?).copied()
    }
}

/// `None` if a key is absent or not a scalar.
fn key(schema: &Schema, item: &Value) -> Option<String> {
    let mut text = String::new();
    for name in schema.list_map_keys() {
        match item.get(name)? {
            Value::Null | Value::Array(_) | Value::Object(_) => return None,
            scalar => text.push_str(&format!("{scalar}\0")),
        }
    }
    Some(text)
}

/// Whether an update leaves a value as it is. The order of such lists does not count. Like
/// upstream, takes objects with fields that the schema does not specify for changed.
pub(crate) fn is_unchanged(new: &Value, old: &Value, schema: &Schema) -> bool {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) if schema.list_type() == Some(ListType::Map) => {
            let by_key = MapList::new(schema, old);
            let is_unchanged = |item| {
                let (Some(old), Some(schema)) = (by_key.get(schema, item), schema.item()) else {
                    return false;
                };
                is_unchanged(item, old, schema)
            };
            new.len() == old.len() && new.iter().all(is_unchanged)
        }
        (Value::Object(new), Value::Object(old)) => {
            let is_unchanged = |(name, value): (&String, &Value)| {
                let (Some(old), Some(schema)) = (old.get(name), schema.field(name)) else {
                    return false;
                };
                is_unchanged(value, old, schema)
            };
            new.len() == old.len() && new.iter().all(is_unchanged)
        }
        _ => new == old,
    }
}
