//! The HTTPS listener: accepts, serves and drains connections.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;

use axum::body::Body;
use futures::FutureExt as _;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::pki::CurrentTls;
use kontiki_connections::limits::Limits;
use kontiki_connections::strangers::Inbound;
use kontiki_connections::{
    Connection, Ending, Gate, GuardedIo, Lingering, NoMemory, Permit, ResponseBody, Timeouts,
};
use kontiki_schema::status::ApiError;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::gate::session::Session;
use super::list_body::IsStreamed;
use super::protobuf::IsWatch;
use super::resources::connect;
use super::unread::{self, Timed};
use super::websocket::{self, Framing};
use super::{HttpServer, Peer, respond, route};
use crate::limits;

const TIMEOUTS: Timeouts = Timeouts {
    first_request: limits::FIRST_REQUEST_TIMEOUT,
    idle: Some(limits::IDLE_TIMEOUT),
    unread: Some(limits::UNREAD_TIMEOUT),
};

impl HttpServer {
    /// Serves HTTPS until `shutdown`, then gives requests in flight a moment to finish.
    pub(crate) async fn serve(
        self,
        listener: TcpListener,
        tls: Arc<CurrentTls<ServerConfig>>,
        shutdown: CancellationToken,
    ) {
        let gate = Gate::new(Limits::of_process());
        let connections = TaskTracker::new();
        let next = || shutdown.run_until_cancelled(gate.accept(&listener, |_| false));

        while let Some((stream, address, permit)) = next().await {
            let upgrades = Upgrades {
                running: connections.clone(),
                shutdown: shutdown.clone(),
            };
            let server = self.clone();
            // Per connection, so that a renewed certificate takes effect.
            let acceptor = TlsAcceptor::from(tls.get());
            connections.spawn(connection(
                server, acceptor, stream, address, permit, upgrades,
            ));
        }

        // Refuse new connections while the others drain.
        drop(listener);
        connections.close();
        connections.wait().await;
    }
}

/// Connections that have become something else than HTTP. They keep their place at the gate, and
/// end at shutdown.
#[derive(Clone)]
struct Upgrades {
    running: TaskTracker,
    shutdown: CancellationToken,
}

async fn connection(
    server: HttpServer,
    acceptor: TlsAcceptor,
    stream: TcpStream,
    address: SocketAddr,
    permit: Arc<Permit>,
    upgrades: Upgrades,
) {
    let shutdown = upgrades.shutdown.clone();
    let account = permit.account().clone();
    let stream = Lingering::new(stream, shutdown.clone());
    let stream = account.below_tls(GuardedIo::new(stream, permit.clone()));
    let handshake = tokio::select! {
        handshake = tokio::time::timeout(limits::TLS_HANDSHAKE_TIMEOUT, acceptor.accept(stream)) => handshake,
        () = permit.clone().must_close(TIMEOUTS) => return,
        () = shutdown.cancelled() => return,
    };
    let stream = match handshake {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
        Err(_) => return tracing::debug!("TLS handshake timed out"),
    };

    let certificates = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .to_vec();
    let leaf = certificates
        .first()
        .and_then(|der| Certificate::from_der(der))
        .map(Arc::new);
    let peer = Peer::Tls {
        address: address.ip(),
        certificates: Arc::new(certificates),
        leaf,
    };

    // Both shut the connection down. After `close`, its requests have only a moment to finish.
    let close = shutdown.child_token();
    let retire = close.child_token();
    let service = {
        let close = close.clone();
        let retire = retire.clone();
        let server = server.clone();
        let peer = peer.clone();
        let permit = permit.clone();
        hyper::service::service_fn(move |request: Request<_>| {
            // Over HTTP/2, the connection has other streams, and its pings find a dead client.
            let close = (request.version() != Version::HTTP_2).then(|| close.clone());
            let response = handle(
                server.clone(),
                peer.clone(),
                permit.clone(),
                upgrades.clone(),
                retire.clone(),
                request,
            );
            async move { Ok::<_, Infallible>(timed(response.await, close)) }
        })
    };

    let stream = account.below_http(stream);
    let connection = Connection::new(&builder(), stream, account.above_http(service));
    let shut_down = Connection::graceful_shutdown;
    // A write that is under way on a retired connection must still get its answer.
    let driven = permit.drive_by(
        connection,
        shut_down,
        TIMEOUTS,
        retire,
        limits::REQUEST_TIMEOUT_MAX,
    );
    let drained = async {
        close.cancelled().await;
        tokio::time::sleep(limits::DRAIN_TIMEOUT).await;
    };

    tokio::select! {
        // First, so that it knows the certificate as valid before any request does.
        biased;
        () = server.inner.gate.certificate_ended(&peer) => tracing::debug!("closing a connection whose certificate has ended"),
        ended = driven => {
            if let Err(error) = ended {
                tracing::debug!(%error, "connection failed");
            }
        }
        () = drained => {}
    }
}

