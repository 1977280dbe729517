//! Connections of the Ingress proxy to pods.
//!
//! They are kept for the next request. If a pod cannot be reached, the next one is tried. A request that a pod may have seen
//! is repeated only if it does no harm twice, and only after the pod has closed a kept connection.

#![allow(clippy::disallowed_methods, reason = "reads the clock and spawns tasks")]

use std::collections::HashMap;
use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body as _;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::silence::Watched;
use crate::limits::{
    INGRESS_ATTEMPTS_MAX, INGRESS_CONNECT_TIMEOUT, INGRESS_KEEP_ALIVE, INGRESS_KEPT_FOR, INGRESS_KEPT_MAX,
    INGRESS_SILENCE_MAX,
};
use crate::network::ingress::endpoints::{Endpoints, Protocol};

pub(crate) type RequestBody = Either<Incoming, Empty<Bytes>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no pod accepts a connection: {0}")]
    Unreachable(io::Error),
    #[error("the pod has not answered: {0}")]
    Broken(hyper::Error),
}

impl Failure {
    #[must_use]
    pub(crate) fn is_timeout(&self) -> bool {
        let kind = match self {
            Self::Unreachable(error) => Some(error.kind()),
            Self::Broken(error) => io_kind(error),
        };
        kind == Some(io::ErrorKind::TimedOut)
    }
}

/// A failure, with the request if it can be sent to another pod.
type Attempt = Result<Response<Incoming>, (Failure, Option<Request<RequestBody>>)>;

/// An error, with the request if nothing of it was sent.
type Sent = Result<Response<Incoming>, (hyper::Error, Option<Request<RequestBody>>)>;

#[derive(Default)]
pub(crate) struct Pods(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    connections: HashMap<SocketAddr, Vec<(Connection, Instant)>>,
    swept: Option<Instant>,
}

enum Connection {
    Http1(http1::SendRequest<RequestBody>),
    /// Carries any number of requests at once, so its clones share it.
    Http2(http2::SendRequest<RequestBody>),
}

impl Pods {
    /// Sends a request to the first pod that can be reached.
    pub(crate) async fn send(
        &self,
        endpoints: &Endpoints,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, Failure> {
        let mut last = Failure::Unreachable(io::ErrorKind::NotFound.into());
        for address in endpoints.addresses.iter().take(INGRESS_ATTEMPTS_MAX) {
            match self.send_to(*address, endpoints.protocol, request).await {
                Ok(response) => return Ok(response),
                Err((failure, Some(unsent))) => (last, request) = (failure, unsent),
                Err((failure, None)) => return Err(failure),
            }
        }
        Err(last)
    }

    async fn send_to(&self, address: SocketAddr, protocol: Protocol, mut request: Request<RequestBody>) -> Attempt {
        while let Some(connection) = self.take(address, protocol) {
            let copy = repeatable(&request);
            match self.send_on(connection, address, request).await {
                Ok(response) => return Ok(response),
                // The pod may close a connection at the moment of the next request.
                Err((error, unsent)) => match unsent.or_else(|| copy.filter(|_| is_closed(&error))) {
                    Some(again) => request = again,
                    None => return Err((Failure::Broken(error), None)),
                },
            }
        }
        let connection = match Connection::open(address, protocol).await {
            Ok(connection) => connection,
            Err(error) => return Err((Failure::Unreachable(error), Some(request))),
        };
        if let Connection::Http2(sender) = &connection {
            self.keep(address, Connection::Http2(sender.clone()));
        }
        let result = self.send_on(connection, address, request).await;
        result.map_err(|(error, unsent)| (Failure::Broken(error), unsent))
    }

    async fn send_on(&self, mut connection: Connection, address: SocketAddr, request: Request<RequestBody>) -> Sent {
        let sent = connection.send(request).await;
        match (&sent, &connection) {
            (Ok(_), Connection::Http1(_)) => self.keep(address, connection),
            (Err(_), Connection::Http2(_)) => drop(self.0.lock().connections.remove(&address)),
            _ => {}
        }
        sent
    }

    /// A kept connection that is ready for a request.
    fn take(&self, address: SocketAddr, protocol: Protocol) -> Option<Connection> {
        let mut kept = self.0.lock();
        let connections = kept.connections.get_mut(&address)?;
        let is_usable = |(connection, since): &(Connection, Instant)| {
            connection.is_ready() && connection.protocol() == protocol && since.elapsed() < INGRESS_KEPT_FOR
        };
        let at = connections.iter().rposition(is_usable)?;
        if let (Connection::Http2(sender), since) = &mut connections[at] {
            *since = Instant::now();
            return Some(Connection::Http2(sender.clone()));
        }
        Some(connections.swap_remove(at).0)
    }

    /// Keeps a connection, which becomes ready when its response has been read.
    fn keep(&self, address: SocketAddr, connection: Connection) {
        let (mut kept, now) = (self.0.lock(), Instant::now());
        let kept = &mut *kept;
        if kept.swept.is_none_or(|swept| now - swept > INGRESS_KEPT_FOR) {
            kept.swept = Some(now);
            kept.connections.retain(|_, connections| {
                connections.retain(|(_, since)| now - *since < INGRESS_KEPT_FOR);
                !connections.is_empty()
            });
        }
        let connections = kept.connections.entry(address).or_default();
        if connections.len() < INGRESS_KEPT_MAX {
            connections.push((connection, now));
        }
    }
}

impl Connection {
    async fn open(address: SocketAddr, protocol: Protocol) -> io::Result<Self> {
        let stream = timeout(INGRESS_CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        let io = TokioIo::new(Watched::new(stream, INGRESS_SILENCE_MAX));
        Ok(match protocol {
            Protocol::Http1 => {
                let (sender, connection) = http1::handshake(io).await.map_err(io::Error::other)?;
                tokio::spawn(connection.with_upgrades());
                Self::Http1(sender)
            }
            Protocol::Http2 => {
                let mut builder = http2::Builder::new(TokioExecutor::new());
                builder.timer(TokioTimer::new()).keep_alive_interval(INGRESS_KEEP_ALIVE);
                let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
                tokio::spawn(connection);
                Self::Http2(sender)
            }
        })
    }

    async fn send(&mut self, request: Request<RequestBody>) -> Sent {
        let result = match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        };
        result.map_err(|mut error| {
            let unsent = error.take_message();
            (error.into_error(), unsent)
        })
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_ready(),
            Self::Http2(sender) => sender.is_ready(),
        }
    }

    fn protocol(&self) -> Protocol {
        match self {
            Self::Http1(_) => Protocol::Http1,
            Self::Http2(_) => Protocol::Http2,
        }
    }
}

/// A copy of a request that does no harm when a pod gets it twice.
fn repeatable(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    if !request.method().is_idempotent() || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(Either::Right(Empty::new()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

fn is_closed(error: &hyper::Error) -> bool {
    let is_reset = matches!(io_kind(error), Some(io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe));
    error.is_incomplete_message() || is_reset
}

fn io_kind(error: &hyper::Error) -> Option<io::ErrorKind> {
    error.source()?.downcast_ref::<io::Error>().map(io::Error::kind)
}
