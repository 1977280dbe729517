//! API verbs on objects and collections.

use std::sync::Arc;

use axum::body::Body;
use http::header::USER_AGENT;
use http::{Method, StatusCode};
use kontiki_auth::authorization::{Attributes, ResourceRequest, Verb};
use kontiki_controllers::io::JOB_VERSION;
use kontiki_kinds::catalog::{Context, Kind, Target, metrics};
use kontiki_kinds::verbs::list::{
    ListOptions, Query, WatchOptions, flag, number, oldest_revision_of,
};
use kontiki_kinds::verbs::table::Include;
use kontiki_kinds::verbs::{DeleteOptions, check_uid, set_meta};
use kontiki_scheduler::epoch;
use kontiki_schema::apply::Versions;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, meta_v1};
use serde_json::{Value, json};

use super::Resources;
use crate::apiserver::api::{ObjectKey, Removed, WriteOptions};
use crate::apiserver::http::body::FieldValidation;
use crate::apiserver::http::route::{self, ResourcePath};
use crate::apiserver::http::{Call, HandlerResult, body, dispatch, list_body, negotiate, respond};
use crate::apiserver::subresource::Subresource;
use crate::known::CoreResource;
use crate::object::AnyObject;
use crate::{clock, limits};

/// Derives the object to write from the current one, if there is any.
type EditOrCreate<'a> =
    &'a (dyn Fn(Option<&Value>, &Context, &dyn Versions) -> Result<Value, ApiError> + Sync);

impl Resources {
    pub(crate) async fn resource(
        &self,
        call: Call,
        path: &ResourcePath,
        verb: Verb,
        body: Body,
    ) -> HandlerResult {
        let kind = &self
            .api
            .caches()
            .kind(&path.group, &path.version, &path.resource)
            .await?;
        if !kind.namespaced && path.namespace.is_some() {
            return Err(ApiError::unknown_resource());
        }
        // Bindings and reviews have no objects to name.
        if path.name.is_some() && kind.verbs == ["create"] {
            return Err(ApiError::unknown_resource());
        }
        if !route::takes(&call.method, path) {
            return Err(ApiError::method_not_allowed());
        }

        if let Some(warning) = kind.deprecation() {
            call.warnings.add(warning);
        }
        if path.subresource.is_none() {
            check_verb(kind, verb)?;
        }
        if kind.strategy.custom().is_some() && path.known_subresource() != Some(Subresource::Scale)
        {
            negotiate::refuse_protobuf(&call.headers)?;
        }

        // These kinds are not stored: their objects are computed for each request.
        if kind.group == metrics::GROUP && path.subresource.is_none() {
            return self.backends.usage(&call, kind, path).await;
        }
        let core = CoreResource::of(kind);
        if core == Some(CoreResource::ComponentStatuses) && path.subresource.is_none() {
            return self
                .monitoring
                .component_statuses(&call, kind, path.name.as_deref())
                .await;
        }
        if core == Some(CoreResource::Bindings) && path.namespace.is_some() && path.name.is_none() {
            return self
                .bind(&call, path.namespace.as_deref(), None, body)
                .await;
        }
        if !kind.is_stored() {
            return self.gate.review(&call, kind, path, body).await;
        }

        let namespace = path.namespace.as_deref();
        let Some(name) = path.name.as_deref() else {
            return self.collection(call, kind, namespace, verb, body).await;
        };
        if kind.namespaced && namespace.is_none() {
            return Err(ApiError::unknown_resource());
        }

        let key = ObjectKey::new(kind, namespace, name);
        match path.subresource.as_deref() {
            None => self.item(call, key, verb, body).await,
            Some(subresource) => self.subresource(call, key, subresource, verb, body).await,
        }
    }

