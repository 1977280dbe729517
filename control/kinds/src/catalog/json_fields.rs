//! Reads and defaults fields of JSON objects by JSON pointer, with the zero values of Go's structs
//! for absent fields.

use kontiki_schema::json;
use serde_json::{Map, Value};

/// The string at `pointer`, or `""`.
pub fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    json::pointer(value, pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The integer at `pointer`.
pub fn integer(value: &Value, pointer: &str) -> Option<i64> {
    json::pointer(value, pointer).and_then(Value::as_i64)
}

/// The boolean at `pointer`, or `false`.
pub fn flag(value: &Value, pointer: &str) -> bool {
    json::pointer(value, pointer)
        .and_then(Value::as_bool)
        .unwrap_or_default()
}

/// The items of the array at `pointer`, or none.
pub fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    json::pointer(value, pointer)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// The entries of the object at `pointer`, or none.
pub fn entries<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    json::pointer(value, pointer)
        .and_then(Value::as_object)
        .into_iter()
        .flat_map(Map::iter)
}

/// Whether the value at `pointer` is neither absent, null, `""`, `[]` nor `{}`.
pub fn is_set(value: &Value, pointer: &str) -> bool {
    match json::pointer(value, pointer) {
        None | Some(Value::Null) => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(map)) => !map.is_empty(),
        Some(Value::Bool(_) | Value::Number(_)) => true,
    }
}

/// Whether two values are equal, if absent, null, `""`, `[]` and `{}` are.
pub fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        _ if json::equal(a, b) || (!is_set(a, "") && !is_set(b, "")) => true,
        (Value::Object(first), Value::Object(second)) => first
            .keys()
            .chain(second.keys().filter(|key| !first.contains_key(*key)))
            .all(|key| same(&a[key], &b[key])),
        (Value::Array(first), Value::Array(second)) => {
            first.len() == second.len() && first.iter().zip(second).all(|(a, b)| same(a, b))
        }
        _ => false,
    }
}

/// The objects in the array `value[key]`.
pub fn items_mut<'a>(value: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    value
        .get_mut(key)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter(|item| item.is_object())
}

/// The object `value[key]`, created if absent or null. `None` if either is of another type.
pub fn object_mut<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    let member = value.as_object_mut()?.entry(key).or_insert(Value::Null);
    if member.is_null() {
        *member = Value::Object(Map::new());
    }
    member.is_object().then_some(member)
}

/// Defaults a field that is absent or null, as Go does for pointers.
pub fn set_default(value: &mut Value, key: &str, default: impl Into<Value>) {
    if let Some(map) = value.as_object_mut()
        && json::member(map, key).is_none_or(Value::is_null)
    {
        map.insert(key.to_owned(), default.into());
    }
}

/// Defaults a field that is absent, null, `""` or 0, as Go does for plain values.
pub fn set_default_zero(value: &mut Value, key: &str, default: impl Into<Value>) {
    let zero = match value.as_object().and_then(|map| json::member(map, key)) {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Number(number)) => number.as_i64() == Some(0),
        Some(_) => false,
    };
    if zero && let Some(map) = value.as_object_mut() {
        map.insert(key.to_owned(), default.into());
    }
}

/// Sets a field of the object at `pointer`, if there is one.
pub fn set(value: &mut Value, pointer: &str, key: &str, member: impl Into<Value>) {
    if let Some(Value::Object(map)) = value.pointer_mut(pointer) {
        map.insert(key.to_owned(), member.into());
    }
}

pub fn remove(value: &mut Value, key: &str) -> Option<Value> {
    value.as_object_mut()?.shift_remove(key)
}

/// A label map as shown in a table: `a=b,c=d` sorted by key, or `<none>`.
pub fn labels_text(labels: Option<&Value>) -> String {
    let mut pairs: Vec<String> = labels
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    pairs.sort();
    if pairs.is_empty() {
        "<none>".to_owned()
    } else {
        pairs.join(",")
    }
}

/// `text`, or `<none>` if it is empty.
pub fn or_none(text: &str) -> &str {
    if text.is_empty() { "<none>" } else { text }
}

/// `first`, or `second` if `first` is empty.
pub fn first_set<'a>(first: &'a str, second: &'a str) -> &'a str {
    if first.is_empty() { second } else { first }
}

pub fn drop_status(object: &mut Value) {
    if let Some(map) = object.as_object_mut() {
        map.shift_remove("status");
    }
}

/// Resets a field to its old value, or removes it if it had none.
pub fn keep_field(new: &mut Value, old: &Value, field: &str) {
    let Some(map) = new.as_object_mut() else {
        return;
    };
    match old.get(field) {
        Some(value) if json::member(map, field).is_some_and(|kept| json::equal(kept, value)) => {}
        Some(value) => {
            map.insert(field.to_owned(), value.clone());
        }
        None => {
            map.shift_remove(field);
        }
    }
}

/// A string field of `metadata`, or `""`.
pub fn meta<'a>(object: &'a Value, field: &str) -> &'a str {
    let metadata = json::pointer(object, "/metadata").and_then(Value::as_object);
    metadata
        .and_then(|metadata| json::member(metadata, field)?.as_str())
        .unwrap_or_default()
}

/// Sets a field of `metadata`. `None` removes it.
pub fn set_meta(object: &mut Value, field: &str, value: Option<Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    match value {
        Some(value) => {
            metadata.insert(field.to_owned(), value);
        }
        None => {
            metadata.shift_remove(field);
        }
    }
}

/// Removes `null` members at any depth.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.values().any(Value::is_null) {
                map.retain(|_, member| !member.is_null());
            }
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn deeply_nested_values_are_compared_in_time() {
        use serde_json::json;

        let nested = |leaf| (0..100).fold(leaf, |inner, _| json!({"f:a": inner}));
        let [a, b] = [json!({"f:b": {}}), json!({"f:c": {}})].map(nested);

        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(super::same(&a, &b)));
        assert_eq!(
            receiver.recv_timeout(std::time::Duration::from_secs(20)),
            Ok(true)
        );
    }
}
