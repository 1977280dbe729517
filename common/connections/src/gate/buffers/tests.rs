//! Clients that read, stall or crawl, on HTTP/2 connections to one port. The clock is paused, so it
//! advances only when every task waits.

#![allow(clippy::disallowed_methods, reason = "runs clients and servers")]

mod whole_chunks;

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::NoMemory;
use crate::limits::{Limits, PIECE_SIZE, PROGRESS_SIZE, STALL_TIME_MAX, STALL_TIME_MIN};
use crate::time::paused::{self, sleep, timeout};
use crate::{BoxError, Connection, Ending, Gate, Permit, RequestBody, ResponseBody, Timeouts};

const BUDGET: usize = 16 << 20;
const MESSAGE: usize = 1 << 20;
/// This many messages exceed the budget.
const CROWD: usize = 24;
const DEADLINE: Duration = Duration::from_secs(600);
/// Lets all tasks run until they wait.
const MOMENT: Duration = Duration::from_millis(1);
const NEVER: Timeouts = Timeouts {
    first_request: DEADLINE,
    idle: None,
    unread: None,
};

fn gate() -> Arc<Gate> {
    Gate::new(Limits {
        buffered_max: BUDGET,
        ..Limits::for_descriptors(1 << 20)
    })
}

/// A body whose frames the test supplies.
struct Frames(mpsc::UnboundedReceiver<Bytes>);

impl Frames {
    fn new() -> (mpsc::UnboundedSender<Bytes>, Self) {
        let (sender, frames) = mpsc::unbounded_channel();
        (sender, Self(frames))
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = |data| Ok(Frame::data(data));
        self.0.poll_recv(context).map(|data| data.map(frame))
    }
}

#[derive(Clone, Copy)]
enum Call {
    GrpcWatch,
    KubernetesWatch,
    Range,
    List,
}

impl Call {
    fn body(
        self,
        frames: Frames,
        permit: &Arc<Permit>,
        context: &mut Context<'_>,
    ) -> Result<ResponseBody<Frames>, NoMemory> {
        let request = permit.request();
        match self {
            Self::GrpcWatch => Ok(ResponseBody::watch(frames, request, Ending::Grpc)),
            Self::KubernetesWatch => Ok(ResponseBody::watch(frames, request, Ending::Eof)),
            Self::Range => ResponseBody::answer(frames, request, Ending::Grpc, context),
            Self::List => ResponseBody::answer(frames, request, Ending::Error(Into::into), context),
        }
    }
}

/// One connection, with both of its ends.
struct Client {
    permit: Arc<Permit>,
    requests: SendRequest<Empty<Bytes>>,
    calls: mpsc::UnboundedSender<(Call, Frames)>,
}

impl Client {
    async fn connect(gate: &Arc<Gate>) -> Self {
        let (near, far) = tokio::io::duplex(PIECE_SIZE);
        let permit = gate.enter(None).unwrap();
        let (calls, called) = mpsc::unbounded_channel();
        serve(far, permit.clone(), called);

        let (requests, connection) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(65_535)
            .initial_connection_window_size(1 << 30)
            .handshake(TokioIo::new(near))
            .await
            .unwrap();
        tokio::spawn(connection);
        Self {
            permit,
            requests,
            calls,
        }
    }

    async fn open(&mut self, call: Call) -> Stream {
        let (server, frames) = Frames::new();
        self.calls.send((call, frames)).unwrap();
        let request = Request::get("http://port/").body(Empty::new()).unwrap();
        let response = self.requests.send_request(request).await.unwrap();
        Stream {
            server,
            body: response.into_body(),
        }
    }

    async fn open_many(&mut self, call: Call, count: usize) -> Vec<Stream> {
        let mut streams = Vec::new();
        for _ in 0..count {
            streams.push(self.open(call).await);
        }
        streams
    }

    fn buffered(&self) -> usize {
        self.permit.buffers().total()
    }
}

