//! gRPC connections of the load generator, directly on HTTP/2.
//!
//! Headers and message leave in one write, as from etcd's own client. tonic's channel needs two,
//! each of which wakes the server, and more CPU time for the generator.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::uri::{Authority, Scheme, Uri};
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Service, ServiceExt as _};

use crate::access::{self, Access, CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than servers work on a request.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const UNACKNOWLEDGED_MS_MAX: u32 = 5000;
/// A step that must succeed gives up after this time.
pub const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// A call waits this long after a failure, so as not to flood a server that rejects requests
/// immediately.
pub const RETRY_PAUSE: Duration = Duration::from_millis(10);

type Failure = Box<dyn Error + Send + Sync>;

/// A connection that sends the user's token. After a failure, it goes on with the next endpoint, as
/// etcd's client does. It repeats no request. Clones share it.
#[derive(Clone)]
pub struct Connection(Arc<Route>);

struct Route {
    access: Access,
    endpoints: Vec<String>,
    /// The number of endpoints given up so far, which selects the current one.
    turn: AtomicUsize,
    open: Mutex<Option<Open>>,
}

#[derive(Clone)]
struct Open {
    /// The turn in which the transport was opened.
    turn: usize,
    transport: Transport,
}

#[derive(Clone)]
enum Transport {
    Plain(Direct),
    /// Calls go through tonic's channel: encryption costs more than the second write.
    Secure(access::Connection),
}

/// Connects to one member, and logs in if a user is set. `endpoint` is a URL, or `host:port`.
///
/// # Errors
/// When a file cannot be read, the endpoint cannot be reached, or the login fails.
pub async fn connect(access: &Access, endpoint: &str) -> Result<Connection> {
    connect_to_any(access, vec![endpoint.to_owned()]).await
}

/// [`connect`] to the first of `endpoints` that can be reached.
pub async fn connect_to_any(access: &Access, endpoints: Vec<String>) -> Result<Connection> {
    let route = Route {
        access: access.clone(),
        endpoints,
        turn: AtomicUsize::new(0),
        open: Mutex::default(),
    };
    route.transport().await?;
    Ok(Connection(Arc::new(route)))
}

impl Connection {
    /// Moves on to the next endpoint, because this one has stopped delivering.
    pub fn leave(&self) {
        self.0.turn.fetch_add(1, Ordering::Relaxed);
    }
}

impl Route {
    /// Tries each endpoint once if there is no connection.
    async fn transport(&self) -> Result<Open> {
        let mut open = self.open.lock().await;
        let mut first_error = None;
        for _ in &self.endpoints {
            let turn = self.turn.load(Ordering::Relaxed);
            if let Some(current) = open.as_ref().filter(|open| open.turn == turn) {
                return Ok(current.clone());
            }

            let endpoint = &self.endpoints[turn % self.endpoints.len()];
            let connected =
                timeout(CONNECT_TIMEOUT, Transport::connect(&self.access, endpoint)).await;
            match connected.unwrap_or_else(|_| Err(anyhow!("cannot reach {endpoint}: timed out"))) {
                Ok(transport) => return Ok(open.insert(Open { turn, transport }).clone()),
                Err(error) => first_error = first_error.or(Some(error)),
            }
            self.give_up(turn);
        }
        Err(first_error.unwrap_or_else(|| anyhow!("there is no endpoint")))
    }

    /// Of all calls that fail in one turn, only the first moves on.
    fn give_up(&self, turn: usize) {
        let _ = self
            .turn
            .compare_exchange(turn, turn + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let Open { turn, transport } = self
            .transport()
            .await
            .map_err(|error| Status::unavailable(format!("{error:#}")))?;
        let answer = timeout(RESPONSE_TIMEOUT, transport.call(request)).await;
        let answer =
            answer.unwrap_or_else(|_| Err(Status::unavailable("no response in time").into()));

        // A member that is cut off from the others says so in the headers.
        let is_unavailable = |response: &Response<Body>| {
            Status::from_header_map(response.headers())
                .is_some_and(|status| status.code() == Code::Unavailable)
        };
        if answer.is_err()
            || (self.endpoints.len() > 1 && answer.as_ref().is_ok_and(is_unavailable))
        {
            self.give_up(turn);
        }
        answer
    }
}

impl Transport {
    // Boxed, so that h2 is compiled in this crate, which is optimised for speed.
    #[inline(never)]
    fn connect<'a>(access: &'a Access, endpoint: &'a str) -> BoxFuture<'a, Result<Self>> {
        Box::pin(Self::open(access, endpoint))
    }

    async fn open(access: &Access, endpoint: &str) -> Result<Self> {
        if access.url(endpoint).starts_with("https://") {
            return access.connect(endpoint).await.map(Self::Secure);
        }

        let token = access.token(endpoint).await?;
        let direct = Direct::connect(
            endpoint.trim_start_matches("http://").trim_end_matches('/'),
            token,
        )
        .await;
        direct
            .map(Self::Plain)
            .with_context(|| format!("cannot reach {endpoint}"))
    }

    async fn call(self, request: Request<Body>) -> Result<Response<Body>, Failure> {
        match self {
            Self::Plain(mut direct) => {
                std::future::poll_fn(|context| direct.sender.poll_ready(context)).await?;
                direct.send(request).await
            }
            Self::Secure(channel) => Ok(Box::pin(channel.oneshot(request)).await?.map(Body::new)),
        }
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<Response<Body>, Failure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.clone().call(request))
    }
}

/// Repeats a step that does no harm twice, for as long as an outage may last. Fails at once for any
/// other reason, such as a missing permission.
pub async fn persist<T, F: Future<Output = Result<T, Status>>>(
    mut step: impl FnMut() -> F,
) -> Result<T, Status> {
    let deadline = Instant::now() + OUTAGE_MAX;
    loop {
        match step().await {
            Err(status) if is_outage(&status) && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await
            }
            outcome => return outcome,
        }
    }
}

