//! Subresources of objects.

use axum::body::Body;
use http::StatusCode;
use kontiki_auth::admission::node_restriction;
use kontiki_auth::authentication::token_request;
use kontiki_auth::authorization::Verb;
use kontiki_kinds::admission::{Operation, pod_topology_labels};
use kontiki_kinds::catalog::core::{namespace, pod};
use kontiki_kinds::catalog::{Context, Target, group_version};
use kontiki_kinds::verbs::check_path;
use kontiki_kinds::verbs::list::flag;
use kontiki_schema::Gvk;
use kontiki_schema::apply::without_managed_fields;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, authentication_v1, core_v1};
use kontiki_schema::types::TypeRef;
use serde_json::{Value, json};

use super::Resources;
use super::objects::{response_format, write_options};
use crate::apiserver::api::{ObjectKey, WriteOptions, core_kind};
use crate::apiserver::http::{Call, HandlerResult, body, respond};
use crate::apiserver::subresource::Subresource;
use crate::clock;

impl Resources {
    pub(crate) async fn subresource(
        &self,
        call: Call,
        key: ObjectKey<'_>,
        subresource: &str,
        verb: Verb,
        body: Body,
    ) -> HandlerResult {
        let kind = key.kind;
        let served = kind
            .subresource(subresource)
            .ok_or_else(ApiError::unknown_resource)?;
        let known = Subresource::parse(subresource);
        if known != Some(Subresource::Proxy)
            && !served.verbs.iter().any(|served| served == verb.name())
        {
            return Err(ApiError::method_not_allowed());
        }

        if let Some(target) = Target::of_subresource(subresource) {
            return match verb {
                Verb::Update => self.replace(&call, key, target, body).await,
                Verb::Patch => self.patch(&call, key, target, body).await,
                _ => self.get(&call, key).await,
            };
        }
        match known {
            Some(Subresource::Finalize) => self.finalize(&call, key, body).await,
            Some(Subresource::Binding) => {
                self.bind(&call, key.namespace, Some(key.name), body).await
            }
            Some(Subresource::Eviction) => self.evict(&call, key, body).await,
            Some(Subresource::Scale) => self.scale(&call, key, verb, body).await,
            Some(Subresource::Token) => self.token(&call, key, body).await,
            Some(Subresource::Log) => self.log(&call, key).await,
            Some(Subresource::Exec | Subresource::Attach | Subresource::PortForward) => {
                self.connect(&call, key, subresource).await
            }
            Some(Subresource::Proxy) => self.proxy(&call, key, body).await,
            Some(Subresource::Status) | None => Err(ApiError::method_not_allowed()),
        }
    }

    async fn finalize(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let validation = body::FieldValidation::parse(&call.query, "UpdateOptions")?;
        let raw = body::read(call, body).await?;
        let (document, warnings) = body::object(&call.headers, key.kind, &raw, validation)?;
        drop(raw);
        call.warnings.extend(warnings);

        let edit = |old: &Value, _: &Context| Ok(namespace::finalize(&document, old));
        let object = self
            .api
            .modify(key, Target::Exact, &write_options(call, "finalize")?, edit)
            .await?;
        let format = response_format(call)?;
        Ok(respond::object(StatusCode::OK, key.kind, &object, format))
    }

    /// Runs policies and webhooks on the body or the options of a request to a subresource.
    pub(crate) async fn admit_request(
        &self,
        call: &Call,
        operation: Operation,
        key: ObjectKey<'_>,
        subresource: &str,
        request: &mut Value,
    ) -> Result<WriteOptions, ApiError> {
        let served = key
            .kind
            .subresource(subresource)
            .ok_or_else(ApiError::unknown_resource)?;
        let fields = request
            .as_object_mut()
            .ok_or_else(|| ApiError::bad_request("the body must be an object"))?;
        fields.insert("kind".to_owned(), served.kind.as_str().into());
        fields.insert(
            "apiVersion".to_owned(),
            group_version(&served.group, &served.version).into(),
        );

        let gvk = Gvk::new(&served.group, &served.version, &served.kind);
        if operation == Operation::Connect {
            fields.retain(|_, value| value != "");
        } else {
            fields.entry("metadata").or_insert(json!({}));
            check_path(key.kind, key.namespace, key.name, request)?;
            if let Some(type_) = TypeRef::of_kind(&gvk) {
                type_.complete(request);
            }
        }

        let options = match operation {
            // The query is for the container or the proxied server, so `dryRun` means nothing here.
            Operation::Connect => call.write_options(subresource),
            _ => write_options(call, subresource)?,
        };
        self.api
            .admission()
            .admit(operation, key, options, None, request)
            .await
    }

