//! Requests to servers that objects or flags name by URL or Service: webhooks, aggregated API servers
//! and identity providers.
//!
//! Only [`Backends::get_json`] follows redirects, because only it sends no credentials and no
//! objects. Services are never reached through a proxy.

#![allow(clippy::disallowed_methods)]

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, LOCATION, UPGRADE};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use kontiki_http_client::url::{self, Endpoint};
use kontiki_http_client::{BoxError, Connector, Dial, Io, dial_error};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{admissionregistration_v1, core_v1};
use kontiki_tls::verifier::of_servers;
use kontiki_tls::{Roots, unverified};
use rustls::ClientConfig;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Backends;
use super::pool::{Backend, Clients, Pool, Remote, Trust};
use super::services::Server;
use crate::apiserver::api::{CallError, ObjectKey, Timeout, Webhooks};
use crate::http_client::{PROXIES, to_outside};
use crate::limits;

const HTTPS_PORT: u16 = 443;

/// Why a request got no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutgoingError {
    #[error("url: {0}")]
    Url(#[from] http::uri::InvalidUri),
    #[error("url: must be https://host/path")]
    NotHttps,
    #[error("caBundle: {0}")]
    Bundle(BoxError),
    #[error("this machine trusts no authorities")]
    NoAuthorities,
    #[error(transparent)]
    Service(#[from] ApiError),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Send(#[from] kontiki_http_client::Error),
    #[error("redirected to an invalid URL")]
    InvalidRedirect,
    #[error("too many redirects")]
    TooManyRedirects,
    #[error("{0}")]
    Body(BoxError),
    #[error("the server rejected our request with status {0}: {1}")]
    Status(StatusCode, String),
    #[error("the response is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error("Post {0:?}: {1}")]
    Post(String, Box<Self>),
    #[error("Post {url:?}: context deadline exceeded{proxy}")]
    Timeout { url: String, proxy: String },
}

/// Where a request goes, from a `clientConfig` of a webhook or the `spec` of an APIService.
#[derive(Debug)]
pub(crate) struct Destination {
    /// Host and port of the URL. The certificate must have the host.
    authority: String,
    /// For a webhook or a document.
    path: String,
    service: Option<Service>,
    trust: Trust,
}

#[derive(Debug)]
struct Service {
    namespace: String,
    name: String,
    port: u16,
}

impl Destination {
    /// The server of an APIService, to which this one proves itself by a certificate.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn aggregated(config: &Value, is_verified: bool) -> Result<Self, OutgoingError> {
        let mut destination = Self::new(config)?;
        destination.trust.is_verified = is_verified;
        destination.trust.sends_certificate = true;
        Ok(destination)
    }

    /// # Errors
    /// Why the configuration names no server.
    fn new(config: &Value) -> Result<Self, OutgoingError> {
        let config = admissionregistration_v1::WebhookClientConfig::of(config);
        let bundle = STANDARD
            .decode(config.ca_bundle())
            .map_err(|error| OutgoingError::Bundle(error.into()))?;

        let service = config.service();
        if !service.is_present() {
            return Self::of_url(&config.url().unwrap_or_default().parse()?, bundle);
        }

        let namespace = service.namespace();
        let name = service.name();
        let port = service.port().and_then(|it| it.try_into().ok());
        let port = port.unwrap_or(HTTPS_PORT);
        Ok(Self {
            authority: format!("{name}.{namespace}.svc:{port}"),
            path: service.path().unwrap_or_default().to_owned(),
            service: Some(Service {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                port,
            }),
            trust: trust(bundle),
        })
    }

    fn of_url(url: &Uri, bundle: Vec<u8>) -> Result<Self, OutgoingError> {
        let endpoint = Endpoint::of(url).filter(|endpoint| endpoint.is_tls);
        let endpoint = endpoint.ok_or(OutgoingError::NotHttps)?;

        Ok(Self {
            authority: endpoint.authority(),
            path: url
                .path_and_query()
                .map_or("/", |it| it.as_str())
                .to_owned(),
            service: None,
            trust: trust(bundle),
        })
    }

    fn url(&self, path: &str) -> String {
        let slash = if path.starts_with('/') { "" } else { "/" };
        format!("https://{}{slash}{path}", self.authority)
    }
}

/// Returns the path without empty and dot segments, as client-go sends a path. Go's servers would
/// answer with a redirect, and envtest begins the path of each webhook with two slashes.
fn normalized(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    format!("/{}", segments.join("/"))
}

