//! Opens a connection to a server: directly, through an HTTP, HTTPS or SOCKS proxy, or as its
//! caller says.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use kontiki_rules::errno::errno_text;
use kontiki_tls::verifier::of_servers;
use kontiki_tls::{Roots, unverified};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tower::ServiceExt as _;
use tower::util::BoxService;

use crate::proxy::{Proxies, Proxy};
use crate::url::Endpoint;
use crate::{BoxError, basic, chain, send_once};

/// Shorter than a pull waits for a response, so that the error can tell a silent proxy from a silent
/// registry.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(25);

/// Leaves a webhook most of its default timeout of 10 s.
const FALLBACK_AFTER: Duration = Duration::from_secs(3);

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Opens the stream to a server that is not at the address of its name, such as a pod.
pub trait Dial: std::fmt::Debug + Send + Sync {
    fn dial(&self) -> BoxFuture<'_, Result<Box<dyn Io>, BoxError>>;
}

#[derive(Clone, Debug)]
pub struct Connector {
    pub(crate) proxies: Arc<Proxies>,
    dial: Option<Arc<dyn Dial>>,
    tls: Arc<ClientConfig>,
    proxy_tls: Arc<ClientConfig>,
    /// The name in the certificate, if it is not the URL's host.
    server_name: Option<String>,
    falls_back: bool,
}

pub struct Link {
    io: Box<dyn Io>,
    /// Whether the other end is a proxy that reads the requests, and so needs whole URLs.
    is_forwarded: bool,
}

impl Link {
    fn direct(io: Box<dyn Io>) -> Self {
        Self {
            io,
            is_forwarded: false,
        }
    }
}

impl Connector {
    #[must_use]
    pub fn trusting_the_system(proxies: Proxies) -> Self {
        let tls = Arc::new(kontiki_tls::client(of_servers(Roots::of_system()), None));
        Self::new(tls.clone(), tls, Arc::new(proxies))
    }

    /// Uses no proxy.
    #[must_use]
    pub fn direct(tls: Arc<ClientConfig>) -> Self {
        Self::new(tls.clone(), tls, Arc::default())
    }

    /// Uses no proxy, and accepts any certificate.
    #[must_use]
    pub fn unverified() -> Self {
        Self::direct(unverified::client_config().into())
    }

    /// `proxy_tls` is for a proxy whose own URL is `https`.
    #[must_use]
    pub fn new(
        tls: Arc<ClientConfig>,
        proxy_tls: Arc<ClientConfig>,
        proxies: Arc<Proxies>,
    ) -> Self {
        Self {
            proxies,
            dial: None,
            tls,
            proxy_tls,
            server_name: None,
            falls_back: false,
        }
    }

    #[must_use]
    pub fn with_server_name(mut self, server_name: Option<String>) -> Self {
        self.server_name = server_name;
        self
    }

    /// Connects directly where the proxy opens no tunnel, or its variable is invalid.
    #[must_use]
    pub fn falling_back(mut self) -> Self {
        self.falls_back = true;
        self
    }

    /// Uses no proxy. The URL's host only names the certificate.
    #[must_use]
    pub fn dialing(dial: Arc<dyn Dial>, tls: Arc<ClientConfig>) -> Self {
        Self {
            dial: Some(dial),
            ..Self::direct(tls)
        }
    }

    /// Connects to the server of a URL, with TLS for `https`.
    pub async fn connect(self, url: Uri) -> Result<Link, BoxError> {
        let scheme = url.scheme_str().unwrap_or_default();
        let target = Endpoint::of(&url);
        let target = target.ok_or_else(|| format!("unsupported protocol scheme {scheme:?}"))?;

        let mut link = match self.open(&target).await? {
            Some(link) => link,
            None => Link::direct(tcp(&target).await?),
        };
        if target.is_tls {
            let name = self.server_name.as_deref();
            let name = name.unwrap_or(target.host_without_brackets());
            link.io = Box::new(kontiki_tls::connect(self.tls, name, link.io).await?);
        }
        Ok(link)
    }

