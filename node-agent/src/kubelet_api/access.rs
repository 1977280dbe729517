//! Who may use the agent's port.
//!
//! API servers and administrators are known by their certificates, and get in even while the cluster is down. For guests,
//! such as Prometheus, an API server reviews the token and the permission on a subresource of the Node. Answers are not
//! cached: guests scrape a few times a minute, and a revoked permission ends at once.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use k8s_openapi::api::authentication::v1::UserInfo;
use kontiki_connections::Place;
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::limits::{REVIEW_TIMEOUT, REVIEWS_AT_ONCE, TOKEN_BYTES_MAX};

/// Common names of API servers' client certificates: the first of Kontiki and kubeadm, the second of k3s.
const API_SERVERS: [&str; 2] = ["kube-apiserver-kubelet-client", "system:kube-apiserver"];

type Refusal = (StatusCode, String);

pub(crate) struct Reviewer {
    client: kube::Client,
    node_name: String,
    turns: Semaphore,
}

/// A connection whose requests are reviewed.
pub(super) struct Guest {
    /// From the certificate, if there is one.
    pub(super) user: Option<UserInfo>,
    pub(super) reviewer: Arc<Reviewer>,
    pub(super) place: Arc<Place>,
}

pub(super) fn user_of(certificate: &CertificateDer<'_>) -> Option<UserInfo> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
    let groups = parsed.subject().iter_organization().filter_map(|name| name.as_str().ok());
    let groups = groups.chain(["system:authenticated"]).map(str::to_owned).collect();
    Some(UserInfo { username: Some(name), groups: Some(groups), ..UserInfo::default() })
}

/// Whether the client is an API server or an administrator.
pub(super) fn is_trusted(user: &UserInfo) -> bool {
    user.groups.iter().flatten().any(|group| group == "system:masters")
        || user.username.as_deref().is_some_and(|name| API_SERVERS.contains(&name))
}

/// Passes on a guest's request if it is permitted.
pub(super) async fn check(State(guest): State<Arc<Guest>>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let verdict = tokio::time::timeout(REVIEW_TIMEOUT, guest.reviewer.decide(guest.user.clone(), &head)).await;
    if let Err(refusal) = verdict.unwrap_or_else(|_| Err(unavailable())) {
        return refusal.into_response();
    }
    let active = guest.place.request();
    // The connection is not idle while it follows a log.
    let hold = move |frame| {
        let _active = &active;
        frame
    };
    next.run(Request::from_parts(head, body)).await.map(|body| Body::new(body.map_frame(hold)))
}

impl Reviewer {
    pub(crate) fn new(client: kube::Client, node_name: &str) -> Self {
        Self { client, node_name: node_name.to_owned(), turns: Semaphore::new(REVIEWS_AT_ONCE) }
    }

    async fn decide(&self, user: Option<UserInfo>, request: &Parts) -> Result<(), Refusal> {
        let UserInfo { username, uid, groups, extra } = match user {
            Some(user) => user,
            None => self.authenticate(request).await?,
        };
        let (verb, subresources) = permission(&request.method, request.uri.path());
        for subresource in subresources {
            let node = json!({"verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource, "name": self.node_name});
            let spec =
                json!({"user": username, "uid": uid, "groups": groups, "extra": extra, "resourceAttributes": node});
            if self.review("authorization", "SubjectAccessReview", spec).await?["allowed"] == true {
                return Ok(());
            }
        }
        let (user, subresource) = (username.unwrap_or_default(), subresources[0]);
        Err((
            StatusCode::FORBIDDEN,
            format!("Forbidden (user={user}, verb={verb}, resource=nodes, subresource={subresource})"),
        ))
    }

    async fn authenticate(&self, request: &Parts) -> Result<UserInfo, Refusal> {
        let unauthorized = || (StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        let header = request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer =
            header.filter(|(scheme, token)| scheme.eq_ignore_ascii_case("bearer") && token.len() <= TOKEN_BYTES_MAX);
        let (_, token) = bearer.ok_or_else(unauthorized)?;
        let status = self.review("authentication", "TokenReview", json!({"token": token})).await?;
        let user = serde_json::from_value(status["user"].clone()).ok();
        user.filter(|_| status["authenticated"] == true).ok_or_else(unauthorized)
    }

    /// Returns the review's status.
    async fn review(&self, group: &str, kind: &str, spec: Value) -> Result<Value, Refusal> {
        let _turn = self.turns.acquire().await;
        let review = json!({"apiVersion": format!("{group}.k8s.io/v1"), "kind": kind, "spec": spec});
        let request = http::Request::post(format!("/apis/{group}.k8s.io/v1/{}s", kind.to_lowercase()));
        let request = request.header(CONTENT_TYPE, "application/json").body(review.to_string().into_bytes());
        let answer = self.client.request::<Value>(request.expect("invariant: the path is valid")).await;
        let answer = answer.inspect_err(|error| tracing::debug!(%error, kind, "a review failed"));
        Ok(answer.map_err(|_| unavailable())?["status"].clone())
    }
}

fn unavailable() -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, "no API server has reviewed the request".to_owned())
}

/// The verb, and the subresources of which a guest needs one. A WebSocket starts with GET, but runs commands. So only
/// paths that are known to be harmless count as `get`.
fn permission(method: &Method, path: &str) -> (&'static str, &'static [&'static str]) {
    match (method.as_str(), path.split('/').nth(1).unwrap_or_default()) {
        ("GET", "metrics") => ("get", &["metrics"]),
        ("GET", "stats") => ("get", &["stats"]),
        ("GET", "pods" | "runningpods") => ("get", &["pods", "proxy"]),
        ("GET", "healthz") => ("get", &["healthz", "proxy"]),
        ("GET", "containerLogs") => ("get", &["proxy"]),
        ("DELETE", _) => ("delete", &["proxy"]),
        _ => ("create", &["proxy"]),
    }
}
