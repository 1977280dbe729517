//! The steps that all requests share: authenticate, audit, wait for a seat, authorize, handle,
//! encode the response.

mod own_paths;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt as _;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri};
use kontiki_auth::authentication::lineage::LINEAGE_EXTRA;
use kontiki_auth::authentication::token::staleness;
use kontiki_auth::authentication::user::ANONYMOUS;
use kontiki_auth::authentication::{Credentials, bearer_token};
use kontiki_auth::authorization::{Attributes, ResourceRequest, Verb};
use kontiki_connections::strangers::Account;
use kontiki_encodings::duration;
use kontiki_informers::panics::contained_async;
use kontiki_kinds::admission::{AuditAnnotations, Warnings};
use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::selector::FieldSelector;
use kontiki_kinds::verbs::list::{Query as _, flag};
use kontiki_schema::status::ApiError;

use self::own_paths::OwnRequest;
use super::audit::Trail;
use super::gate::session::Session;
use super::metrics::Labels;
use super::negotiate::{self, Encoding};
use super::route::{ResourcePath, Route, is_signing_request, route, verb};
use super::{Call, HandlerResult, HttpServer, Peer, gzip, protobuf, respond, seats, yaml};
use crate::apiserver::fairness::Schema;
use crate::apiserver::subresource::Subresource;
use crate::join::client::messages;
use crate::{clock, limits};

/// The audit annotation that tells whether a request is authorized.
const DECISION: &str = "authorization.k8s.io/decision";

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// The values of [`DECISION`].
#[derive(Clone, Copy)]
enum Verdict {
    Allow,
    Forbid,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Forbid => "forbid",
        }
    }
}

/// The state of a request that outlives its handler, even one that fails or panics.
pub(crate) struct Exchange {
    /// The response carries this as `Audit-Id`.
    pub id: String,
    pub peer: Peer,
    pub audit: AuditAnnotations,
    warnings: Warnings,
    trail: OnceLock<Arc<Trail>>,
    flow_schema: OnceLock<Arc<Schema>>,
}

impl Exchange {
    fn certified_node(&self) -> Option<&str> {
        self.peer.certificate()?.node_name()
    }
}

impl HttpServer {
    /// Handles a request. A panic becomes a 500 and an Event.
    pub(crate) async fn handle(self, request: Request<Body>, peer: Peer) -> Response<Body> {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let response_encoding = negotiate::response_encoding(request.headers());
        let error_encoding = negotiate::error_encoding(request.headers());
        let accepts_gzip = gzip::is_accepted(request.headers());

        let mut exchange = Exchange {
            id: audit_id(request.headers()),
            peer,
            audit: AuditAnnotations::default(),
            warnings: Warnings::default(),
            trail: OnceLock::new(),
            flow_schema: OnceLock::new(),
        };
        let result = match contained_async(self.dispatch(request, &exchange).boxed()).await {
            Some(result) => result,
            None => Err(self.panicked(&method, &uri, &exchange).boxed().await),
        };

        let (mut response, error) = match result {
            Ok(response) => (response, None),
            Err(error) => {
                // The message may repeat parts of the body.
                tracing::debug!(%method, %uri, code = error.code, reason = %error.reason, "request failed");
                (respond::failure(&error), Some(error))
            }
        };

        // The audit comes first: it needs the body before it is converted or compressed.
        if let Some(trail) = exchange.trail.take() {
            response = trail.response(response, error.as_ref());
        }
        let encoding = if error.is_some() {
            error_encoding
        } else {
            response_encoding
        };
        response = match encoding {
            Encoding::Protobuf if self.is_own_api(&uri) => protobuf::convert(response).await,
            Encoding::Yaml if self.is_own_api(&uri) => yaml::convert(response).await,
            _ => response,
        };
        if accepts_gzip {
            response = gzip::compress(response).await;
        }

        // hyper would send the body over HTTP/2, where clients take it for a protocol error.
        if method == Method::HEAD && error.is_some() {
            *response.body_mut() = Body::empty();
        }

        self.inner.pace.announce(uri.path(), response.headers_mut());
        if exchange.certified_node().is_some() {
            self.inner.identity.announce(response.headers_mut());
        }
        if let (Some(schema), Peer::Tls { .. }) = (exchange.flow_schema.get(), &exchange.peer) {
            schema.announce(response.headers_mut());
        }
        respond::warn(&mut response, &exchange.warnings.take());
        response.headers_mut().insert(
            AUDIT_ID,
            HeaderValue::try_from(exchange.id).expect("it is a UUID, or has come in a header"),
        );
        response
    }