    async fn collection(
        &self,
        call: Call,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        verb: Verb,
        body: Body,
    ) -> HandlerResult {
        match verb {
            Verb::List => {
                let options = ListOptions::parse(kind, &call.query)?;
                let format = response_format(&call)?;
                let list = self
                    .api
                    .list(kind, namespace, &options, call.undecryptable(kind))
                    .await?;
                // With a selector, the client may be authorized for some of the objects only.
                if options.fields.is_empty() && options.labels.is_empty() {
                    call.warnings
                        .extend(self.api.unreadable_warning(kind, namespace));
                }
                list_body::response(&call, kind, list, format).await
            }
            Verb::Watch => self.watch(&call, kind, namespace, None).await,
            // Across namespaces, objects can only be read.
            _ if kind.namespaced && namespace.is_none() => Err(match kind.strategy.custom() {
                Some(_) => ApiError::unknown_resource(),
                None => ApiError::method_not_allowed(),
            }),
            Verb::Create => self.create(call, kind, namespace, body).await,
            Verb::DeleteCollection => self.delete_collection(call, kind, namespace, body).await,
            _ => Err(ApiError::method_not_allowed()),
        }
    }

    async fn create(
        &self,
        call: Call,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        body: Body,
    ) -> HandlerResult {
        let options = write_options(&call, "")?;
        let format = response_format(&call)?;
        let validation = FieldValidation::parse(&call.query, options_kind(&call.method))?;

        let raw = body::read(&call, body).await?;
        let (object, warnings) = body::object(&call.headers, kind, &raw, validation)?;
        call.warnings.extend(warnings);
        let mut options = WriteOptions {
            job_version: required_version(&call, JOB_VERSION)?,
            ..options
        };
        if route::is_signing_request(&kind.group, &kind.resource) {
            Box::pin(self.gate.admit_kubelet(&object, &mut options)).await?;
        }

        let made = self.api.create(kind, namespace, object, &options).await?;
        Ok(respond::object(StatusCode::CREATED, kind, &made, format))
    }

    async fn delete_collection(
        &self,
        call: Call,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        body: Body,
    ) -> HandlerResult {
        let write = WriteOptions {
            is_unnamed: true,
            ..write_options(&call, "")?
        };
        let options = delete_options(&call, kind, &delete_body(&call, body).await?)?;
        let list_options = ListOptions::parse(kind, &call.query)?;
        let format = response_format(&call)?;
        let mut list = self
            .api
            .list(kind, namespace, &list_options, call.undecryptable(kind))
            .await?;

        // The system's classes stay, but must not keep the others from being deleted.
        if kind.resource == "priorityclasses" {
            let mut deletable = Vec::new();
            while let Some(entry) = list.items.next().await? {
                if kind.strategy.check_delete(&entry.object()).is_ok() {
                    deletable.push(entry);
                }
            }
            list.items = deletable.into();
        }

        let mut has_deleted = false;
        let deletion = async {
            let mut items = list.items.clone();
            while let Some(entry) = items.next().await? {
                let namespace = kind.namespaced.then_some(&*entry.namespace);
                let key = ObjectKey::new(kind, namespace, &entry.name);
                match self.api.delete(key, &options, &write).await {
                    Ok(_) => has_deleted = !options.dry_run,
                    Err(error) if error.code == 404 => {}
                    Err(error) => return Err(error),
                }
            }

            list.continue_token = None;
            list_body::response(&call, kind, list, format).await
        };

        match deletion.await {
            // The client's repeat would also delete the successors of the objects that are gone.
            Err(error) if has_deleted && respond::retry_after_s(&error).is_some() => Err(
                ApiError::internal(format!("some objects are deleted already: {error}")),
            ),
            answer => answer,
        }
    }

    async fn item(&self, call: Call, key: ObjectKey<'_>, verb: Verb, body: Body) -> HandlerResult {
        match verb {
            Verb::Get => self.get(&call, key).await,
            Verb::Watch => {
                self.watch(&call, key.kind, key.namespace, Some(key.name))
                    .await
            }
            Verb::Update => self.replace(&call, key, Target::Main, body).await,
            Verb::Patch => self.patch(&call, key, Target::Main, body).await,
            Verb::Delete => self.delete(&call, key, body).await,
            _ => Err(ApiError::method_not_allowed()),
        }
    }

