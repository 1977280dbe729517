//! Tells by counting that a JSON document has no duplicate key. Only one that has is parsed a
//! second time, to name the key.

use serde_json::Value;

/// Whether `parsed` has as many members as its valid text `raw`, at all depths.
pub(super) fn all_kept(raw: &[u8], parsed: &Value) -> bool {
    members_in_text(raw) == members_in_value(parsed)
}

/// Outside strings, JSON has a colon only after a key.
fn members_in_text(raw: &[u8]) -> usize {
    let mut members = 0;
    let mut is_in_string = false;
    let mut bytes = raw.iter();

    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => members += 1,
            b'\\' => _ = bytes.next(),
            _ => {}
        }
    }
    members
}

fn members_in_value(value: &Value) -> usize {
    match value {
        Value::Object(map) => map.len() + map.values().map(members_in_value).sum::<usize>(),
        Value::Array(items) => items.iter().map(members_in_value).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_free_of_duplicates(raw: &str) -> bool {
        all_kept(raw.as_bytes(), &serde_json::from_str(raw).unwrap())
    }

    #[test]
    fn colons_quotes_and_backslashes_in_strings_are_no_members() {
        assert!(is_free_of_duplicates(
            r#"{"a:" : "\":", "b": ["\\", {"a:": ":"}], "c": {}}"#
        ));
    }

    #[test]
    fn a_duplicate_is_found_at_any_depth_and_in_any_spelling() {
        for raw in [
            r#"{"a": 1, "a": 1}"#,
            r#"{"a": {}, "a": {"b": 1}}"#,
            r#"{"a": [{"b": "\\", "b": 2}]}"#,
            r#"{"a": 1, "\u0061": 2}"#,
        ] {
            assert!(!is_free_of_duplicates(raw), "{raw}");
        }
    }
}
