//! Limits the nesting of objects, so that clients can parse whatever is stored, also inside a list.

use serde_json::Value;

use crate::limits::OBJECT_DEPTH_MAX;
use crate::status::ApiError;

/// Checks an object that is about to be stored. One that an earlier release stored may stay as deep
/// as it is, or its finalizers could not be removed.
///
/// # Errors
/// 413 if it is too deep.
pub fn check_stored(object: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let new = depth(object);
    check(new).or_else(|error| {
        if old.is_some_and(|old| new <= depth(old)) {
            Ok(())
        } else {
            Err(error)
        }
    })
}

pub(crate) fn check(depth: usize) -> Result<(), ApiError> {
    if depth <= OBJECT_DEPTH_MAX {
        return Ok(());
    }
    let message = format!(
        "Request entity too large: Objects may not be nested more than {OBJECT_DEPTH_MAX} levels deep"
    );
    Err(ApiError::new(413, "RequestEntityTooLarge", message))
}

/// Nesting depth of arrays and objects.
pub(crate) fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(map) => 1 + map.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!(1), |inner, _| json!({"a": inner}))
    }

    #[test]
    fn the_deepest_object_parses_inside_a_table() {
        let deepest = nested(OBJECT_DEPTH_MAX);
        check_stored(&deepest, None).unwrap();
        serde_json::from_str::<Value>(&json!({"rows": [{"object": deepest}]}).to_string()).unwrap();
    }

    #[test]
    fn a_stored_object_above_the_limit_may_change_but_not_deepen() {
        let old = nested(OBJECT_DEPTH_MAX + 1);
        assert_eq!(check_stored(&old, None).unwrap_err().code, 413);
        check_stored(&old, Some(&old)).unwrap();
        let deeper = nested(OBJECT_DEPTH_MAX + 2);
        assert_eq!(check_stored(&deeper, Some(&old)).unwrap_err().code, 413);
    }
}
