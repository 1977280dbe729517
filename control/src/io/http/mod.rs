//! The Kubernetes API over HTTP.
//!
//! A request is authenticated, routed ([`mod@route`]) and authorized. Discovery and health are handled here, objects in
//! [`objects`], subresources in [`subresources`], watches in [`mod@watch`]. [`listener`] handles connections and TLS.
//! In-process clients skip only authentication, so controllers see the same API as everyone else.

mod access;
mod agents;
mod aggregation;
mod apply;
mod body;
mod connect;
mod discovery;
mod eviction;
mod health;
mod ingress_secrets;
mod join;
mod listener;
mod log;
mod metrics;
mod negotiate;
mod objects;
mod outgoing;
mod protobuf;
mod providers;
mod proxy;
mod respond;
mod reviews;
mod route;
mod seats;
mod subresources;
mod usage;
mod watch;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH, VARY,
};
use http::{Method, Request, Response, StatusCode, Uri};
use kontiki_kinds::admission::{AuditAnnotations, Warnings};
use kontiki_kinds::catalog::{Catalog, User};
use kontiki_kinds::verbs::list::{Query, flag};
use kontiki_kinds::verbs::selector::FieldSelector;
use kontiki_schema::status::ApiError;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::authentication::provider::Provider;
use crate::authentication::token::SigningKey;
use crate::authentication::{Authenticator, Credentials};
use crate::authorization::{Attributes, ResourceRequest};
use crate::io::api::{Api, WriteOptions, core_kind};
use crate::io::bound_pods::BoundPodsView;
use crate::io::join::messages;
use crate::io::pki::PkiError;
use crate::limits;
use crate::openapi::{DocumentId, Encoding, OpenApi};
use aggregation::Remote;

pub use join::JoinConfig;
use metrics::Labels;
use providers::KnownProvider;
use route::{ResourcePath, Route, route, verb};

/// The client end of a connection.
#[derive(Clone, Debug)]
pub enum Peer {
    /// A TLS client and its certificate chain, if any, verified against the cluster CA.
    Tls(Arc<Vec<CertificateDer<'static>>>),
    /// A client in the same process.
    InProcess(User),
}

/// Keys and credentials of an API server.
pub struct Access {
    authenticator: Authenticator,
    signing_key: Arc<SigningKey>,
    /// Whose tokens are accepted too.
    providers: Vec<KnownProvider>,
    /// For connections to node agents.
    agent_tls: Arc<rustls::ClientConfig>,
    join: JoinConfig,
}

impl Access {
    /// # Errors
    /// When the client certificate for node agents cannot be issued.
    pub fn new(join: JoinConfig, providers: &[Provider]) -> Result<Self, PkiError> {
        let pki = &join.pki;
        let agent_tls = Arc::new(pki.agent_client_tls()?);
        let providers = providers.iter().cloned().map(KnownProvider::new).collect();
        Ok(Self { authenticator: pki.authenticator(), signing_key: pki.signing_key(), providers, agent_tls, join })
    }
}

/// The API server. Cheap to clone.
#[derive(Clone)]
pub struct HttpServer {
    inner: Arc<Inner>,
}

struct Inner {
    api: Api,
    access: Access,
    /// Documents of the current catalog.
    openapi: Mutex<Option<(Arc<Catalog>, Arc<OpenApi>)>>,
    /// The pods of each node, which determine what its agent may read.
    bound_pods: BoundPodsView,
    seats: Arc<seats::SeatQueue>,
    requests: Arc<metrics::RequestMetrics>,
    /// Ends open watches on shutdown.
    shutdown: CancellationToken,
}

type HandlerResult = Result<Response<Body>, ApiError>;

/// A request without its body.
struct Call {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    query: Vec<(String, String)>,
    user: User,
    /// `None` for in-process clients.
    credentials: Option<Credentials>,
    /// Sent with the response, also if it is an error.
    warnings: Warnings,
    audit: AuditAnnotations,
}

impl Call {
    /// Options for writes by the caller, without those in the query.
    fn write_options(&self, subresource: &str) -> WriteOptions {
        let (warnings, audit) = (self.warnings.clone(), self.audit.clone());
        WriteOptions { subresource: subresource.to_owned(), warnings, audit, ..WriteOptions::of(self.user.clone()) }
    }
}

impl HttpServer {
    #[must_use]
    pub fn new(api: Api, access: Access, shutdown: CancellationToken) -> Self {
        let (bound_pods, seats) = (BoundPodsView::new(api.cache(core_kind("pods"))), Arc::default());
        let (openapi, requests) = (Mutex::default(), Arc::default());
        let inner = Arc::new(Inner { api, access, openapi, bound_pods, seats, requests, shutdown });
        inner.api.set_webhooks(Arc::new(outgoing::WebhookClient(Arc::downgrade(&inner))));
        Self { inner }
    }