    async fn panicked(&self, method: &Method, uri: &Uri, exchange: &Exchange) -> ApiError {
        tracing::error!(%method, %uri, "a request handler panicked");
        if let Some(trail) = exchange.trail.get() {
            trail.panicked();
        }

        // Only an authorized request may cause an Event to be written.
        let is_authorized = exchange
            .audit
            .all()
            .get(DECISION)
            .is_some_and(|decision| decision == Verdict::Allow.name());
        if is_authorized && let Route::Resource(path) = route(uri.path()) {
            self.report_panic(&path).await;
        }

        ApiError::internal("the request handler panicked")
    }

    async fn dispatch(&self, request: Request<Body>, exchange: &Exchange) -> HandlerResult {
        // This comes before authentication: another cluster's revocation would make a node stop its
        // pods.
        self.inner.identity.check(request.headers())?;

        let received_us = clock::unix_us();
        let (mut parts, mut body) = request.into_parts();
        let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|error| ApiError::bad_request(format!("invalid query: {error}")))?
            .0;
        let uri = parts.uri.clone();
        let method = parts.method.as_str().to_lowercase();
        let found = route(uri.path());
        // Ignore an invalid selector here. Parsing the options rejects it later.
        let fields = FieldSelector::parse(query.param("fieldSelector").unwrap_or_default()).ok();
        let attributes = match &found {
            Route::Resource(path) => {
                let verb = verb(&parts.method, path, flag(&query, "watch"));
                Attributes::Resource(resource_request(path, verb, fields.as_ref()))
            }
            _ => Attributes::Path {
                verb: &method,
                path: uri.path(),
            },
        };

        let (user, credentials) = self.identify(&mut parts, &attributes, exchange).await?;
        if let Some(trail) = exchange.trail.get() {
            body = trail.request(&parts.headers, body);
        }

        if let Some(path) = uri.path().strip_prefix(messages::PATH_PREFIX) {
            // Anybody may ask to join, and could make us keep large headers while the body stalls.
            drop(parts.headers);
            let request = OwnRequest {
                method: &parts.method,
                path,
                query: &query,
                user: &user,
                attributes: &attributes,
                exchange,
            };
            return self.serve_own(request, body).boxed().await;
        }

        let requests = &self.inner.requests;
        let running = match &found {
            Route::Resource(path) => {
                let labels = Labels::of_resource(
                    path,
                    Verb::parse(attributes.verb()),
                    query.param("dryRun").is_some(),
                );
                let is_long_running = seats::is_long_running(&attributes);
                requests.start(labels, is_long_running, &|| self.is_served(path))
            }
            _ => requests.start(Labels::of_document(&parts.method, &found), false, &|| true),
        };

        let namespace = match &attributes {
            Attributes::Resource(request) => request.namespace,
            Attributes::Path { .. } => "",
        };
        let call = Call {
            method: parts.method,
            uri: parts.uri,
            version: parts.version,
            headers: parts.headers,
            query,
            user,
            namespace: namespace.to_owned(),
            large_bodies: self.inner.large_bodies.clone(),
            credentials,
            warnings: exchange.warnings.clone(),
            audit: exchange.audit.clone(),
            received_us,
            restoration: parts.extensions.remove(),
        };

