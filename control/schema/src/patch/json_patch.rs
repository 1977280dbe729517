//! JSON patch (RFC 6902), with limits on the size and depth of the result.

mod leniency;

use json_patch::{PatchErrorKind, PatchOperation};
use serde_json::Value;

use crate::status::ApiError;
use crate::{limits, nesting};

/// Why a JSON patch has no result.
#[derive(Debug, thiserror::Error)]
pub enum JsonPatchError {
    /// The patch is malformed, or exceeds a limit.
    #[error("{}", .0.message)]
    Refused(#[from] ApiError),
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    #[error("{operation} operation does not apply: doc is missing path: {path:?}: missing value")]
    MissingPath {
        operation: &'static str,
        path: String,
    },
}

pub(super) fn apply(doc: &Value, ops: &[u8]) -> Result<Value, JsonPatchError> {
    let ops = leniency::decode(ops)
        .map_err(|e| ApiError::bad_request(format!("error decoding patch: {e}")))?;
    if ops.len() > limits::JSON_PATCH_OPERATIONS_MAX {
        let max = limits::JSON_PATCH_OPERATIONS_MAX;
        let got = ops.len();
        return Err(too_large(&format!(
            "The allowed maximum operations in a JSON patch is {max}, got {got}"
        ))
        .into());
    }

    let mut patched = doc.clone();
    let mut copied_size = 0;
    let mut moved_items = 0;
    for op in ops {
        let Some(op) = &leniency::to_standard(&patched, op) else {
            continue;
        };

        check_growth(&patched, op, &mut copied_size)?;
        check_effort(&patched, op, &mut moved_items)?;
        // `patch_unsafe` only skips the rollback, which a copy does not need.
        if let Err(why) = json_patch::patch_unsafe(&mut patched, std::slice::from_ref(op)) {
            return Err(failure(&patched, op, &why.kind));
        }
    }
    Ok(patched)
}

fn failure(doc: &Value, op: &PatchOperation, why: &PatchErrorKind) -> JsonPatchError {
    let parent = op.path().parent().map_or("", |parent| parent.as_str());
    let (operation, from) = match op {
        PatchOperation::Test(_) if doc.pointer(parent).is_some() => {
            return JsonPatchError::TestFailed(op.path().to_string());
        }
        PatchOperation::Test(_) => ("test", None),
        PatchOperation::Add(_) => ("add", None),
        PatchOperation::Remove(_) => ("remove", None),
        PatchOperation::Replace(_) => ("replace", None),
        PatchOperation::Copy(op) => ("copy", Some(&op.from)),
        PatchOperation::Move(op) => ("move", Some(&op.from)),
    };

    let path = match (from, why) {
        (Some(from), PatchErrorKind::InvalidFromPointer) => from.to_string(),
        _ => op.path().to_string(),
    };
    JsonPatchError::MissingPath { operation, path }
}

/// Limits the size and depth of the result. `copy` can double an object with each operation, and
/// too deeply nested objects could be stored but not parsed again.
fn check_growth(doc: &Value, op: &PatchOperation, copied_size: &mut usize) -> Result<(), ApiError> {
    let placed = match op {
        PatchOperation::Add(add) => Some(&add.value),
        PatchOperation::Replace(replace) => Some(&replace.value),
        PatchOperation::Copy(copy) => doc.pointer(copy.from.as_str()),
        PatchOperation::Move(from) => doc.pointer(from.from.as_str()),
        PatchOperation::Remove(_) | PatchOperation::Test(_) => None,
    };
    let Some(placed) = placed else { return Ok(()) };

    if let PatchOperation::Copy(_) | PatchOperation::Move(_) = op {
        *copied_size += placed.to_string().len();
        if *copied_size > limits::JSON_PATCH_COPIED_SIZE_MAX {
            let max = limits::JSON_PATCH_COPIED_SIZE_MAX;
            return Err(too_large(&format!(
                "The copies of a JSON patch may not exceed {max} bytes"
            )));
        }
    }

    let parents = op.path().as_str().matches('/').count();
    nesting::check(parents + nesting::depth(placed))
}

/// Limits insertions and removals near the start of long lists, each of which shifts all later
/// items.
fn check_effort(doc: &Value, op: &PatchOperation, moved_items: &mut usize) -> Result<(), ApiError> {
    let length = |path: &str| {
        let list = path
            .rsplit_once('/')
            .and_then(|(list, _)| doc.pointer(list));
        list.and_then(Value::as_array).map_or(0, Vec::len)
    };

    *moved_items += match op {
        PatchOperation::Add(_) | PatchOperation::Remove(_) | PatchOperation::Copy(_) => {
            length(op.path().as_str())
        }
        PatchOperation::Move(from) => length(op.path().as_str()) + length(from.from.as_str()),
        PatchOperation::Replace(_) | PatchOperation::Test(_) => 0,
    };
    if *moved_items > limits::JSON_PATCH_MOVED_ITEMS_MAX {
        return Err(too_large(
            "The operations of a JSON patch move too many list items",
        ));
    }
    Ok(())
}

fn too_large(message: &str) -> ApiError {
    ApiError::new(
        413,
        "RequestEntityTooLarge",
        format!("Request entity too large: {message}"),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn patched(doc: &Value, ops: &Value) -> Result<Value, u16> {
        crate::patch::json(doc, ops.to_string().as_bytes()).map_err(|e| e.code)
    }

    #[test]
    fn operations_follow_the_rfc() {
        let doc = json!({"a": 1, "l": ["x", "y"], "o": {"~/": true}});
        for (ops, expected) in [
            (
                json!([{"op": "add", "path": "/b", "value": 2}]),
                json!({"a": 1, "l": ["x", "y"], "o": {"~/": true}, "b": 2}),
            ),
            (
                json!([{"op": "add", "path": "/l/-", "value": "z"}]),
                json!({"a": 1, "l": ["x", "y", "z"], "o": {"~/": true}}),
            ),
            (
                json!([{"op": "add", "path": "/l/0", "value": "z"}]),
                json!({"a": 1, "l": ["z", "x", "y"], "o": {"~/": true}}),
            ),
            (
                json!([{"op": "remove", "path": "/o/~0~1"}]),
                json!({"a": 1, "l": ["x", "y"], "o": {}}),
            ),
            (
                json!([{"op": "replace", "path": "/a", "value": null}]),
                json!({"a": null, "l": ["x", "y"], "o": {"~/": true}}),
            ),
            (
                json!([{"op": "move", "from": "/a", "path": "/o/a"}]),
                json!({"l": ["x", "y"], "o": {"~/": true, "a": 1}}),
            ),
            (
                json!([{"op": "copy", "from": "/a", "path": "/c"}]),
                json!({"a": 1, "l": ["x", "y"], "o": {"~/": true}, "c": 1}),
            ),
            (
                json!([{"op": "test", "path": "/a", "value": 1}]),
                doc.clone(),
            ),
        ] {
            assert_eq!(patched(&doc, &ops), Ok(expected), "{ops}");
        }
    }

    #[test]
    fn what_kubernetes_tolerates_beyond_the_rfc_works() {
        let doc = json!({"l": [{"a": 1}, 2]});
        for (op, expected) in [
            (
                json!({"op": "replace", "path": "/b", "value": 3}),
                Ok(json!({"l": [{"a": 1}, 2], "b": 3})),
            ),
            (
                json!({"op": "replace", "path": "/l/2", "value": 3}),
                Err(422),
            ),
            (
                json!({"op": "replace", "path": "/l"}),
                Ok(json!({"l": null})),
            ),
            (
                json!({"op": "test", "path": "/b", "value": null}),
                Ok(doc.clone()),
            ),
            (json!({"op": "test", "path": "/b", "value": []}), Err(422)),
            (
                json!({"op": "test", "path": "/b/c", "value": null}),
                Err(422),
            ),
            (json!({"op": "test", "path": "/l", "value": null}), Err(422)),
            (
                json!({"op": "copy", "from": "/b", "path": "/l"}),
                Ok(json!({"l": null})),
            ),
            (json!({"op": "move", "from": "/b", "path": "/l"}), Err(422)),
            (
                json!({"op": "remove", "path": "/l/-1"}),
                Ok(json!({"l": [{"a": 1}]})),
            ),
            (
                json!({"op": "remove", "path": "/l/-2/a"}),
                Ok(json!({"l": [{}, 2]})),
            ),
            (json!({"op": "remove", "path": "/l/-3"}), Err(422)),
            (
                json!({"op": "add", "path": "/l/-1", "value": 3}),
                Ok(json!({"l": [{"a": 1}, 2, 3]})),
            ),
            (
                json!({"op": "add", "path": "/-1", "value": 3}),
                Ok(json!({"l": [{"a": 1}, 2], "-1": 3})),
            ),
            (
                json!({"op": "move", "from": "/l/-2", "path": "/l/-1"}),
                Ok(json!({"l": [2, {"a": 1}]})),
            ),
        ] {
            assert_eq!(patched(&doc, &json!([op])), expected, "{op}");
        }
    }

    #[test]
    fn inapplicable_patches_are_422_and_malformed_ones_400() {
        let doc = json!({"a": 1});

        assert_eq!(
            patched(&doc, &json!([{"op": "test", "path": "/a", "value": 2}])),
            Err(422)
        );
        assert_eq!(
            patched(&doc, &json!([{"op": "remove", "path": "/b"}])),
            Err(422)
        );
        assert_eq!(
            patched(
                &doc,
                &json!([{"op": "replace", "path": "/b/c", "value": 2}])
            ),
            Err(422)
        );
        assert_eq!(
            patched(&doc, &json!([{"op": "fly", "path": "/a"}])),
            Err(400)
        );
        assert_eq!(patched(&doc, &json!({"a": 2})), Err(400));
    }

    #[test]
    fn excessive_operations_and_copies_are_413() {
        let ops: Vec<Value> = (0..=limits::JSON_PATCH_OPERATIONS_MAX)
            .map(|_| json!({"op": "test", "path": "/a", "value": 1}))
            .collect();
        assert_eq!(patched(&json!({"a": 1}), &json!(ops)), Err(413));
        // Each copy doubles the document, so 40 of them would make a terabyte.
        let ops: Vec<Value> = (0..40)
            .map(|_| json!({"op": "copy", "from": "/l", "path": "/l/-"}))
            .collect();
        assert_eq!(patched(&json!({"l": ["x"]}), &json!(ops)), Err(413));
    }

    #[test]
    fn patched_objects_stay_parsable() {
        // Each operation appends a copy of the whole chain to its end.
        let deepen = json!({"op": "copy", "from": "/a", "path": "/a/a/a/a/a/a/a/a/a/b"});
        let mut doc = json!({"a": {"a": {"a": {"a": {"a": {"a": {"a": {"a": {"a": {}}}}}}}}}});
        let mut refused = None;
        for _ in 0..40 {
            match crate::patch::json(&doc, json!([deepen]).to_string().as_bytes()) {
                Ok(patched) => doc = patched,
                Err(error) => refused = Some(error.code),
            }
        }

        assert_eq!(refused, Some(413));
        assert!(nesting::depth(&doc) <= limits::OBJECT_DEPTH_MAX);
        assert!(serde_json::from_str::<Value>(&doc.to_string()).is_ok());
    }

    #[test]
    fn null_is_an_empty_patch() {
        assert_eq!(patched(&json!({"a": 1}), &Value::Null), Ok(json!({"a": 1})));
    }

    #[test]
    fn a_failure_names_the_operation_and_the_missing_path() {
        for (op, operation, path) in [
            (json!({"op": "add", "path": "/b/c"}), "add", "/b/c"),
            (
                json!({"op": "move", "from": "/b", "path": "/c"}),
                "move",
                "/b",
            ),
        ] {
            let error = apply(&json!({}), json!([op]).to_string().as_bytes()).unwrap_err();
            let expected =
                format!("{operation} operation does not apply: doc is missing path: {path:?}");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
