//! The client port: accepts connections over TCP or a unix socket and serves HTTP/1.1, HTTP/2 and
//! gRPC.

#![allow(clippy::disallowed_methods, reason = "listens on sockets")]

mod accounted;
mod corked;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use kontiki_connections::limits::Limits;
use kontiki_connections::strangers::Inbound;
use kontiki_connections::{
    BoxError, Connection, Gate, GuardedIo, Lingering, Place, Shutdown, Timeouts, WholeChunks,
};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tower::{Service, ServiceExt};

use self::accounted::Accounted;
use self::corked::Corked;
use super::Surface;
pub use crate::io::network::Socket;
use crate::io::network::Stream;
use crate::io::threads::{IoThread, IoThreads};
use crate::limits;
use crate::tls::{Accepted, Acceptor};

/// How long open calls may run on after shutdown starts. As in etcd, a write that waits for an
/// election or a slow disk still gets its answer.
const DRAIN: Duration = limits::REQUEST_TIMEOUT;
/// etcd's clients keep idle connections, and HTTP/2 pings detect dead ones, so only clients that
/// never send a request time out.
const TIMEOUTS: Timeouts = Timeouts {
    first_request: limits::FIRST_CALL_TIMEOUT,
    idle: None,
    unread: None,
};

/// Connection settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServeOptions {
    /// The idle time before a ping, and the time to wait for its answer.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Concurrent calls per connection; clients queue further ones. `u32::MAX` is no limit.
    pub concurrent_streams_max: u32,
    /// Refuse HTTP/1.1, for a client port next to a separate HTTP port.
    pub http2_only: bool,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            keep_alive: Some((limits::KEEP_ALIVE_INTERVAL, limits::KEEP_ALIVE_TIMEOUT)),
            concurrent_streams_max: u32::MAX,
            http2_only: false,
        }
    }
}

impl Socket {
    /// Accepts the next client that `gate` admits, and chooses its thread.
    async fn accept<'a>(
        &self,
        gate: &Arc<Gate>,
        threads: &'a IoThreads,
        draining: &CancellationToken,
    ) -> io::Result<(Client, Option<&'a IoThread>)> {
        match self {
            Self::Tcp(listener) => {
                let (mut stream, peer, place) = gate.accept(listener, |_| false).await;

                let thread = threads.least_loaded();
                if let Some(thread) = thread {
                    stream = thread.adopt_tcp(stream)?;
                }
                Ok((
                    Client::new(stream, peer.to_string(), place, draining),
                    thread,
                ))
            }
            Self::Unix(listener) => loop {
                let (mut stream, _) = listener.accept().await?;
                let Some(place) = gate.enter(None) else {
                    continue;
                };

                let thread = threads.least_loaded();
                if let Some(thread) = thread {
                    stream = thread.adopt_unix(stream)?;
                }
                return Ok((
                    Client::new(stream, "unix".to_owned(), place, draining),
                    thread,
                ));
            },
        }
    }
}

/// An accepted connection.
struct Client {
    stream: Box<dyn Stream>,
    peer: String,
    place: Arc<Place>,
}

