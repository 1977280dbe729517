//! Opens a connection to a server: directly, through an HTTP, HTTPS or SOCKS proxy, or as its
//! caller says.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::{BoxFuture, Either, select};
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
use tokio::net::TcpStream;
use tower::ServiceExt as _;
use tower::util::BoxService;

use crate::proxy::{Login, Protocol, Proxies, Proxy};
use crate::url::Endpoint;
use crate::{BoxError, Io, basic, chain, send_once};

/// Shorter than a pull waits for a response, so that the error can tell a silent proxy from a silent
/// registry.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(25);

/// For a proxy to accept the connection, before the server is tried directly too. Leaves a webhook
/// most of its default timeout of 10 s.
const FALLBACK_AFTER: Duration = Duration::from_secs(3);

/// A proxy that has accepted the connection gets this long to open a tunnel, as in Go.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(60);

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
    pub(crate) fn direct(io: Box<dyn Io>) -> Self {
        Self {
            io,
            is_forwarded: false,
        }
    }
}

impl Connector {
    pub fn trusting_the_system(proxies: Proxies) -> Self {
        let tls = Arc::new(kontiki_tls::client(of_servers(Roots::of_system()), None));
        Self::new(tls.clone(), tls, Arc::new(proxies))
    }

    /// Uses no proxy.
    pub fn direct(tls: Arc<ClientConfig>) -> Self {
        Self::new(tls.clone(), tls, Arc::default())
    }

    /// Uses no proxy, and accepts any certificate.
    pub fn unverified() -> Self {
        Self::direct(unverified::client_config().into())
    }

    /// `proxy_tls` is for a proxy whose own URL is `https`.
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

    /// Connects directly where the proxy cannot be reached, or its variable is invalid. A proxy that
    /// accepts the connection decides, however late: its refusal may be an egress policy.
    #[must_use]
    pub fn falling_back(mut self) -> Self {
        self.falls_back = true;
        self
    }

    /// Uses no proxy. The URL's host only names the certificate.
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

