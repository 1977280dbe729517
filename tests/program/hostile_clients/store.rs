//! Attacks on the store's client port: idle connections, unfinished requests, unread responses.

use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::{GROWTH_BYTES, PROMPT, idle_connections, limited};
use crate::support::KONTIKI;
use crate::support::memory::{peak_bytes, reset_peak};
use crate::support::store::StoreCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_exhaust_a_stores_descriptors() {
    let store = Store::start(limited(900));
    let before = store.client();
    put(before.clone(), 0).await;
    let _idle = idle_connections(&store.address, 1000).await;
    let _peers = idle_connections(&store.peer_address, 1000).await;
    for n in 0..20 {
        put(store.client(), n).await;
    }
    put(before, 21).await;
}

struct Store {
    address: String,
    peer_address: String,
    pid: i32,
    _cluster: StoreCluster,
}

impl Store {
    fn start(mut command: Command) -> Self {
        let mut cluster = StoreCluster::single(command.arg("store"));
        Self {
            address: cluster.client_url(0).replace("http://", ""),
            peer_address: cluster.peer_url(0).replace("http://", ""),
            pid: cluster.process(0).pid().cast_signed(),
            _cluster: cluster,
        }
    }

    fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.address))
            .unwrap()
            .connect_lazy()
    }

    fn client(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }
}

