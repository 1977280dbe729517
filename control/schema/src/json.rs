//! Lookups and comparisons of JSON values that avoid hashing.
//!
//! serde_json hashes a key with SipHash for each lookup, also in `==`, and allocates twice for each
//! step of a pointer. Most objects of the API have a few members, and two versions of an object
//! have them in the same order.

use serde_json::{Map, Value};

/// Objects up to this size are searched member by member.
const LINEAR_SEARCH_MAX: usize = 16;

/// Like [`Map::get`].
pub fn member<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    if object.len() > LINEAR_SEARCH_MAX {
        return object.get(name);
    }
    object
        .iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
}

/// Works like [`Value::pointer`].
pub fn pointer<'a>(value: &'a Value, pointer: &str) -> Option<&'a Value> {
    let mut found = value;
    let mut rest = pointer.as_bytes();
    while let [b'/', steps @ ..] = rest {
        let length = steps
            .iter()
            .position(|byte| matches!(byte, b'/' | b'~'))
            .unwrap_or(steps.len());
        let start = pointer.len() - steps.len();
        match found {
            Value::Object(object) if steps.get(length) != Some(&b'~') => {
                found = member(object, &pointer[start..start + length])?;
            }
            Value::Object(_) | Value::Array(_) => break,
            _ => return None,
        }
        rest = &steps[length..];
    }

    // Escapes and indices are rare.
    if rest.is_empty() {
        Some(found)
    } else {
        found.pointer(&pointer[pointer.len() - rest.len()..])
    }
}

/// Like `==`.
pub fn equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => all_members(a, b, equal),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equal(a, b))
        }
        _ => a == b,
    }
}

/// Whether two objects have the same keys, and `is_same` holds for the two values of each.
pub(crate) fn all_members(
    a: &Map<String, Value>,
    b: &Map<String, Value>,
    is_same: fn(&Value, &Value) -> bool,
) -> bool {
    a.len() == b.len()
        && a.iter().zip(b).all(|((name, value), (beside, other))| {
            let other = if name == beside {
                Some(other)
            } else {
                member(b, name)
            };
            other.is_some_and(|other| is_same(value, other))
        })
}

/// JSON text as Go's encoder writes it, which escapes the characters of HTML.
pub fn html_escaped(text: &str) -> String {
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lookups_and_comparisons_agree_with_serde_json() {
        let large: Map<String, Value> = (0..=LINEAR_SEARCH_MAX)
            .map(|at| (at.to_string(), at.into()))
            .collect();
        let value =
            json!({"a": {"b": [{"c": 1}], "": 2, "x/y": {"~": 3}, "é": null}, "large": large});
        let pointers = "/a /a/ /a/b/0/c /a/b/1 /a/b/00 /a/x~1y/~0 /a/x /a/é /a/é/z a a/b / /large/16 /large/17 /a~";
        for path in pointers.split(' ').chain([""]) {
            assert_eq!(pointer(&value, path), value.pointer(path), "{path}");
        }
        let values = [
            json!({"a": 1, "b": [2]}),
            json!({"b": [2], "a": 1}),
            json!({"a": 1, "b": [2.0]}),
            json!({"a": 1, "c": [2]}),
            json!({"a": 1, "b": [2, 2]}),
            json!({"a": 1}),
        ];
        for (a, b) in values
            .iter()
            .flat_map(|a| values.iter().map(move |b| (a, b)))
        {
            assert_eq!(equal(a, b), a == b, "{a} {b}");
        }
    }
}
