//! Decodes JSON and YAML bodies strictly: prunes and reports unknown fields, reports duplicates,
//! rejects wrong types.
//!
//! It does so in one pass over the text, because a `Value` no longer contains duplicates, and
//! errors should follow the order of the document. Like Go's decoder it treats `null` as absent,
//! keeps the last duplicate or merges objects, and normalizes values (times to UTC, quantities and
//! bytes to their canonical text). Messages match Kubernetes'.
//!
//! To keep small bodies from expanding into large objects, the number of values is limited, YAML
//! aliases included. Reported errors are limited to 100, as in `sigs.k8s.io/json`.

mod leaf;
mod walk;

use kontiki_encodings::yaml;
use serde::de::{DeserializeSeed, IgnoredAny};
use serde_json::Value;

use crate::status::ApiError;
use crate::table::{Message, Table};
use crate::{Gvk, limits};
use walk::{Expect, Node, Walk};

/// A decoded body and its strict decoding errors.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decoded {
    /// The value has no unknown fields. The last duplicate wins, but in JSON, typed objects and
    /// maps merge.
    pub value: Value,
    /// `unknown field "spec.foo"` or `duplicate field "spec.replicas"`. `Warn`
    /// returns them as `Warning` headers, `Strict` as an error.
    pub strict_errors: Vec<String>,
}

/// What strict decoding objects to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StrictError {
    /// The field at this path is unknown.
    #[error("unknown field \"{0}\"")]
    Unknown(String),
    /// The field at this path appears twice.
    #[error("duplicate field \"{0}\"")]
    Duplicate(String),
    /// In YAML, Go names a duplicate by its line. This is the whole message.
    #[error("{0}")]
    DuplicateKey(String),
}

/// A body without its unknown fields, and its strict decoding errors.
pub type Checked = (Value, Vec<StrictError>);

impl From<Checked> for Decoded {
    fn from((value, errors): Checked) -> Self {
        Self {
            value,
            strict_errors: texts(&errors),
        }
    }
}

/// The messages, for warnings or an error.
pub fn texts(errors: &[StrictError]) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

/// Decodes a JSON body as `gvk`. 400 for invalid JSON or a wrong type. Without a schema, the body
/// is only parsed.
pub fn check(gvk: &Gvk, raw: &[u8]) -> Result<Decoded, ApiError> {
    read_json(gvk, raw, Walk::of_json()).map(Decoded::from)
}

fn read_json(gvk: &Gvk, raw: &[u8], mut walk: Walk) -> Result<Checked, ApiError> {
    let mut text = serde_json::Deserializer::from_slice(raw);
    let read = Node {
        walk: &mut walk,
        expect: expectation(gvk),
    }
    .deserialize(&mut text);
    let value = read
        .and_then(|value| text.end().map(|()| value))
        .map_err(|e| decoding_error(gvk, &e))?;
    finish(gvk, walk, value)
}

/// Decodes a YAML body. Behaves like `sigs.k8s.io/yaml`, except that it rejects multiple documents.
pub fn check_yaml(gvk: &Gvk, raw: &[u8]) -> Result<Decoded, ApiError> {
    read_typed_yaml(gvk, raw).map(Decoded::from)
}

fn read_typed_yaml(gvk: &Gvk, raw: &[u8]) -> Result<Checked, ApiError> {
    let mut walk = Walk::default();
    let value = read_yaml(raw, &mut walk, expectation(gvk))?;

    report_as_yaml(raw, &mut walk.strict_errors);
    finish(gvk, walk, value)
}

/// In YAML, Go names duplicates by their lines, also those of unknown fields, and reports them
/// first.
fn report_as_yaml(raw: &[u8], errors: &mut Vec<StrictError>) {
    if errors.is_empty() {
        return;
    }
    sort_by_path(errors);

    let duplicates = yaml::duplicates(raw, limits::STRICT_ERRORS_MAX);
    if !duplicates.is_empty() {
        errors.retain(|error| !matches!(error, StrictError::Duplicate(_)));
        let keys = duplicates.iter().map(ToString::to_string);
        errors.splice(..0, keys.map(StrictError::DuplicateKey));
    }
}

/// Go turns YAML and patched objects into JSON with sorted keys before it decodes them.
fn sort_by_path(errors: &mut [StrictError]) {
    errors.sort_by_cached_key(|error| match error {
        StrictError::Unknown(path) | StrictError::Duplicate(path) => path
            .split(['.', '[', ']'])
            .map(|step| (step.parse::<usize>().ok(), step.to_owned()))
            .collect(),
        StrictError::DuplicateKey(_) => Vec::new(),
    });
}

/// Decodes a YAML body that is probably JSON, as those of server-side apply are. JSON is faster to
/// read.
pub fn check_json_or_yaml(gvk: &Gvk, raw: &[u8]) -> Result<Decoded, ApiError> {
    read_json_or_yaml(gvk, raw).map(Decoded::from)
}

/// Works like [`check_json_or_yaml`], for a caller that tells the errors apart.
pub fn read_json_or_yaml(gvk: &Gvk, raw: &[u8]) -> Result<Checked, ApiError> {
    match read_json(gvk, raw, Walk::default()) {
        Err(_) if serde_json::from_slice::<IgnoredAny>(raw).is_err() => read_typed_yaml(gvk, raw),
        Err(error) => Err(error),
        Ok((value, mut errors)) => {
            report_as_yaml(raw, &mut errors);
            Ok((value, errors))
        }
    }
}

