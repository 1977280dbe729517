//! The `scale` subresource: an object's replicas, read and written as an `autoscaling/v1` Scale.

use axum::body::Body;
use http::StatusCode;
use kontiki_auth::authorization::Verb;
use kontiki_kinds::admission::Operation;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::{Kind, SCALE, Target};
use kontiki_kinds::verbs::list::flag;
use kontiki_kinds::verbs::{check_path, check_type_of, check_uid};
use kontiki_schema::apply::{Versions, apply_across};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use kontiki_schema::views;
use serde_json::{Value, json};

use super::objects::{response_format, write_options};
use super::patch::{Patch, check_media_type};
use super::{Resources, apply};
use crate::apiserver::api::{ObjectKey, WriteOptions};
use crate::apiserver::http::negotiate::media_type;
use crate::apiserver::http::{Call, HandlerResult, body, respond};
use crate::clock;
use crate::object::copy_metadata_field;

views! {
    /// Unlike the view of `autoscaling/v1`, this tells absent replicas from zero.
    Scale {
        replicas "/spec/replicas": &'a Value,
    }
}

/// The body of a write.
enum Change<'a> {
    Replace(Value),
    Patch(Patch<'a>),
    Apply(Value),
}

impl Resources {
    pub(crate) async fn scale(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        verb: Verb,
        body: Body,
    ) -> HandlerResult {
        let format = response_format(call)?;
        let object = match verb {
            Verb::Get => self.api.get(key).await?,
            _ => {
                self.write_scale(call, key, verb, &body::read(call, body).await?)
                    .await?
            }
        };

        let scale = scale_of(key.kind, &object)?;
        Ok(respond::object(StatusCode::OK, &SCALE, &scale, format))
    }

    /// Returns the scaled object.
    async fn write_scale(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        verb: Verb,
        raw: &[u8],
    ) -> Result<Value, ApiError> {
        let gvk = SCALE.gvk();
        let change = match (verb, media_type(&call.headers)) {
            (Verb::Patch, apply::MEDIA_TYPE) => {
                Change::Apply(apply::configuration(call, key, &gvk, raw)?)
            }
            (Verb::Patch, format) => {
                check_media_type(key.kind, format)?;
                Change::Patch(Patch::parse(format, raw)?)
            }
            _ => Change::Replace(body::plain(&call.headers, raw)?),
        };
        let options = WriteOptions {
            is_apply: matches!(change, Change::Apply(_)),
            ..write_options(call, "scale")?
        };

        let stale = ApiError::stale(&key.kind.group, &key.kind.resource, key.name);

        // The request's timeout ends the retries.
        loop {
            let mut object = self.api.get(key).await?;
            let present = scale_of(key.kind, &object)?;
            let mut wanted = match &change {
                Change::Replace(scale) => scale.clone(),
                Change::Patch(patch) => patch.apply(&present, &gvk)?,
                Change::Apply(applied) => {
                    let force = flag(&call.query, "force");
                    self.api
                        .with_versions(key.kind, |versions| {
                            merge(versions, key.kind, &mut object, applied, &options, force)
                        })
                        .await?
                }
            };

            check_type_of("autoscaling", "v1", "Scale", &mut wanted)?;
            check_path(key.kind, key.namespace, key.name, &mut wanted)?;
            let stored = typed::metadata(&object);
            check_uid(key.kind, key.name, &wanted, stored.uid())?;
            let is_current = match typed::metadata(&wanted).resource_version() {
                "" => true,
                "0" => key.kind.strategy.allows_unconditional_update(),
                version => version == stored.resource_version(),
            };
            if !is_current {
                // A conflict with the client's own version is final.
                return Err(stale);
            }

            let options = self
                .api
                .admission()
                .admit(
                    Operation::Update,
                    key,
                    options.clone(),
                    Some(&present),
                    &mut wanted,
                )
                .await?;
            key.kind.strategy.apply_scale(&mut object, &wanted)?;
            // The object keeps its resource version, so this fails if admission has seen an
            // outdated Scale.
            match self
                .api
                .modify(key, Target::Main, &options, |_, _| Ok(object.clone()))
                .await
            {
                Err(error) if error.message == stale.message => {}
                written => return written,
            }
        }
    }
}

/// Applies a Scale as a configuration of the object that has nothing but replicas, so that its
/// managers compete with those of the object. Updates the object's managed fields, and returns the
/// new Scale.
fn merge(
    versions: &dyn Versions,
    kind: &Kind,
    object: &mut Value,
    applied: &Value,
    options: &WriteOptions,
    force: bool,
) -> Result<Value, ApiError> {
    let api_version = kind.api_version();
    let now = clock::context(&options.user).now;
    let mut configuration = json!({"apiVersion": api_version, "kind": kind.kind, "metadata": {"name": typed::metadata(object).name()}});
    if !Scale(applied).replicas().is_null() {
        configuration["spec"] = json!({});
        kind.strategy.apply_scale(&mut configuration, applied)?;
    }

    let writer = options.writer(kind, &api_version, &now);
    let merged = apply_across(
        versions,
        kind.type_ref(),
        Some(object),
        &configuration,
        &writer,
        force,
    )?;
    copy_metadata_field(&merged, object, "managedFields");

    let mut scale = scale_of(kind, object)?;
    // Replicas that their last owner gives up are gone, which for a Scale means zero.
    scale["spec"]["replicas"] = kind
        .strategy
        .scale(&merged)
        .map_or(json!(0), |new| Scale(&new).replicas().clone());
    // The client's values are preconditions of the write.
    for field in ["namespace", "uid", "resourceVersion"] {
        if let Some(given) = typed::metadata(applied).json().get(field) {
            set_meta(&mut scale, field, Some(given.clone()));
        }
    }
    Ok(scale)
}

fn scale_of(kind: &Kind, object: &Value) -> Result<Value, ApiError> {
    kind.strategy
        .scale(object)
        .ok_or_else(|| ApiError::internal(format!("{} has no scale", kind.kind)))
}