pub fn is_outage(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(
        status.code(),
        Unavailable | Unknown | Internal | Cancelled | DeadlineExceeded
    )
}

/// An HTTP/2 connection in plaintext.
#[derive(Clone)]
struct Direct {
    sender: SendRequest<Bytes>,
    authority: Authority,
    token: Option<HeaderValue>,
}

impl Direct {
    async fn connect(authority: &str, token: Option<String>) -> Result<Self> {
        let token = token
            .map(HeaderValue::try_from)
            .transpose()
            .context("the server returned an invalid token")?;
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        // A machine that loses power closes no connection.
        rustix::net::sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MS_MAX)?;

        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await?;
        // Errors reach the callers through their responses.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            sender,
            authority: authority.parse()?,
            token,
        })
    }

    fn send(
        &mut self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Failure>> + use<> {
        let answer = self.start(request);
        async move { Ok(answer?.await?.map(|received| Body::new(Received(received)))) }
    }

    fn start(&mut self, request: Request<Body>) -> Result<h2::client::ResponseFuture, Failure> {
        let (mut head, body) = request.into_parts();
        let mut uri = head.uri.into_parts();
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(self.authority.clone());
        head.uri = Uri::from_parts(uri)?;
        if let Some(token) = &self.token {
            head.headers.insert("token", token.clone());
        }

        let (answer, stream) = self
            .sender
            .send_request(Request::from_parts(head, ()), false)?;
        send_body(body, stream)?;
        Ok(answer)
    }
}

/// Queues the available part of the body with the headers; a task sends the rest of a streaming
/// request.
fn send_body(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), Failure> {
    // Each frame is held back until the next poll, so that the last one can end the stream.
    let mut held = None;
    loop {
        match body.frame().now_or_never() {
            Some(Some(frame)) => {
                if let Some(before) = held.replace(data(frame?)) {
                    stream.send_data(before, false)?;
                }
            }
            Some(None) => return Ok(stream.send_data(held.unwrap_or_default(), true)?),
            None => {
                if let Some(before) = held {
                    stream.send_data(before, false)?;
                }
                tokio::spawn(send_rest(body, stream));
                return Ok(());
            }
        }
    }
}

async fn send_rest(mut body: Body, mut stream: SendStream<Bytes>) {
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            // The response has ended or was dropped.
            _ = std::future::poll_fn(|context| stream.poll_reset(context)) => return,
        };
        let sent = match frame {
            Some(Ok(frame)) => stream.send_data(data(frame), false),
            Some(Err(_)) => return stream.send_reset(h2::Reason::CANCEL),
            // Fails only if the stream has ended already.
            None => return drop(stream.send_data(Bytes::new(), true)),
        };
        if sent.is_err() {
            return;
        }
    }
}

/// Requests have no trailers.
fn data(frame: Frame<Bytes>) -> Bytes {
    frame.into_data().unwrap_or_default()
}

/// A response body.
struct Received(RecvStream);

impl http_body::Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let received = &mut self.0;
        match ready!(received.poll_data(context)) {
            Some(Ok(data)) => {
                received.flow_control().release_capacity(data.len())?;
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            Some(Err(error)) => Poll::Ready(Some(Err(error))),
            None => Poll::Ready(
                ready!(received.poll_trailers(context))?
                    .map(|trailers| Ok(Frame::trailers(trailers))),
            ),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

pub fn closed() -> Status {
    Status::cancelled("the stream has ended")
}
