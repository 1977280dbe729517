//! Real connections of hyper, whose client has sent everything before the server reads.

#![allow(clippy::disallowed_methods, reason = "tests spawn their server")]

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::{Request, Response};
use hyper::body::Incoming;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::authority::PREFACE;
use crate::{Connection, http_server};

const DATA: u8 = 0;
const SETTINGS: u8 = 4;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The start of a streaming call to `/`.
fn call(number: u32) -> Vec<u8> {
    let stream = 2 * number + 1;
    let head = frame(HEADERS, END_HEADERS, stream, b"\x83\x86\x84\x01\x01a");
    [head, frame(DATA, 0, stream, b"message")].concat()
}

fn cancel(number: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, 2 * number + 1, &[0, 0, 0, 8])
}

#[derive(Default)]
struct Calls {
    alive: AtomicUsize,
    alive_max: AtomicUsize,
    handled: AtomicUsize,
}

struct Alive(Arc<Calls>);

impl Alive {
    fn new(calls: &Arc<Calls>) -> Self {
        let alive = calls.alive.fetch_add(1, Ordering::Relaxed) + 1;
        calls.alive_max.fetch_max(alive, Ordering::Relaxed);
        Self(calls.clone())
    }
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.0.alive.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Sends `frames`, and then one more call, which must be answered.
async fn serve(frames: impl Iterator<Item = Vec<u8>>) -> Arc<Calls> {
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, 0, b"")].concat();
    bytes.extend(frames.flatten());
    let last = b"\x82\x86\x04\x05/last\x01\x01a";
    bytes.extend(frame(HEADERS, END_HEADERS, 1_000_001, last));
    let (mut client, server) = tokio::io::duplex(bytes.len());
    client.write_all(&bytes).await.unwrap();

    let calls = Arc::new(Calls::default());
    let counted = calls.clone();
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let alive = Alive::new(&counted);
        async move {
            if request.uri().path() != "/last" {
                alive.0.handled.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            }
            Ok::<_, Infallible>(Response::new("done".to_owned()))
        }
    });
    let mut builder = http_server();
    builder.http2().max_concurrent_streams(None);
    tokio::spawn(Connection::new(&builder, server, service));

    let mut received = Vec::new();
    while !received.windows(4).any(|part| part == b"done") {
        let count = client.read_buf(&mut received).await.unwrap();
        assert_ne!(count, 0, "closed: {}", received.escape_ascii());
    }
    calls
}

#[tokio::test]
async fn calls_that_were_cancelled_during_a_pause_cost_no_handler_and_not_the_connection() {
    let calls = serve((0..1500).map(call).chain((0..1500).map(cancel))).await;
    assert_eq!(calls.handled.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn any_number_of_cancelled_calls_takes_bounded_memory() {
    let calls = serve((0..30_000).flat_map(|number| [call(number), cancel(number)])).await;

    // The read that fills the backlog may bring as many again.
    let alive_max = calls.alive_max.load(Ordering::Relaxed);
    assert!(alive_max <= 2 * CALLS_AFTER_RESET_MAX, "{alive_max} calls");
}