fn serve(
    io: tokio::io::DuplexStream,
    permit: Arc<Permit>,
    called: mpsc::UnboundedReceiver<(Call, Frames)>,
) {
    let called = parking_lot::Mutex::new(called);
    let serving = permit.clone();
    let service = service_fn(move |_: Request<Incoming>| {
        let mut call = called.lock().try_recv().ok();
        let permit = serving.clone();
        poll_fn(move |context| {
            let (call, frames) = call.take().unwrap();
            let body = call.body(frames, &permit, context).unwrap();
            Poll::Ready(Ok::<_, Infallible>(Response::new(body)))
        })
    });

    let connection = Connection::new(&crate::http_server(), io, service);
    let shut_down = Connection::graceful_shutdown;
    let never = CancellationToken::new();
    tokio::spawn(permit.drive_by(connection, shut_down, NEVER, never, DEADLINE));
}

/// One stream on each of `count` new connections.
async fn connect_many(gate: &Arc<Gate>, call: Call, count: usize) -> Vec<Stream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(Client::connect(gate).await.open(call).await);
    }
    streams
}

struct Stream {
    server: mpsc::UnboundedSender<Bytes>,
    body: Incoming,
}

#[derive(Debug, PartialEq)]
enum Fate {
    Served,
    GrpcStatus(u8),
    Eof,
    Broken,
}

impl Stream {
    fn send(&self, size: usize) {
        self.server.send(vec![7; size].into()).unwrap();
    }

    /// Whether the port has dropped the body, and so all that it may hold.
    fn is_evicted(&self) -> bool {
        self.server.is_closed()
    }

    /// Starts to read `size` bytes, with a pause after each frame.
    fn read(mut self, size: usize, pause: Duration) -> JoinHandle<Fate> {
        let reading = async move {
            let mut received = 0;
            while received < size {
                let frame = match self.body.frame().await {
                    Some(Ok(frame)) => frame,
                    Some(Err(_)) => return Fate::Broken,
                    None => return Fate::Eof,
                };
                if let Some(trailers) = frame.trailers_ref() {
                    let status = trailers["grpc-status"].to_str().unwrap();
                    return Fate::GrpcStatus(status.parse().unwrap());
                }

                received += frame.data_ref().unwrap().len();
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
            Fate::Served
        };
        tokio::spawn(async { timeout(DEADLINE, reading).await.unwrap() })
    }

    async fn fate(self, size: usize) -> Fate {
        self.read(size, Duration::ZERO).await.unwrap()
    }
}

fn publish<'a>(streams: impl IntoIterator<Item = &'a Stream>) {
    streams.into_iter().for_each(|stream| stream.send(MESSAGE));
}

async fn assert_served(streams: impl IntoIterator<Item = Stream>) {
    let read = |stream: Stream| stream.read(MESSAGE, Duration::ZERO);
    let readers: Vec<_> = streams.into_iter().map(read).collect();
    for reader in readers {
        assert_eq!(reader.await.unwrap(), Fate::Served);
    }
}

#[test]
fn watchers_that_read_get_an_event_before_and_behind_stalled_connections() {
    paused::run(async {
        let gate = gate();
        let early = connect_many(&gate, Call::GrpcWatch, 2).await;
        let stalled = connect_many(&gate, Call::GrpcWatch, CROWD).await;
        let late = connect_many(&gate, Call::GrpcWatch, 2).await;

        publish(early.iter().chain(&stalled).chain(&late));
        assert_served(early.into_iter().chain(late)).await;
        assert!(stalled.iter().filter(|stream| !stream.is_evicted()).count() <= BUDGET / MESSAGE);
    });
}

#[test]
fn watchers_that_read_get_an_event_on_the_connection_of_stalled_ones() {
    paused::run(async {
        let mut client = Client::connect(&gate()).await;
        let early = client.open(Call::GrpcWatch).await;
        let stalled = client.open_many(Call::GrpcWatch, CROWD).await;
        let late = client.open(Call::GrpcWatch).await;

        publish([&early].into_iter().chain(&stalled).chain([&late]));
        assert_served([early, late]).await;
        assert!(client.buffered() <= BUDGET);
    });
}

