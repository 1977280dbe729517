//! Decodes JSON and YAML bodies strictly: prunes and reports unknown fields, reports duplicates, rejects wrong types.
//!
//! It does so in one pass over the text, because a `Value` no longer contains duplicates, and errors should follow the
//! order of the document. Like Go's decoder it treats `null` as absent, keeps the last duplicate, and normalizes values
//! (times to UTC, numeric quantities to text). Messages match Kubernetes'.
//!
//! To keep small bodies from expanding into large objects, the number of values is limited, YAML aliases included.
//! Reported errors are limited to 100, as in `sigs.k8s.io/json`.

mod leaf;
mod walk;

use serde::de::DeserializeSeed;
use serde_json::Value;
use serde_saphyr::options::DuplicateKeyPolicy;

use crate::Gvk;
use crate::limits;
use crate::status::ApiError;
use crate::table::{Message, Table};
use walk::{Expect, Node, Walk};

/// A decoded body and its strict decoding errors.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decoded {
    /// Without unknown fields. The last duplicate wins.
    pub value: Value,
    /// `unknown field "spec.foo"` or `duplicate field "spec.replicas"`, in document order. `Warn` returns them as
    /// `Warning` headers, `Strict` as an error.
    pub strict_errors: Vec<String>,
}

/// Decodes a JSON body as `gvk`. 400 for invalid JSON or a wrong type. Without a schema, the body is only parsed.
pub fn check(gvk: &Gvk, raw: &[u8]) -> Result<Decoded, ApiError> {
    let mut walk = Walk::default();
    let mut text = serde_json::Deserializer::from_slice(raw);
    let read = Node { walk: &mut walk, expect: expectation(gvk) }.deserialize(&mut text);
    let value = read.and_then(|value| text.end().map(|()| value)).map_err(|e| decoding_error(gvk, &e))?;
    finish(gvk, walk, value)
}

/// Decodes a YAML body. Behaves like `sigs.k8s.io/yaml`, except that it rejects multiple documents.
pub fn check_yaml(gvk: &Gvk, raw: &[u8]) -> Result<Decoded, ApiError> {
    let mut walk = Walk::of_yaml();
    let value = read_yaml(raw, &mut walk, expectation(gvk))?;
    finish(gvk, walk, value)
}

/// Parses a YAML document without a schema.
pub fn plain_yaml(raw: &[u8]) -> Result<Value, ApiError> {
    let mut walk = Walk::of_yaml();
    Ok(read_yaml(raw, &mut walk, Expect::Anything)?.unwrap_or(Value::Null))
}

fn read_yaml(raw: &[u8], walk: &mut Walk, expect: Expect) -> Result<Option<Value>, ApiError> {
    with_deep_stack(|| {
        serde_saphyr::with_deserializer_from_slice_with_options(raw, yaml_options(), |document| {
            Node { walk, expect }.deserialize(document)
        })
        .map_err(|error| ApiError::bad_request(format!("error converting YAML to JSON: {error}")))
    })?
}

fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: limits::OBJECT_DEPTH_MAX,
            max_documents: 1,
            max_nodes: limits::BODY_VALUES_MAX,
            max_total_scalar_bytes: limits::YAML_TEXT_SIZE_MAX,
            // Expansion is limited by events and text size instead.
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: limits::YAML_ALIASED_VALUES_MAX },
        // Reported as strict errors.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        legacy_octal_numbers: true,
        with_snippet: false,
    }
}

/// The YAML parser needs up to 20 KB of stack per level, so deep documents would overflow a normal thread's stack and
/// abort the process.
fn with_deep_stack<T: Send>(read: impl FnOnce() -> T + Send) -> Result<T, ApiError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("yaml".into()).stack_size(limits::YAML_STACK_SIZE);
        let reading = thread.spawn_scoped(scope, read).map_err(ApiError::internal)?;
        reading.join().map_err(|panic| std::panic::resume_unwind(panic))
    })
}

/// Duplicate fields in a body without a schema, such as a patch.
#[must_use]
pub fn duplicates(raw: &[u8]) -> Vec<String> {
    let mut walk = Walk::default();
    let mut text = serde_json::Deserializer::from_slice(raw);
    // The actual parser reports invalid JSON.
    let _ = Node { walk: &mut walk, expect: Expect::Anything }.deserialize(&mut text);
    walk.strict_errors
}

/// Removes and reports unknown fields of a patched object. 400 for a wrong type.
pub fn prune(gvk: &Gvk, object: &mut Value) -> Result<Vec<String>, ApiError> {
    let mut walk = Walk::default();
    let node = Node { walk: &mut walk, expect: expectation(gvk) };
    let value = node.deserialize(object.take()).map_err(|e| decoding_error(gvk, &e))?;
    let decoded = finish(gvk, walk, value)?;
    *object = decoded.value;
    Ok(decoded.strict_errors)
}

/// Reads a message at `path` of a custom resource. Returns it without unknown fields, and their paths. The error is one of
/// type.
pub(crate) fn read_message(
    message: &'static Message,
    path: &str,
    value: Value,
) -> Result<(Value, Vec<String>), String> {
    let mut walk = Walk::below(path);
    let node = Node { walk: &mut walk, expect: Expect::Message(message) };
    let value = node.deserialize(value).map_err(|error| error.to_string())?;
    let path = |error: &String| {
        let path = error.strip_prefix("unknown field \"").and_then(|error| error.strip_suffix('"'));
        path.unwrap_or(error).to_owned()
    };
    match walk.type_error {
        Some(error) => Err(error),
        None => Ok((value.unwrap_or(Value::Null), walk.strict_errors.iter().map(path).collect())),
    }
}

/// The error for `fieldValidation=Strict`: `Pod in version "v1" cannot be handled as a Pod: strict decoding error: …`.
#[must_use]
pub fn strict_decoding_error(gvk: &Gvk, strict_errors: &[String]) -> ApiError {
    decoding_error(gvk, &format!("strict decoding error: {}", strict_errors.join(", ")))
}

fn expectation(gvk: &Gvk) -> Expect {
    Table::get().kind(gvk).map_or(Expect::Anything, Expect::Message)
}

fn finish(gvk: &Gvk, walk: Walk, value: Option<Value>) -> Result<Decoded, ApiError> {
    if let Some(error) = walk.type_error {
        return Err(decoding_error(gvk, &error));
    }
    Ok(Decoded { value: value.unwrap_or(Value::Null), strict_errors: walk.strict_errors })
}

/// The error for a body that cannot be read as its kind.
#[must_use]
pub fn decoding_error(gvk: &Gvk, why: &dyn std::fmt::Display) -> ApiError {
    let Gvk { version, kind, .. } = gvk;
    ApiError::bad_request(format!("{kind} in version \"{version}\" cannot be handled as a {kind}: {why}"))
}

#[cfg(test)]
mod tests;