/// Puts 1 MiB; sixteen of these fill a log segment.
async fn put(mut client: KvClient<Channel>, n: u32) {
    let deadline = Instant::now() + 6 * PROMPT;
    loop {
        let put = pb::PutRequest {
            key: format!("k{n}").into(),
            value: vec![0; 1 << 20].into(),
            ..Default::default()
        };
        let answer = tokio::time::timeout(PROMPT, client.put(put))
            .await
            .expect("no response to a put");
        match answer {
            Ok(_) => return,
            // The store may still be starting.
            Err(status) => assert!(Instant::now() < deadline, "put {n}: {status}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// An HTTP/2 connection with control over single frames.
struct Raw {
    requests: h2::client::SendRequest<Bytes>,
}

impl Raw {
    /// `window` is the initial flow-control window of each response.
    async fn connect(address: &str, window: u32) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(window)
            .initial_max_send_streams(1000);
        let (requests, connection) = builder.handshake(stream).await.unwrap();
        tokio::spawn(async move {
            // The server may close it, as a defence.
            let _ = connection.await;
        });
        Self { requests }
    }

    /// Starts a request with a part of its body. `None` if the connection is closed.
    async fn start(
        &mut self,
        path: &str,
        kind: &str,
        body: Bytes,
        is_all: bool,
    ) -> Option<Started> {
        let request = Request::post(format!("http://localhost{path}"))
            .header("content-type", kind)
            .header("te", "trailers");
        let mut requests = self.requests.clone().ready().await.ok()?;
        let (answer, mut sending) = requests
            .send_request(request.body(()).unwrap(), false)
            .ok()?;
        sending.send_data(body, is_all).ok()?;
        Some((answer, sending))
    }
}

type Started = (h2::client::ResponseFuture, h2::SendStream<Bytes>);

/// A gRPC message; one byte short unless `is_all`.
fn framed(message: &[u8], is_all: bool) -> Bytes {
    let mut frame = vec![0];
    frame.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
    frame.extend(&message[..message.len() - usize::from(!is_all)]);
    frame.into()
}

/// The store's limit for buffered client data, with a margin for the allocator.
const KEPT_BYTES: u64 = 900 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_requests_do_not_exhaust_a_stores_memory() {
    let store = Store::start(Command::new(KONTIKI));
    put(store.client(), 0).await;
    let message = pb::PutRequest {
        key: "k".into(),
        value: vec![7; 3 << 19].into(),
        ..Default::default()
    };
    let put_unfinished = framed(&prost::Message::encode_to_vec(&message), false);
    let json: Bytes = format!("{{\"key\": \"{}", "a".repeat(3 << 20)).into();
    for (path, kind, body, count) in [
        (
            "/etcdserverpb.KV/Put",
            "application/grpc",
            put_unfinished,
            1000,
        ),
        ("/v3/kv/put", "application/json", json, 500),
    ] {
        reset_peak(store.pid);
        let before = peak_bytes(store.pid);
        let mut client = Raw::connect(&store.address, 1 << 16).await;
        let mut started = Vec::new();
        for _ in 0..count {
            started.extend(client.start(path, kind, body.clone(), false).await);
        }
        let (answers, _unfinished): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        let refused = futures::future::select_all(answers);
        let grows = async {
            while peak_bytes(store.pid).saturating_sub(before) < KEPT_BYTES {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(Duration::from_secs(60), refused) => {}
            () = grows => panic!("{path}: the store buffers more than {KEPT_BYTES} bytes"),
        }
        put(store.client(), 1).await;
        println!(
            "{path}: {} MB more",
            peak_bytes(store.pid).saturating_sub(before) >> 20
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_do_not_exhaust_a_stores_memory() {
    let store = Store::start(Command::new(KONTIKI));
    for n in 0..30 {
        put(store.client(), n).await;
    }
    let everything = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let everything = framed(&prost::Message::encode_to_vec(&everything), true);
    let before = peak_bytes(store.pid);
    let mut clients = Vec::new();
    for _ in 0..8 {
        let mut client = Raw::connect(&store.address, 0).await;
        let mut started = Vec::new();
        for _ in 0..5 {
            started.extend(
                client
                    .start(
                        "/etcdserverpb.KV/Range",
                        "application/grpc",
                        everything.clone(),
                        true,
                    )
                    .await,
            );
        }
        let (answers, bodies): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        // Wait until each has started or was rejected.
        let begun = tokio::time::timeout(Duration::from_secs(60), join_all(answers))
            .await
            .unwrap();
        clients.push((client, begun, bodies));
    }
    put(store.client(), 1).await;
    let grown = peak_bytes(store.pid).saturating_sub(before);
    println!("{} MB more", grown >> 20);
    assert!(grown < KEPT_BYTES, "{grown} bytes more");

    // A client that reads is served at once, at the expense of the others.
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let mut reader = store.client().max_decoding_message_size(1 << 30);
    assert_eq!(reader.range(all).await.unwrap().into_inner().count, 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_watchers_of_one_client_do_not_slow_others() {
    const WATCHERS: usize = 100_000;
    let store = Store::start(Command::new(KONTIKI));
    put(store.client(), 0).await;
    let before = peak_bytes(store.pid);
    let requests = futures::stream::iter((0..WATCHERS).map(|n| {
        let create = pb::WatchCreateRequest {
            key: format!("w{n}").into(),
            ..Default::default()
        };
        pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }
    }));
    let requests = futures::StreamExt::chain(requests, futures::stream::pending());
    let mut responses = WatchClient::new(store.channel())
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    let created = async {
        for _ in 0..WATCHERS {
            assert!(responses.message().await.unwrap().unwrap().created);
        }
    };
    tokio::time::timeout(Duration::from_secs(120), created)
        .await
        .expect("not all watchers were created in time");
    for n in 0..10 {
        put(store.client(), n).await;
    }
    let grown = peak_bytes(store.pid).saturating_sub(before);
    println!("{} MB more", grown >> 20);

    assert!(grown < GROWTH_BYTES, "{grown} bytes more");
}

/// CVE-2023-44487 (rapid reset).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rapid_resets_do_not_slow_others() {
    let store = Store::start(Command::new(KONTIKI));
    put(store.client(), 0).await;
    let before = peak_bytes(store.pid);
    let range = pb::RangeRequest {
        key: "k0".into(),
        ..Default::default()
    };
    let range = framed(&prost::Message::encode_to_vec(&range), true);
    let flood = async {
        for _ in 0..20 {
            let mut client = Raw::connect(&store.address, 0).await;
            for _ in 0..1000 {
                // Dropping the request resets it. The server may close the connection.
                if client
                    .start(
                        "/etcdserverpb.KV/Range",
                        "application/grpc",
                        range.clone(),
                        true,
                    )
                    .await
                    .is_none()
                {
                    break;
                }
            }
        }
    };
    let others = async {
        for n in 0..20 {
            put(store.client(), n).await;
        }
    };
    tokio::join!(flood, others);
    let grown = peak_bytes(store.pid).saturating_sub(before);
    println!("{} MB more", grown >> 20);

    assert!(grown < GROWTH_BYTES, "{grown} bytes more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stray_frames_do_not_fill_a_stores_log() {
    const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING_ACK: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0anything";
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0the last";
    const FRAMES: usize = 1000;

    let mut store = StoreCluster::single(Command::new(KONTIKI).arg("store"));
    store.await_ready(0).await;
    let address = store.client_url(0).replace("http://", "");
    let mut stream = TcpStream::connect(address).await.unwrap();
    let frames = [PREFACE_AND_SETTINGS, &PING_ACK.repeat(FRAMES), PING].concat();
    stream.write_all(&frames).await.unwrap();

    // The answer to the last frame shows that the store has read the others.
    let mut answer = Vec::new();
    while !answer.ends_with(b"the last") {
        answer.push(stream.read_u8().await.unwrap());
    }
    drop(stream);

    store.process(0).terminate(6 * PROMPT);
    let lines = store.logged(0).lines().count();
    assert!(lines < FRAMES / 10, "the log has {lines} lines");
}
