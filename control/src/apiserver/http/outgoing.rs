//! Requests to servers that objects name by URL or Service: webhooks and aggregated API servers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use kontiki_connections::unverified_tls;
use kontiki_kinds::catalog::json_fields::text;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use super::services::Server;
use super::{HttpServer, Inner};
use crate::apiserver::api::{ObjectKey, Webhooks, core_kind};
use crate::http_client::send_once;
use crate::limits;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Where a request goes, from a `clientConfig` of a webhook or the `spec` of an APIService.
#[derive(Debug)]
pub(super) struct Destination {
    place: Place,
    /// Of the certificate, and in the `Host` header.
    host: String,
    /// Precedes the path of requests.
    path: String,
    /// The PEM bundle that signs the server's certificate; empty for the system's authorities.
    authority: Vec<u8>,
    /// Whether the server's certificate is verified.
    is_verified: bool,
    /// Whether this server proves itself by a certificate.
    names_us: bool,
}

#[derive(Debug)]
enum Place {
    Url { host: String, port: u16 },
    Service { namespace: String, name: String, port: u16 },
}

impl Destination {
    /// The server of an APIService, to which this one proves itself by a certificate.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(super) fn aggregated(config: &Value, is_verified: bool) -> Result<Self, String> {
        Ok(Self { is_verified, names_us: true, ..Self::new(config)? })
    }

    /// # Errors
    /// Why the configuration names no server.
    pub(super) fn new(config: &Value) -> Result<Self, String> {
        let authority = STANDARD.decode(text(config, "/caBundle")).map_err(|error| format!("caBundle: {error}"))?;
        let service = &config["service"];
        if service.is_object() {
            let (namespace, name) = (text(service, "/namespace"), text(service, "/name"));
            let place = Place::Service {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                port: service["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443),
            };
            let path = text(service, "/path").to_owned();
            let host = format!("{name}.{namespace}.svc");
            return Ok(Self { place, host, path, authority, is_verified: true, names_us: false });
        }
        let url: Uri = text(config, "/url").parse().map_err(|error| format!("url: {error}"))?;
        let host = url.host().filter(|_| url.scheme_str() == Some("https")).ok_or("url: must be https://host/path")?;
        let place = Place::Url { host: host.to_owned(), port: url.port_u16().unwrap_or(443) };
        let path = url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Self { place, host: host.to_owned(), path, authority, is_verified: true, names_us: false })
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let mut roots = RootCertStore::empty();
        if self.authority.is_empty() {
            let (added, _) = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return if added > 0 { Ok(roots) } else { Err("this machine trusts no authorities".to_owned()) };
        }
        for certificate in CertificateDer::pem_slice_iter(&self.authority) {
            let certificate = certificate.map_err(|error| format!("caBundle: {error}"))?;
            roots.add(certificate).map_err(|error| format!("caBundle: {error}"))?;
        }
        Ok(roots)
    }
}

impl HttpServer {
    /// Sends a request. Its URI is a path, which follows that of the destination.
    pub(super) async fn send_out(
        &self,
        destination: &Destination,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, String> {
        let stream = self.open(&destination.place).await?;
        let mut tls = match destination.is_verified {
            true => ClientConfig::builder().with_root_certificates(destination.roots()?).with_no_client_auth(),
            false => unverified_tls::config().map_err(|error| error.to_string())?,
        };
        if destination.names_us {
            tls.client_auth_cert_resolver = self.inner.access.agent_tls.get().client_auth_cert_resolver.clone();
        }
        let name = ServerName::try_from(destination.host.clone()).map_err(|error| error.to_string())?;
        let tls = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
        let tls = tls.map_err(|error| format!("tls: {error}"))?;
        if let Ok(host) = destination.host.parse() {
            request.headers_mut().insert(HOST, host);
        }
        send_once(tls, "a configured server", request).await.map_err(|error| error.to_string())
    }

    async fn open(&self, place: &Place) -> Result<Box<dyn Stream>, String> {
        let (namespace, name, port) = match place {
            Place::Url { host, port } => return dial(host, *port).await,
            Place::Service { namespace, name, port } => (namespace, name, *port),
        };
        let key = ObjectKey { kind: core_kind("services"), namespace: Some(namespace), name };
        match self.server_of_service(key, port).await.map_err(|error| error.message)? {
            (Server::Host(host), port) => dial(&host, port).await,
            (Server::Pod(name), port) => {
                let key = ObjectKey { kind: core_kind("pods"), name: &name, ..key };
                let pod = self.inner.api.get(key, false).await.map_err(|error| error.message)?;
                let opened = self.pod_stream(text(&pod, "/spec/nodeName"), namespace, &name, port).await;
                Ok(Box::new(opened.map_err(|error| error.message)?))
            }
        }
    }

    /// Reads a JSON document at an HTTPS URL. `authority` is a PEM bundle; empty for the system's authorities.
    pub(super) async fn get_json(&self, url: &str, authority: &str, size_max: usize) -> Result<Value, String> {
        let destination = Destination::new(&json!({"url": url, "caBundle": STANDARD.encode(authority)}))?;
        let request = Request::get(&destination.path).body(Body::empty()).map_err(|error| error.to_string())?;
        json_of(self.send_out(&destination, request).await?, size_max).await
    }

    async fn post_review(&self, config: &Value, body: &Value, timeout: Duration) -> Result<Value, String> {
        let destination = Destination::new(config)?;
        let path = if destination.path.is_empty() { "/" } else { &destination.path };
        let path = format!("{path}?timeout={}s", timeout.as_secs());
        let body = body.to_string();
        // Conversions return as many objects as they are sent.
        let answer_size_max = limits::REQUEST_BODY_SIZE_MAX + 2 * body.len();
        let request = Request::post(&path)
            .header(CONTENT_TYPE, "application/json")
            .body(Body::from(body))
            .map_err(|error| error.to_string())?;
        let exchange = async { json_of(self.send_out(&destination, request).await?, answer_size_max).await };
        tokio::time::timeout(timeout, exchange).await.unwrap_or_else(|_| {
            let (Place::Url { port, .. } | Place::Service { port, .. }) = destination.place;
            Err(format!("Post \"https://{}:{port}{path}\": context deadline exceeded", destination.host))
        })
    }
}

async fn dial(host: &str, port: u16) -> Result<Box<dyn Stream>, String> {
    let connecting = tokio::net::TcpStream::connect((host, port));
    let connected = connecting.await.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    Ok(Box::new(connected.map_err(|error| format!("dial tcp {host}:{port}: {error}"))?))
}

async fn json_of(response: Response<Incoming>, size_max: usize) -> Result<Value, String> {
    let status = response.status();
    let limited = Limited::new(response.into_body(), size_max);
    let bytes = limited.collect().await.map_err(|error| error.to_string())?.to_bytes();
    if !status.is_success() {
        return Err(format!("the server responded with status {status}: {}", String::from_utf8_lossy(&bytes)));
    }
    serde_json::from_slice(&bytes).map_err(|error| format!("the response is not JSON: {error}"))
}

/// Calls webhooks for [`crate::apiserver::api::Api`], which the server owns.
pub(super) struct WebhookClient(pub(super) Weak<Inner>);

impl std::fmt::Debug for WebhookClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WebhookClient")
    }
}

#[async_trait]
impl Webhooks for WebhookClient {
    async fn post(&self, config: &Value, body: &Value, timeout: Duration) -> Result<Value, String> {
        let inner = self.0.upgrade().ok_or("the server is shutting down")?;
        HttpServer { inner }.post_review(config, body, timeout).await
    }
}