impl Client {
    fn new(
        stream: impl Stream,
        peer: String,
        place: Arc<Place>,
        draining: &CancellationToken,
    ) -> Self {
        let stream = Lingering::new(stream, draining.clone());
        let stream = GuardedIo::new(stream, place.clone());
        let stream = Box::new(place.account().below_tls(stream));
        Self {
            stream,
            peer,
            place,
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Self::Unix(listener) = self
            && let Ok(address) = listener.local_addr()
            && let Some(path) = address.as_pathname()
        {
            // The next start would replace a stale socket file anyway.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl Surface {
    /// [`Surface::serve_on`] without I/O threads.
    pub fn serve(
        self,
        socket: Socket,
        acceptor: Acceptor,
        options: ServeOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        self.serve_on(IoThreads::default(), socket, acceptor, options, shutdown)
    }

    /// [`Surface::serve_until`] for a caller that does not wait for the GOAWAYs.
    pub fn serve_on(
        self,
        threads: IoThreads,
        socket: Socket,
        acceptor: Acceptor,
        options: ServeOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        self.serve_until(threads, socket, acceptor, options, shutdown.into())
    }

    /// [`serve_until`], compiled in this crate, which is optimised for speed, and not in the
    /// caller's.
    #[inline(never)]
    pub fn serve_until(
        self,
        threads: IoThreads,
        socket: Socket,
        acceptor: Acceptor,
        options: ServeOptions,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, ()> {
        Box::pin(serve_until(
            threads, socket, acceptor, self, options, shutdown,
        ))
    }
}

/// [`serve_on`] without I/O threads.
pub async fn serve<S, B>(
    socket: Socket,
    acceptor: Acceptor,
    service: S,
    options: ServeOptions,
    shutdown: CancellationToken,
) where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static,
{
    let threads = IoThreads::default();
    serve_on(threads, socket, acceptor, service, options, shutdown).await;
}

/// [`serve_until`] for a caller that does not wait for the GOAWAYs.
pub async fn serve_on<S, B>(
    threads: IoThreads,
    socket: Socket,
    acceptor: Acceptor,
    service: S,
    options: ServeOptions,
    shutdown: CancellationToken,
) where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static,
{
    serve_until(threads, socket, acceptor, service, options, shutdown.into()).await;
}

/// Serves `service` on `socket` until `shutdown`. Open calls then have the usual request timeout to
/// finish.
///
/// The caller's thread accepts the connections, so that a member whose store hangs fails its probes.
pub async fn serve_until<S, B>(
    threads: IoThreads,
    socket: Socket,
    acceptor: Acceptor,
    service: S,
    options: ServeOptions,
    shutdown: Shutdown,
) where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static,
{
    let gate = Gate::new(Limits::of_process());
    let open = TaskTracker::new();
    let draining = CancellationToken::new();
    let drain = draining.clone().drop_guard();
    let accepting = shutdown.unannounced();

    loop {
        let accepted = tokio::select! {
            // A port that starts after the announcement must accept nobody.
            biased;
            () = shutdown.requested() => break,
            accepted = socket.accept(&gate, &threads, &draining) => accepted,
        };
        let (client, thread) = match accepted {
            Ok(accepted) => accepted,
            // Usually out of file descriptors: accepting works again when other connections have
            // closed.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };

        let stop = draining.clone();
        let unannounced = shutdown.unannounced();
        let serving = connection(
            client,
            acceptor.clone(),
            service.clone(),
            options,
            stop,
            unannounced,
        )
        .boxed();
        match thread {
            Some(thread) => thread.spawn(open.track_future(serving)),
            None => drop(open.spawn(serving)),
        }
    }

    // A client that reconnects at the GOAWAY must be refused. If its connection broke instead, it
    // could not tell that its write is safe to retry.
    drop(socket);
    drop(drain);
    drop(accepting);

    open.close();
    open.wait().await;
}

/// The body of a request on a client port.
pub type Received = kontiki_connections::RequestBody<Inbound<Incoming>>;

async fn connection<S, B>(
    client: Client,
    acceptor: Acceptor,
    service: S,
    options: ServeOptions,
    shutdown: CancellationToken,
    unannounced: TaskTrackerToken,
) where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static,
{
    let Client {
        stream,
        peer,
        place,
    } = client;
    let accepted = handshake(acceptor, stream, place.clone(), shutdown.clone()).await;
    let Accepted { stream, secure } = match accepted {
        Some(Ok(accepted)) => accepted,
        Some(Err(error)) => {
            tracing::warn!("remote-addr" = peer, %error, "rejected connection on client endpoint");
            return;
        }
        None => return,
    };

    if secure.as_ref().is_some_and(|tls| tls.common_name.is_some()) {
        place.account().trust();
    }

    // All requests of a connection have the same TLS identity.
    let service = service.map_request(move |mut request: http::Request<Received>| {
        if let Some(secure) = &secure {
            request.extensions_mut().insert(secure.clone());
        }
        request
    });
    let connection = requests(stream, service, options, place.clone()).announcing(unannounced);
    let shut_down = Connection::graceful_shutdown;
    let driven = place.drive_by(connection, shut_down, TIMEOUTS, shutdown, DRAIN);
    if let Err(error) = driven.await {
        tracing::debug!(%peer, %error, "client connection ended");
    }
}

/// Performs the handshake; `None` if the connection must close first. Boxed, because the compiler
/// cannot prove that the future is `Send` when it is awaited next to a generic service.
fn handshake(
    acceptor: Acceptor,
    stream: Box<dyn Stream>,
    place: Arc<Place>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Option<io::Result<Accepted>>> {
    Box::pin(async move {
        tokio::select! {
            accepted = acceptor.accept(stream) => Some(accepted),
            () = place.must_close(TIMEOUTS) => None,
            () = shutdown.cancelled() => None,
        }
    })
}

fn requests<S, B>(
    stream: Box<dyn Stream>,
    service: S,
    options: ServeOptions,
    place: Arc<Place>,
) -> Connection
where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static,
{
    let account = place.account().clone();
    let stream = account.below_http(super::authority::UrlAuthority::new(stream));
    let chunks = WholeChunks::default();
    let stream = Corked::new(chunks.below_http(stream));

    let service = Accounted {
        service,
        place,
        chunks,
    };
    let service = account.above_http(TowerToHyperService::new(service));
    Connection::new(&builder(options), stream, service)
}

fn builder(options: ServeOptions) -> auto::Builder<TokioExecutor> {
    let mut builder = kontiki_connections::http_server();
    let (interval, timeout) = options.keep_alive.unzip();
    // As in grpc-go, no limit is no setting. h2 would remember twice as many reset streams.
    let streams_max = Some(options.concurrent_streams_max).filter(|max| *max != u32::MAX);
    builder
        .http2()
        .keep_alive_interval(interval)
        .keep_alive_timeout(timeout.unwrap_or(limits::KEEP_ALIVE_TIMEOUT))
        // h2 closes connections with many small unread frames relative to their window.
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
        .max_concurrent_streams(streams_max);

    if options.http2_only {
        builder.http2_only()
    } else {
        builder
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Empty;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::member::testing::LONG;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: etcd\r\n\r\n";

    #[tokio::test]
    async fn a_request_that_crosses_the_shutdown_does_not_reset_its_connection() {
        let service = tower::service_fn(|_: http::Request<Received>| {
            std::future::ready(Ok::<_, Infallible>(http::Response::new(
                Empty::<Bytes>::new(),
            )))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(serve(
            Socket::Tcp(listener),
            Acceptor::plaintext(),
            service,
            ServeOptions::default(),
            shutdown.clone(),
        ));

        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(REQUEST).await.unwrap();
        client.read_u8().await.unwrap();

        shutdown.cancel();
        client.read_to_end(&mut Vec::new()).await.unwrap();

        // After an RST for the first, the second would fail.
        client.write_all(REQUEST).await.unwrap();
        client.write_all(REQUEST).await.unwrap();

        drop(client);
        server.await.unwrap();
    }

    #[tokio::test]
    async fn connections_are_spread_over_io_threads_and_then_need_no_other() {
        let service = tower::service_fn(|_: http::Request<Received>| {
            let name = std::thread::current().name().unwrap().to_owned();
            std::future::ready(Ok::<_, Infallible>(http::Response::new(name)))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve_on(
            IoThreads::start(Some(2)).unwrap(),
            Socket::Tcp(listener),
            Acceptor::plaintext(),
            service,
            ServeOptions::default(),
            CancellationToken::new(),
        ));

        let mut clients = Vec::new();
        for _ in 0..3 {
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(REQUEST).await.unwrap();
            client.read_u8().await.unwrap();
            clients.push(client.into_std().unwrap());
        }

        // These calls block the accepting thread.
        for (mut client, thread) in clients.into_iter().zip(["io-0", "io-1", "io-0"]) {
            client.set_nonblocking(false).unwrap();
            client.set_read_timeout(Some(LONG)).unwrap();
            io::Write::write_all(&mut client, b"GET / HTTP/1.0\r\n\r\n").unwrap();

            let responses = io::read_to_string(client).unwrap();
            assert_eq!(responses.matches(thread).count(), 2, "{responses}");
        }
    }

    #[tokio::test]
    async fn only_a_chosen_limit_of_streams_is_announced() {
        const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];

        for (concurrent_streams_max, expected) in [(u32::MAX, None), (7, Some(7))] {
            let options = ServeOptions {
                concurrent_streams_max,
                http2_only: true,
                ..ServeOptions::default()
            };
            let service = hyper::service::service_fn(|_| {
                std::future::ready(Ok::<_, Infallible>(http::Response::new(String::new())))
            });
            let (mut client, server) = tokio::io::duplex(4096);
            tokio::spawn(Connection::new(&builder(options), server, service));

            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            let mut settings = vec![0; head[2].into()];
            client.read_exact(&mut settings).await.unwrap();

            let announced = settings
                .chunks(6)
                .find_map(|setting| setting.strip_prefix(&MAX_CONCURRENT_STREAMS))
                .map(|value| u32::from_be_bytes(value.try_into().unwrap()));
            assert_eq!(announced, expected);
        }
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_but_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("localhost:2379");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());

        let socket = Socket::unix(&path).unwrap();
        assert_eq!(
            Socket::unix(&path).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        drop(socket);
        assert!(!path.exists());
        std::fs::write(&path, "a regular file").unwrap();
        assert_eq!(
            Socket::unix(&path).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }
}