fn trust(authority: Vec<u8>) -> Trust {
    Trust {
        authority,
        is_verified: true,
        sends_certificate: false,
    }
}

impl Backends {
    /// Sends a request whose URI is a path.
    pub(crate) async fn send_out(
        self: &Arc<Self>,
        destination: &Destination,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, OutgoingError> {
        let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
        *request.uri_mut() = destination.url(path).parse()?;
        request.headers_mut().remove(HOST);

        let is_read = request.method() == Method::GET && !request.headers().contains_key(UPGRADE);
        if is_read && request.body().is_end_stream() {
            return self
                .send_repeatable(destination, request.map(|_| Bytes::new()))
                .await;
        }

        // Anything else must not be sent twice, so it gets a connection that cannot have been
        // closed while it was idle.
        let clients = self.clients(&self.remote(destination).await?)?;
        Ok(clients.unpooled.send(request).await?)
    }

    /// Uses an idle connection if there is one. Its server may be closing it at this moment, and
    /// nobody can tell whether the request has arrived. So it is then sent again, on a new
    /// connection. Reviews allow that: a write that meets a conflict repeats them too.
    async fn send_repeatable(
        self: &Arc<Self>,
        destination: &Destination,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, OutgoingError> {
        let remote = self.remote(destination).await?;
        let send = async |clients: &Clients| {
            let unanswered = Unanswered {
                pool: &self.pool,
                remote: &remote,
            };
            let sent = clients.pooled.send(request.clone().map(Body::from)).await;
            if sent.is_ok() {
                clients.has_answered.store(true, Ordering::Relaxed);
                // Disarms the guard. It holds only references, so nothing leaks.
                std::mem::forget(unanswered);
            }
            sent
        };

        let clients = self.clients(&remote)?;
        let may_reuse = clients.has_answered.load(Ordering::Relaxed);
        match send(&clients).await {
            Err(error) if may_reuse && !error.is_connect() => {
                Ok(send(&*self.clients(&remote)?).await?)
            }
            sent => Ok(sent?),
        }
    }

    /// Chooses the server for one request.
    async fn remote(&self, destination: &Destination) -> Result<Remote, OutgoingError> {
        let mut remote = Remote {
            trust: destination.trust.clone(),
            authority: destination.authority.clone(),
            backend: None,
        };

        if let Some(service) = &destination.service {
            let key = ObjectKey::core("services", Some(&service.namespace), &service.name);
            let (server, port) = self.server_of_service(key, service.port).await?;
            remote.backend = Some(Backend {
                namespace: service.namespace.clone(),
                server,
                port,
            });
        }
        Ok(remote)
    }

    fn clients(self: &Arc<Self>, remote: &Remote) -> Result<Arc<Clients>, OutgoingError> {
        let connect = |identity: Option<&ClientConfig>| {
            let mut own = tls(&remote.trust)?;
            if let Some(identity) = identity {
                own.client_auth_cert_resolver = identity.client_auth_cert_resolver.clone();
            }

            let Some(backend) = remote.backend.clone() else {
                return Ok(to_outside(own));
            };
            let dial = ToBackend(Arc::downgrade(self), backend);
            Ok(Connector::dialing(Arc::new(dial), own.into()))
        };

        let identity = remote.trust.sends_certificate.then(|| self.proxy_tls.get());
        self.pool.clients(remote, identity, Instant::now(), connect)
    }

    async fn open(&self, backend: &Backend) -> Result<Box<dyn Io>, BoxError> {
        let Backend {
            namespace,
            server,
            port,
        } = backend;

        let name = match server {
            Server::Pod(name) => name,
            Server::Host(host) => {
                let stream = TcpStream::connect((host.as_str(), *port)).await;
                let stream = stream.map_err(|it| dial_error(&format!("{host}:{port}"), &it))?;
                stream.set_nodelay(true)?;
                return Ok(Box::new(stream));
            }
        };

        let key = ObjectKey::core("pods", Some(namespace), name);
        let pod = self.api.get(key).await.map_err(|it| it.message)?;
        let node = core_v1::Pod::of(&pod).spec().node_name();
        let stream = self.pod_stream(node, namespace, name, *port).await;
        Ok(stream.map_err(|error| error.message)?)
    }

    /// Reads a JSON document at an HTTPS URL. `authority` is a PEM bundle; empty for the system's
    /// authorities.
    pub(crate) async fn get_json(
        self: &Arc<Self>,
        url: &str,
        authority: &str,
        size_max: usize,
    ) -> Result<Value, OutgoingError> {
        let mut url: Uri = url.parse()?;

        for _ in 0..=limits::PROVIDER_REDIRECTS_MAX {
            let destination = Destination::of_url(&url, authority.into())?;
            let request = Request::get(&destination.path).header(ACCEPT, "application/json");
            let request = request.body(Body::empty())?;
            let response = self.send_out(&destination, request).await?;

            let location = match response.headers().get(LOCATION) {
                Some(location) if response.status().is_redirection() => location,
                _ => return json_of(response, size_max).await,
            };
            let next = location.to_str().ok().and_then(|to| url::join(&url, to));
            url = next.ok_or(OutgoingError::InvalidRedirect)?;
        }
        Err(OutgoingError::TooManyRedirects)
    }

    async fn post_review(
        self: &Arc<Self>,
        config: &Value,
        body: &Value,
        timeout: Timeout,
    ) -> Result<Value, OutgoingError> {
        let destination = Destination::new(config)?;
        let url = destination.url(&normalized(&destination.path));
        let url = format!("{url}?timeout={}s", timeout.announced.as_secs());

        let body = body.to_string();
        // Conversions return as many objects as they are sent.
        let answer_size_max = limits::REQUEST_BODY_SIZE_MAX + 2 * body.len();
        let request = Request::post(&url)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, "application/json, */*")
            .body(Bytes::from(body))?;

        let exchange = async {
            let sent = self.send_repeatable(&destination, request).await;
            let response = sent.map_err(|error| OutgoingError::Post(url.clone(), error.into()))?;
            json_of(response, answer_size_max).await
        };
        if let Ok(answer) = tokio::time::timeout(timeout.enforced, exchange).await {
            return answer;
        }

        let proxy = match destination.service {
            Some(_) => String::new(),
            None => PROXIES.mention(&url.parse()?),
        };
        Err(OutgoingError::Timeout { url, proxy })
    }
}

fn tls(trust: &Trust) -> Result<ClientConfig, OutgoingError> {
    if !trust.is_verified {
        return Ok(unverified::client_config());
    }

    let roots = match &trust.authority[..] {
        [] => Roots::of_system(),
        bundle => Roots::from_pem(bundle).map_err(|error| OutgoingError::Bundle(error.into()))?,
    };
    if roots.is_empty() {
        return Err(OutgoingError::NoAuthorities);
    }
    Ok(kontiki_tls::client(of_servers(roots), None))
}

/// Weak, because the backends hold the client in turn.
#[derive(Debug)]
struct ToBackend(Weak<Backends>, Backend);

impl Dial for ToBackend {
    fn dial(&self) -> BoxFuture<'_, Result<Box<dyn Io>, BoxError>> {
        Box::pin(async {
            let backends = self.0.upgrade().ok_or("the server is shutting down")?;
            backends.open(&self.1).await
        })
    }
}