    /// An in-process client that acts as `user`.
    #[must_use]
    pub fn in_process_client(&self, user: User) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let (server, peer) = (server.clone(), Peer::InProcess(user.clone()));
            async move { Ok::<_, std::convert::Infallible>(server.handle(request.map(Body::new), peer).await) }
        });
        kube::Client::new(service, "default")
    }

    /// Handles a request. A panic becomes a 500.
    pub async fn handle(self, request: Request<Body>, peer: Peer) -> Response<Body> {
        let what = format!("{} {}", request.method(), request.uri());
        let needs_protobuf = protobuf::is_required(request.headers());
        let warnings = Warnings::default();
        let result: BoxFuture<'static, HandlerResult> = Box::pin(self.dispatch(request, peer, warnings.clone()));
        let mut response = match AssertUnwindSafe(result).catch_unwind().await {
            Ok(Ok(response)) if needs_protobuf => protobuf::convert(response).await,
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                tracing::debug!(what, code = error.code, %error, "request failed");
                respond::failure(&error)
            }
            Err(_) => {
                tracing::error!(what, "a request handler panicked");
                respond::failure(&ApiError::internal("the request handler panicked"))
            }
        };
        respond::warn(&mut response, &warnings.take());
        response
    }

    async fn dispatch(self, request: Request<Body>, peer: Peer, warnings: Warnings) -> HandlerResult {
        let (parts, body) = request.into_parts();
        let (user, credentials) = match peer {
            Peer::Tls(certificates) => {
                let (user, credentials) = self.user(&parts.headers, &certificates).await?;
                (user, Some(credentials))
            }
            Peer::InProcess(user) => (user, None),
        };
        if let Some(what) = parts.uri.path().strip_prefix(messages::PATH_PREFIX) {
            // Read the body before taking a seat. Otherwise clients that never finish their requests could block joins.
            let body = body::receive(body, limits::LARGE_BODY_SIZE).await?;
            let verb = parts.method.as_str().to_lowercase();
            let _seat = self.inner.seats.take(&user, &Attributes::Path { verb: &verb, path: parts.uri.path() }).await?;
            return self.kontiki_api(&parts.method, what, &user, &body).await;
        }
        let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|error| ApiError::bad_request(format!("invalid query: {error}")))?
            .0;
        let (method, uri, headers) = (parts.method, parts.uri, parts.headers);
        let call =
            Call { method, uri, headers, query, user, credentials, warnings, audit: AuditAnnotations::default() };
        let found = route(call.uri.path());
        if let Route::Resource(path) = found {
            let watch = flag(&call.query, "watch");
            let verb = verb(&call.method, &path, watch).ok_or_else(ApiError::method_not_allowed)?;
            // Ignore an invalid selector here. Parsing the options rejects it later.
            let fields = FieldSelector::parse(call.query.param("fieldSelector").unwrap_or_default());
            let fields = fields.ok().filter(|_| matches!(verb, "list" | "watch" | "deletecollection"));
            let selected = fields.as_ref().and_then(|fields| fields.pinned("metadata.name"));
            let attributes = Attributes::Resource(ResourceRequest {
                verb,
                group: &path.group,
                resource: &path.resource,
                subresource: path.subresource.as_deref().unwrap_or_default(),
                namespace: path.namespace.as_deref().unwrap_or_default(),
                name: path.name.as_deref().or(selected).unwrap_or_default(),
                fields: fields.as_ref(),
            });
            let is_long = seats::is_long_running(&attributes);
            let labels = Labels::of_resource(&path, verb, call.query.param("dryRun").is_some());
            let running = self.inner.requests.start(labels, is_long, &|| self.is_served(&path));
            let answer = async {
                let seat = self.inner.seats.take(&call.user, &attributes).await?;
                self.authorize(&call.user, &attributes).await?;
                let answer = match self.aggregated(&path.group, &path.version) {
                    Some(service) => self.forward(&service, call, body).await?,
                    None => self.resource(call, &path, verb, body).await?,
                };
                Ok(if is_long { answer } else { seats::seated(answer, seat) })
            };
            return running.answered(answer.await);
        }
        let running = self.inner.requests.start(Labels::of_document(&call.method, &found), false, &|| true);
        running.answered(self.other(call, found, body).await)
    }

    /// Whether requests for this resource are counted by its name.
    fn is_served(&self, path: &ResourcePath) -> bool {
        let catalog = self.inner.api.catalog();
        catalog.find(&path.group, &path.version, &path.resource).is_some_and(|kind| {
            path.subresource.as_ref().is_none_or(|subresource| kind.subresource(subresource).is_some())
        })
    }

    /// Handles requests for paths that are not resources.
    async fn other(&self, call: Call, found: Route, body: Body) -> HandlerResult {
        let method = call.method.as_str().to_lowercase();
        let attributes = Attributes::Path { verb: &method, path: call.uri.path() };
        let _seat = self.inner.seats.take(&call.user, &attributes).await?;
        self.authorize(&call.user, &attributes).await?;
        if let Route::Resources { group, version } = &found
            && let Some(service) = self.aggregated(group, version)
        {
            return self.forward(&service, call, body).await;
        }
        self.document(&call, found).await
    }

    /// Documents of the server itself.
    async fn document(&self, call: &Call, found: Route) -> HandlerResult {
        let plain = |value| Ok(respond::json(StatusCode::OK, &value));
        let catalog = self.inner.api.catalog();
        match found {
            Route::Health => Ok(self.health(call).await),
            Route::Metrics => Ok(self.metrics()),
            Route::Version => plain(version()),
            Route::Root => plain(json!({
                "paths": ["/api", "/api/v1", "/apis", "/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/readyz",
                    "/version"],
            })),
            Route::CoreVersions => Ok(match negotiate::aggregated(&call.headers) {
                Some(version) => aggregated(&catalog, version, true, &[]),
                None => respond::json(
                    StatusCode::OK,
                    &discovery::core_versions(&catalog, call.uri.authority().map_or("", |a| a.as_str())),
                ),
            }),
            Route::Groups => Ok(match negotiate::aggregated(&call.headers) {
                Some(version) => aggregated(&catalog, version, false, &self.remote_groups().await),
                None => respond::json(StatusCode::OK, &discovery::group_list(&catalog, &self.remote_groups().await)),
            }),
            Route::Group(group) => plain(discovery::group(&catalog, &group).ok_or_else(ApiError::unknown_resource)?),
            Route::Resources { group, version } => {
                plain(discovery::resource_list(&catalog, &group, &version).ok_or_else(ApiError::unknown_resource)?)
            }
            Route::OpenApiV2 => {
                let encoding = negotiate::openapi_v2(&call.headers)?;
                let content_type = match encoding {
                    Encoding::Json => "application/json",
                    // kubectl sends `…v2@v1.0…` in `Accept`, but Go's parser rejects that in a response.
                    Encoding::Protobuf => "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
                };
                self.openapi(call, DocumentId::V2(encoding), content_type).await
            }
            Route::OpenApiIndex => plain(self.open_api().index()),
            Route::OpenApi(path) => self.openapi(call, DocumentId::V3(path), "application/json").await,
            Route::Unknown | Route::Resource(_) => Ok(respond::text(StatusCode::NOT_FOUND, "404 page not found\n")),
        }
    }

    fn metrics(&self) -> Response<Body> {
        let mut text = String::new();
        self.inner.requests.write(&mut text);
        metrics::write_objects(&mut text, &self.inner.api.object_counts());
        metrics::write_process(&mut text);
        let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        respond::bytes(StatusCode::OK, content_type, text.into())
    }

    fn open_api(&self) -> Arc<OpenApi> {
        let catalog = self.inner.api.catalog();
        let mut current = self.inner.openapi.lock();
        match &*current {
            Some((of, documents)) if Arc::ptr_eq(of, &catalog) => documents.clone(),
            old => {
                let documents = match old {
                    Some((_, old)) => old.update(catalog.kinds()),
                    None => OpenApi::new(catalog.kinds()),
                };
                let documents = Arc::new(documents);
                *current = Some((catalog, documents.clone()));
                documents
            }
        }
    }

    async fn openapi(&self, call: &Call, id: DocumentId, content_type: &'static str) -> HandlerResult {
        let documents = self.open_api();
        // Building a document takes tens of milliseconds.
        let document =
            tokio::task::spawn_blocking(move || documents.document(&id)).await.map_err(ApiError::internal)?;
        let document = document.ok_or_else(ApiError::unknown_resource)?;
        let header = |name| call.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let zipped = header(ACCEPT_ENCODING).contains("gzip");
        let known = header(IF_NONE_MATCH).contains(&document.etag);
        let (code, body) = match (known, zipped) {
            (true, _) => (StatusCode::NOT_MODIFIED, Bytes::new()),
            (false, true) => (StatusCode::OK, document.gzip.clone()),
            (false, false) => (StatusCode::OK, document.plain()),
        };
        let mut response = respond::bytes(code, HeaderValue::from_static(content_type), body);
        let headers = response.headers_mut();
        if zipped && !known {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        if let Ok(etag) = HeaderValue::from_str(&document.etag) {
            headers.insert(ETAG, etag);
        }
        if call.query.param("hash").is_some() {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        }
        Ok(response)
    }
}

fn aggregated(catalog: &Catalog, version: &str, core: bool, remote: &[Remote]) -> Response<Body> {
    let content_type = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
    let content_type = HeaderValue::from_str(&content_type).expect("a valid header");
    respond::bytes(
        StatusCode::OK,
        content_type,
        respond::encoded(&discovery::aggregated(catalog, version, core, remote)),
    )
}

/// The Kubernetes version of the API, with the implementation after the `+`.
fn version() -> serde_json::Value {
    json!({
        "major": "1",
        "minor": "37",
        "gitVersion": "v1.37.0+kontiki",
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    })
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
