//! Client of the OCI distribution protocol: manifests, blobs, token authentication.
//!
//! Errors distinguish an unreachable registry from a rejected request and a corrupt response, because users need to
//! know and because only an unreachable registry lets an imported image satisfy `Always` (see [`super`]).

use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnector};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Deserialize;

use super::limits::{DOCUMENT_BYTES_MAX, REDIRECTS_MAX, RESPONSE_TIMEOUT};
use super::reference::{Reference, is_loopback};
use super::{Credential, PullError, digest};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// A manifest or index, not yet parsed.
pub(crate) struct ManifestBytes {
    pub digest: String,
    pub bytes: Bytes,
}

#[derive(Clone, Debug)]
pub(crate) struct Registry {
    client: Client<HttpsConnector<HttpConnector>, Empty<Bytes>>,
}

/// Requests for one image, with the authorization that the registry granted.
pub(crate) struct Session {
    registry: Registry,
    reference: Reference,
    credential: Option<Credential>,
    authorization: tokio::sync::Mutex<Option<String>>,
}

impl Registry {
    /// # Errors
    /// If TLS cannot be set up.
    pub(crate) fn new() -> std::io::Result<Self> {
        let mut http = HttpConnector::new();
        http.enforce_http(false);
        http.set_nodelay(true);
        http.set_connect_timeout(Some(RESPONSE_TIMEOUT));
        let https = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config(tls()?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(http);
        Ok(Self { client: Client::builder(TokioExecutor::new()).build(https) })
    }

    pub(crate) fn session(&self, reference: &Reference, credential: Option<&Credential>) -> Session {
        Session {
            registry: self.clone(),
            reference: reference.clone(),
            credential: credential.cloned(),
            authorization: tokio::sync::Mutex::new(None),
        }
    }
}

/// Without system certificate authorities, imported images and loopback registries still work.
fn tls() -> std::io::Result<rustls::ClientConfig> {
    let builder = || {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider);
        builder.with_safe_default_protocol_versions().map_err(std::io::Error::other)
    };
    let verified = match builder()?.with_native_roots() {
        Ok(verified) => verified,
        Err(error) => {
            tracing::warn!(%error, "no certificate authorities found, cannot pull from registries over TLS");
            builder()?.with_root_certificates(rustls::RootCertStore::empty())
        }
    };
    Ok(verified.with_no_client_auth())
}

impl Session {
    pub(crate) fn credential(&self) -> Option<&Credential> {
        self.credential.as_ref()
    }

    /// Fetches the manifest or index of a tag or digest, and verifies a digest.
    pub(crate) async fn manifest(&self, version: &str) -> Result<ManifestBytes, PullError> {
        let response = self.get(&format!("manifests/{version}"), MANIFEST_TYPES, 0).await?;
        let bytes = document(response).await?;
        let got = digest::of(&bytes);
        if version.starts_with("sha256:") && version != got {
            return Err(PullError::Failed(format!("manifest {version} has digest {got}")));
        }
        Ok(ManifestBytes { digest: got, bytes })
    }

    /// The index of the manifests whose subject is `digest`.
    pub(crate) async fn referrers(&self, digest: &str) -> Result<Bytes, PullError> {
        document(self.get(&format!("referrers/{digest}"), MANIFEST_TYPES, 0).await?).await
    }

    /// Fetches and verifies a small blob.
    pub(crate) async fn document(&self, blob_digest: &str) -> Result<Bytes, PullError> {
        let bytes = document(self.blob(blob_digest, 0).await?).await?;
        let got = digest::of(&bytes);
        if got == blob_digest {
            Ok(bytes)
        } else {
            Err(PullError::Failed(format!("blob {blob_digest} has digest {got}")))
        }
    }

    /// Streams a blob, which the caller verifies. The registry may ignore `offset`.
    pub(crate) async fn blob(&self, blob_digest: &str, offset: u64) -> Result<Response<Incoming>, PullError> {
        self.get(&format!("blobs/{blob_digest}"), "*/*", offset).await
    }