    /// Serves a GET of an object or its status. With a `resourceVersion`, the watch cache answers
    /// as soon as it has reached that version.
    pub(crate) async fn get(&self, call: &Call, key: ObjectKey<'_>) -> HandlerResult {
        if flag(&call.query, "export") {
            let why = "the export parameter, deprecated since v1.14, is no longer supported";
            return Err(ApiError::bad_request(why));
        }

        let api = &self.api;
        let format = response_format(call)?;
        let revision = oldest_revision_of(key.kind, key.name, &call.query)?;
        match revision {
            None if matches!(format, negotiate::Format::Json) => {
                let json = api.get_encoded(key).await?;
                return Ok(respond::bytes(StatusCode::OK, respond::JSON, json));
            }
            None | Some(0) => {}
            Some(revision) => api.cache(key.kind).wait_for(revision).await?,
        }

        let object = match revision {
            Some(_) => api.get_cached(key).await?,
            None => api.get(key).await?,
        };
        Ok(respond::object(StatusCode::OK, key.kind, &object, format))
    }

    /// Serves a PUT of an object or its status.
    pub(crate) async fn replace(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        target: Target,
        body: Body,
    ) -> HandlerResult {
        let options = write_options(call, target.subresource())?;
        let format = response_format(call)?;
        let kind = key.kind;
        let validation = FieldValidation::parse(&call.query, options_kind(&call.method))?;

        let raw = body::read(call, body).await?;
        let (object, warnings) = body::object(&call.headers, kind, &raw, validation)?;
        call.warnings.extend(warnings);

        // The names must agree even if neither object exists. Otherwise the request could create
        // another object than it was authorized for.
        let name = typed::metadata(&object).name();
        let is_generated = !typed::metadata(&object).generate_name().is_empty();
        if name != key.name && (is_generated || !name.is_empty()) {
            let why = format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                key.name
            );
            return Err(ApiError::bad_request(why));
        }

        let (code, object) = if target == Target::Main && kind.strategy.allows_create_on_update() {
            let edit = |old: Option<&Value>, _: &Context, _: &dyn Versions| {
                if old.is_none() {
                    check_uid(kind, key.name, &object, "")?;
                }
                Ok(object.clone())
            };
            self.modify_or_create(call, key, &options, &edit).await?
        } else {
            let edit = |_: &Value, _: &Context| Ok(object.clone());
            let replaced = self.api.modify(key, target, &options, edit).await?;
            (StatusCode::OK, replaced)
        };
        Ok(respond::object(code, kind, &object, format))
    }

    /// Updates an object, or creates it if it is missing. If someone else creates it first, theirs
    /// is updated.
    pub(crate) async fn modify_or_create(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        options: &WriteOptions,
        edit: EditOrCreate<'_>,
    ) -> Result<(StatusCode, Value), ApiError> {
        for _ in 0..limits::CONFLICT_RETRIES_MAX {
            let update = |old: &Value, ctx: &Context, versions: &dyn Versions| {
                edit(Some(old), ctx, versions)
            };
            match self
                .api
                .modify_by(key, Target::Main, options, &update)
                .await
            {
                Err(error) if error.code == 404 => {}
                changed => return Ok((StatusCode::OK, changed?)),
            }

            self.authorize_create(call, key).await?;
            check_verb(key.kind, Verb::Create)?;
            let ctx = clock::context(&call.user);
            let mut new = self
                .api
                .with_versions(key.kind, |versions| edit(None, &ctx, versions))
                .await?;
            // As upstream: only a UID ties the request to an object that is gone.
            set_meta(&mut new, "resourceVersion", None);
            match self.api.create(key.kind, key.namespace, new, options).await {
                Err(error) if error.reason == "AlreadyExists" => {}
                made => return Ok((StatusCode::CREATED, made?)),
            }
        }

        Err(ApiError::stale(
            &key.kind.group,
            &key.kind.resource,
            key.name,
        ))
    }

    /// A PUT or an apply that creates an object also requires the `create` permission.
    async fn authorize_create(&self, call: &Call, key: ObjectKey<'_>) -> Result<(), ApiError> {
        let request = ResourceRequest {
            verb: "create",
            group: &key.kind.group,
            version: &key.kind.version,
            resource: &key.kind.resource,
            namespace: key.namespace.unwrap_or_default(),
            name: key.name,
            ..ResourceRequest::default()
        };
        self.gate
            .authorize(&call.user, &Attributes::Resource(request))
            .await
    }

    async fn delete(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let document = delete_body(call, body).await?;
        let options = delete_options(call, key.kind, &document)?;
        let format = response_format(call)?;
        let write = write_options(call, "")?;

        Ok(match self.api.delete(key, &options, &write).await? {
            Removed::Deleted(last) if key.kind.returns_deleted => {
                respond::object(StatusCode::OK, key.kind, &last, format)
            }
            Removed::Deleted(last) => {
                respond::json(StatusCode::OK, &respond::deleted(key.kind, &last))
            }
            Removed::Marked(object) => {
                // Only this old way to ask for a cascade gets 202. Other clients do not expect it.
                let in_body = meta_v1::DeleteOptions::of(&document).orphan_dependents();
                let code = match orphan_parameter(call).or(in_body) {
                    Some(false) => StatusCode::ACCEPTED,
                    Some(true) | None => StatusCode::OK,
                };
                respond::object(code, key.kind, &object, format)
            }
        })
    }
}