/// Handles a request. When the server is overloaded, only health probes are answered.
async fn handle(
    server: HttpServer,
    peer: Peer,
    permit: Arc<Permit>,
    upgrades: Upgrades,
    retire: CancellationToken,
    mut request: Request<Inbound<Incoming>>,
) -> Response<ResponseBody<Body>> {
    let counted = permit.request();
    let is_http2 = request.version() == Version::HTTP_2;
    let is_read = request.method().is_safe();
    let is_probe = matches!(
        route::route(request.uri().path()),
        route::Route::Health { .. }
    );
    let client = hyper::upgrade::on(&mut request);

    let mut response = if is_probe || permit.may_work() {
        let request = request.map(Body::new);
        server.clone().handle(request, peer.clone()).await
    } else {
        overloaded(is_http2)
    };

    // Behind a load balancer, the client's retry reaches another server only on a new connection.
    if response.status() == StatusCode::SERVICE_UNAVAILABLE
        && server.inner.api.storage().is_cut_off()
    {
        retire.cancel();
    }

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // Also an anonymous user has been authorized, and what follows has limits of its own.
        permit.account().trust();
        // The body keeps the request open in the audit log and the metrics, also where it is empty.
        let body = std::mem::take(response.body_mut());
        let (running, body) = match Framing::of(&response) {
            Some(framing) => (
                websocket::relay(client, body, framing, permit.request(), upgrades.shutdown)
                    .boxed(),
                None,
            ),
            None => (
                connect::splice(
                    client,
                    hyper::upgrade::on(&mut response),
                    Session::ended(&response),
                    upgrades.shutdown,
                )
                .boxed(),
                Some(body),
            ),
        };
        let counted = (permit.request(), body);

        upgrades.running.spawn(async move {
            tokio::select! {
                () = running => {}
                () = server.inner.gate.certificate_ended(&peer) => {}
            }
            drop(counted);
        });
    }

    match count(response, counted).await {
        Ok(response) => response,
        Err(NoMemory) => count(too_large(is_read, is_http2), permit.request())
            .await
            .expect("the error response is small"),
    }
}

/// Replaces a response for which the port has no memory.
fn too_large(is_read: bool, is_http2: bool) -> Response<Body> {
    if is_read {
        return overloaded(is_http2);
    }

    // The handler has run, so a 429 would make the client write again.
    let why = "the write may or may not have taken effect: there is no memory for its answer";
    respond::failure(&ApiError::internal(why))
}

fn overloaded(is_http2: bool) -> Response<Body> {
    let mut response = respond::failure(&ApiError::too_many_requests(1));
    if !is_http2 {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Counts the request as in flight until its response has been sent.
async fn count(
    response: Response<Body>,
    request: kontiki_connections::RequestGuard,
) -> Result<Response<ResponseBody<Body>>, NoMemory> {
    let (parts, body) = response.into_parts();
    if parts.extensions.get::<IsWatch>().is_some() {
        let events = ResponseBody::watch(body, request, Ending::Eof);
        return Ok(Response::from_parts(parts, events));
    }

    // `poll_fn` only provides the task's context, which `ResponseBody::answer` needs.
    let mut body = Some((body, request));
    let counted = poll_fn(|context| {
        let (body, request) = body.take().expect("polled once");
        let ending = Ending::Error(axum::Error::new);
        Poll::Ready(ResponseBody::answer(body, request, ending, context))
    });
    Ok(Response::from_parts(parts, counted.await?))
}

/// Limits the time for which a watch or a streamed list may stay unread. Logs and proxied responses
/// may pause for longer: they keep no objects, and their clients could not resume them.
fn timed<B: Send + 'static>(
    response: Response<B>,
    close: Option<CancellationToken>,
) -> Response<Timed<B>> {
    let extensions = response.extensions();
    let ending = if response.status() != StatusCode::OK {
        None
    } else if extensions.get::<IsWatch>().is_some() {
        Some(unread::Ending::Eof)
    } else {
        (extensions.get::<IsStreamed>()).map(|_| unread::Ending::Reset)
    };

    response.map(|body| match ending {
        Some(ending) => Timed::limited(body, limits::UNREAD_TIMEOUT, ending, close),
        None => Timed::Unlimited(body),
    })
}

fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = kontiki_connections::http_server();
    // This timeout also runs between requests. A shorter one would close reusable connections.
    builder.http1().header_read_timeout(limits::IDLE_TIMEOUT);
    builder.http1().max_headers(limits::API_HEADERS_MAX);
    builder
        .http2()
        .keep_alive_interval(limits::CLIENT_KEEP_ALIVE)
        .keep_alive_timeout(limits::CLIENT_KEEP_ALIVE);
    builder
}

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn only_a_read_whose_answer_is_dropped_invites_a_retry() {
        let replacement = |is_read| {
            let response = too_large(is_read, true);
            let invites = response.headers().contains_key(RETRY_AFTER);
            (response.status().as_u16(), invites)
        };

        assert_eq!([true, false].map(replacement), [(429, true), (500, false)]);
    }
}
