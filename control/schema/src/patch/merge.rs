//! JSON merge patch (RFC 7386).

use serde_json::{Map, Value};

use crate::status::ApiError;

pub(super) fn apply(mut doc: Value, patch: &Value) -> Result<Value, ApiError> {
    let Value::Object(patch) = patch else {
        return Err(ApiError::bad_request("a merge patch must be a JSON object"));
    };
    merge(&mut doc, patch);
    Ok(doc)
}

fn merge(target: &mut Value, patch: &Map<String, Value>) {
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let target = target.as_object_mut().expect("an object by now");
    if patch.values().any(Value::is_null) {
        // In one pass, because each single removal would shift the later fields.
        target.retain(|key, _| patch.get(key) != Some(&Value::Null));
    }

    for (key, change) in patch {
        match change {
            Value::Null => {}
            Value::Object(change) => {
                merge(target.entry(key.clone()).or_insert(Value::Null), change)
            }
            other => {
                target.insert(key.clone(), other.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The examples with object patches in appendix A.
    #[test]
    fn examples_of_the_rfc_pass() {
        for (doc, patch, expected) in [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (
                json!({"a": "b"}),
                json!({"b": "c"}),
                json!({"a": "b", "b": "c"}),
            ),
            (json!({"a": "b"}), json!({"a": null}), json!({})),
            (
                json!({"a": "b", "b": "c"}),
                json!({"a": null}),
                json!({"b": "c"}),
            ),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "c"}), json!({"a": ["b"]}), json!({"a": ["b"]})),
            (
                json!({"a": {"b": "c"}}),
                json!({"a": {"b": "d", "c": null}}),
                json!({"a": {"b": "d"}}),
            ),
            (
                json!({"a": [{"b": "c"}]}),
                json!({"a": [1]}),
                json!({"a": [1]}),
            ),
            (
                json!({"e": null}),
                json!({"a": 1}),
                json!({"e": null, "a": 1}),
            ),
            (
                json!([1, 2]),
                json!({"a": "b", "c": null}),
                json!({"a": "b"}),
            ),
            (
                json!({}),
                json!({"a": {"bb": {"ccc": null}}}),
                json!({"a": {"bb": {}}}),
            ),
        ] {
            assert_eq!(apply(doc.clone(), &patch), Ok(expected), "{doc} + {patch}");
        }
    }

    #[test]
    fn non_object_patches_are_rejected() {
        assert_eq!(apply(json!({"a": 1}), &json!(["a"])).unwrap_err().code, 400);
    }
}
