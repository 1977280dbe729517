//! The size of an object, as far as the limit on stored objects is concerned.
//!
//! Kubernetes stores built-in kinds as protobuf, in which text is not escaped and bytes are not
//! base64. We store JSON, so that overhead does not count. Custom resources are JSON in both.

use kontiki_kinds::catalog::Kind;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use crate::limits::{OBJECT_JSON_SIZE_MAX, OBJECT_SIZE_MAX};

/// `json_size` is that of the encoded `object`.
///
/// # Errors
/// 413 if it is too large.
pub(super) fn check(kind: &Kind, object: &Value, json_size: usize) -> Result<(), ApiError> {
    let is_built_in = kind.strategy.custom().is_none();
    let fits = json_size <= OBJECT_SIZE_MAX
        || (is_built_in
            && json_size <= OBJECT_JSON_SIZE_MAX
            && json_size <= OBJECT_SIZE_MAX + escapes(object) + base64_overhead(kind, object));
    if fits {
        return Ok(());
    }

    let why = format!("Request entity too large: limit is {OBJECT_SIZE_MAX}");
    Err(ApiError::new(413, "RequestEntityTooLarge", why))
}

/// The bytes that escaping adds to the strings in a value.
fn escapes(value: &Value) -> usize {
    let added = |byte| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 1,
        0..0x20 => r"\u0000".len() - 1,
        _ => 0,
    };

    match value {
        Value::String(text) => text.bytes().map(added).sum(),
        Value::Array(items) => items.iter().map(escapes).sum(),
        Value::Object(fields) => fields.values().map(escapes).sum(),
        _ => 0,
    }
}

/// Only Secrets and ConfigMaps hold many bytes.
fn base64_overhead(kind: &Kind, object: &Value) -> usize {
    let field = match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "secrets") => "data",
        ("", "configmaps") => "binaryData",
        _ => return 0,
    };

    let values = object[field]
        .as_object()
        .into_iter()
        .flat_map(|it| it.values());
    values
        .filter_map(Value::as_str)
        .map(|it| it.len() / 4)
        .sum()
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::catalog::kind;
    use serde_json::json;

    use super::*;

    #[test]
    fn escapes_and_base64_do_not_count() {
        let fits = |resource: &str, letter: &str, count: usize| {
            let object = json!({"data": {"file": letter.repeat(count)}});
            check(kind("", resource), &object, object.to_string().len()).is_ok()
        };

        for letter in ["a", "\"", "\n", "\x1b"] {
            assert!(fits("configmaps", letter, 1 << 20), "{letter:?}");
            assert!(!fits("configmaps", letter, OBJECT_SIZE_MAX), "{letter:?}");
        }
        assert!(fits("secrets", "AAAA", OBJECT_SIZE_MAX / 3 - 100));
        assert!(!fits("secrets", "AAAA", OBJECT_SIZE_MAX / 3));
    }
}
