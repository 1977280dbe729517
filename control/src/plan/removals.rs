//! Turns a manifest into the patch that `kubectl apply` or Helm 3 would send: it also removes what
//! the last one had.
//!
//! Those tools keep their last manifest, each in its own place. The fields that they manage tell
//! the same for both.

use serde_json::{Map, Value, json};

/// `owned` is the manager's `fieldsV1`. Only a strategic patch merges lists, and so needs to remove
/// their items.
pub(super) fn with_removals(manifest: &Value, owned: &Value, is_strategic: bool) -> Value {
    let mut patch = manifest.clone();
    add(&mut patch, owned, is_strategic);
    patch
}

fn add(patch: &mut Value, owned: &Value, is_strategic: bool) {
    for (key, below) in owned.as_object().into_iter().flatten() {
        match (&mut *patch, key.split_once(':')) {
            (Value::Object(fields), Some(("f", field))) => {
                // Others have keys in these too.
                let absent = if matches!(field, "labels" | "annotations") {
                    json!({})
                } else {
                    Value::Null
                };
                add(fields.entry(field).or_insert(absent), below, is_strategic);
            }
            (Value::Array(list), Some(("k", key))) if is_strategic => {
                let mut key: Map<String, Value> = serde_json::from_str(key).unwrap_or_default();
                // A part of the key may be a default, such as a port's protocol.
                let has_key = |item: &&mut Value| {
                    key.iter()
                        .all(|(field, value)| item.get(field).is_none_or(|own| own == value))
                };
                if let Some(item) = list.iter_mut().find(has_key) {
                    add(item, below, is_strategic);
                } else {
                    key.insert("$patch".to_owned(), "delete".into());
                    list.push(key.into());
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_and_items_that_left_the_manifest_are_removed() {
        let ports = json!({r#"k:{"port":80,"protocol":"TCP"}"#: {"f:name": {}}, r#"k:{"port":81,"protocol":"TCP"}"#: {}});
        let owned = json!({"f:labels": {".": {}, "f:a": {}}, "f:paused": {}, "f:ports": ports});
        let manifest = json!({"ports": [{"port": 80}]});
        let ports = json!([{"port": 80, "name": null}, {"port": 81, "protocol": "TCP", "$patch": "delete"}]);
        assert_eq!(
            with_removals(&manifest, &owned, true),
            json!({"ports": ports, "labels": {"a": null}, "paused": null})
        );
        assert_eq!(
            with_removals(&manifest, &owned, false)["ports"],
            manifest["ports"]
        );
    }
}
