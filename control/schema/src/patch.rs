//! The API's patch formats, as pure functions from object and patch to object.
//!
//! Server-side apply is not among them, because it also needs field ownership. The media type
//! selects the format, and the result is defaulted and validated like any other update.

mod json_patch;
mod list;
mod merge;
mod strategic;
#[cfg(test)]
mod strategic_tests;
mod three_way;

use serde_json::Value;

pub use self::json_patch::JsonPatchError;
pub use self::three_way::{Versions, ambiguous_list};
use crate::Gvk;
use crate::status::ApiError;
use crate::table::Table;

/// RFC 6902. `ops` is the request body. 422 for a failed `test` or a missing path, 400 for a
/// malformed body.
pub fn json(doc: &Value, ops: &[u8]) -> Result<Value, ApiError> {
    json_if_tests_pass(doc, ops)?.ok_or_else(|| does_not_apply(&"a test has failed"))
}

/// Works like [`json()`], but `None` if a `test` finds another value.
pub fn json_if_tests_pass(doc: &Value, ops: &[u8]) -> Result<Option<Value>, ApiError> {
    match json_explained(doc, ops) {
        Ok(patched) => Ok(Some(patched)),
        Err(JsonPatchError::TestFailed(_)) => Ok(None),
        Err(JsonPatchError::Refused(error)) => Err(error),
        Err(why @ JsonPatchError::MissingPath { .. }) => Err(does_not_apply(&why)),
    }
}

/// Works like [`json()`], but tells why a patch does not apply. For those of webhooks and policies,
/// whose users have no other hint.
pub fn json_explained(doc: &Value, ops: &[u8]) -> Result<Value, JsonPatchError> {
    json_patch::apply(doc, ops)
}

/// RFC 7386: objects merge, `null` deletes, everything else replaces.
pub fn merge(doc: &Value, patch: &Value) -> Result<Value, ApiError> {
    merge_into(doc.clone(), patch)
}

/// Like [`merge()`], for a caller that has a copy.
pub fn merge_into(doc: Value, patch: &Value) -> Result<Value, ApiError> {
    merge::apply(doc, patch)
}

/// Kubernetes' strategic merge patch, which merges lists by the keys in the schema of `gvk`. 415
/// for a kind without a schema.
pub fn strategic(doc: &Value, patch: &Value, gvk: &Gvk) -> Result<Value, ApiError> {
    strategic_into(doc.clone(), patch, gvk)
}

/// Like [`strategic()`], for a caller that has a copy.
pub fn strategic_into(doc: Value, patch: &Value, gvk: &Gvk) -> Result<Value, ApiError> {
    strategic::apply(doc, patch, gvk)
}

/// The patch of a client-side apply: strategic for a built-in kind, and otherwise a merge patch.
pub fn three_way(versions: Versions<'_>, built_in: Option<&Gvk>) -> Value {
    let schema = built_in.and_then(|gvk| Table::get().kind(gvk));
    three_way::of_object(versions, schema, false).into()
}

/// The error for a well-formed patch that does not apply. As in Kubernetes, the cause is only
/// logged.
fn does_not_apply(why: &dyn std::fmt::Display) -> ApiError {
    tracing::debug!(%why, "patch does not apply");
    let mut error = ApiError::new(
        422,
        "Invalid",
        "the server rejected our request due to an error in our request",
    );
    error.details = Some(Value::Object(serde_json::Map::new()));
    error
}
