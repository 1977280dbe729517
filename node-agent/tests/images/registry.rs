//! A loopback registry that implements pulls of the OCI distribution protocol and injects faults.
//!
//! Blobs are served through a redirect, as by the large public registries. The target must not
//! receive credentials.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::header::{
    AUTHORIZATION, CONTENT_LENGTH, HOST, LOCATION, RANGE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use futures::StreamExt as _;
use parking_lot::Mutex;
use serde_json::json;

use crate::artifacts::{Artifact, digest};

/// `user:secret` for Basic authentication.
const BASIC: &str = "Basic dXNlcjpzZWNyZXQ=";

/// Latency of blob downloads, long enough for concurrent pulls to overlap.
const LATENCY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Status(u16),
    /// The connection breaks after half of the bytes.
    Truncated,
    /// This is like `Truncated`, but a request for the rest succeeds.
    Interrupted,
    /// This is like `Truncated` for the first request. Ranges are ignored.
    TruncatedOnce,
    /// This status for the first request.
    StatusOnce(u16),
    /// Nothing follows half of the bytes.
    Stalled,
    /// Other contents.
    Replaced(Vec<u8>),
    /// The right bytes, followed by endless zeros.
    Endless,
    /// An authentication challenge that directs the client to `/stolen`.
    Challenge,
    /// Status 429 with a message and this `Retry-After`, for this many requests.
    Throttled {
        seconds: u32,
        times: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    /// Anonymous clients get a token.
    Token,
    /// Only `user:secret` gets a token.
    PrivateToken,
    /// Basic authentication as `user:secret`.
    Basic,
}

#[derive(Default)]
struct Content {
    /// `<repository>:<tag>` → manifest or index.
    tags: HashMap<String, Vec<u8>>,
    blobs: HashMap<String, Vec<u8>>,
    /// The faults, by digest, or `<repository>:<tag>`. For HEAD requests, the key starts with
    /// `HEAD `.
    faults: HashMap<String, Fault>,
    /// Number of requests, by the same keys.
    served: HashMap<String, usize>,
    /// The registry that all authorized requests are redirected to.
    successor: Option<String>,
}

struct Shared {
    address: String,
    access: Access,
    content: Mutex<Content>,
}

#[derive(Clone)]
pub(crate) struct Registry(Arc<Shared>);

impl Registry {
    pub(crate) async fn start(access: Access) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let registry = Self(Arc::new(Shared {
            address,
            access,
            content: Mutex::default(),
        }));
        let router = Router::new()
            .route("/v2/{owner}/{name}/manifests/{version}", get(manifest))
            .route("/v2/{owner}/{name}/blobs/{digest}", get(blob))
            .route("/storage/{digest}", get(storage))
            .route("/token", get(token))
            .route("/stolen", get(stolen))
            .with_state(registry.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        registry
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// `127.0.0.1:<port>/team/<name>`.
    pub(crate) fn name(&self, name: &str) -> String {
        format!("{}/team/{name}", self.0.address)
    }

    pub(crate) fn push(&self, name_and_tag: &str, image: &Artifact) {
        self.push_blobs(image);
        self.tag(name_and_tag, &image.manifest);
    }

    pub(crate) fn push_blobs(&self, image: &Artifact) {
        let mut content = self.0.content.lock();
        content
            .blobs
            .extend(image.blobs().into_iter().map(|blob| (digest(&blob), blob)));
    }

    pub(crate) fn tag(&self, name_and_tag: &str, document: &[u8]) {
        let mut content = self.0.content.lock();
        content.blobs.insert(digest(document), document.to_vec());
        content
            .tags
            .insert(format!("team/{name_and_tag}"), document.to_vec());
    }

    pub(crate) fn inject(&self, key: &str, fault: Fault) {
        self.0.content.lock().faults.insert(key.to_owned(), fault);
    }

    pub(crate) fn redirect_to(&self, other: &Self) {
        self.0.content.lock().successor = Some(other.0.address.clone());
    }

    pub(crate) fn clear_faults(&self) {
        self.0.content.lock().faults.clear();
    }

    pub(crate) fn served(&self, key: &str) -> usize {
        self.0
            .content
            .lock()
            .served
            .get(key)
            .copied()
            .unwrap_or_default()
    }

    fn respond(&self, key: &str, bytes: Option<Vec<u8>>) -> Response {
        let mut content = self.0.content.lock();
        *content.served.entry(key.to_owned()).or_default() += 1;
        let fault = match (content.faults.get(key).cloned(), content.served[key]) {
            (Some(Fault::TruncatedOnce), 1) => Some(Fault::Truncated),
            (Some(Fault::StatusOnce(status)), 1) => Some(Fault::Status(status)),
            (fault, _) => fault,
        };

        match (fault, bytes) {
            (Some(Fault::Status(status)), _) => {
                StatusCode::from_u16(status).unwrap().into_response()
            }
            (Some(Fault::Throttled { seconds, times }), _) if content.served[key] <= times => {
                let errors = json!({"errors": [{"code": "TOOMANYREQUESTS", "message": "your quota is spent"}]});
                (
                    StatusCode::TOO_MANY_REQUESTS,
                    [(RETRY_AFTER, seconds)],
                    axum::Json(errors),
                )
                    .into_response()
            }
            (Some(Fault::Replaced(other)), _) => other.into_response(),
            (Some(Fault::Endless), Some(bytes)) => {
                let zeros = futures::stream::repeat(Bytes::from(vec![0; 1 << 16]));
                let endless = futures::stream::iter([Bytes::from(bytes)]).chain(zeros);
                Body::from_stream(endless.map(Ok::<_, std::io::Error>)).into_response()
            }
            (Some(Fault::Challenge), _) => {
                let challenge = format!(r#"Bearer realm="http://{}/stolen""#, self.0.address);
                (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, challenge)]).into_response()
            }
            (Some(Fault::Truncated | Fault::Interrupted), Some(bytes)) => {
                let half = Bytes::from(bytes[..bytes.len() / 2].to_vec());
                let broken = futures::stream::iter([half])
                    .map(Ok)
                    .chain(futures::stream::once(async {
                        // Lets the sent bytes arrive before the connection breaks.
                        tokio::time::sleep(LATENCY).await;
                        Err(std::io::Error::other("injected fault"))
                    }));
                ([(CONTENT_LENGTH, bytes.len())], Body::from_stream(broken)).into_response()
            }
            (Some(Fault::Stalled), Some(bytes)) => {
                let half = Bytes::from(bytes[..bytes.len() / 2].to_vec());
                let silent = futures::stream::iter([Ok::<_, std::io::Error>(half)])
                    .chain(futures::stream::pending());
                ([(CONTENT_LENGTH, bytes.len())], Body::from_stream(silent)).into_response()
            }
            (
                None | Some(Fault::TruncatedOnce | Fault::StatusOnce(_) | Fault::Throttled { .. }),
                Some(bytes),
            ) => ([("docker-content-digest", digest(&bytes))], bytes).into_response(),
            (_, None) => StatusCode::NOT_FOUND.into_response(),
        }
    }