    async fn get(&self, path: &str, accept: &str, offset: u64) -> Result<Response<Incoming>, PullError> {
        let scheme = if self.reference.is_loopback() { "http" } else { "https" };
        let url = format!("{scheme}://{}/v2/{}/{path}", self.reference.host(), self.reference.repository);
        let (mut response, is_registry) = self.send(&url, accept, offset).await?;
        // A redirect target must not choose where credentials are sent (CVE-2020-15157).
        if is_registry && response.status() == StatusCode::UNAUTHORIZED {
            self.authorize(&url, response.headers()).await?;
            (response, _) = self.send(&url, accept, offset).await?;
        }
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::NOT_FOUND => Err(PullError::Refused(format!("{path}: not found"))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(PullError::Refused(
                "pull access denied, repository does not exist or may require authorization".to_owned(),
            )),
            status => Err(unsuccessful(&url, status)),
        }
    }

    /// Follows redirects, sending credentials only to the registry. Also returns whether the registry itself responded.
    async fn send(&self, url: &str, accept: &str, offset: u64) -> Result<(Response<Incoming>, bool), PullError> {
        let home: Uri = url.parse().map_err(|error| PullError::Failed(format!("{url}: {error}")))?;
        let mut target = home.clone();
        for _ in 0..=REDIRECTS_MAX {
            check_target(&self.reference, &target)?;
            let is_registry = (target.scheme(), target.authority()) == (home.scheme(), home.authority());
            let mut request = Request::builder().method(Method::GET).uri(target.clone()).header(ACCEPT, accept);
            if offset > 0 {
                request = request.header(RANGE, format!("bytes={offset}-"));
            }
            if is_registry && let Some(authorization) = self.authorization.lock().await.as_deref() {
                request = request.header(AUTHORIZATION, authorization);
            }
            let response = self.registry.request(request).await?;
            if !response.status().is_redirection() {
                return Ok((response, is_registry));
            }
            target = redirect(&target, response.headers())
                .ok_or_else(|| PullError::Failed(format!("{}: redirect without a location", redacted(&target))))?;
        }
        Err(PullError::Failed(format!("{url}: more than {REDIRECTS_MAX} redirects")))
    }

    /// Answers an authentication challenge, with a token from the registry's token service or with the password.
    async fn authorize(&self, url: &str, headers: &HeaderMap) -> Result<(), PullError> {
        let challenges = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let basic = self.credential().map(|credential| {
            let pair = format!("{}:{}", credential.username, credential.password);
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
        });
        let authorization = match challenges.filter_map(Challenge::parse).next() {
            Some(Challenge::Basic) => basic,
            Some(Challenge::Bearer { realm, service, scope }) => {
                let target = realm.parse().map_err(|error| PullError::Failed(format!("{realm}: {error}")))?;
                check_target(&self.reference, &target)?;
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.reference.repository));
                Some(self.registry.token(&realm, service.as_deref(), &scope, basic.as_deref()).await?)
            }
            None => None,
        };
        match authorization {
            Some(authorization) => {
                *self.authorization.lock().await = Some(authorization);
                Ok(())
            }
            None => Err(PullError::Refused(format!("{url}: the registry requires credentials"))),
        }
    }
}

/// Rejects redirects and token services without TLS, unless both registry and target are on loopback. A registry could
/// otherwise make the agent query the cloud's metadata service, which uses plain HTTP and returns the node's
/// credentials.
fn check_target(reference: &Reference, target: &Uri) -> Result<(), PullError> {
    let is_local = reference.is_loopback() && target.host().is_some_and(is_loopback);
    match target.scheme_str() {
        Some("https") => Ok(()),
        Some("http") if is_local => Ok(()),
        _ => Err(PullError::Refused(format!("{}: the registry refers to an address without TLS", redacted(target)))),
    }
}

/// A URL for error messages, which end up in Events. Omits a password, and the query, which may be a signed credential.
fn redacted(uri: &Uri) -> String {
    let authority = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default();
    format!("{}://{authority}{}", uri.scheme_str().unwrap_or_default(), uri.path())
}

