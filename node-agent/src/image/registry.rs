//! Client of the OCI distribution protocol: manifests, blobs, redirects and token authentication.
//!
//! Errors distinguish an unreachable registry from a rejected request and a corrupt response,
//! because users need to know and because only an unreachable registry lets an imported image
//! satisfy `Always` (see [`super`]).

#![allow(clippy::disallowed_methods)]

pub(super) mod config;

pub(crate) mod challenge;
mod response;
mod silence;
mod throttling;
mod tls;
mod transport;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE};
use http::{Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use kontiki_http_client::url::{self, Endpoint, redacted};
use kontiki_http_client::{Proxies, basic};
use parking_lot::Mutex;
use serde_json::Value;

use self::challenge::Challenge;
use self::config::Registries;
pub(super) use self::response::excerpt;
use self::response::{Failure, document, failure};
use self::silence::Silences;
use self::throttling::Throttled;
use self::transport::Transport;
use super::digest::{self, Digest};
use super::limits::{REDIRECTS_MAX, RETRIES_MAX, RETRY_DELAY_FIRST, RETRY_WAIT_MAX};
use super::reference::Reference;
use super::{Credential, PullError};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A manifest or index, not yet parsed.
pub(crate) struct ManifestBytes {
    pub digest: String,
    pub bytes: Bytes,
}

#[derive(Clone, Debug)]
pub(crate) struct Registry {
    transport: Arc<Transport>,
    throttled: Arc<Mutex<Throttled>>,
    silences: Arc<Mutex<Silences>>,
}

/// Requests for one image, with the authorizations that were granted for it.
pub(crate) struct Session {
    registry: Registry,
    home: Endpoint,
    /// The URL of the repository.
    base: String,
    /// This is the end of each URL, if it is not empty.
    query: String,
    credential: Option<Credential>,
    authorizations: Mutex<HashMap<Endpoint, String>>,
    /// Only the first request tells whether the registry is there at all.
    has_sent: AtomicBool,
}

/// A request, apart from the URL and the authorization, which change with each redirect.
struct RequestTemplate {
    method: Method,
    accept: &'static str,
    offset: u64,
}

const GET_MANIFEST: RequestTemplate = RequestTemplate {
    method: Method::GET,
    accept: MANIFEST_TYPES,
    offset: 0,
};
const GET_ANY: RequestTemplate = RequestTemplate {
    method: Method::GET,
    accept: "*/*",
    offset: 0,
};

impl Registry {
    pub(crate) fn new(registries: &Registries, proxies: Proxies) -> Self {
        Self {
            transport: Arc::new(Transport::new(registries, proxies)),
            throttled: Arc::default(),
            silences: Arc::default(),
        }
    }

    /// `original` is the image that was asked for, of which `image` may be a mirror's copy.
    pub(crate) fn session(
        &self,
        image: &Reference,
        original: &Reference,
        credential: Option<&Credential>,
    ) -> Result<Session, PullError> {
        let base = format!(
            "{}://{}/v2/{}",
            self.transport.scheme(image),
            image.host(),
            image.repository
        );
        let home =
            Endpoint::of(&parse(&base)?).expect("invariant: the URL has a scheme and a host");
        let credential = credential.cloned();
        // As with containerd: a mirror of several registries cannot tell otherwise which is meant.
        let is_mirror = image.registry != original.registry;
        let query = is_mirror.then(|| format!("?ns={}", original.registry.replace(':', "%3A")));
        Ok(Session {
            query: query.unwrap_or_default(),
            registry: self.clone(),
            home,
            base,
            credential,
            authorizations: Mutex::default(),
            has_sent: AtomicBool::new(false),
        })
    }
}

impl Session {
    /// Repeats the error of a registry that has just kept another pull waiting in vain.
    pub(crate) fn check_silence(&self) -> Result<(), PullError> {
        self.registry
            .silences
            .lock()
            .check(&self.home, Instant::now())
    }

    /// Asks for the digest of a tag with HEAD, which Docker Hub does not count as a pull. `None` if
    /// the registry does not say. A GET then finds out why, since only its response has a message.
    pub(crate) async fn manifest_digest(&self, version: &str) -> Result<Option<Digest>, PullError> {
        let head = RequestTemplate {
            method: Method::HEAD,
            ..GET_MANIFEST
        };
        let response = self.request(&format!("manifests/{version}"), head).await?;
        if !response.status().is_success() {
            return Ok(None);
        }

        let header = response.headers().get("docker-content-digest");
        Ok(header.and_then(|value| Digest::parse(value.to_str().ok()?).ok()))
    }

    /// Fetches the manifest or index of a tag or digest, and verifies a digest.
    pub(crate) async fn manifest(&self, version: &str) -> Result<ManifestBytes, PullError> {
        let bytes = document(
            self.request(&format!("manifests/{version}"), GET_MANIFEST)
                .await?,
        )
        .await?;

        let got = digest::of(&bytes);
        if version.starts_with("sha256:") && version != got {
            return Err(PullError::Failed(format!(
                "manifest {version} has digest {got}"
            )));
        }
        Ok(ManifestBytes { digest: got, bytes })
    }

    /// The index of the manifests whose subject is `digest`.
    pub(crate) async fn referrers(&self, digest: &str) -> Result<Bytes, PullError> {
        document(
            self.request(&format!("referrers/{digest}"), GET_MANIFEST)
                .await?,
        )
        .await
    }

    /// Fetches and verifies a small blob.
    pub(crate) async fn document(&self, blob_digest: &str) -> Result<Bytes, PullError> {
        let bytes = document(self.blob(blob_digest, 0).await?).await?;
        let got = digest::of(&bytes);
        if got == blob_digest {
            Ok(bytes)
        } else {
            Err(PullError::Failed(format!(
                "blob {blob_digest} has digest {got}"
            )))
        }
    }

    /// Streams a blob, which the caller verifies. The registry may ignore `offset`.
    pub(crate) async fn blob(
        &self,
        blob_digest: &str,
        offset: u64,
    ) -> Result<Response<Incoming>, PullError> {
        self.request(
            &format!("blobs/{blob_digest}"),
            RequestTemplate { offset, ..GET_ANY },
        )
        .await
    }

    /// Repeats the request while the registry is busy. It waits for a short `Retry-After`. A long one
    /// is a failure, so that the pod's status shows the reason.
    async fn request(
        &self,
        path: &str,
        template: RequestTemplate,
    ) -> Result<Response<Incoming>, PullError> {
        let text = format!("{}/{path}{}", self.base, self.query);
        let url = parse(&text)?;
        let key = (template.method.clone(), text, self.credential.clone());
        self.registry.throttled.lock().check(&key, Instant::now())?;

        let mut retries = 0;
        loop {
            let Failure {
                error,
                retry_after,
                retries_max,
            } = match self.follow(url.clone(), &template).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };

            let backoff = (retries < retries_max).then(|| RETRY_DELAY_FIRST * (1 << retries));
            let Some(delay) = retry_after.or(backoff) else {
                return Err(error);
            };
            if delay > RETRY_WAIT_MAX || retries == RETRIES_MAX {
                return Err(self.registry.throttled.lock().record(
                    key,
                    error,
                    delay,
                    Instant::now(),
                ));
            }
            retries += 1;
            tokio::time::sleep(delay).await;
        }
    }

    /// Follows redirects, and answers the challenge of each host on the way. The response is
    /// successful, or that of a HEAD without `Retry-After`.
    async fn follow(
        &self,
        mut url: Uri,
        template: &RequestTemplate,
    ) -> Result<Response<Incoming>, Failure> {
        for _ in 0..=REDIRECTS_MAX {
            let endpoint = self.registry.transport.check_target(&self.home, &url)?;
            // Authorizations are kept per endpoint, so a redirect never takes one to another host.
            let known = self.authorizations.lock().get(&endpoint).cloned();
            let mut response = self.send(&url, template, known).await?;
            if response.status() == StatusCode::UNAUTHORIZED
                && let Some(authorization) =
                    self.authorize(&url, &endpoint, response.headers()).await?
            {
                self.authorizations
                    .lock()
                    .insert(endpoint.clone(), authorization.clone());
                response = self.send(&url, template, Some(authorization)).await?;
            }

            let is_final_head = template.method == Method::HEAD
                && !response.headers().contains_key(http::header::RETRY_AFTER);
            match redirect(&url, &response)? {
                Some(target) => url = target,
                None if response.status().is_success() || is_final_head => return Ok(response),
                None => return Err(failure(&url, response, endpoint == self.home).await),
            }
        }
        Err(too_many_redirects(&url))
    }

    /// Answers a challenge with a token, or with the password. `None` if it cannot be answered.
    async fn authorize(
        &self,
        url: &Uri,
        challenger: &Endpoint,
        headers: &HeaderMap,
    ) -> Result<Option<String>, Failure> {
        // The target of a redirect must not get the credentials, nor choose who does
        // (CVE-2020-15157).
        let credential = if *challenger == self.home {
            self.credential.as_ref()
        } else {
            None
        };
        let login = credential.map(|credential| basic(&credential.username, &credential.password));

        let challenge = headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .find_map(|value| Challenge::parse(value.to_str().ok()?, url));
        match challenge {
            Some(Challenge::Basic) => Ok(login),
            Some(Challenge::Bearer(service)) => self.token(parse(&service)?, login).await.map(Some),
            None => Ok(None),
        }
    }

    async fn token(&self, mut url: Uri, login: Option<String>) -> Result<String, Failure> {
        let service = Endpoint::of(&url);
        for _ in 0..=REDIRECTS_MAX {
            let endpoint = Endpoint::of(&url);
            // The password does not follow a redirect to another host.
            let login = if endpoint == service {
                login.clone()
            } else {
                None
            };
            let response = self.send(&url, &GET_ANY, login).await?;

            if let Some(target) = redirect(&url, &response)? {
                url = target;
                continue;
            }
            if !response.status().is_success() {
                return Err(failure(&url, response, endpoint.as_ref() == Some(&self.home)).await);
            }

            // Omits the parser's error, which could quote the token.
            let body: Value =
                serde_json::from_slice(&document(response).await?).unwrap_or_default();
            let mut tokens = ["token", "access_token"]
                .into_iter()
                .filter_map(|name| body[name].as_str());
            return match tokens.find(|token| !token.is_empty()) {
                Some(token) => Ok(format!("Bearer {token}")),
                None => Err(PullError::Failed(format!(
                    "{}: no token in the response",
                    redacted(&url)
                ))
                .into()),
            };
        }
        Err(too_many_redirects(&url))
    }

    async fn send(
        &self,
        url: &Uri,
        template: &RequestTemplate,
        authorization: Option<String>,
    ) -> Result<Response<Incoming>, PullError> {
        let mut request = Request::builder()
            .method(template.method.clone())
            .header(ACCEPT, template.accept);
        if template.offset > 0 {
            request = request.header(RANGE, format!("bytes={}-", template.offset));
        }
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }

        let started = Instant::now();
        let sent = self.registry.transport.send(&self.home, url, request).await;
        if !self.has_sent.swap(true, Ordering::Relaxed) {
            let mut silences = self.registry.silences.lock();
            silences.record(&self.home, sent.as_ref().err(), started, Instant::now());
        }
        sent
    }
}

fn parse(url: &str) -> Result<Uri, PullError> {
    url.parse()
        .map_err(|error| PullError::Failed(format!("{}: {error}", excerpt(url))))
}

fn redirect(from: &Uri, response: &Response<Incoming>) -> Result<Option<Uri>, PullError> {
    if !response.status().is_redirection() {
        return Ok(None);
    }
    let target = response
        .headers()
        .get(LOCATION)
        .and_then(|location| url::join(from, location.to_str().ok()?));
    target.map(Some).ok_or_else(|| {
        PullError::Failed(format!(
            "{}: redirect without a valid location",
            redacted(from)
        ))
    })
}

fn too_many_redirects(url: &Uri) -> Failure {
    PullError::Failed(format!(
        "{}: more than {REDIRECTS_MAX} redirects",
        redacted(url)
    ))
    .into()
}
