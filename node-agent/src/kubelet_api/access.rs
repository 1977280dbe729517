//! Who may use the agent's port.
//!
//! API servers are known by their certificates, and need no review. For other clients, such as
//! Prometheus or an administrator, an API server reviews the token or certificate, and the
//! permission on a subresource of the Node. Answers are not cached: clients scrape a few times a
//! minute, and a revoked certificate or permission ends at once.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use k8s_openapi::Resource;
use k8s_openapi::api::authentication::v1::{TokenReview, UserInfo};
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use kontiki_connections::Permit;
use kontiki_connections::strangers::Account;
use kontiki_tls::user::{self, User};
use kontiki_tls::x509::Certificate;
use rustls_pki_types::CertificateDer;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::upgrade::Administrator;
use crate::limits::{
    CERTIFICATE_REVIEW_INTERVAL, REVIEW_TIMEOUT, REVIEWS_AT_ONCE, TOKEN_BYTES_MAX,
};

type Refusal = (StatusCode, String);

pub(crate) struct Reviewer {
    client: kube::Client,
    node_name: String,
    in_flight: Semaphore,
}

/// A connection whose requests are reviewed.
pub(super) struct ClientConnection {
    certified: Option<(CertificateDer<'static>, UserInfo)>,
    reviewer: Arc<Reviewer>,
    permit: Arc<Permit>,
    /// Cancelled by the first request whose response may go on for ever.
    streaming: CancellationToken,
}

impl ClientConnection {
    pub(super) fn new(
        certified: Option<(CertificateDer<'static>, UserInfo)>,
        reviewer: Arc<Reviewer>,
        permit: Arc<Permit>,
    ) -> Self {
        Self {
            certified,
            reviewer,
            permit,
            streaming: CancellationToken::new(),
        }
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.streaming.is_cancelled()
    }

    /// Waits until the certificate of a client with a stream is revoked. An outage of the API ends
    /// no stream.
    pub(super) async fn revoked(&self) {
        let Some((certificate, _)) = &self.certified else {
            return std::future::pending().await;
        };
        self.streaming.cancelled().await;
        while !matches!(
            self.reviewer.check_certificate(certificate).await,
            Err((StatusCode::UNAUTHORIZED, _))
        ) {
            tokio::time::sleep(CERTIFICATE_REVIEW_INTERVAL).await;
        }
    }
}

pub(super) fn user_of(certificate: &CertificateDer<'_>) -> Option<UserInfo> {
    let User { name, mut groups } = User::of(&Certificate::parse(certificate).ok()?).ok()?;
    groups.push("system:authenticated".to_owned());

    Some(UserInfo {
        username: Some(name),
        groups: Some(groups),
        ..UserInfo::default()
    })
}

pub(super) fn is_api_server(user: &UserInfo) -> bool {
    user.username.as_deref().is_some_and(user::is_api_server)
}

/// Passes on a client's request if it is permitted.
pub(super) async fn check(
    State(client): State<Arc<ClientConnection>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    let verdict = tokio::time::timeout(
        REVIEW_TIMEOUT,
        client.reviewer.decide(client.certified.as_ref(), &head),
    )
    .await;
    if let Err(refusal) = verdict.unwrap_or_else(|_| Err(unavailable())) {
        return refusal.into_response();
    }

    if let Some(account) = head.extensions.get::<Arc<Account>>() {
        account.trust();
    }
    if let Some((_, user)) = &client.certified
        && let Some(administrator) = Administrator::of(user)
    {
        head.extensions.insert(administrator);
    }
    // Logs, exec, attach and port-forward are among the paths that only `proxy` permits.
    if permission(&head.method, head.uri.path()).1 == ["proxy"] {
        client.streaming.cancel();
    }
    let active = client.permit.request();
    // The connection is not idle while it follows a log.
    let hold = move |frame| {
        let _active = &active;
        frame
    };
    next.run(Request::from_parts(head, body))
        .await
        .map(|body| Body::new(body.map_frame(hold)))
}

impl Reviewer {
    pub(crate) fn new(client: kube::Client, node_name: &str) -> Self {
        Self {
            client,
            node_name: node_name.to_owned(),
            in_flight: Semaphore::new(REVIEWS_AT_ONCE),
        }
    }

