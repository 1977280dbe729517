//! All outgoing HTTP: to webhooks, identity providers, aggregated APIs, registries, S3, probed pods and
//! node agents.
//!
//! hyper-util's client speaks HTTP and pools connections. This crate adds what Go's `net/http` has
//! besides: proxies from the environment, TLS, and a `User-Agent`. It follows no redirect and has
//! no timeout for a response, because each caller has its own policy for those.

mod body;
mod connector;
mod proxy;
pub mod url;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::header::{HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
pub use kontiki_connections::{BoxError, Io};

use self::body::BoxBody;
pub use self::connector::{CONNECT_TIMEOUT, Connector, Dial, Link, dial_error, for_grpc};
pub use self::proxy::Proxies;
use self::url::Endpoint;

const AGENT: &str = concat!("kontiki/", env!("CARGO_PKG_VERSION"));

/// Response headers, of which hyper would take 100. Go limits only their size.
const HEADERS_MAX: usize = 1000;

/// Clones share their connections.
#[derive(Debug)]
pub struct Client<B> {
    pool: Pool,
    body: PhantomData<fn(B)>,
}

#[derive(Clone, Debug)]
struct Pool {
    inner: legacy::Client<Connector, BoxBody>,
    proxies: Arc<Proxies>,
}

/// Which connections a client keeps for its next requests.
#[derive(Clone, Copy, Debug)]
pub struct Pooling {
    /// The most idle connections for each server.
    pub idle_max: usize,
    pub idle_timeout: Duration,
}

impl Pooling {
    /// A new connection for each request.
    pub const NONE: Self = Self {
        idle_max: 0,
        idle_timeout: Duration::ZERO,
    };
}

impl Default for Pooling {
    /// The timeout is Go's.
    fn default() -> Self {
        Self {
            idle_max: 25,
            idle_timeout: Duration::from_secs(90),
        }
    }
}

/// Why a request has no response. The text includes all causes.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.describe())]
pub struct Error(legacy::Error);

impl<B> Client<B>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    pub fn new(connector: Connector, pooling: Pooling) -> Self {
        Self {
            pool: Pool::new(connector, pooling),
            body: PhantomData,
        }
    }

    /// Sends a request with an absolute URL. The response may upgrade the connection.
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, Error> {
        let response = self.pool.send(request.map(body::boxed));
        response.await.map_err(Error)
    }
}

impl Pool {
    fn new(connector: Connector, pooling: Pooling) -> Self {
        let proxies = connector.proxies.clone();
        let inner = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(pooling.idle_max)
            .pool_idle_timeout(pooling.idle_timeout)
            .http1_max_headers(HEADERS_MAX)
            .build(connector);

        Self { inner, proxies }
    }

    fn send(&self, mut request: Request<BoxBody>) -> legacy::ResponseFuture {
        let login = Endpoint::of(request.uri()).and_then(|target| {
            let proxy = self.proxies.towards(&target).ok()??;
            // Inside a tunnel, the header would reach the server.
            if !proxy.forwards(&target) {
                return None;
            }
            let login = proxy.authorization()?;
            HeaderValue::try_from(login).ok()
        });

        let headers = request.headers_mut();
        headers.extend(login.map(|login| (PROXY_AUTHORIZATION, login)));
        headers
            .entry(USER_AGENT)
            .or_insert(HeaderValue::from_static(AGENT));

        self.inner.request(request)
    }
}

impl<B> Clone for Client<B> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            body: PhantomData,
        }
    }
}

/// Sends a request as it is, on a connection that ends with the response's body or its upgrade.
pub async fn send_once<B>(
    stream: impl Io + 'static,
    request: Request<B>,
) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let response = exchange(Box::new(stream), request.map(body::boxed));
    response.await
}

#[inline(never)]
fn exchange(
    stream: Box<dyn Io>,
    request: Request<BoxBody>,
) -> BoxFuture<'static, hyper::Result<Response<Incoming>>> {
    // The pool's type of stream, so that both share their code.
    let stream = Link::direct(stream);
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder.title_case_headers(true).max_headers(HEADERS_MAX);

    Box::pin(async move {
        let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;

        // Its failure is also that of the response or of its body.
        #[allow(clippy::disallowed_methods)]
        tokio::spawn(connection.with_upgrades());
        sender.send_request(request).await
    })
}

impl Error {
    /// Whether it has failed before anything of the request was sent.
    pub fn is_connect(&self) -> bool {
        self.0.is_connect()
    }

    pub fn tls(&self) -> Option<&rustls::Error> {
        // The `source` of an I/O error skips the error that it wraps.
        causes(&self.0).find_map(|cause| {
            cause
                .downcast_ref::<std::io::Error>()?
                .get_ref()?
                .downcast_ref()
        })
    }

    fn describe(&self) -> String {
        // hyper-util's own text only names the phase.
        chain(std::error::Error::source(&self.0).unwrap_or(&self.0))
    }
}

/// An error with all its causes.
pub fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let texts: Vec<_> = causes(error).map(ToString::to_string).collect();
    texts.join(": ")
}

/// The error itself comes first.
pub fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// The value of `Authorization` for Basic authentication.
pub fn basic(username: &str, password: &str) -> String {
    format!(
        "Basic {}",
        STANDARD.encode(format!("{username}:{password}"))
    )
}
