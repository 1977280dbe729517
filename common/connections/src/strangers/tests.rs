//! A budget, and real connections of hyper that are charged to it.

use std::convert::Infallible;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::service::Service as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::task::JoinHandle;

use super::frames::tests::frame;
use super::*;
use crate::limits::STRANGER_REQUESTS_FREE;
use crate::{Connection, NoMemory};

const MIB: usize = 1 << 20;
const DEADLINE: Duration = Duration::from_secs(60);
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn charged(budget: &Arc<Budget>, size: usize) -> Charge {
    let account = budget.account();
    account.update(|usage| usage.read_encrypted(0));
    Charge::new(&account, size)
}

#[test]
fn the_most_expensive_stranger_is_evicted_and_no_other() {
    let budget = Budget::new(100 * MIB);
    let charges = [1, 80, 1, 1].map(|size| charged(&budget, size * MIB));
    assert!(!budget.is_exceeded());

    let last = charged(&budget, 16 * MIB);
    let evicted = charges
        .each_ref()
        .map(|charge| charge.account.evicted.is_cancelled());
    assert_eq!(evicted, [false, true, false, false]);
    assert!(budget.is_exceeded(), "its memory is not freed yet");

    drop((charges, last));
    assert_eq!(budget.used.load(Ordering::SeqCst), 0);
    assert!(budget.accounts.lock().is_empty());
}

#[test]
fn a_new_connection_outlasts_smaller_old_ones() {
    assert!(weight(5 * MIB, 50) < weight(MIB, 2000));
    assert!(weight(2 * MIB, 2000) > weight(MIB, 3_600_000));
}

#[test]
fn a_trusted_client_and_an_ordinary_visitor_cost_nothing() {
    let budget = Budget::new(100 * MIB);
    let user = charged(&budget, 50 * MIB);
    user.account.trust();
    user.resize(|_| 500 * MIB);
    let visitor = charged(&budget, 1000);
    visitor.account.welcome();
    assert_eq!(budget.used.load(Ordering::SeqCst), 0);

    visitor.resize(|_| 500 * MIB);
    assert!(visitor.account.evicted.is_cancelled() && !user.account.evicted.is_cancelled());
}

#[tokio::test]
async fn others_are_evicted_if_an_evicted_connection_keeps_its_memory() {
    let budget = Budget::new(100 * MIB);
    let stuck = charged(&budget, 80 * MIB);
    let other = charged(&budget, 20 * MIB);
    assert!(stuck.account.evicted.is_cancelled() && !other.account.evicted.is_cancelled());

    let leaving = async move { other.account.clone().evicted().await };
    let both = async { tokio::join!(budget.clone().room(), leaving) };
    tokio::time::timeout(DEADLINE, both).await.unwrap();
}

/// A request whose handler answers at once.
fn request(account: &Arc<Account>) -> impl Future<Output = Result<(), NoMemory>> + use<> {
    let answer = |_| async { Ok::<_, Infallible>(Response::new(String::new())) };
    let service = account.above_http(hyper::service::service_fn(answer));
    let answering = service.call(Request::new(String::new()));
    async { answering.await.map(drop) }
}

async fn is_ready(future: impl Future) -> bool {
    let mut future = pin!(future);
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready())).await
}

#[tokio::test]
async fn a_queued_request_of_an_evicted_stranger_is_not_served() {
    let account = Budget::new(MIB).account();
    let [first, second] = [(); 2].map(|()| request(&account));

    assert_eq!(first.await, Ok(()));
    account.evicted.cancel();
    assert_eq!(second.await, Err(NoMemory));
}

#[tokio::test]
async fn a_request_waits_until_the_memory_of_evicted_strangers_is_freed() {
    let budget = Budget::new(MIB);
    let evicted = charged(&budget, 2 * MIB);
    let mut waiting = pin!(request(&budget.account()));
    assert!(!is_ready(&mut waiting).await);

    drop(evicted);
    assert_eq!(waiting.await, Ok(()));
}