#[test]
fn more_watchers_than_fit_all_get_an_event_if_they_read() {
    paused::run(async {
        let watchers = connect_many(&gate(), Call::GrpcWatch, CROWD).await;
        publish(&watchers);
        assert_served(watchers).await;
    });
}

#[test]
fn a_watcher_does_not_wait_behind_another_connections_stalled_ones() {
    paused::run(async {
        let gate = gate();
        let mut client = Client::connect(&gate).await;
        let stalled = client.open_many(Call::GrpcWatch, CROWD).await;
        let reader = connect_many(&gate, Call::GrpcWatch, 1).await;

        publish(stalled.iter().chain(&reader));
        assert_served(reader).await;
        assert!(!stalled.iter().any(Stream::is_evicted), "it has waited");
    });
}

#[test]
fn a_slow_watcher_outlasts_stalled_ones() {
    paused::run(async {
        let gate = gate();
        let slow = Client::connect(&gate).await.open(Call::GrpcWatch).await;
        let stalled = connect_many(&gate, Call::GrpcWatch, 3 * CROWD).await;

        publish([&slow].into_iter().chain(&stalled));
        let slow = slow.read(MESSAGE, STALL_TIME_MIN / 4);
        assert_eq!(slow.await.unwrap(), Fate::Served);
    });
}

#[test]
fn watchers_that_crawl_do_not_hold_up_others_for_good() {
    paused::run(async {
        let gate = gate();
        let crawling = connect_many(&gate, Call::GrpcWatch, CROWD / 2).await;
        let reader = connect_many(&gate, Call::GrpcWatch, 1).await;
        publish(crawling.iter().chain(&reader));

        let crawl = |stream: Stream| stream.read(MESSAGE, STALL_TIME_MIN / 4);
        let _crawling: Vec<_> = crawling.into_iter().map(crawl).collect();
        let served = timeout(STALL_TIME_MAX + STALL_TIME_MIN, assert_served(reader));
        served.await.unwrap();
    });
}

#[test]
fn a_frame_that_a_watch_has_announced_does_not_wait_uncounted() {
    paused::run(async {
        let gate = gate();
        let mut client = Client::connect(&gate).await;
        let announcing = client.open(Call::GrpcWatch).await;
        announcing.send(0);
        let stalled = connect_many(&gate, Call::GrpcWatch, CROWD).await;
        publish(&stalled);
        sleep(MOMENT).await;

        let before = client.buffered();
        announcing.send(MESSAGE);
        sleep(MOMENT).await;
        assert_eq!(client.buffered(), before + MESSAGE);
    });
}

#[test]
fn an_evicted_response_ends_as_its_protocol_needs() {
    paused::run(async {
        const UNAVAILABLE: Fate = Fate::GrpcStatus(14);
        for (call, fate) in [
            (Call::GrpcWatch, UNAVAILABLE),
            (Call::KubernetesWatch, Fate::Eof),
            (Call::Range, UNAVAILABLE),
            (Call::List, Fate::Broken),
        ] {
            let gate = gate();
            let stalled = Client::connect(&gate).await.open(call).await;
            stalled.send(MESSAGE);
            sleep(STALL_TIME_MAX).await;

            let other = Client::connect(&gate).await.open(Call::Range).await;
            other.send(BUDGET);
            sleep(MOMENT).await;
            assert!(stalled.is_evicted());
            assert_eq!(stalled.fate(MESSAGE).await, fate);
        }
    });
}

#[test]
fn an_eviction_frees_the_frame_although_pieces_of_it_are_unread() {
    paused::run(async {
        let gate = gate();
        let frame = Bytes::from(vec![7; BUDGET]);
        let stalled = Client::connect(&gate).await.open(Call::Range).await;
        stalled.server.send(frame.clone()).unwrap();
        sleep(MOMENT).await;
        assert!(!frame.is_unique());

        let reader = connect_many(&gate, Call::Range, 1).await;
        publish(&reader);
        assert_served(reader).await;
        assert!(frame.is_unique());
    });
}

