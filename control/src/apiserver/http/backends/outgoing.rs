//! Requests to servers that objects name by URL or Service: webhooks and aggregated API servers.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::sync::Weak;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, UPGRADE};
use http::{Method, Request, Response, Uri};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use kontiki_connections::unverified_tls;
use kontiki_kinds::catalog::json_fields::text;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::Backends;
use super::pod_stream::Stream;
use super::pool::{Pool, Remote, Trust};
use super::services::Server;
use crate::apiserver::api::{ObjectKey, Webhooks, core_kind};
use crate::http_client::handshake;
use crate::limits;

/// Where a request goes, from a `clientConfig` of a webhook or the `spec` of an APIService.
#[derive(Debug)]
pub(crate) struct Destination {
    place: Place,
    /// Of the certificate, and in the `Host` header.
    host: String,
    /// Precedes the path of requests.
    path: String,
    trust: Trust,
}

#[derive(Debug)]
enum Place {
    Url {
        host: String,
        port: u16,
    },
    Service {
        namespace: String,
        name: String,
        port: u16,
    },
}

impl Destination {
    /// The server of an APIService, to which this one proves itself by a certificate.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn aggregated(config: &Value, is_verified: bool) -> Result<Self, String> {
        let Self {
            place,
            host,
            path,
            trust,
        } = Self::new(config)?;
        Ok(Self {
            place,
            host,
            path,
            trust: Trust {
                is_verified,
                names_us: true,
                ..trust
            },
        })
    }

    /// # Errors
    /// Why the configuration names no server.
    pub(crate) fn new(config: &Value) -> Result<Self, String> {
        let authority = STANDARD
            .decode(text(config, "/caBundle"))
            .map_err(|error| format!("caBundle: {error}"))?;
        let trust = Trust {
            authority,
            is_verified: true,
            names_us: false,
        };
        let service = &config["service"];
        if service.is_object() {
            let (namespace, name) = (text(service, "/namespace"), text(service, "/name"));
            let place = Place::Service {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                port: service["port"]
                    .as_u64()
                    .and_then(|port| port.try_into().ok())
                    .unwrap_or(443),
            };
            let path = text(service, "/path").to_owned();
            let host = format!("{name}.{namespace}.svc");
            return Ok(Self {
                place,
                host,
                path,
                trust,
            });
        }
        let url: Uri = text(config, "/url")
            .parse()
            .map_err(|error| format!("url: {error}"))?;
        let host = url
            .host()
            .filter(|_| url.scheme_str() == Some("https"))
            .ok_or("url: must be https://host/path")?;
        let place = Place::Url {
            host: host.to_owned(),
            port: url.port_u16().unwrap_or(443),
        };
        let path = url
            .path_and_query()
            .map_or("/", |path| path.as_str())
            .to_owned();
        Ok(Self {
            place,
            host: host.to_owned(),
            path,
            trust,
        })
    }

    /// `identity` has the client certificate.
    fn tls(&self, identity: Option<&ClientConfig>) -> Result<ClientConfig, String> {
        let mut tls = if self.trust.is_verified {
            ClientConfig::builder()
                .with_root_certificates(self.roots()?)
                .with_no_client_auth()
        } else {
            unverified_tls::config().map_err(|error| error.to_string())?
        };
        if let Some(identity) = identity {
            tls.client_auth_cert_resolver = identity.client_auth_cert_resolver.clone();
        }
        Ok(tls)
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let mut roots = RootCertStore::empty();
        if self.trust.authority.is_empty() {
            let (added, _) =
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return if added > 0 {
                Ok(roots)
            } else {
                Err("this machine trusts no authorities".to_owned())
            };
        }
        for certificate in CertificateDer::pem_slice_iter(&self.trust.authority) {
            let certificate = certificate.map_err(|error| format!("caBundle: {error}"))?;
            roots
                .add(certificate)
                .map_err(|error| format!("caBundle: {error}"))?;
        }
        Ok(roots)
    }
}