/// Parses a YAML document without a schema.
pub fn plain_yaml(raw: &[u8]) -> Result<Value, ApiError> {
    Ok(read_yaml(raw, &mut Walk::default(), Expect::Anything)?.unwrap_or(Value::Null))
}

fn read_yaml(raw: &[u8], walk: &mut Walk, expect: Expect) -> Result<Option<Value>, ApiError> {
    yaml::from_slice_seed(raw, Node { walk, expect }).map_err(|error| {
        ApiError::bad_request(format!("error converting YAML to JSON: yaml: {error}"))
    })
}

/// Duplicate fields in a body without a schema, such as a patch.
pub fn duplicates(raw: &[u8]) -> Vec<String> {
    texts(&read_untyped(raw).1)
}

/// Duplicate and unknown fields in the operations of a JSON patch.
pub fn check_json_patch(raw: &[u8]) -> Vec<String> {
    let (patch, mut errors) = read_untyped(raw);

    let operations = patch.as_array().into_iter().flatten().enumerate();
    let unknown = operations.flat_map(|(at, operation)| {
        let names = operation
            .as_object()
            .into_iter()
            .flat_map(|fields| fields.keys());
        names
            .filter(|name| !matches!(name.as_str(), "op" | "path" | "from" | "value"))
            .map(move |name| StrictError::Unknown(format!("[{at}].{name}")))
    });
    errors.extend(unknown.take(limits::STRICT_ERRORS_MAX));

    sort_by_path(&mut errors);
    errors
        .iter()
        .map(|error| format!("json patch {error}"))
        .collect()
}

fn read_untyped(raw: &[u8]) -> Checked {
    let mut walk = Walk::default();
    let mut text = serde_json::Deserializer::from_slice(raw);
    // The actual parser reports invalid JSON.
    let value = Node {
        walk: &mut walk,
        expect: Expect::Anything,
    }
    .deserialize(&mut text);
    (value.ok().flatten().unwrap_or_default(), walk.strict_errors)
}

/// Removes and reports unknown fields of a patched object. 400 for a wrong type.
pub fn prune(gvk: &Gvk, object: &mut Value) -> Result<Vec<String>, ApiError> {
    let mut walk = Walk::default();
    let node = Node {
        walk: &mut walk,
        expect: expectation(gvk),
    };
    let value = node
        .deserialize(object.take())
        .map_err(|e| decoding_error(gvk, &e))?;
    sort_by_path(&mut walk.strict_errors);

    let decoded = Decoded::from(finish(gvk, walk, value)?);
    *object = decoded.value;
    Ok(decoded.strict_errors)
}

/// Reads a message at `path` of a custom resource. Returns it without unknown fields, and their
/// paths. The error is one of type.
pub(crate) fn read_message(
    message: &'static Message,
    path: &str,
    value: Value,
) -> Result<(Value, Vec<String>), String> {
    let mut walk = Walk::below(path);
    let node = Node {
        walk: &mut walk,
        expect: Expect::Message(message),
    };
    let value = node.deserialize(value).map_err(|error| error.to_string())?;
    let path = |error| match error {
        StrictError::Unknown(path) => Some(path),
        // A `Value` has none.
        StrictError::Duplicate(_) | StrictError::DuplicateKey(_) => None,
    };

    match walk.type_error {
        Some(error) => Err(error),
        None => Ok((
            value.unwrap_or(Value::Null),
            walk.strict_errors.into_iter().filter_map(path).collect(),
        )),
    }
}

/// The error for `fieldValidation=Strict`: `Pod in version "v1" cannot be handled as a Pod: strict
/// decoding error: …`.
pub fn strict_decoding_error(gvk: &Gvk, strict_errors: &[String]) -> ApiError {
    decoding_error(
        gvk,
        &format!("strict decoding error: {}", joined(strict_errors)),
    )
}

/// The same for the configuration of a server-side apply.
pub fn strict_apply_error(strict_errors: &[String]) -> ApiError {
    let errors = joined(strict_errors);
    ApiError::bad_request(format!(
        "error strict decoding patch: error converting YAML to JSON: {errors}"
    ))
}

/// The duplicate keys of YAML come first, and are one error with a line for each.
fn joined(errors: &[String]) -> String {
    let count = errors
        .iter()
        .take_while(|error| error.starts_with("line "))
        .count();
    let (keys, others) = errors.split_at(count);

    let mut parts = others.to_vec();
    if !keys.is_empty() {
        parts.insert(
            0,
            format!("yaml: unmarshal errors:\n  {}", keys.join("\n  ")),
        );
    }
    parts.join(", ")
}

fn expectation(gvk: &Gvk) -> Expect {
    Table::get()
        .kind(gvk)
        .map_or(Expect::Anything, Expect::Message)
}

fn finish(gvk: &Gvk, walk: Walk, value: Option<Value>) -> Result<Checked, ApiError> {
    if let Some(error) = walk.type_error {
        return Err(decoding_error(gvk, &error));
    }
    Ok((value.unwrap_or(Value::Null), walk.strict_errors))
}

/// The error for a body that cannot be read as its kind.
pub fn decoding_error(gvk: &Gvk, why: &dyn std::fmt::Display) -> ApiError {
    let Gvk { version, kind, .. } = gvk;
    ApiError::bad_request(format!(
        "{kind} in version \"{version}\" cannot be handled as a {kind}: {why}"
    ))
}

#[cfg(test)]
mod tests;