/// Reads the whole body of a small response.
async fn document(response: Response<Incoming>) -> Result<Bytes, PullError> {
    let limited = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX);
    match tokio::time::timeout(RESPONSE_TIMEOUT, limited.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(PullError::Failed(format!("the document has more than {DOCUMENT_BYTES_MAX} bytes")))
        }
        Ok(Err(error)) => Err(PullError::Unreachable(format!("the response was cut off: {}", chain(&*error)))),
        Err(_) => Err(PullError::Unreachable(format!("incomplete response after {} s", RESPONSE_TIMEOUT.as_secs()))),
    }
}

/// Server errors and throttling say nothing about the image.
fn unsuccessful(url: &str, status: StatusCode) -> PullError {
    let text = format!("{url}: {status}");
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        PullError::Unreachable(text)
    } else {
        PullError::Refused(text)
    }
}

/// Percent-encodes a query value.
fn percent_encoded(value: &str) -> String {
    let mut text = String::new();
    for byte in value.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' | b'/' | b',' => {
                text.push(char::from(byte));
            }
            other => text.push_str(&format!("%{other:02X}")),
        }
    }
    text
}

impl Registry {
    async fn request(&self, request: http::request::Builder) -> Result<Response<Incoming>, PullError> {
        let request = request
            .header(http::header::USER_AGENT, concat!("kontiki/", env!("CARGO_PKG_VERSION")))
            .body(Empty::new())
            .map_err(|error| PullError::Failed(error.to_string()))?;
        let uri = redacted(request.uri());
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(PullError::Unreachable(format!("{uri}: {}", chain(&error)))),
            Err(_) => {
                Err(PullError::Unreachable(format!("{uri}: no response within {} s", RESPONSE_TIMEOUT.as_secs())))
            }
        }
    }

    async fn token(
        &self,
        realm: &str,
        service: Option<&str>,
        scope: &str,
        basic: Option<&str>,
    ) -> Result<String, PullError> {
        #[derive(Deserialize)]
        struct Token {
            token: Option<String>,
            access_token: Option<String>,
        }
        let separator = if realm.contains('?') { '&' } else { '?' };
        let service = service.map(|service| format!("service={}&", percent_encoded(service))).unwrap_or_default();
        let mut request =
            Request::builder().uri(format!("{realm}{separator}{service}scope={}", percent_encoded(scope)));
        if let Some(basic) = basic {
            request = request.header(AUTHORIZATION, basic);
        }
        let response = self.request(request).await?;
        if !response.status().is_success() {
            return Err(unsuccessful(realm, response.status()));
        }
        let body = document(response).await?;
        // Omits the parser's error, which could quote the token.
        let token = serde_json::from_slice(&body).ok().and_then(|token: Token| token.token.or(token.access_token));
        token
            .map(|token| format!("Bearer {token}"))
            .ok_or_else(|| PullError::Failed(format!("{realm}: no token in the response")))
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

impl Challenge {
    /// `Bearer realm="…",service="…",scope="…"` or `Basic …` (RFC 9110, section 11.6.1).
    fn parse(header: &str) -> Option<Self> {
        let (scheme, rest) = header.split_once(' ').unwrap_or((header, ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let (mut realm, mut service, mut scope) = (None, None, None);
        let mut rest = rest.trim();
        while let Some((name, after)) = rest.split_once('=') {
            let after = after.strip_prefix('"')?;
            let (value, after) = after.split_once('"')?;
            match name.trim_start_matches([',', ' ']).to_ascii_lowercase().as_str() {
                "realm" => realm = Some(value.to_owned()),
                "service" => service = Some(value.to_owned()),
                "scope" => scope = Some(value.to_owned()),
                _ => {}
            }
            rest = after;
        }
        Some(Self::Bearer { realm: realm?, service, scope })
    }
}

fn redirect(from: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let location = headers.get(LOCATION)?.to_str().ok()?;
    if location.starts_with('/') {
        format!("{}://{}{location}", from.scheme_str()?, from.authority()?).parse().ok()
    } else {
        location.parse().ok()
    }
}

/// Joins an error with its causes, since hyper's own message only says that connecting failed.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

#[cfg(test)]
#[path = "registry_test.rs"]
mod tests;