        let mut link = self.open(&target).await?;
        if target.is_tls {
            let name = self.server_name.as_deref();
            let name = name.unwrap_or(target.host_without_brackets());
            link.io = Box::new(kontiki_tls::connect(self.tls, name, link.io).await?);
        }
        Ok(link)
    }

    async fn open(&self, target: &Endpoint) -> Result<Link, BoxError> {
        if let Some(dial) = &self.dial {
            return Ok(Link::direct(dial.dial().await?));
        }

        let proxy = match self.proxies.towards(target) {
            Ok(proxy) => proxy,
            Err(error) if self.falls_back => {
                warn_of_fallback(target, &error);
                None
            }
            Err(error) => return Err(error.into()),
        };
        let Some(proxy) = proxy else {
            return Ok(Link::direct(Box::new(tcp(target).await?)));
        };

        let named = |error: String| format!("proxy {}: {error}", proxy.endpoint.authority());
        let to_proxy = tcp(&proxy.endpoint).map_err(named);
        let is_forwarded = proxy.forwards(target);
        // A forwarded request has the proxy's password in a header, which the server must not see.
        let has_password = is_forwarded && proxy.login.is_some();
        let stream = if self.falls_back && !has_password {
            match reach(to_proxy, tcp(target), FALLBACK_AFTER).await? {
                Reached::Proxy(stream) => stream,
                Reached::Server(stream, why) => {
                    let why = why.unwrap_or_else(|| named("no connection yet".to_owned()));
                    warn_of_fallback(target, &why);
                    return Ok(Link::direct(Box::new(stream)));
                }
            }
        } else {
            to_proxy.await?
        };

        let io = tokio::time::timeout(TUNNEL_TIMEOUT, self.through(stream, &proxy, target))
            .await
            .map_err(|_| named(format!("no answer within {} s", TUNNEL_TIMEOUT.as_secs())))?
            .map_err(|error| named(chain(&*error)))?;
        Ok(Link { io, is_forwarded })
    }

    /// `stream` leads to the proxy.
    async fn through(
        &self,
        stream: TcpStream,
        proxy: &Proxy,
        target: &Endpoint,
    ) -> Result<Box<dyn Io>, BoxError> {
        if proxy.protocol == Protocol::Socks5 {
            return socks_tunnel(stream, proxy, target).await;
        }

        let mut io: Box<dyn Io> = Box::new(stream);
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

/// Who has accepted a connection.
#[derive(Debug, PartialEq)]
enum Reached<T> {
    Proxy(T),
    /// With the proxy's error, unless it is merely silent.
    Server(T, Option<String>),
}

/// Tries the server once the proxy has failed, or has used up its head start. The proxy stays in the
/// race, because it may be the only way.
async fn reach<T>(
    to_proxy: impl Future<Output = Result<T, String>>,
    to_server: impl Future<Output = Result<T, String>>,
    head_start: Duration,
) -> Result<Reached<T>, String> {
    let mut to_proxy = pin!(to_proxy);
    let mut to_server = pin!(to_server);
    let neither = |of_proxy, of_server| format!("{of_proxy}; without the proxy: {of_server}");

    let proxied = match tokio::time::timeout(head_start, &mut to_proxy).await {
        Ok(proxied) => proxied,
        Err(_) => match select(&mut to_proxy, &mut to_server).await {
            Either::Left((proxied, _)) => proxied,
            Either::Right((Ok(stream), _)) => return Ok(Reached::Server(stream, None)),
            Either::Right((Err(of_server), to_proxy)) => {
                let proxied = to_proxy.await.map(Reached::Proxy);
                return proxied.map_err(|of_proxy| neither(of_proxy, of_server));
            }
        },
    };

    match proxied {
        Ok(stream) => Ok(Reached::Proxy(stream)),
        Err(of_proxy) => match to_server.await {
            Ok(stream) => Ok(Reached::Server(stream, Some(of_proxy))),
            Err(of_server) => Err(neither(of_proxy, of_server)),
        },
    }
}

fn warn_of_fallback(target: &Endpoint, error: &str) {
    tracing::warn!(
        server = target.authority(),
        error,
        "connecting without the proxy: add the server to NO_PROXY"
    );
}

/// Connects tonic to `url`. Its endpoint must be `http`, so that it adds no TLS of its own.
pub fn for_grpc(mut tls: ClientConfig, url: Uri) -> BoxService<Uri, TokioIo<Link>, BoxError> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    BoxService::new(Connector::direct(tls.into()).map_request(move |_| url.clone()))
}

/// Words a failed connection as Go does, because users search for that.
pub fn dial_error(authority: &str, error: &io::Error) -> String {
    format!("dial tcp {authority}: connect: {}", errno_text(error))
}

impl Proxy {
    /// Plain HTTP is not tunnelled, because most proxies allow `CONNECT` only to the ports of TLS.
    pub(crate) fn forwards(&self, target: &Endpoint) -> bool {
        self.protocol == Protocol::Http && !target.is_tls
    }

    pub(crate) fn authorization(&self) -> Option<String> {
        self.login
            .as_ref()
            .map(|login| basic(&login.username, &login.password))
    }
}

fn address(endpoint: &Endpoint) -> Result<Uri, http::uri::InvalidUri> {
    format!("http://{}", endpoint.authority()).parse()
}

async fn tcp(endpoint: &Endpoint) -> Result<TcpStream, String> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let address = address(endpoint).map_err(|error| error.to_string())?;

    let stream =
        connector.oneshot(address).await.map_err(|error| {
            match std::error::Error::source(&error).and_then(|cause| cause.downcast_ref()) {
                Some(cause) => dial_error(&endpoint.authority(), cause),
                None => chain(&error),
            }
        })?;
    Ok(stream.into_inner())
}

