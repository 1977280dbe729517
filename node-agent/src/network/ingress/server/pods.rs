//! Connections of the Ingress proxy to pods.
//!
//! They are kept for the next request. If a pod cannot be reached, the next one is tried. A request
//! that a pod may have seen is repeated only if it does no harm twice, and only after the pod has
//! closed the connection or has become unreachable: a machine that loses power closes nothing.

#![allow(clippy::disallowed_methods)]
#![allow(
    clippy::result_large_err,
    reason = "an error returns the request for another attempt"
)]

use std::collections::HashMap;
use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body as _;
use http_body_util::{Either, Empty, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kontiki_connections::limits::HEADERS_MAX;
use kontiki_connections::strangers::Inbound;
use parking_lot::Mutex;

use super::link::Link;
use crate::limits::{
    INGRESS_ATTEMPTS_MAX, INGRESS_CHECK_AFTER, INGRESS_HEADER_BYTES_MAX, INGRESS_KEEP_ALIVE,
    INGRESS_KEPT_FOR, INGRESS_KEPT_MAX, INGRESS_SUSPECT_FOR,
};
use crate::network::ingress::endpoints::Protocol;

pub(crate) type RequestBody = Either<Limited<Inbound<Incoming>>, Empty<Bytes>>;

type Key = (SocketAddr, Link);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no pod accepts a connection: {0}")]
    Unreachable(io::Error),
    #[error("the pod has not answered: {0}")]
    Broken(hyper::Error),
}

impl Failure {
    pub(crate) fn is_timeout(&self) -> bool {
        let kind = match self {
            Self::Unreachable(error) => Some(error.kind()),
            Self::Broken(error) => io_kind(error),
        };
        kind == Some(io::ErrorKind::TimedOut)
    }

    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Broken(error) if error.source().is_some_and(|cause| cause.is::<LengthLimitError>()))
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Unreachable(error) if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()))
    }
}

/// A failure, with the request if it can be sent to another pod.
type Attempt = Result<Response<Incoming>, (Failure, Option<Request<RequestBody>>)>;

/// An error, with the request if nothing of it was sent.
type Sent = Result<Response<Incoming>, (hyper::Error, Option<Request<RequestBody>>)>;

#[derive(Default)]
pub(crate) struct Pods(Mutex<Pool>);

#[derive(Default)]
struct Pool {
    connections: HashMap<Key, Vec<Idle>>,
    swept: Option<Instant>,
    /// When pods could last not be reached.
    suspects: HashMap<SocketAddr, Instant>,
}

struct Idle {
    connection: Connection,
    since: Instant,
}

enum Connection {
    Http1(http1::SendRequest<RequestBody>),
    /// Carries any number of requests at once, so its clones share it.
    Http2(http2::SendRequest<RequestBody>),
}

impl Pods {
    /// Sends a request to the first pod that can be reached, and also returns which that was.
    pub(super) async fn send(
        &self,
        addresses: &[SocketAddr],
        link: &Link,
        mut request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, SocketAddr), Failure> {
        let mut last = Failure::Unreachable(io::ErrorKind::NotFound.into());
        let order = self.in_order(addresses);
        for (attempt, address) in order.iter().enumerate() {
            let has_other = attempt + 1 < order.len();
            match self
                .send_to(&(*address, link.clone()), request, has_other)
                .await
            {
                Ok(response) => return Ok((response, *address)),
                Err((failure, Some(unsent))) => (last, request) = (failure, unsent),
                Err((failure, None)) => return Err(failure),
            }
            if matches!(&last, Failure::Unreachable(error) if is_silent(error)) {
                self.0.lock().suspects.insert(*address, Instant::now());
            }
        }
        Err(last)
    }

    /// The pods to try, suspects last.
    fn in_order(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut kept = self.0.lock();
        kept.suspects
            .retain(|_, since| since.elapsed() < INGRESS_SUSPECT_FOR);

        let suspects = &kept.suspects;
        let only = |is_suspect| {
            addresses
                .iter()
                .filter(move |address| suspects.contains_key(address) == is_suspect)
        };
        only(false)
            .chain(only(true))
            .take(INGRESS_ATTEMPTS_MAX)
            .copied()
            .collect()
    }