fn check_verb(kind: &Kind, verb: Verb) -> Result<(), ApiError> {
    let is_served = kind.verbs.iter().any(|served| served == verb.name());
    match (kind.strategy.custom(), verb) {
        _ if is_served => Ok(()),
        // Discovery no longer offers any writes, but finalizers must still be removable.
        (Some(_), Verb::Update | Verb::Patch) => Ok(()),
        (Some(_), Verb::Create) => {
            let why = "create not allowed while custom resource definition is terminating";
            Err(ApiError::forbidden(&kind.group, &kind.resource, "", why))
        }
        _ => Err(ApiError::method_not_allowed()),
    }
}

async fn delete_body(call: &Call, body: Body) -> Result<Value, ApiError> {
    let document = body::plain(&call.headers, &body::read(call, body).await?)?;
    let typed = AnyObject(&document);
    if let Some(other) = typed
        .kind()
        .filter(|kind| !matches!(*kind, "" | "DeleteOptions"))
    {
        let version = typed.api_version().unwrap_or("meta.k8s.io/v1");
        return Err(ApiError::bad_request(format!(
            "no kind {other:?} is registered for version {version:?}"
        )));
    }

    Ok(document)
}

fn orphan_parameter(call: &Call) -> Option<bool> {
    let given = call.query.param("orphanDependents");
    given.map(|_| flag(&call.query, "orphanDependents"))
}

/// Merges the delete options in body and query, and warns of a default that may surprise.
fn delete_options(call: &Call, kind: &Kind, document: &Value) -> Result<DeleteOptions, ApiError> {
    let mut options = DeleteOptions::from_body(document)?;
    options.grace_period_s = number(&call.query, "gracePeriodSeconds")?.or(options.grace_period_s);
    let orphan = orphan_parameter(call);
    let query = json!({"propagationPolicy": call.query.param("propagationPolicy"), "orphanDependents": orphan});
    options.propagation = DeleteOptions::from_body(&query)?
        .propagation
        .or(options.propagation);
    options.dry_run |= dry_run(call)?;

    if options.propagation.is_none()
        && let Some(warning) = kind.strategy.delete_warning()
    {
        call.warnings.add(warning);
    }
    Ok(options)
}

/// Whether the query has `dryRun=All`.
pub(crate) fn dry_run(call: &Call) -> Result<bool, ApiError> {
    match call.query.param("dryRun").unwrap_or_default() {
        "" => Ok(false),
        "All" => Ok(true),
        other => {
            let mut error = FieldError::not_supported("dryRun", other, &["All"]);
            // Upstream prints the whole list of values.
            error.message =
                error
                    .message
                    .replacen(&format!("{other:?}"), &format!("[{other:?}]"), 1);
            Err(ApiError::invalid(
                "meta.k8s.io",
                options_kind(&call.method),
                "",
                &[error],
            ))
        }
    }
}