#[tokio::test]
async fn the_many_requests_of_a_stranger_delay_neither_users_nor_other_strangers() {
    let budget = Budget::new(usize::MAX / 2);
    let start = |account: &Arc<Account>, count| -> Vec<_> {
        (0..count).map(|_| tokio::spawn(request(account))).collect()
    };
    let served = |tasks: &[JoinHandle<_>]| tasks.iter().filter(|task| task.is_finished()).count();

    let flooder = budget.account();
    let flood = start(&flooder, 1000);
    for other in start(&budget.account(), 10) {
        other.await.unwrap().unwrap();
    }
    assert!((3..=30).contains(&served(&flood)), "{}", served(&flood));

    // A client that authenticates has its queued requests served without turns.
    flooder.trust();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(served(&flood), flood.len());
}

#[tokio::test]
async fn the_first_requests_of_a_connection_wait_for_no_turn() {
    let account = Budget::new(MIB).account();
    for _ in 0..STRANGER_REQUESTS_FREE {
        assert!(is_ready(request(&account)).await);
    }
    assert!(!is_ready(request(&account)).await);
}

#[tokio::test]
async fn strangers_that_send_much_are_read_in_turn() {
    const STRANGERS: usize = 100;
    let budget = Budget::new(usize::MAX / 2);
    let reads = Arc::new(AtomicUsize::new(0));

    for _ in 0..STRANGERS {
        let mut flood = budget.account().below_http(tokio::io::repeat(b'a'));
        let reads = reads.clone();
        tokio::spawn(async move {
            let mut buffer = vec![0; usage::READ_SIZE];
            while flood.read(&mut buffer).await.is_ok() {
                reads.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    // The first read of each is free. Then count those that pass while a user takes ten steps.
    while reads.load(Ordering::Relaxed) <= STRANGERS {
        tokio::task::yield_now().await;
    }
    let before = reads.load(Ordering::Relaxed);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    let passed = reads.load(Ordering::Relaxed) - before;
    assert!((1..=20).contains(&passed), "{passed} reads");
}

/// Serves a connection. `/stall` never reads its body, and `/early` answers without it. `/visit`
/// makes the client a visitor.
fn connect(budget: &Arc<Budget>) -> (DuplexStream, Arc<Account>) {
    let (client, server) = tokio::io::duplex(64 << 10);
    let account = budget.account();

    let answer = |mut request: Request<Inbound<Incoming>>| async move {
        match (
            request.uri().path(),
            request.extensions().get::<Arc<Account>>(),
        ) {
            ("/stall", _) => std::future::pending().await,
            ("/early", _) => return Ok(Response::new("done".to_owned())),
            ("/visit", Some(account)) => account.welcome(),
            _ => {}
        }
        let mut body = pin!(request.body_mut());
        while let Some(Ok(_)) = poll_fn(|context| body.as_mut().poll_frame(context)).await {}
        Ok::<_, Infallible>(Response::new("done".to_owned()))
    };
    let service = account.above_http(hyper::service::service_fn(answer));
    let connection = Connection::new(&crate::http_server(), account.below_http(server), service);

    let running = account.clone();
    tokio::spawn(async move { running.run(connection).await.is_some() });
    (client, account)
}

fn post(stream: u32, path: &str, flags: u8, fields: &[u8]) -> Vec<u8> {
    let length = u8::try_from(path.len()).unwrap();
    let start = [b"\x83\x86\x01\x01a\x04", &[length][..], path.as_bytes()].concat();
    frame(1, flags, stream, &[&start[..], fields].concat())
}

#[tokio::test]
async fn what_is_small_on_the_wire_and_large_in_memory_is_evicted() {
    let streams = |one: &dyn Fn(u32) -> Vec<u8>| -> Vec<u8> {
        let frames = (0..20).flat_map(|n| one(2 * n + 1));
        OPENING.iter().copied().chain(frames).collect()
    };
    let stall = |stream| post(stream, "/stall", 4, b"");
    let long = [b"\x40\x01x\x7f\x81\x1e", &[b'a'; 3968][..]].concat();
    let query = format!("GET /stall?{} HTTP/1.1\r\n\r\n", "a&".repeat(30_000));

    let attacks: [(&str, Vec<u8>); 5] = [
        (
            "an unfinished block",
            [OPENING, &post(1, "/", 0, &[0x90; 16_000])].concat(),
        ),
        (
            "references to a long field",
            streams(&|stream| post(stream, "/stall", 4, &[&long[..], &[0xbe; 200]].concat())),
        ),
        (
            "trailers",
            streams(&|stream| [stall(stream), frame(1, 5, stream, &[0x90; 1000])].concat()),
        ),
        (
            "unread data",
            streams(&|stream| [stall(stream), frame(0, 0, stream, &[0; 256]).repeat(10)].concat()),
        ),
        ("a query", query.into_bytes()),
    ];
    for (name, bytes) in attacks {
        let (mut client, account) = connect(&Budget::new(2 * MIB));
        // It may be closed before all is written.
        let _ = client.write_all(&bytes).await;

        let closed = tokio::time::timeout(DEADLINE, client.read_to_end(&mut Vec::new()))
            .await
            .is_ok();
        assert!(closed && account.evicted.is_cancelled(), "{name}");
    }
}

async fn await_done(client: &mut DuplexStream) {
    let mut received = Vec::new();
    while !received.windows(4).any(|part| part == b"done") {
        let read = tokio::time::timeout(DEADLINE, client.read_buf(&mut received)).await;
        assert_ne!(read.unwrap().unwrap(), 0, "the connection is closed");
    }
}

#[tokio::test]
async fn finished_requests_and_a_visitors_uploads_do_not_add_up() {
    let budget = Budget::new(MIB);

    let (mut client, _) = connect(&budget);
    client.write_all(OPENING).await.unwrap();
    for stream in (1..2000).step_by(2) {
        let request = [post(stream, "/", 4, b""), frame(0, 1, stream, b"x")].concat();
        client.write_all(&request).await.unwrap();
        await_done(&mut client).await;
    }

    let (mut client, _) = connect(&budget);
    let head = format!("PUT /visit HTTP/1.1\r\nContent-Length: {}\r\n\r\n", 8 * MIB);
    for part in [Bytes::from(head), vec![0; 8 * MIB].into()] {
        client.write_all(&part).await.unwrap();
    }
    await_done(&mut client).await;
}

#[tokio::test]
async fn rapid_resets_cost_the_connection_only_above_the_budget() {
    let cancelled = |number: u32| {
        let stream = 2 * number + 1;
        [post(stream, "/stall", 4, b""), frame(3, 0, stream, &[0; 4])].concat()
    };
    let mut bytes = OPENING.to_vec();
    bytes.extend((0..5000).flat_map(cancelled));
    bytes.extend(post(10_001, "/", 5, b""));

    let (mut client, _) = connect(&Budget::new(64 * MIB));
    client.write_all(&bytes).await.unwrap();
    await_done(&mut client).await;

    let (mut client, account) = connect(&Budget::new(MIB));
    // It is closed before all is written.
    let _ = client.write_all(&bytes).await;
    assert!(account.evicted.is_cancelled());
}

#[tokio::test]
async fn streams_that_the_server_has_reset_are_charged() {
    const STREAMS: usize = 300;
    let (mut client, account) = connect(&Budget::new(64 * MIB));
    client.write_all(OPENING).await.unwrap();

    // The server resets each stream, because it has answered before the end of the request.
    for stream in (1..).step_by(2).take(STREAMS) {
        let request = post(stream, "/early", 4, b"");
        client.write_all(&request).await.unwrap();
        await_done(&mut client).await;
    }
    assert!(account.size() > STREAMS * usage::RESET_COST);
}

#[test]
fn resets_do_not_add_up_once_h2_has_forgotten_them() {
    let mut usage = Usage::default();
    for (age_s, count) in [(0, 10), (4, 10), (6, 10), (11, 10), (60, 25)] {
        usage.sent_resets(count, Duration::from_secs(age_s));
    }
    assert_eq!(usage.of_stranger(), 30 * usage::RESET_COST);
}