    async fn send_to(
        &self,
        key: &Key,
        mut request: Request<RequestBody>,
        has_other: bool,
    ) -> Attempt {
        while let Some(connection) = self.take(key) {
            let copy = repeatable(&request);
            let sent = tokio::select! {
                biased;
                sent = self.send_on(connection, key, request) => sent,
                error = unreachable(key), if has_other && copy.is_some() => {
                    self.0.lock().connections.remove(key);
                    return Err((Failure::Unreachable(error), copy));
                }
            };

            match sent {
                Ok(response) => return Ok(response),
                // The pod may close a connection at the moment of the next request.
                Err((error, unsent)) => match to_retry(unsent, copy, &error) {
                    Some(again) => request = again,
                    None => return Err((Failure::Broken(error), None)),
                },
            }
        }

        let connection = match Connection::open(key).await {
            Ok(connection) => connection,
            Err(error) => return Err((Failure::Unreachable(error), Some(request))),
        };
        // Other requests can share it at once.
        if let Connection::Http2(sender) = &connection {
            self.keep(key, Connection::Http2(sender.clone()));
        }

        let copy = if has_other {
            repeatable(&request)
        } else {
            None
        };
        let result = self.send_on(connection, key, request).await;
        result.map_err(|(error, unsent)| {
            let again = to_retry(unsent, copy, &error);
            (Failure::Broken(error), again)
        })
    }

    async fn send_on(
        &self,
        mut connection: Connection,
        key: &Key,
        request: Request<RequestBody>,
    ) -> Sent {
        let sent = connection.send(request).await;
        match (&sent, &connection) {
            (Ok(_), Connection::Http1(_)) => self.keep(key, connection),
            (Err(_), Connection::Http2(_)) => drop(self.0.lock().connections.remove(key)),
            _ => {}
        }
        sent
    }

    /// A kept connection that is ready for a request.
    fn take(&self, key: &Key) -> Option<Connection> {
        let mut kept = self.0.lock();
        let connections = kept.connections.get_mut(key)?;
        let is_usable =
            |idle: &Idle| idle.connection.is_ready() && idle.since.elapsed() < INGRESS_KEPT_FOR;
        let at = connections.iter().rposition(is_usable)?;

        let idle = &mut connections[at];
        if let Connection::Http2(sender) = &idle.connection {
            idle.since = Instant::now();
            return Some(Connection::Http2(sender.clone()));
        }
        Some(connections.swap_remove(at).connection)
    }

    /// Keeps a connection, which becomes ready when its response has been read.
    fn keep(&self, key: &Key, connection: Connection) {
        let mut kept = self.0.lock();
        let now = Instant::now();
        let kept = &mut *kept;
        if kept
            .swept
            .is_none_or(|swept| now - swept > INGRESS_KEPT_FOR)
        {
            kept.swept = Some(now);
            kept.connections.retain(|_, connections| {
                connections.retain(|idle| now - idle.since < INGRESS_KEPT_FOR);
                !connections.is_empty()
            });
        }

        let connections = kept.connections.entry(key.clone()).or_default();
        if connections.len() < INGRESS_KEPT_MAX {
            connections.push(Idle {
                connection,
                since: now,
            });
        }
    }
}

impl Connection {
    async fn open((address, link): &Key) -> io::Result<Self> {
        let io = TokioIo::new(link.open(*address).await?);
        Ok(match link.protocol {
            Protocol::Http1 => {
                let mut builder = http1::Builder::new();
                builder
                    .max_headers(HEADERS_MAX)
                    .preserve_header_case(true)
                    .title_case_headers(true);
                let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
                tokio::spawn(connection.with_upgrades());
                Self::Http1(sender)
            }
            Protocol::Http2 => {
                let mut builder = http2::Builder::new(TokioExecutor::new());
                // Answers to pings would keep a read timeout from passing.
                let pings = link.timeouts.read.is_none().then_some(INGRESS_KEEP_ALIVE);
                builder
                    .timer(TokioTimer::new())
                    .keep_alive_interval(pings)
                    .max_header_list_size(INGRESS_HEADER_BYTES_MAX);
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
}

/// Returns only if the pod's machine does not answer. A pod that refuses is there, and may be
/// finishing its requests.
async fn unreachable((address, link): &Key) -> io::Error {
    tokio::time::sleep(INGRESS_CHECK_AFTER).await;
    match link.connect(*address).await.map(drop) {
        Err(error) if is_silent(&error) => error,
        _ => std::future::pending().await,
    }
}

fn is_silent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable
    )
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
    // They hold the spelling of the headers.
    *copy.extensions_mut() = request.extensions().clone();
    Some(copy)
}

/// The request itself if none of it was sent, or its `copy` if the pod has closed the connection.
fn to_retry<R>(unsent: Option<R>, copy: Option<R>, error: &hyper::Error) -> Option<R> {
    if is_closed(error) {
        unsent.or(copy)
    } else {
        unsent
    }
}

fn is_closed(error: &hyper::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

    // TLS reports the last when it is closed without `close_notify`.
    let is_reset = matches!(
        io_kind(error),
        Some(ConnectionReset | BrokenPipe | UnexpectedEof)
    );
    error.is_incomplete_message() || is_reset
}

fn io_kind(error: &hyper::Error) -> Option<io::ErrorKind> {
    error
        .source()?
        .downcast_ref::<io::Error>()
        .map(io::Error::kind)
}