        let session = Session::of(&self.inner.gate, &call, &attributes, &exchange.peer).await?;
        let schema = exchange
            .flow_schema
            .get_or_init(|| self.inner.seats.classify(&call.user, &attributes));
        let answer = self
            .run_in_time(call, schema, &found, &attributes, body)
            .await;
        running.answered(match session {
            Some(session) => answer.map(|response| session.attach(response)),
            None => answer,
        })
    }

    /// Returns the effective user and the credentials. Starts the audit trail, also if
    /// authentication fails.
    async fn identify(
        &self,
        parts: &mut Parts,
        request: &Attributes<'_>,
        exchange: &Exchange,
    ) -> Result<(User, Option<Credentials>), ApiError> {
        let authenticated = match &exchange.peer {
            Peer::Tls { .. } => self
                .inner
                .gate
                .authenticate(&mut parts.headers, parts.uri.path(), &exchange.peer)
                .await
                .map(|(user, found)| (user, Some(found))),
            Peer::InProcess(user) => Ok((user.clone(), None)),
        };

        // A request that fails authentication is audited too, so that failure is returned only
        // afterwards.
        let nobody = User::default();
        let caller = authenticated.as_ref().map_or(&nobody, |(user, _)| user);
        let trail = self
            .inner
            .audit
            .as_ref()
            .and_then(|log| Trail::start(log, exchange, parts, caller, request));
        let trail = trail.map(|trail| exchange.trail.get_or_init(|| trail));

        let (caller, credentials) = authenticated?;
        if let Some(account) = parts.extensions.remove::<Arc<Account>>()
            && caller.name != ANONYMOUS
        {
            account.trust();
        }

        if trail.is_some()
            && credentials
                .as_ref()
                .is_some_and(|found| found.token.is_some())
            && let Some(token) = bearer_token(&parts.headers)?
            && let Some(note) = staleness(token, clock::unix_s())
        {
            exchange
                .audit
                .set("authentication.k8s.io/stale-token", note);
        }

        let impersonated = self
            .inner
            .gate
            .impersonate(&caller, &parts.headers, request)
            .await?;
        if let (Some(trail), Some(granted)) = (trail, &impersonated) {
            trail.impersonates(&granted.user, granted.constraint.clone());
        }

        let mut user = impersonated.map_or(caller, |granted| granted.user);
        // A signing request keeps its creator's `extra`, which is all that the signer sees of it.
        // This comes after the impersonation, so that no header can replace it.
        if let (Attributes::Resource(request), Some(credentials)) = (request, &credentials)
            && is_signing_request(request.group, request.resource)
            && !credentials.lineage.is_empty()
        {
            let lineage = vec![credentials.lineage.encode()];
            user.extra.insert(LINEAGE_EXTRA.to_owned(), lineage);
        }
        Ok((user, credentials))
    }

    /// Gives up on a request whose response has not started by its timeout. A write may still take
    /// effect.
    async fn run_in_time(
        &self,
        call: Call,
        schema: &Arc<Schema>,
        found: &Route,
        request: &Attributes<'_>,
        body: Body,
    ) -> HandlerResult {
        // The query of a proxied request is not ours to read.
        let timeout = if seats::is_long_running(request) {
            Duration::MAX
        } else {
            timeout(call.query.param("timeout"))?
        };
        let answer =
            tokio::time::timeout(timeout, self.run(call, schema, found, request, body)).await;
        answer.unwrap_or_else(|_| Err(ApiError::timeout()))
    }

    /// Waits for a seat, authorizes the request and passes it to its handler.
    async fn run(
        &self,
        call: Call,
        schema: &Arc<Schema>,
        found: &Route,
        request: &Attributes<'_>,
        body: Body,
    ) -> HandlerResult {
        // The seat comes first: a denial reads the store, and may call a webhook.
        let seat = self
            .inner
            .seats
            .take_as(schema, &call.user, request)
            .await?;
        let authorized = self.inner.gate.authorize(&call.user, request).await;
        let verdict = authorized
            .as_ref()
            .map_or(Verdict::Forbid, |()| Verdict::Allow);
        call.audit.set(DECISION, verdict.name());
        authorized?;

        let response = match (self.inner.aggregator.aggregated(found), found) {
            (Some(service), _) => self.inner.aggregator.forward(&service, call, body).await?,
            (None, Route::Resource(path)) => {
                self.inner
                    .resources
                    .resource(call, path, Verb::parse(request.verb()), body)
                    .await?
            }
            (None, _) => return self.inner.documents.document(&call, found).await,
        };

        // A watch or a stream would hold its seat for hours.
        Ok(if seats::is_long_running(request) {
            response
        } else {
            seats::seated(response, seat)
        })
    }

    /// Whether this server answers with an API object. The body that another server sends may have
    /// any size.
    fn is_own_api(&self, uri: &Uri) -> bool {
        match route(uri.path()) {
            Route::Resource(path) if path.known_subresource() == Some(Subresource::Proxy) => false,
            other => {
                uri.path().starts_with("/api") && self.inner.aggregator.aggregated(&other).is_none()
            }
        }
    }

    /// Whether requests for this resource are counted by its name.
    fn is_served(&self, path: &ResourcePath) -> bool {
        let catalog = self.inner.api.catalog();
        catalog
            .find(&path.group, &path.version, &path.resource)
            .is_some_and(|kind| {
                path.subresource
                    .as_ref()
                    .is_none_or(|subresource| kind.subresource(subresource).is_some())
            })
    }
}

