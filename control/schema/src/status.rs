//! API errors as Kubernetes `Status` objects.
//!
//! Messages are upstream's word for word: kubectl prints them, and clients match on `reason` and
//! sometimes on text.

use std::borrow::Cow;
use std::fmt;

use serde_json::{Map, Value, json};

use crate::limits;

/// Truncates `text` after about `size_max` bytes, so that a response never echoes a megabyte of
/// input.
pub fn truncated(text: &str, size_max: usize) -> Cow<'_, str> {
    if text.len() <= size_max {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}…", &text[..text.floor_char_boundary(size_max)]))
}

/// A client's value, truncated for an error message.
fn truncated_value(value: &str) -> Cow<'_, str> {
    truncated(value, limits::SHOWN_VALUE_SIZE_MAX)
}

/// The start of a value as JSON. The rest is never written out, because each item of a long list
/// may have an error that shows the whole list.
fn truncated_json(value: &Value) -> String {
    // With room for one more character, which shows that there is a rest.
    let mut start = std::io::Cursor::new([0; limits::SHOWN_VALUE_SIZE_MAX + 4]);
    // Fails when the buffer is full.
    let _ = serde_json::to_writer(&mut start, value);
    let size = usize::try_from(start.position()).expect("within the buffer");
    truncated_value(&String::from_utf8_lossy(&start.get_ref()[..size])).into_owned()
}

/// A validation error of one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// `FieldValueRequired`, `FieldValueInvalid`, `FieldValueNotSupported`, `FieldValueForbidden`,
    /// `FieldValueDuplicate`, `FieldValueNotFound`, `FieldValueTooLong`, `FieldValueTooMany`,
    /// `FieldValueTypeInvalid`.
    pub reason: &'static str,
    /// `spec.containers[0].image`.
    pub field: String,
    /// The message lacks the field, as in `Required value` or `Invalid value: "x": must be …`.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.message)
    }
}

impl FieldError {
    pub fn required(field: impl Into<String>, detail: &str) -> Self {
        let message = if detail.is_empty() {
            "Required value".to_owned()
        } else {
            format!("Required value: {detail}")
        };
        Self {
            reason: "FieldValueRequired",
            field: field.into(),
            message,
        }
    }

    /// Formats `value` as Kubernetes does: strings quoted, numbers bare.
    pub fn invalid(field: impl Into<String>, value: &Value, detail: &str) -> Self {
        let message = format!("Invalid value: {}: {detail}", truncated_json(value));
        Self {
            reason: "FieldValueInvalid",
            field: field.into(),
            message,
        }
    }

    pub fn not_supported(field: impl Into<String>, value: &str, supported: &[&str]) -> Self {
        let list = supported
            .iter()
            .map(|s| format!("{s:?}"))
            .collect::<Vec<_>>()
            .join(", ");
        let message = format!(
            "Unsupported value: {:?}: supported values: {list}",
            truncated_value(value)
        );
        Self {
            reason: "FieldValueNotSupported",
            field: field.into(),
            message,
        }
    }

    pub fn forbidden(field: impl Into<String>, detail: &str) -> Self {
        Self {
            reason: "FieldValueForbidden",
            field: field.into(),
            message: format!("Forbidden: {detail}"),
        }
    }

    pub fn duplicate(field: impl Into<String>, value: &Value) -> Self {
        Self {
            reason: "FieldValueDuplicate",
            field: field.into(),
            message: format!("Duplicate value: {}", truncated_json(value)),
        }
    }

    pub fn not_found(field: impl Into<String>, value: &Value) -> Self {
        Self {
            reason: "FieldValueNotFound",
            field: field.into(),
            message: format!("Not found: {}", truncated_json(value)),
        }
    }

    pub fn too_long(field: impl Into<String>, max_bytes: usize) -> Self {
        let message = format!("Too long: may not be more than {max_bytes} bytes");
        Self {
            reason: "FieldValueTooLong",
            field: field.into(),
            message,
        }
    }

    pub fn too_many(field: impl Into<String>, count: usize, max: usize) -> Self {
        let message = format!("Too many: {count}: must have at most {max} items");
        Self {
            reason: "FieldValueTooMany",
            field: field.into(),
            message,
        }
    }

    pub fn type_invalid(field: impl Into<String>, detail: &str) -> Self {
        Self {
            reason: "FieldValueTypeInvalid",
            field: field.into(),
            message: format!("Invalid value: {detail}"),
        }
    }
}

/// An error response. `details` is in its wire form.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub code: u16,
    /// Empty if upstream gives none.
    pub reason: &'static str,
    pub message: String,
    pub details: Option<Value>,
    /// Continue token for the rest of a paged list whose revision has been compacted.
    pub continue_token: Option<String>,
}

/// `pods` or `leases.coordination.k8s.io`.
pub fn qualified_resource(group: &str, resource: &str) -> String {
    if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    }
}

