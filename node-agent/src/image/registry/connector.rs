//! Opens a connection to a registry: directly, or through an HTTP, HTTPS or SOCKS proxy.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use http_body_util::Empty;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;

use super::challenge::basic;
use super::proxy::{Proxies, Proxy};
use super::response::chain;
use super::tls::Tls;
use super::url::Endpoint;
use crate::image::limits::CONNECT_TIMEOUT;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

#[derive(Clone, Debug)]
pub struct Connector {
    proxies: Arc<Proxies>,
    tls: Arc<ClientConfig>,
    proxy_tls: Arc<ClientConfig>,
}

pub struct Link {
    io: Box<dyn Io>,
    /// Whether the other end is a proxy that reads the requests, and so needs whole URLs.
    is_forwarded: bool,
}

impl Connector {
    /// For other servers than registries, such as S3.
    #[must_use]
    pub fn trusting_the_system(proxies: Proxies) -> Self {
        Self::new(&Tls::default(), Arc::new(proxies))
    }

    pub(super) fn new(tls: &Tls, proxies: Arc<Proxies>) -> Self {
        Self {
            proxies,
            tls: tls.client_config(),
            proxy_tls: tls.without_identity().client_config(),
        }
    }

    async fn connect(self, url: Uri) -> Result<TokioIo<Link>, BoxError> {
        let target = Endpoint::of(&url).ok_or("not an HTTP URL")?;
        let proxy = self.proxies.towards(&target)?;
        let io = match &proxy {
            None => tcp(&target).await?,
            Some(proxy) => {
                let failed = |error: BoxError| {
                    format!("proxy {}: {}", proxy.endpoint.authority(), chain(&*error))
                };
                self.through(proxy, &target).await.map_err(failed)?
            }
        };
        let io = if target.is_tls {
            handshake(io, &target, self.tls).await?
        } else {
            io
        };
        Ok(TokioIo::new(Link {
            io,
            is_forwarded: proxy.is_some_and(|proxy| proxy.forwards(&target)),
        }))
    }

    async fn through(&self, proxy: &Proxy, target: &Endpoint) -> Result<Box<dyn Io>, BoxError> {
        if proxy.is_socks {
            let mut socks = SocksV5::new(address(&proxy.endpoint)?, tcp_connector());
            if let Some((username, password)) = proxy.login.clone() {
                socks = socks.with_auth(username, password);
            }
            let destination = address(target)?;
            return Ok(Box::new(socks.oneshot(destination).await?.into_inner()));
        }
        let mut io = tcp(&proxy.endpoint).await?;
        if proxy.endpoint.is_tls {
            io = handshake(io, &proxy.endpoint, self.proxy_tls.clone()).await?;
        }
        if proxy.forwards(target) {
            Ok(io)
        } else {
            tunnel(io, proxy, target).await
        }
    }
}

impl Proxy {
    /// Plain HTTP is not tunnelled, because most proxies allow `CONNECT` only to the ports of TLS.
    pub(super) fn forwards(&self, target: &Endpoint) -> bool {
        !self.is_socks && !target.is_tls
    }

    pub(super) fn authorization(&self) -> Option<String> {
        self.login
            .as_ref()
            .map(|(username, password)| basic(username, password))
    }
}

fn address(endpoint: &Endpoint) -> Result<Uri, http::uri::InvalidUri> {
    format!("http://{}", endpoint.authority()).parse()
}

fn tcp_connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector
}

async fn tcp(endpoint: &Endpoint) -> Result<Box<dyn Io>, BoxError> {
    let url = address(endpoint)?;
    Ok(Box::new(tcp_connector().oneshot(url).await?.into_inner()))
}

async fn handshake(
    io: Box<dyn Io>,
    server: &Endpoint,
    config: Arc<ClientConfig>,
) -> Result<Box<dyn Io>, BoxError> {
    let name = ServerName::try_from(server.host_without_brackets().to_owned())?;
    match TlsConnector::from(config).connect(name, io).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(error.into()),
    }
}

/// The setting of the registries file that helps, if a request has failed in TLS.
pub(super) fn remedy(error: &(dyn std::error::Error + 'static)) -> Option<&'static str> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    // The `source` of an I/O error skips the error that it wraps.
    let tls = causes.find_map(|error| {
        error
            .downcast_ref::<io::Error>()?
            .get_ref()?
            .downcast_ref::<rustls::Error>()
    })?;
    match tls {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::Other(_),
        ) => Some("to trust the certificate, set caFile"),
        rustls::Error::InvalidMessage(_) => Some("for a registry without TLS, set plainHttp"),
        rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired | AlertDescription::BadCertificate,
        ) => Some("for a client certificate, set certFile and keyFile"),
        _ => None,
    }
}

async fn tunnel(
    io: Box<dyn Io>,
    proxy: &Proxy,
    target: &Endpoint,
) -> Result<Box<dyn Io>, BoxError> {
    let mut request = Request::connect(target.authority()).header(HOST, target.authority());
    if let Some(authorization) = proxy.authorization() {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Empty::<Bytes>::new())?;
    // With a bare trait object, the compiler cannot prove that the future is `Send`.
    let io = TokioIo::new(Link {
        io,
        is_forwarded: false,
    });
    let mut builder = hyper::client::conn::http1::Builder::new();
    let (mut sender, connection) = builder.title_case_headers(true).handshake(io).await?;
    let upgrade = async move {
        let response = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        if !response.status().is_success() {
            return Err(io::Error::other(response.status().to_string()));
        }
        hyper::upgrade::on(response).await.map_err(io::Error::other)
    };
    let drive = async move { connection.with_upgrades().await.map_err(io::Error::other) };
    let (upgraded, ()) = futures::future::try_join(upgrade, drive).await?;
    Ok(Box::new(TokioIo::new(upgraded)))
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Link>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<TokioIo<Link>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        ctx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(ctx, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        ctx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(ctx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(ctx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(ctx)
    }
}