async fn socks_tunnel(
    stream: TcpStream,
    proxy: &Proxy,
    target: &Endpoint,
) -> Result<Box<dyn Io>, BoxError> {
    // hyper-util wants to connect by itself, and does so once.
    let mut stream = Some(TokioIo::new(stream));
    let connected = tower::service_fn(move |_: Uri| {
        std::future::ready(stream.take().ok_or(io::ErrorKind::NotConnected))
    });

    let mut socks = SocksV5::new(address(&proxy.endpoint)?, connected);
    if let Some(Login { username, password }) = proxy.login.clone() {
        socks = socks.with_auth(username, password);
    }
    let destination = address(target)?;
    Ok(Box::new(socks.oneshot(destination).await?.into_inner()))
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
    let response = send_once(io, request.body(String::new())?).await?;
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
    use std::future::{pending, ready};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Leads to the loopback interface, but is not exempt from proxies.
    const SERVER: &str = "0.0.0.0";

    fn connector(proxy: &str) -> Connector {
        let proxies = Proxies::new(|name| name.starts_with("HTTP").then(|| proxy.to_owned()));
        let tls = Arc::new(unverified::client_config());
        Connector::new(tls.clone(), tls, proxies.into())
    }

    async fn server(scheme: &str) -> (TcpListener, Endpoint) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let url = format!("{scheme}://{SERVER}:{port}").parse().unwrap();
        (listener, Endpoint::of(&url).unwrap())
    }

    /// Holds an address that refuses connections.
    fn closed_port() -> (TcpSocket, String) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        (socket, address)
    }

    #[tokio::test]
    async fn only_a_connector_that_falls_back_goes_around_an_unreachable_proxy() {
        let (_server, target) = server("https").await;
        let (_held, closed) = closed_port();

        for proxy in [closed.as_str(), &format!("socks5://{closed}"), "no URL"] {
            let error = connector(proxy).open(&target).await.err().expect(proxy);
            assert!(
                error.to_string().to_lowercase().contains("proxy"),
                "{error}"
            );
            let around = connector(proxy).falling_back().open(&target).await;
            assert!(around.is_ok(), "{proxy}");
        }
    }

    #[tokio::test]
    async fn a_proxy_that_answers_is_obeyed_and_named() {
        let (_server, target) = server("https").await;
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = proxy.local_addr().unwrap();

        for (scheme, answer, expected) in [
            ("http", &b"HTTP/1.1 403 No\r\n\r\n"[..], "403 Forbidden"),
            ("http", b"HTTP/1.1 407 No\r\n\r\n", "407 Proxy"),
            ("http", b"HTTP/1.1 502 No\r\n\r\n", "502 Bad Gateway"),
            ("http", b"", "connection closed"),
            ("socks5", b"\x05\xff", "SOCKS error"),
        ] {
            let answering = async {
                let (mut client, _) = proxy.accept().await.unwrap();
                assert_ne!(client.read(&mut [0; 1024]).await.unwrap(), 0);
                client.write_all(answer).await.unwrap();
            };
            let connector = connector(&format!("{scheme}://{address}")).falling_back();

            let (opened, ()) = tokio::join!(connector.open(&target), answering);
            let error = opened.err().expect(expected).to_string();
            let start = format!("proxy {address}: {expected}");
            assert!(error.starts_with(&start), "{error}");
        }
    }

    #[tokio::test]
    async fn a_request_with_the_password_of_the_proxy_never_goes_around_it() {
        let (_server, target) = server("http").await;
        let (_held, closed) = closed_port();

        let anonymous = connector(&closed).falling_back();
        assert!(anonymous.open(&target).await.is_ok());
        let with_login = connector(&format!("user:password@{closed}")).falling_back();
        let error = with_login.open(&target).await.err().unwrap().to_string();
        assert!(error.starts_with(&format!("proxy {closed}")), "{error}");
    }

    #[tokio::test]
    async fn a_proxy_that_accepts_late_is_used_unless_the_server_is_faster() {
        let refused = |who: &str| ready(Err::<(), _>(format!("{who} refuses")));
        let (failed, has_failed) = tokio::sync::oneshot::channel();
        let late_proxy = has_failed.map_err(|error| error.to_string());
        let failing_server = async {
            failed.send(()).unwrap();
            refused("server").await
        };

        assert_eq!(
            reach(late_proxy, failing_server, Duration::ZERO).await,
            Ok(Reached::Proxy(()))
        );
        assert_eq!(
            reach(pending(), ready(Ok(())), Duration::ZERO).await,
            Ok(Reached::Server((), None))
        );
        assert_eq!(
            reach(refused("proxy"), refused("server"), Duration::ZERO).await,
            Err("proxy refuses; without the proxy: server refuses".to_owned())
        );
    }
}