#[test]
fn a_connection_is_closed_when_its_evicted_streams_pile_up() {
    paused::run(async {
        let mut client = Client::connect(&gate()).await;
        let mut stalled = client.open_many(Call::GrpcWatch, 190).await;
        stalled.iter().for_each(|stream| stream.send(MESSAGE / 4));

        sleep(DEADLINE / 2).await;
        assert_eq!(client.buffered(), 0);
        assert_eq!(stalled.remove(0).fate(MESSAGE).await, Fate::Broken);
    });
}

/// A request of which `size` bytes have arrived, and a service that waits for the rest.
fn half_sent(
    permit: &Arc<Permit>,
    size: usize,
) -> (mpsc::UnboundedSender<Bytes>, JoinHandle<bool>) {
    let (client, frames) = Frames::new();
    client.send(vec![7; size].into()).unwrap();
    let body = RequestBody::new(frames, &permit.request(), false);
    (client, tokio::spawn(async { body.collect().await.is_ok() }))
}

#[test]
fn a_large_request_is_received_at_the_expense_of_a_half_sent_one() {
    paused::run(async {
        let gate = gate();
        let permit = gate.enter(None).unwrap();
        let (_client, stalled) = half_sent(&permit, BUDGET);
        sleep(MOMENT).await;

        let (client, complete) = half_sent(&gate.enter(None).unwrap(), MESSAGE);
        drop(client);
        assert!(complete.await.unwrap());
        assert!(!timeout(DEADLINE, stalled).await.unwrap().unwrap());
        assert_eq!(permit.buffers().total(), 0);
    });
}

#[test]
fn a_strangers_request_evicts_a_stalled_response_but_not_a_slow_one() {
    paused::run(async {
        for (pause, is_received) in [(STALL_TIME_MIN / 4, false), (DEADLINE, true)] {
            let gate = gate();
            let response = Client::connect(&gate).await.open(Call::Range).await;
            response.send(BUDGET);
            let _reading = response.read(BUDGET, pause);
            sleep(2 * STALL_TIME_MAX).await;

            let stranger = gate.enter(None).unwrap();
            stranger.account();
            let (client, request) = half_sent(&stranger, MESSAGE);
            drop(client);
            assert_eq!(request.await.unwrap(), is_received);
        }
    });
}

#[test]
fn a_request_that_trickles_in_counts_as_stalled() {
    paused::run(async {
        let gate = gate();
        let (client, trickling) = half_sent(&gate.enter(None).unwrap(), PROGRESS_SIZE * 8);
        for _ in 0..20 {
            sleep(STALL_TIME_MIN / 10).await;
            client.send(Bytes::from_static(b"7")).unwrap();
        }
        sleep(MOMENT).await;

        // A newcomer that wants more than its victim holds gets it only from a stalled or quiet one.
        let (server, frames) = Frames::new();
        server.send(vec![7; BUDGET].into()).unwrap();
        let newcomer = gate.enter(None).unwrap();
        let response = Call::Range.body(frames, &newcomer, &mut Context::from_waker(Waker::noop()));
        assert!(response.is_ok());
        assert!(!timeout(DEADLINE, trickling).await.unwrap().unwrap());
    });
}

#[test]
fn a_message_outside_of_http_is_counted_and_can_be_evicted() {
    paused::run(async {
        let gate = gate();
        let memory = || gate.enter(None).unwrap().request().memory();
        let stalled = tokio::spawn(memory().while_sending(BUDGET, std::future::pending::<()>()));
        sleep(STALL_TIME_MIN + MOMENT).await;
        assert_eq!(gate.buffers.total(), BUDGET);

        assert_eq!(memory().while_sending(MESSAGE, async {}).await, Ok(()));
        assert_eq!(stalled.await.unwrap(), Err(NoMemory));
        assert_eq!(gate.buffers.total(), 0);
    });
}
