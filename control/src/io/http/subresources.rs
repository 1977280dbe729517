//! Subresources of objects.

use axum::body::Body;
use http::StatusCode;
use kontiki_kinds::catalog::Context;
use kontiki_kinds::catalog::core::{namespace, pod};
use kontiki_kinds::verbs::{Target, check_type_of, meta, set_meta};
use kontiki_schema::Gvk;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::objects::{Patch, response_format, write_options};
use super::{Call, HandlerResult, HttpServer, body, respond};
use crate::admission::node_restriction;
use crate::authentication::token_request;
use crate::io::api::{ObjectKey, core_kind};
use crate::io::clock;

impl HttpServer {
    pub(super) async fn subresource(
        &self,
        call: Call,
        key: ObjectKey<'_>,
        subresource: &str,
        verb: &'static str,
        body: Body,
    ) -> HandlerResult {
        let kind = key.kind;
        let served = kind.subresource(subresource).ok_or_else(ApiError::unknown_resource)?;
        if !served.verbs.iter().any(|served| served == verb) {
            return Err(ApiError::method_not_allowed());
        }
        if let Some(target) = Target::of_subresource(subresource) {
            return match verb {
                "update" => self.replace(&call, key, target, body).await,
                "patch" => self.patch(&call, key, target, body).await,
                _ => {
                    let object = self.inner.api.get(key, false).await?;
                    Ok(respond::object(StatusCode::OK, kind, &object, response_format(&call)?))
                }
            };
        }
        match (subresource, verb) {
            ("finalize", _) => self.finalize(&call, key, body).await,
            ("binding", _) => self.bind(&call, key, body).await,
            ("eviction", _) => self.evict(&call, key, body).await,
            ("scale", "get") => {
                let object = self.inner.api.get(key, false).await?;
                Ok(respond::json(StatusCode::OK, &scale_of(key, &object)?))
            }
            ("scale", _) => self.scale(&call, key, verb, body).await,
            ("token", _) => self.token(&call, key, body).await,
            ("log", _) => self.log(&call, key).await,
            ("exec" | "attach" | "portforward", _) => self.connect(&call, key, subresource).await,
            ("proxy", _) => self.proxy(&call, key, body).await,
            _ => Err(ApiError::method_not_allowed()),
        }
    }

    async fn finalize(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let document = body::plain(&call.headers, &body::read(body).await?)?;
        let edit = |old: &Value, _: &Context| Ok(namespace::finalize(&document, old));
        let object = self.inner.api.modify(key, Target::Exact, &write_options(call, "finalize")?, edit).await?;
        Ok(respond::object(StatusCode::OK, key.kind, &object, response_format(call)?))
    }

    async fn bind(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let mut binding = body::plain(&call.headers, &body::read(body).await?)?;
        check_type_of("", "v1", "Binding", &mut binding)?;
        let edit = |old: &Value, ctx: &Context| pod::binding::bind(old, &binding, ctx);
        self.inner.api.modify(key, Target::Exact, &write_options(call, "binding")?, edit).await?;
        Ok(respond::json(StatusCode::CREATED, &respond::success(201)))
    }

    async fn scale(&self, call: &Call, key: ObjectKey<'_>, verb: &str, body: Body) -> HandlerResult {
        let raw = body::read(body).await?;
        let replacement = match verb {
            "update" => Some(body::plain(&call.headers, &raw)?),
            _ => None,
        };
        let scale_gvk = Gvk::new("autoscaling", "v1", "Scale");
        let patch = match verb {
            "patch" => Some(Patch::parse(super::negotiate::media_type(&call.headers), &raw)?),
            _ => None,
        };
        let edit = |old: &Value, _: &Context| {
            let present = scale_of(key, old)?;
            let mut wanted = match (&replacement, &patch) {
                (Some(scale), _) => scale.clone(),
                (None, Some(patch)) => patch.apply(&present, &scale_gvk)?,
                (None, None) => present,
            };
            check_type_of("autoscaling", "v1", "Scale", &mut wanted)?;
            let mut new = old.clone();
            key.kind.strategy.apply_scale(&mut new, &wanted)?;
            let version = meta(&wanted, "resourceVersion").to_owned();
            if !version.is_empty() {
                set_meta(&mut new, "resourceVersion", Some(version.into()));
            }
            Ok(new)
        };
        let object = self.inner.api.modify(key, Target::Main, &write_options(call, "scale")?, edit).await?;
        Ok(respond::json(StatusCode::OK, &scale_of(key, &object)?))
    }

    async fn token(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let request = body::plain(&call.headers, &body::read(body).await?)?;
        let account = self.inner.api.get(key, false).await?;
        let namespace = key.namespace.unwrap_or_default();
        let subject = token_request::Subject { namespace, name: key.name, uid: meta(&account, "uid") };
        let reference = &request["spec"]["boundObjectRef"];
        let bound = self.bound_object(namespace, reference).await?;
        node_restriction::check_token(&call.user, key.name, &request, bound.as_ref())?;
        token_request::check_account(key.name, reference, bound.as_ref())?;
        let bound = bound.map(|object| meta(&object, "uid").to_owned());
        let signing_key = &self.inner.access.signing_key;
        let answer = token_request::respond(
            signing_key,
            &request,
            subject,
            bound.as_deref(),
            clock::unix_s(),
            &clock::new_uid(),
        )?;
        Ok(respond::json(StatusCode::CREATED, &answer))
    }

    /// The object to which a token is bound.
    async fn bound_object(&self, namespace: &str, reference: &Value) -> Result<Option<Value>, ApiError> {
        let (resource, namespace) = match reference["kind"].as_str() {
            Some("Pod") => ("pods", Some(namespace)),
            Some("Secret") => ("secrets", Some(namespace)),
            Some("Node") => ("nodes", None),
            _ => return Ok(None),
        };
        let name = reference["name"].as_str().unwrap_or_default();
        self.inner.api.get(ObjectKey { kind: core_kind(resource), namespace, name }, false).await.map(Some)
    }
}

fn scale_of(key: ObjectKey<'_>, object: &Value) -> Result<Value, ApiError> {
    key.kind.strategy.scale(object).ok_or_else(|| ApiError::internal(format!("{} has no scale", key.kind.kind)))
}
