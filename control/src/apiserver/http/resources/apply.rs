//! Server-side apply: PATCH with `application/apply-patch+yaml`.

use axum::body::Body;
use http::StatusCode;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::{Context, Target, group_version};
use kontiki_kinds::verbs::check_patched_uid;
use kontiki_kinds::verbs::list::{Query, flag};
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed;
use kontiki_schema::{Gvk, apply, strict, structural};
use serde_json::Value;

use super::Resources;
use super::objects::{response_format, write_options};
use crate::apiserver::api::{ObjectKey, WriteOptions};
use crate::apiserver::http::body::FieldValidation;
use crate::apiserver::http::{Call, HandlerResult, body, respond};

pub(crate) const MEDIA_TYPE: &str = "application/apply-patch+yaml";

impl Resources {
    /// Applies a configuration to an object or its status, and creates a missing object.
    pub(crate) async fn apply(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        target: Target,
        body: Body,
    ) -> HandlerResult {
        let subresource = target.subresource();
        let options = WriteOptions {
            is_apply: true,
            ..write_options(call, subresource)?
        };
        let force = flag(&call.query, "force");
        let format = response_format(call)?;

        let raw = body::read(call, body).await?;
        let applied = configuration(call, key, &key.kind.gvk(), &raw)?;

        let api_version = key.kind.api_version();
        let merge = |live: Option<&Value>, ctx: &Context, versions: &dyn apply::Versions| {
            match live {
                Some(live) => check_patched_uid(key.kind, &applied, live)?,
                None => refuse_uid(key, &applied)?,
            }
            let writer = options.writer(key.kind, &api_version, &ctx.now);
            body::blocking(raw.len(), || {
                apply::apply_across(
                    versions,
                    key.kind.type_ref(),
                    live,
                    &applied,
                    &writer,
                    force,
                )
            })
        };

        let (code, object) = match target {
            Target::Main => self.modify_or_create(call, key, &options, &merge).await?,
            _ => (
                StatusCode::OK,
                self.api
                    .modify_by(key, target, &options, &|old, ctx, versions| {
                        merge(Some(old), ctx, versions)
                    })
                    .await?,
            ),
        };
        Ok(respond::object(code, key.kind, &object, format))
    }
}

/// A configuration with a UID is only about that one object.
fn refuse_uid(key: ObjectKey<'_>, applied: &Value) -> Result<(), ApiError> {
    let uid = typed::metadata(applied).uid();
    let kind = key.kind;
    if uid.is_empty() {
        return Ok(());
    }
    let why = format!(
        "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
    );
    Err(ApiError::conflict(
        &kind.group,
        &kind.resource,
        key.name,
        &why,
    ))
}

fn require_manager(call: &Call) -> Result<(), ApiError> {
    if call
        .query
        .param("fieldManager")
        .is_some_and(|manager| !manager.is_empty())
    {
        return Ok(());
    }
    let error = FieldError::required("fieldManager", "is required for apply patch");
    Err(ApiError::invalid(
        "meta.k8s.io",
        "PatchOptions",
        "",
        &[error],
    ))
}

/// Decodes the body, which is YAML or JSON, as the object's kind or that of a subresource. Its name
/// follows from the path.
pub(crate) fn configuration(
    call: &Call,
    key: ObjectKey<'_>,
    gvk: &Gvk,
    raw: &[u8],
) -> Result<Value, ApiError> {
    require_manager(call)?;
    let validation = FieldValidation::parse(&call.query, "PatchOptions")?;
    let api_version = group_version(&gvk.group, &gvk.version);

    let (mut applied, mut errors) =
        body::blocking(raw.len(), || strict::read_json_or_yaml(gvk, raw))?;
    if key.kind.strategy.custom().is_some() && *gvk == key.kind.gvk() {
        errors.extend(
            structural::read_configuration(&mut applied)
                .map_err(|why| strict::decoding_error(gvk, &why))?,
        );
    }
    check_type(&api_version, &gvk.kind, &applied)?;

    // Dropping a field would take it from its other owners, so the field validation does not
    // matter.
    let unknown = errors.iter().find_map(|error| match error {
        strict::StrictError::Unknown(path) => Some(path),
        _ => None,
    });
    if let Some(field) = unknown {
        let namespace = typed::metadata(&applied).namespace();
        let name = typed::metadata(&applied).name();
        let what = format!("{namespace}/{name}; {api_version}, Kind={}", gvk.kind);
        let why = format!(
            "failed to create typed patch object ({what}): .{field}: field not declared in schema"
        );
        return Err(ApiError::new(500, "", why));
    }

    let errors = strict::texts(&errors);
    if validation == FieldValidation::Strict && !errors.is_empty() {
        return Err(strict::strict_apply_error(&errors));
    }
    call.warnings.extend(validation.enforce(gvk, errors)?);

    match typed::metadata(&applied).name() {
        "" => set_meta(&mut applied, "name", Some(key.name.into())),
        name if name != key.name => {
            let why = format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                key.name
            );
            return Err(ApiError::bad_request(why));
        }
        _ => {}
    }
    Ok(applied)
}

fn check_type(api_version: &str, kind: &str, applied: &Value) -> Result<(), ApiError> {
    for (field, expected) in [("apiVersion", api_version), ("kind", kind)] {
        match applied[field].as_str().unwrap_or_default() {
            "" => {
                return Err(ApiError::bad_request(format!(
                    "the applied configuration has no {field}"
                )));
            }
            found if found != expected => {
                let why = format!(
                    "the applied configuration has {field} {found}, not {expected} as in the URL"
                );
                return Err(ApiError::bad_request(why));
            }
            _ => {}
        }
    }
    Ok(())
}