/// Closes a server's idle connections if a request fails or times out. Each of them would otherwise
/// fail another request.
struct Unanswered<'a> {
    pool: &'a Pool,
    remote: &'a Remote,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.pool.forget(self.remote);
    }
}

async fn json_of(response: Response<Incoming>, size_max: usize) -> Result<Value, OutgoingError> {
    let status = response.status();
    let limited = Limited::new(response.into_body(), size_max);
    let bytes = limited.collect().await.map_err(OutgoingError::Body)?;
    let bytes = bytes.to_bytes();
    if !status.is_success() {
        let body = String::from_utf8_lossy(&bytes).into_owned();
        return Err(OutgoingError::Status(status, body));
    }
    Ok(serde_json::from_slice(&bytes)?)
}

/// Calls webhooks for [`crate::apiserver::api::Api`], which the server owns.
#[derive(Debug)]
pub(crate) struct WebhookClient(pub(crate) Weak<Backends>);

#[async_trait]
impl Webhooks for WebhookClient {
    async fn post(
        &self,
        config: &Value,
        body: &Value,
        timeout: Timeout,
    ) -> Result<Value, CallError> {
        let backends = self.0.upgrade().ok_or(CallError::ShuttingDown)?;
        let answer = backends.post_review(config, body, timeout).await;
        answer.map_err(|error| CallError::Request(error.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhooks_path_is_normalized() {
        assert_eq!(normalized(""), "/");
        assert_eq!(normalized("//validate"), "/validate");
        assert_eq!(normalized("/a/./b/../../../c/"), "/c");
    }
}