/// Returns the audit ID. A client or a proxy may choose it, to find the request in the audit log.
fn audit_id(headers: &HeaderMap) -> String {
    let chosen = headers.get(AUDIT_ID).and_then(|id| id.to_str().ok());
    let chosen = chosen.filter(|id| (1..=limits::AUDIT_ID_SIZE_MAX).contains(&id.len()));
    chosen.map_or_else(clock::new_uid, str::to_owned)
}

/// Reads the timeout of a request from its parameter, such as `32s`.
pub(super) fn timeout(parameter: Option<&str>) -> Result<Duration, ApiError> {
    let Some(text) = parameter.filter(|text| !text.is_empty()) else {
        return Ok(limits::REQUEST_TIMEOUT_MAX);
    };
    let nanos = duration::parse_nanos(text).map_err(|why| {
        ApiError::bad_request(format!(
            "invalid timeout specified in the request URL - time: {why}"
        ))
    })?;

    let wanted = if nanos > 0 {
        Duration::from_nanos(nanos.unsigned_abs())
    } else {
        Duration::MAX
    };
    Ok(wanted.min(limits::REQUEST_TIMEOUT_MAX))
}

pub(super) fn resource_request<'a>(
    path: &'a ResourcePath,
    verb: Verb,
    fields: Option<&'a FieldSelector>,
) -> ResourceRequest<'a> {
    let is_collection = matches!(verb, Verb::List | Verb::Watch | Verb::DeleteCollection);
    let fields = if is_collection { fields } else { None };
    let selected = fields.and_then(|fields| fields.pinned("metadata.name"));
    // A Namespace counts as part of itself, so a role in it can grant access to it.
    let own = match (path.group.as_str(), path.resource.as_str()) {
        ("", "namespaces") => path.name.as_deref(),
        _ => None,
    };

    ResourceRequest {
        verb: verb.name(),
        group: &path.group,
        version: &path.version,
        resource: &path.resource,
        subresource: path.subresource.as_deref().unwrap_or_default(),
        namespace: path.namespace.as_deref().or(own).unwrap_or_default(),
        name: path.name.as_deref().or(selected).unwrap_or_default(),
        fields,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_go_writes_them_and_limited() {
        let table = [
            ("32s", 32_000),
            ("1.5s", 1_500),
            ("250ms", 250),
            ("1m0s", 60_000),
            ("1h", 60_000),
            ("0s", 60_000),
        ];
        for (text, ms) in table {
            assert_eq!(timeout(Some(text)).unwrap().as_millis(), ms, "{text}");
        }
        assert_eq!(timeout(Some("5")).unwrap_err().code, 400);
    }
}