    async fn decide(
        &self,
        certified: Option<&(CertificateDer<'static>, UserInfo)>,
        request: &Parts,
    ) -> Result<(), Refusal> {
        let UserInfo {
            username,
            uid,
            groups,
            extra,
        } = match certified {
            Some((certificate, user)) => {
                self.check_certificate(certificate).await?;
                user.clone()
            }
            None => self.authenticate(request).await?,
        };

        let (verb, subresources) = permission(&request.method, request.uri.path());
        for subresource in subresources {
            let node = json!({"verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource, "name": self.node_name});
            let spec = json!({"user": username, "uid": uid, "groups": groups, "extra": extra, "resourceAttributes": node});
            let review: SubjectAccessReview = self.review(spec).await?;
            if review.status.is_some_and(|status| status.allowed) {
                return Ok(());
            }
        }

        let user = username.unwrap_or_default();
        let subresource = subresources[0];
        Err((
            StatusCode::FORBIDDEN,
            format!(
                "Forbidden (user={user}, verb={verb}, resource=nodes, subresource={subresource})"
            ),
        ))
    }

    async fn check_certificate(&self, certificate: &CertificateDer<'_>) -> Result<(), Refusal> {
        let _permit = self.in_flight.acquire().await;
        let review = json!({"certificate": STANDARD.encode(certificate)});
        let request =
            http::Request::post("/kontiki/v1/review").body(review.to_string().into_bytes());

        match self
            .client
            .request::<Value>(request.expect("invariant: the path is valid"))
            .await
        {
            Ok(answer) => answer["refusal"]
                .as_str()
                .map_or(Ok(()), |why| Err((StatusCode::UNAUTHORIZED, why.into()))),
            // An older server, or Kubernetes' own, revokes nothing.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(()),
            Err(_) => Err(unavailable()),
        }
    }

    async fn authenticate(&self, request: &Parts) -> Result<UserInfo, Refusal> {
        let unauthorized = || (StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        let header = request
            .headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer = header.filter(|(scheme, token)| {
            scheme.eq_ignore_ascii_case("bearer") && token.len() <= TOKEN_BYTES_MAX
        });
        let (_, token) = bearer.ok_or_else(unauthorized)?;

        let review: TokenReview = self.review(json!({"token": token})).await?;
        let status = review.status.unwrap_or_default();
        if status.authenticated != Some(true) {
            return Err(unauthorized());
        }
        status.user.ok_or_else(unauthorized)
    }

    async fn review<K: Resource + DeserializeOwned>(&self, spec: Value) -> Result<K, Refusal> {
        let _permit = self.in_flight.acquire().await;
        let kind = K::KIND;
        let review = json!({"apiVersion": K::API_VERSION, "kind": kind, "spec": spec});
        let request =
            http::Request::post(format!("/apis/{}/{}", K::API_VERSION, K::URL_PATH_SEGMENT));
        let request = request
            .header(CONTENT_TYPE, "application/json")
            .body(review.to_string().into_bytes());

        let answer = self
            .client
            .request::<K>(request.expect("invariant: the path is valid"))
            .await;
        let answer = answer.inspect_err(|error| tracing::debug!(%error, kind, "a review failed"));
        answer.map_err(|_| unavailable())
    }
}

fn unavailable() -> Refusal {
    (
        StatusCode::SERVICE_UNAVAILABLE,
        "no API server has reviewed the request".to_owned(),
    )
}

/// The verb, and the subresources of which a client needs one. A WebSocket starts with GET, but runs
/// commands. So only paths that are known to be harmless count as `get`.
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