    /// `None` if the server is to be reached directly.
    async fn open(&self, target: &Endpoint) -> Result<Option<Link>, BoxError> {
        if let Some(dial) = &self.dial {
            return Ok(Some(Link::direct(dial.dial().await?)));
        }

        let proxied = async {
            let Some(proxy) = self.proxies.towards(target)? else {
                return Ok(None);
            };
            let io = self.through(&proxy, target).await.map_err(|error| {
                format!("proxy {}: {}", proxy.endpoint.authority(), chain(&*error))
            })?;
            let is_forwarded = proxy.forwards(target);
            Ok::<_, String>(Some(Link { io, is_forwarded }))
        };
        if !self.falls_back {
            return Ok(proxied.await?);
        }

        let proxied = tokio::time::timeout(FALLBACK_AFTER, proxied).await;
        let proxied = proxied.unwrap_or_else(|_| Err("the proxy does not answer".to_owned()));
        Ok(proxied.unwrap_or_else(|error| {
            let server = target.authority();
            tracing::warn!(
                server,
                error,
                "connecting without the proxy: add the server to NO_PROXY"
            );
            None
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
            let name = proxy.endpoint.host_without_brackets();
            io = Box::new(kontiki_tls::connect(self.proxy_tls.clone(), name, io).await?);
        }
        if proxy.forwards(target) {
            Ok(io)
        } else {
            tunnel(io, proxy, target).await
        }
    }
}

/// Connects tonic to `url`. Its endpoint must be `http`, so that it adds no TLS of its own.
pub fn for_grpc(mut tls: ClientConfig, url: Uri) -> BoxService<Uri, TokioIo<Link>, BoxError> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    BoxService::new(Connector::direct(tls.into()).map_request(move |_| url.clone()))
}

/// Words a failed connection as Go does, because users search for that.
#[must_use]
pub fn dial_error(authority: &str, error: &io::Error) -> String {
    format!("dial tcp {authority}: connect: {}", errno_text(error))
}

impl Proxy {
    /// Plain HTTP is not tunnelled, because most proxies allow `CONNECT` only to the ports of TLS.
    pub(crate) fn forwards(&self, target: &Endpoint) -> bool {
        !self.is_socks && !target.is_tls
    }

    pub(crate) fn authorization(&self) -> Option<String> {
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
    let connected = tcp_connector().oneshot(address(endpoint)?).await;

    let stream = connected.map_err(|error| {
        match std::error::Error::source(&error).and_then(|cause| cause.downcast_ref()) {
            Some(cause) => dial_error(&endpoint.authority(), cause),
            None => chain(&error),
        }
    })?;
    Ok(Box::new(stream.into_inner()))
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

    // With a bare trait object, the compiler cannot prove that the future is `Send`.
    let response = send_once(Link::direct(io), request.body(String::new())?).await?;
    if !response.status().is_success() {
        return Err(response.status().to_string().into());
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Link>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<TokioIo<Link>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url).map_ok(TokioIo::new))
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
    kontiki_connections::forward_writes!();
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_connector_that_falls_back_goes_around_an_unusable_proxy() {
        let refusing = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = refusing.local_addr().unwrap().to_string();
        let target = Endpoint::of(&"https://hook.invalid".parse().unwrap()).unwrap();
        let hang_up = async { while refusing.accept().await.is_ok() {} };

        let check = async {
            for proxy in [address.as_str(), "no URL"] {
                let proxies =
                    Proxies::new(|name| (name == "HTTPS_PROXY").then(|| proxy.to_owned()));
                let tls = Arc::new(unverified::client_config());
                let connector = Connector::new(tls.clone(), tls, proxies.into());

                assert!(connector.open(&target).await.is_err(), "{proxy}");
                assert!(
                    matches!(connector.falling_back().open(&target).await, Ok(None)),
                    "{proxy}"
                );
            }
        };
        tokio::select! {
            () = hang_up => unreachable!("the listener stays open"),
            () = check => {}
        }
    }
}
