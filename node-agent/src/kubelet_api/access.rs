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
use axum::response::{IntoResponse, Response};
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
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::upgrade::Administrator;
use crate::limits::{
    CERTIFICATE_REVIEW_INTERVAL, REVIEW_TIMEOUT, REVIEWS_AT_ONCE, TOKEN_BYTES_MAX,
};

/// Why a request is not passed on.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("Unauthorized")]
    Unauthenticated,
    /// The certificate is revoked. The text is the API server's.
    #[error("{0}")]
    Revoked(String),
    #[error("Forbidden (user={user}, verb={verb}, resource=nodes, subresource={subresource})")]
    Forbidden {
        user: String,
        verb: &'static str,
        subresource: &'static str,
    },
    #[error("no API server has reviewed the request")]
    Unavailable,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Self::Unauthenticated | Self::Revoked(_) => StatusCode::UNAUTHORIZED,
            Self::Forbidden { .. } => StatusCode::FORBIDDEN,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, self.to_string()).into_response()
    }
}

/// A client's certificate, and the user that it names.
pub(super) struct Certified {
    certificate: CertificateDer<'static>,
    user: UserInfo,
}

impl Certified {
    pub(super) fn of(certificate: CertificateDer<'static>) -> Option<Self> {
        let User { name, mut groups } = User::of(&Certificate::parse(&certificate).ok()?).ok()?;
        groups.push("system:authenticated".to_owned());

        let user = UserInfo {
            username: Some(name),
            groups: Some(groups),
            ..UserInfo::default()
        };
        Some(Self { certificate, user })
    }

    pub(super) fn is_api_server(&self) -> bool {
        self.user
            .username
            .as_deref()
            .is_some_and(user::is_api_server)
    }
}

/// What a request needs on the Node.
struct Permission {
    verb: &'static str,
    /// One of them is enough.
    subresources: &'static [&'static str],
}

impl Permission {
    /// A WebSocket starts with GET, but runs commands. So only paths that are known to be harmless
    /// count as `get`.
    fn of(request: &Parts) -> Self {
        let first_segment = request.uri.path().split('/').nth(1).unwrap_or_default();
        let (verb, subresources): (_, &[_]) = match (&request.method, first_segment) {
            (&Method::GET, "metrics") => ("get", &["metrics"]),
            (&Method::GET, "stats") => ("get", &["stats"]),
            (&Method::GET, "pods" | "runningpods") => ("get", &["pods", "proxy"]),
            (&Method::GET, "healthz") => ("get", &["healthz", "proxy"]),
            (&Method::GET, "containerLogs") => ("get", &["proxy"]),
            (&Method::DELETE, _) => ("delete", &["proxy"]),
            _ => ("create", &["proxy"]),
        };
        Self { verb, subresources }
    }

    /// Logs, exec, attach and port-forward are among the paths that only `proxy` permits.
    fn may_stream(&self) -> bool {
        self.subresources == ["proxy"]
    }
}

/// An API server's answer about a certificate.
#[derive(Deserialize)]
struct CertificateReview {
    refusal: Option<String>,
}

pub(crate) struct Reviewer {
    client: kube::Client,
    node_name: String,
    in_flight: Semaphore,
}

/// A connection whose requests are reviewed.
pub(super) struct ClientConnection {
    certified: Option<Certified>,
    reviewer: Arc<Reviewer>,
    permit: Arc<Permit>,
    /// Cancelled by the first request whose response may go on for ever.
    streaming: CancellationToken,
}

impl ClientConnection {
    pub(super) fn new(
        certified: Option<Certified>,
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
        let Some(Certified { certificate, .. }) = &self.certified else {
            return std::future::pending().await;
        };
        self.streaming.cancelled().await;
        while !matches!(
            self.reviewer.check_certificate(certificate).await,
            Err(Refusal::Revoked(_))
        ) {
            tokio::time::sleep(CERTIFICATE_REVIEW_INTERVAL).await;
        }
    }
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
    if let Err(refusal) = verdict.unwrap_or(Err(Refusal::Unavailable)) {
        return refusal.into_response();
    }

    if let Some(account) = head.extensions.get::<Arc<Account>>() {
        account.trust();
    }
    if let Some(Certified { user, .. }) = &client.certified
        && let Some(administrator) = Administrator::of(user)
    {
        head.extensions.insert(administrator);
    }
    if Permission::of(&head).may_stream() {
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

    async fn decide(&self, certified: Option<&Certified>, request: &Parts) -> Result<(), Refusal> {
        let UserInfo {
            username,
            uid,
            groups,
            extra,
        } = match certified {
            Some(Certified { certificate, user }) => {
                self.check_certificate(certificate).await?;
                user.clone()
            }
            None => self.authenticate(request).await?,
        };

        let Permission { verb, subresources } = Permission::of(request);
        for subresource in subresources {
            let node = json!({
                "verb": verb,
                "version": "v1",
                "resource": "nodes",
                "subresource": subresource,
                "name": self.node_name,
            });
            let spec = json!({
                "user": username,
                "uid": uid,
                "groups": groups,
                "extra": extra,
                "resourceAttributes": node,
            });

            let review: SubjectAccessReview = self.review(spec).await?;
            if review.status.is_some_and(|status| status.allowed) {
                return Ok(());
            }
        }

        Err(Refusal::Forbidden {
            user: username.unwrap_or_default(),
            verb,
            subresource: subresources[0],
        })
    }

    async fn check_certificate(&self, certificate: &CertificateDer<'_>) -> Result<(), Refusal> {
        let _permit = self.in_flight.acquire().await;
        let review = json!({"certificate": STANDARD.encode(certificate)});
        let request =
            http::Request::post("/kontiki/v1/review").body(review.to_string().into_bytes());

        match self
            .client
            .request::<CertificateReview>(request.expect("invariant: the path is valid"))
            .await
        {
            Ok(review) => review
                .refusal
                .map_or(Ok(()), |why| Err(Refusal::Revoked(why))),
            // An older server, or Kubernetes' own, revokes nothing.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(()),
            Err(_) => Err(Refusal::Unavailable),
        }
    }

    async fn authenticate(&self, request: &Parts) -> Result<UserInfo, Refusal> {
        let header = request
            .headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer = header.filter(|(scheme, token)| {
            scheme.eq_ignore_ascii_case("bearer") && token.len() <= TOKEN_BYTES_MAX
        });
        let (_, token) = bearer.ok_or(Refusal::Unauthenticated)?;

        let review: TokenReview = self.review(json!({"token": token})).await?;
        let status = review.status.unwrap_or_default();
        if status.authenticated != Some(true) {
            return Err(Refusal::Unauthenticated);
        }
        status.user.ok_or(Refusal::Unauthenticated)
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
        answer.map_err(|_| Refusal::Unavailable)
    }
}
