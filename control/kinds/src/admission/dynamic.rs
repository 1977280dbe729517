//! Admission that objects configure: webhooks, ValidatingAdmissionPolicies and
//! MutatingAdmissionPolicies.
//!
//! Everything here is pure. [`constraints`] selects what applies to a write, [`expressions`]
//! evaluates CEL, [`review`] is the protocol of webhooks. The API server keeps the [`prepared`]
//! objects, and sends the requests.

pub mod constraints;
pub mod expressions;
pub mod policy;
pub mod prepared;
pub mod review;
#[cfg(test)]
mod testing;

use kontiki_rules::keywords::{FailurePolicy, Keyword};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::admissionregistration_v1::ValidatingWebhook;
use serde_json::{Value, json};

use super::Attributes;

/// What to do when a webhook or a policy cannot decide: `Fail` is the default.
pub fn fails_closed(configuration: &Value) -> bool {
    // The spec of a policy has the same field.
    !FailurePolicy::Ignore.is(ValidatingWebhook::of(configuration).failure_policy())
}

/// The error for a write that a policy denies. `reason` may be empty.
pub fn denied(write: &Attributes<'_>, message: &str, reason: &str) -> ApiError {
    let mut error = write.forbidden(message);
    (error.code, error.reason) = match reason {
        "Unauthorized" => (401, "Unauthorized"),
        "Forbidden" => (403, "Forbidden"),
        "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
        _ => (422, "Invalid"),
    };

    if let Some(Value::Object(details)) = &mut error.details {
        details.insert("causes".into(), json!([{"message": message}]));
    }
    error
}
