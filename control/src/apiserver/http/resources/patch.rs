//! PATCH with a JSON patch, a merge patch or a strategic merge patch. Server-side apply is in
//! [`apply`].

mod members;

use axum::body::Body;
use http::StatusCode;
use kontiki_kinds::catalog::{Context, Kind, Target};
use kontiki_kinds::verbs;
use kontiki_kinds::verbs::list::Query;
use kontiki_schema::apply::without_managed_fields;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed;
use kontiki_schema::{Gvk, patch, strict};
use serde_json::Value;

use super::objects::{response_format, write_options};
use super::{Resources, apply};
use crate::apiserver::api::ObjectKey;
use crate::apiserver::http::body::FieldValidation;
use crate::apiserver::http::negotiate::media_type;
use crate::apiserver::http::{Call, HandlerResult, body, respond};

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";

impl Resources {
    /// PATCH of an object or its status.
    pub(crate) async fn patch(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        target: Target,
        body: Body,
    ) -> HandlerResult {
        if media_type(&call.headers) == apply::MEDIA_TYPE {
            return self.apply(call, key, target, body).await;
        }

        check_media_type(key.kind, media_type(&call.headers))?;
        reject_force(call)?;
        let options = write_options(call, target.subresource())?;
        let format = response_format(call)?;
        let gvk = key.kind.gvk();
        let validation = FieldValidation::parse(&call.query, "PatchOptions")?;

        let raw = body::read(call, body).await?;
        let patch = Patch::parse(media_type(&call.headers), &raw)?;
        // Parsing loses duplicate keys, so look for them in the raw body.
        let of_patch = body::blocking(raw.len(), || match &patch {
            Patch::Json(_) => strict::check_json_patch(&raw),
            Patch::Merge(parsed) | Patch::Strategic(parsed) if members::all_kept(&raw, parsed) => {
                Vec::new()
            }
            Patch::Merge(_) | Patch::Strategic(_) => strict::duplicates(&raw),
        });

        let decode = |new: &mut Value, old: &Value| {
            let mut strict_errors = of_patch.clone();
            strict_errors.extend(verbs::prune_patched(key.kind, new, old)?);
            verbs::check_type(key.kind, new)?;
            validation.enforce(&gvk, strict_errors)
        };
        let edit = |old: &Value, _: &Context| {
            body::blocking(raw.len(), || {
                let mut new = patch.apply(old, &gvk)?;
                call.warnings
                    .extend(decode(&mut new, old).map_err(|error| undecodable(&raw, error))?);
                verbs::check_patched_uid(key.kind, &new, old)?;
                Ok(new)
            })
        };

        let object = self.api.modify(key, target, &options, edit).await?;
        Ok(respond::object(StatusCode::OK, key.kind, &object, format))
    }
}

fn reject_force(call: &Call) -> Result<(), ApiError> {
    if call.query.param("force").is_none() {
        return Ok(());
    }

    let errors = [FieldError::forbidden(
        "force",
        "may not be specified for non-apply patch",
    )];
    Err(ApiError::invalid(
        "meta.k8s.io",
        "PatchOptions",
        "",
        &errors,
    ))
}

/// Custom resources have no strategic merge patch.
pub(super) fn check_media_type(kind: &Kind, media_type: &str) -> Result<(), ApiError> {
    match (media_type, kind.strategy.custom()) {
        (JSON_PATCH | MERGE_PATCH, _) | (STRATEGIC_PATCH, None) => Ok(()),
        (_, None) => Err(unknown_format()),
        (_, Some(_)) => Err(ApiError::unsupported_media_type(format!(
            "the body of the request was in an unknown format - accepted media types include: \
             {JSON_PATCH}, {MERGE_PATCH}, {}",
            apply::MEDIA_TYPE
        ))),
    }
}

fn unknown_format() -> ApiError {
    ApiError::unsupported_media_type("415: Unsupported Media Type")
}

/// A result that cannot be decoded makes the patch invalid, although the request itself is
/// well-formed.
fn undecodable(patch: &[u8], error: ApiError) -> ApiError {
    if error.code != 400 {
        return error;
    }
    let patch = Value::from(String::from_utf8_lossy(patch));
    let invalid = FieldError::invalid("patch", &patch, &error.message);
    ApiError::invalid("", "", "", &[invalid])
}

/// A patch in one of the supported formats.
pub(crate) enum Patch<'a> {
    Json(&'a [u8]),
    Merge(Value),
    Strategic(Value),
}

impl<'a> Patch<'a> {
    /// # Errors
    /// 415 for an unsupported format, 400 for invalid JSON.
    pub(crate) fn parse(media_type: &str, raw: &'a [u8]) -> Result<Self, ApiError> {
        let document = || match body::blocking(raw.len(), || serde_json::from_slice(raw)) {
            Ok(document @ Value::Object(_)) => Ok(document),
            Ok(_) => Err(ApiError::bad_request(
                "error decoding patch: it must be a JSON object",
            )),
            Err(error) => Err(ApiError::bad_request(format!(
                "error decoding patch: {error}"
            ))),
        };

        match media_type {
            JSON_PATCH => Ok(Self::Json(raw)),
            MERGE_PATCH => Ok(Self::Merge(document()?)),
            STRATEGIC_PATCH => {
                // Upstream patches a typed object, whose type no patch can change. Autoscalers send
                // the kind of a Deployment to its `scale`.
                let mut patch = document()?;
                if let Value::Object(fields) = &mut patch {
                    fields.retain(|name, value| {
                        !(value.is_string() && matches!(name.as_str(), "apiVersion" | "kind"))
                    });
                }
                Ok(Self::Strategic(patch))
            }
            _ => Err(unknown_format()),
        }
    }

    pub(crate) fn apply(&self, old: &Value, gvk: &Gvk) -> Result<Value, ApiError> {
        // managedFields are often most of an object, and are copied only for a patch that edits
        // them.
        let copy = |patch: &Value| {
            let mut named = typed::metadata(patch)
                .json()
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, _)| name);
            // Also as part of a directive.
            let edits_managers = named.any(|name| name.ends_with("managedFields"));
            if edits_managers {
                old.clone()
            } else {
                without_managed_fields(old)
            }
        };

        match self {
            Self::Json(ops) => patch::json(old, ops),
            Self::Merge(document) => patch::merge_into(copy(document), document),
            Self::Strategic(document) => patch::strategic_into(copy(document), document, gvk),
        }
    }
}