    fn challenge_or_redirect(&self, url: &Uri, headers: &HeaderMap) -> Option<Response> {
        let successor = self.0.content.lock().successor.clone();
        let redirect = successor
            .map(|address| Redirect::temporary(&format!("http://{address}{}", url.path())));
        self.challenge(headers)
            .or(redirect.map(IntoResponse::into_response))
    }

    /// The authentication challenge, unless the request is authorized.
    fn challenge(&self, headers: &HeaderMap) -> Option<Response> {
        let address = &self.0.address;
        let (expected, challenge) = match self.0.access {
            Access::Open => return None,
            Access::Basic => (BASIC, r#"Basic realm="test""#.to_owned()),
            Access::Token | Access::PrivateToken => (
                "Bearer ticket",
                format!(r#"Bearer realm="http://{address}/token",service="test registry""#),
            ),
        };
        let authorized = headers
            .get(AUTHORIZATION)
            .is_some_and(|value| value == expected);
        (!authorized)
            .then(|| (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, challenge)]).into_response())
    }
}

async fn manifest(
    State(registry): State<Registry>,
    Path((owner, name, version)): Path<(String, String, String)>,
    method: Method,
    url: Uri,
    headers: HeaderMap,
) -> Response {
    if let Some(response) = registry.challenge_or_redirect(&url, &headers) {
        return response;
    }
    let is_digest = version.starts_with("sha256:");
    let key = if is_digest {
        version
    } else {
        format!("{owner}/{name}:{version}")
    };
    let found = {
        let content = registry.0.content.lock();
        content
            .tags
            .get(&key)
            .or_else(|| content.blobs.get(&key))
            .cloned()
    };
    registry.respond(
        &if method == Method::HEAD {
            format!("HEAD {key}")
        } else {
            key
        },
        found,
    )
}

async fn blob(
    State(registry): State<Registry>,
    Path((_, _, digest)): Path<(String, String, String)>,
    url: Uri,
    headers: HeaderMap,
) -> Response {
    // Another host name than the registry's, so that clients treat it as another host.
    let host = headers[HOST]
        .to_str()
        .unwrap()
        .replace("127.0.0.1", "localhost")
        .replace("registry.", "storage.");
    let redirect = || {
        (
            StatusCode::TEMPORARY_REDIRECT,
            [(LOCATION, format!("//{host}/storage/{digest}"))],
        )
    };
    registry
        .challenge_or_redirect(&url, &headers)
        .unwrap_or_else(|| redirect().into_response())
}

async fn storage(
    State(registry): State<Registry>,
    Path(digest): Path<String>,
    headers: HeaderMap,
) -> Response {
    if headers.contains_key(AUTHORIZATION) {
        return (StatusCode::BAD_REQUEST, "credentials sent to another host").into_response();
    }
    tokio::time::sleep(LATENCY).await;
    let found = registry.0.content.lock().blobs.get(&digest).cloned();
    if let Some(range) = headers.get(RANGE)
        && registry.0.content.lock().faults.get(&digest) == Some(&Fault::Interrupted)
    {
        let offset = range
            .to_str()
            .unwrap()
            .strip_prefix("bytes=")
            .unwrap()
            .strip_suffix('-')
            .unwrap();
        return (
            StatusCode::PARTIAL_CONTENT,
            found.unwrap().split_off(offset.parse().unwrap()),
        )
            .into_response();
    }
    registry.respond(&digest, found)
}

async fn stolen(State(registry): State<Registry>, headers: HeaderMap) -> Response {
    let key = if headers.contains_key(AUTHORIZATION) {
        "stolen"
    } else {
        "anonymous"
    };
    registry.respond(key, Some(br#"{"token": "none"}"#.to_vec()))
}

async fn token(
    State(registry): State<Registry>,
    Query(query): Query<HashMap<String, String>>,
    headers: HeaderMap,
) -> Response {
    let service = query
        .get("service")
        .is_some_and(|service| service == "test registry");
    let scope = query
        .get("scope")
        .is_some_and(|scope| scope.starts_with("repository:team/") && scope.ends_with(":pull"));
    let known = headers
        .get(AUTHORIZATION)
        .is_some_and(|value| value == BASIC);
    if !service || !scope {
        return StatusCode::BAD_REQUEST.into_response();
    }
    if registry.0.access == Access::PrivateToken && !known {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    axum::Json(json!({"token": "ticket"})).into_response()
}