impl Backends {
    /// Sends a request. Its URI is a path, which follows that of the destination.
    pub(crate) async fn send_out(
        &self,
        destination: &Destination,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, String> {
        let is_read = request.method() == Method::GET && !request.headers().contains_key(UPGRADE);
        if is_read && request.body().is_end_stream() {
            return self
                .send_repeatable(destination, request.map(|_| Bytes::new()))
                .await;
        }
        // Anything else must not be sent twice, so it gets a connection that cannot have been
        // closed while it was idle.
        let remote = self.remote(destination).await?;
        self.connect_to(destination, &remote)
            .await?
            .send_request(to(destination, request))
            .await
            .map_err(text_of)
    }

    /// Uses an idle connection if there is one. Its server may be closing it at this moment, and
    /// nobody can tell whether the request has arrived. So it is then sent again, on a new
    /// connection. Reviews allow that: a write that meets a conflict repeats them too.
    async fn send_repeatable(
        &self,
        destination: &Destination,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, String> {
        let (pool, request) = (&self.pool, to(destination, request));
        let remote = self.remote(destination).await?;
        if let Some(mut sender) = pool.take(&remote) {
            let unanswered = Unanswered {
                pool,
                remote: &remote,
            };
            if let Ok(response) = sender.send_request(request.clone().map(Body::from)).await {
                std::mem::forget(unanswered);
                pool.keep(remote, sender);
                return Ok(response);
            }
        }
        let mut sender = self.connect_to(destination, &remote).await?;
        let response = sender
            .send_request(request.map(Body::from))
            .await
            .map_err(text_of)?;
        pool.keep(remote, sender);
        Ok(response)
    }

    /// Chooses the server for one request.
    async fn remote(&self, destination: &Destination) -> Result<Remote, String> {
        let (server, port) = match &destination.place {
            Place::Url { host, port } => (Server::Host(host.clone()), *port),
            Place::Service {
                namespace,
                name,
                port,
            } => {
                let key = ObjectKey {
                    kind: core_kind("services"),
                    namespace: Some(namespace),
                    name,
                };
                self.server_of_service(key, *port)
                    .await
                    .map_err(|error| error.message)?
            }
        };
        let identity = destination.trust.names_us.then(|| self.agent_tls.get());
        let tls = self
            .pool
            .tls(&destination.trust, identity, Instant::now(), |identity| {
                destination.tls(identity)
            })?;
        Ok(Remote {
            tls,
            host: destination.host.clone(),
            server,
            port,
        })
    }

    async fn connect_to(
        &self,
        destination: &Destination,
        remote: &Remote,
    ) -> Result<SendRequest<Body>, String> {
        let stream: Box<dyn Stream> = match &remote.server {
            Server::Host(host) => dial(host, remote.port).await?,
            Server::Pod(name) => {
                let Place::Service { namespace, .. } = &destination.place else {
                    unreachable!("a URL names no pod")
                };
                let key = ObjectKey {
                    kind: core_kind("pods"),
                    namespace: Some(namespace),
                    name,
                };
                let pod = self
                    .api
                    .get(key, false)
                    .await
                    .map_err(|error| error.message)?;
                let opened = self
                    .pod_stream(text(&pod, "/spec/nodeName"), namespace, name, remote.port)
                    .await;
                opened.map_err(|error| error.message)?
            }
        };
        let name = ServerName::try_from(remote.host.clone()).map_err(text_of)?;
        let tls = TlsConnector::from(remote.tls.clone())
            .connect(name, stream)
            .await;
        handshake(
            tls.map_err(|error| format!("tls: {error}"))?,
            "a configured server",
        )
        .await
        .map_err(text_of)
    }

    /// Reads a JSON document at an HTTPS URL. `authority` is a PEM bundle; empty for the system's
    /// authorities.
    pub(crate) async fn get_json(
        &self,
        url: &str,
        authority: &str,
        size_max: usize,
    ) -> Result<Value, String> {
        let destination =
            Destination::new(&json!({"url": url, "caBundle": STANDARD.encode(authority)}))?;
        let request = Request::get(&destination.path)
            .body(Body::empty())
            .map_err(|error| error.to_string())?;
        json_of(self.send_out(&destination, request).await?, size_max).await
    }

    async fn post_review(
        &self,
        config: &Value,
        body: &Value,
        timeout: Duration,
    ) -> Result<Value, String> {
        let destination = Destination::new(config)?;
        let path = if destination.path.is_empty() {
            "/"
        } else {
            &destination.path
        };
        let path = format!("{path}?timeout={}s", timeout.as_secs());
        let body = body.to_string();
        // Conversions return as many objects as they are sent.
        let answer_size_max = limits::REQUEST_BODY_SIZE_MAX + 2 * body.len();
        let request = Request::post(&path)
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(body))
            .map_err(|error| error.to_string())?;
        let exchange = async {
            json_of(
                self.send_repeatable(&destination, request).await?,
                answer_size_max,
            )
            .await
        };
        tokio::time::timeout(timeout, exchange)
            .await
            .unwrap_or_else(|_| {
                let (Place::Url { port, .. } | Place::Service { port, .. }) = destination.place;
                Err(format!(
                    "Post \"https://{}:{port}{path}\": context deadline exceeded",
                    destination.host
                ))
            })
    }
}

/// Dropped if a reused connection fails or times out. The server's other idle ones would cost a
/// request each.
struct Unanswered<'a> {
    pool: &'a Pool,
    remote: &'a Remote,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.pool.forget(self.remote);
    }
}

fn to<B>(destination: &Destination, mut request: Request<B>) -> Request<B> {
    if let Ok(host) = destination.host.parse() {
        request.headers_mut().insert(HOST, host);
    }
    request
}

fn text_of(error: impl std::fmt::Display) -> String {
    error.to_string()
}

async fn dial(host: &str, port: u16) -> Result<Box<dyn Stream>, String> {
    let connecting = tokio::net::TcpStream::connect((host, port));
    let connected = connecting
        .await
        .and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    Ok(Box::new(connected.map_err(|error| {
        format!("dial tcp {host}:{port}: {error}")
    })?))
}

async fn json_of(response: Response<Incoming>, size_max: usize) -> Result<Value, String> {
    let status = response.status();
    let limited = Limited::new(response.into_body(), size_max);
    let bytes = limited
        .collect()
        .await
        .map_err(|error| error.to_string())?
        .to_bytes();
    if !status.is_success() {
        return Err(format!(
            "the server responded with status {status}: {}",
            String::from_utf8_lossy(&bytes)
        ));
    }
    serde_json::from_slice(&bytes).map_err(|error| format!("the response is not JSON: {error}"))
}

/// Calls webhooks for [`crate::apiserver::api::Api`], which the server owns.
pub(crate) struct WebhookClient(pub(crate) Weak<Backends>);

impl std::fmt::Debug for WebhookClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WebhookClient")
    }
}

#[async_trait]
impl Webhooks for WebhookClient {
    async fn post(&self, config: &Value, body: &Value, timeout: Duration) -> Result<Value, String> {
        let backends = self.0.upgrade().ok_or("the server is shutting down")?;
        backends.post_review(config, body, timeout).await
    }
}