    /// Binds a pod to a node. Without a `name`, the Binding names the pod.
    pub(crate) async fn bind(
        &self,
        call: &Call,
        namespace: Option<&str>,
        name: Option<&str>,
        body: Body,
    ) -> HandlerResult {
        let mut binding = body::created(call, core_kind("bindings"), body).await?;
        let is_subresource = name.is_some();
        let name = &name.unwrap_or(typed::metadata(&binding).name()).to_owned();
        let key = ObjectKey::core("pods", namespace, name);

        if !["", key.name].contains(&typed::metadata(&binding).name()) {
            return Err(ApiError::bad_request(
                "name in URL does not match name in Binding object",
            ));
        }

        let options = if is_subresource {
            self.admit_request(call, Operation::Create, key, "binding", &mut binding)
                .await?
        } else {
            self.admit_binding(call, key, &mut binding).await?
        };
        let options = WriteOptions {
            requires_claims: flag(&call.query, kontiki_scheduler::REQUIRE_CLAIMS),
            ..options
        };

        pod_topology_labels::copy_labels(&mut binding, "/target/name", self.api.admission());
        let edit = |old: &Value, ctx: &Context| {
            pod::binding::bind_into(without_managed_fields(old), &binding, ctx)
        };
        self.api.modify(key, Target::Exact, &options, edit).await?;
        Ok(respond::json(StatusCode::CREATED, &respond::success(201)))
    }

    /// To policies and webhooks, `bindings` is another resource than `pods/binding`.
    async fn admit_binding(
        &self,
        call: &Call,
        pod: ObjectKey<'_>,
        binding: &mut Value,
    ) -> Result<WriteOptions, ApiError> {
        let key = ObjectKey {
            kind: core_kind("bindings"),
            ..pod
        };
        check_path(key.kind, key.namespace, key.name, binding)?;

        let options = write_options(call, "")?;
        let admitted = self
            .api
            .admission()
            .admit(Operation::Create, key, options, None, binding);
        Ok(WriteOptions {
            subresource: "binding".to_owned(),
            ..admitted.await?
        })
    }

    async fn token(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let mut request = body::plain(&call.headers, &body::read(call, body).await?)?;
        let name = typed::metadata(&request).name();
        if !["", key.name].contains(&name) {
            let why = "must match the service account name if specified";
            let error = FieldError::invalid("metadata.name", &name.into(), why);
            return Err(ApiError::invalid(
                "authentication.k8s.io",
                "TokenRequest",
                key.name,
                &[error],
            ));
        }

        token_request::set_defaults(&mut request);
        self.admit_request(call, Operation::Create, key, "token", &mut request)
            .await?;

        let namespace = key.namespace.unwrap_or_default();
        let spec = authentication_v1::TokenRequest::of(&request).spec();
        let reference = spec.bound_object_ref();
        let (account, bound) =
            tokio::join!(self.api.get(key), self.bound_object(namespace, reference));
        let account = account?;
        let bound = bound?;
        let uid = typed::metadata(&account).uid();

        // A token names its pod's node even if there is no such Node.
        let node_name = bound
            .as_ref()
            .map_or("", |pod| core_v1::Pod::of(pod).spec().node_name());
        let node = self.api.cached("nodes", "", node_name);
        let node_uid = node.as_ref().map_or("", |node| typed::metadata(node).uid());
        let node = (!node_name.is_empty()).then_some((node_name, node_uid));
        let lineage = self
            .gate
            .token_lineage(call.credentials.as_ref(), namespace, key.name);
        let subject = token_request::Subject {
            namespace,
            name: key.name,
            uid,
            node,
            lineage: &lineage,
        };

        let audiences = bound
            .as_ref()
            .map(|pod| self.gate.driver_audiences(pod))
            .unwrap_or_default();
        node_restriction::check_token(&call.user, key.name, &request, bound.as_ref(), &audiences)?;
        token_request::check_account(key.name, reference.json(), bound.as_ref())?;

        let bound_uid = bound.as_ref().map(|object| typed::metadata(object).uid());
        let id = clock::new_uid();
        let signing_key = &self.signing_key;
        let answer = token_request::respond(
            signing_key,
            &request,
            subject,
            bound_uid,
            clock::unix_s(),
            &id,
        )?;
        call.audit.set(
            "authentication.kubernetes.io/issued-credential-id",
            format!("JTI={id}"),
        );
        Ok(respond::json(StatusCode::CREATED, &answer))
    }

    /// The object to which a token is bound.
    async fn bound_object(
        &self,
        namespace: &str,
        reference: authentication_v1::BoundObjectReference<'_>,
    ) -> Result<Option<Value>, ApiError> {
        let (resource, namespace) = match reference.kind() {
            "Pod" => ("pods", Some(namespace)),
            "Secret" => ("secrets", Some(namespace)),
            "Node" => ("nodes", None),
            _ => return Ok(None),
        };

        let key = ObjectKey::core(resource, namespace, reference.name());
        self.api.get(key).await.map(Some)
    }
}