impl ApiError {
    pub fn new(code: u16, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            reason,
            message: message.into(),
            details: None,
            continue_token: None,
        }
    }

    fn named(mut self, group: &str, kind: &str, name: &str) -> Self {
        let mut details = Map::new();
        if !name.is_empty() {
            details.insert("name".into(), truncated_value(name).into());
        }
        if !group.is_empty() {
            details.insert("group".into(), group.into());
        }
        if !kind.is_empty() {
            details.insert("kind".into(), kind.into());
        }
        self.details = Some(Value::Object(details));
        self
    }

    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let what = qualified_resource(group, resource);
        Self::new(404, "NotFound", format!("{what} \"{name}\" not found"))
            .named(group, resource, name)
    }

    /// Makes the error for paths and resources that are not served.
    pub fn unknown_resource() -> Self {
        Self::new(
            404,
            "NotFound",
            "the server could not find the requested resource",
        )
    }

    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        let what = qualified_resource(group, resource);
        Self::new(
            409,
            "AlreadyExists",
            format!("{what} \"{name}\" already exists"),
        )
        .named(group, resource, name)
    }

    pub fn conflict(group: &str, resource: &str, name: &str, why: &str) -> Self {
        let what = qualified_resource(group, resource);
        let message = format!("Operation cannot be fulfilled on {what} \"{name}\": {why}");
        Self::new(409, "Conflict", message).named(group, resource, name)
    }

    /// The conflict of a write with a stale `resourceVersion`.
    pub fn stale(group: &str, resource: &str, name: &str) -> Self {
        let why = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(group, resource, name, why)
    }

    /// 422 with a cause for each field error.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let left_out = errors.len().saturating_sub(limits::FIELD_ERRORS_MAX);
        let errors = &errors[..errors.len() - left_out];
        let mut texts: Vec<String> = errors
            .iter()
            .map(|e| format!("{}: {}", e.field, e.message))
            .collect();
        if left_out > 0 {
            texts.push(format!("and {left_out} more"));
        }
        let list = if let [one] = texts.as_slice() {
            one.clone()
        } else {
            format!("[{}]", texts.join(", "))
        };

        let what = qualified_resource(group, kind);
        let mut error = Self::new(
            422,
            "Invalid",
            format!("{what} \"{}\" is invalid: {list}", truncated_value(name)),
        )
        .named(group, kind, name);

        let causes: Vec<Value> = errors
            .iter()
            .map(|e| json!({"reason": e.reason, "message": e.message, "field": e.field}))
            .collect();
        if let Some(Value::Object(details)) = &mut error.details {
            details.insert("causes".into(), Value::Array(causes));
        }
        error
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    pub fn forbidden(group: &str, resource: &str, name: &str, why: &str) -> Self {
        let what = qualified_resource(group, resource);
        let quoted = if name.is_empty() {
            String::new()
        } else {
            format!(" \"{name}\"")
        };
        Self::new(
            403,
            "Forbidden",
            format!("{what}{quoted} is forbidden: {why}"),
        )
        .named(group, resource, name)
    }

    pub fn method_not_allowed() -> Self {
        Self::new(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        )
    }

    pub fn unsupported_media_type(message: impl Into<String>) -> Self {
        Self::new(415, "UnsupportedMediaType", message)
    }

    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(410, "Expired", message)
    }

    /// A request that exceeded its deadline.
    pub fn timeout() -> Self {
        Self::new(
            504,
            "Timeout",
            "Timeout: request did not complete within the allotted timeout",
        )
    }

    /// A read at a revision that this server has not reached yet. Clients retry after a second.
    pub fn too_large_resource_version(requested: i64, current: i64) -> Self {
        let message =
            format!("Timeout: Too large resource version: {requested}, current: {current}");
        let mut error = Self::new(504, "Timeout", message);
        let cause =
            json!({"reason": "ResourceVersionTooLarge", "message": "Too large resource version"});
        error.details = Some(json!({"causes": [cause], "retryAfterSeconds": 1}));
        error
    }

    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(
            500,
            "InternalError",
            format!("Internal error occurred: {message}"),
        )
    }

    /// The store is unreachable or has no quorum. Clients retry after the given seconds.
    pub fn unavailable(message: impl Into<String>, retry_after_s: u32) -> Self {
        let mut error = Self::new(503, "ServiceUnavailable", message);
        error.details = Some(json!({"retryAfterSeconds": retry_after_s}));
        error
    }

    /// The request was throttled. Clients retry after the given seconds.
    pub fn too_many_requests(retry_after_s: u64) -> Self {
        let message =
            "the server has received too many requests and has asked us to try again later";
        let mut error = Self::new(429, "TooManyRequests", message);
        error.details = Some(json!({"retryAfterSeconds": retry_after_s}));
        error
    }

    /// The `Status` object on the wire.
    pub fn to_status(&self) -> Value {
        let mut status = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": truncated(&self.message, limits::STATUS_MESSAGE_SIZE_MAX),
        });

        let map = status.as_object_mut().expect("a JSON object");
        if !self.reason.is_empty() {
            map.insert("reason".into(), self.reason.into());
        }
        if let Some(continue_token) = &self.continue_token {
            map["metadata"] = json!({"continue": continue_token});
        }
        if let Some(details) = &self.details {
            map.insert("details".into(), details.clone());
        }
        map.insert("code".into(), self.code.into());
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_is_shown_up_to_a_whole_character() {
        for size in limits::SHOWN_VALUE_SIZE_MAX - 16..limits::SHOWN_VALUE_SIZE_MAX + 4 {
            let value = json!([format!("{}𝄞𝄞", "a".repeat(size))]);
            assert_eq!(truncated_json(&value), truncated_value(&value.to_string()));
        }
    }
}