/// The kind of the write options in the query, for error messages.
fn options_kind(method: &Method) -> &'static str {
    match *method {
        Method::POST => "CreateOptions",
        Method::PUT => "UpdateOptions",
        Method::PATCH => "PatchOptions",
        _ => "DeleteOptions",
    }
}

/// The requested response format.
pub(crate) fn response_format(call: &Call) -> Result<negotiate::Format, ApiError> {
    negotiate::response_format(
        &call.headers,
        Include::parse(call.query.param("includeObject").unwrap_or_default())?,
    )
}

/// The name under which managedFields records the write: the client's choice, or the start of its
/// user agent.
fn manager(call: &Call) -> Result<String, ApiError> {
    let chosen = call.query.param("fieldManager").unwrap_or_default();
    if chosen.len() > limits::FIELD_MANAGER_SIZE_MAX {
        let error = FieldError::too_long("fieldManager", limits::FIELD_MANAGER_SIZE_MAX);
        return Err(ApiError::invalid(
            "meta.k8s.io",
            options_kind(&call.method),
            "",
            &[error],
        ));
    }

    if !chosen.is_empty() {
        return Ok(chosen.to_owned());
    }

    let user_agent = call
        .headers
        .get(USER_AGENT)
        .and_then(|header| header.to_str().ok())
        .unwrap_or_default();
    let product = user_agent.split('/').next().unwrap_or_default();
    let end = product.floor_char_boundary(limits::FIELD_MANAGER_SIZE_MAX);
    Ok(product[..end].to_owned())
}

/// Reads who writes, and how. `subresource` is empty for the object itself.
pub(crate) fn write_options(call: &Call, subresource: &str) -> Result<WriteOptions, ApiError> {
    let mut given = Value::Null;
    for name in ["fieldManager", "fieldValidation"] {
        if let Some(value) = call.query.param(name).filter(|value| !value.is_empty()) {
            given[name] = value.into();
        }
    }

    let timeout = dispatch::timeout(call.query.param("timeout"))?;
    Ok(WriteOptions {
        manager: manager(call)?,
        dry_run: dry_run(call)?,
        given,
        is_patch: call.method == Method::PATCH,
        deadline_us: Some(call.received_us + timeout.as_micros() as u64),
        allocator_epoch: required_version(call, epoch::PARAMETER)?,
        ..call.write_options(subresource)
    })
}

fn required_version(call: &Call, name: &str) -> Result<Option<i64>, ApiError> {
    let version = call.query.param(name).map(str::parse).transpose();
    version.map_err(|_| ApiError::bad_request(format!("{name} must be a number")))
}

/// Reads the options of a watch. Legacy `/watch/` paths may pin it to one object, `name`.
pub(crate) fn watch_options(
    query: &Vec<(String, String)>,
    kind: &Kind,
    name: Option<&str>,
) -> Result<WatchOptions, ApiError> {
    let Some(name) = name else {
        return WatchOptions::parse(kind, query);
    };

    // Unescaped, a name could swallow the comma after it, and with it the client's first term.
    let name = name
        .replace('\\', r"\\")
        .replace(',', r"\,")
        .replace('=', r"\=");
    // Keep the client's selector, on which the authorization may depend.
    let own = query.param("fieldSelector").unwrap_or_default();
    let mut query = query.clone();
    query.push((
        "fieldSelector".into(),
        format!("metadata.name={name},{own}"),
    ));
    WatchOptions::parse(kind, &query)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apiserver::api::core_kind;

    #[test]
    fn no_name_changes_the_selector_by_which_a_watch_was_authorized() {
        let query = vec![("fieldSelector".to_owned(), "spec.nodeName=a".to_owned())];

        for name in ["p", r"p,metadata.namespace!=\", "p,", "=p"] {
            let options = watch_options(&query, core_kind("pods"), Some(name)).unwrap();
            assert_eq!(options.fields.pinned("spec.nodeName"), Some("a"), "{name}");
            assert_eq!(options.fields.pinned("metadata.name"), Some(name));
        }
    }
}
