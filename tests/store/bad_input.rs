//! Invalid input on every port: the member answers with an error or closes the connection, and
//! keeps working.

use std::time::Duration;

use crate::support::memory::resident_bytes;
use crate::support::store::StoreCluster;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

/// Allowed growth of a member's memory; the allocator keeps buffers of closed connections for a
/// while.
const GROWTH_BYTES: u64 = 96 << 20;

async fn assert_works(cluster: &StoreCluster) {
    let mut client = KvClient::new(cluster.channel(0));
    let put = pb::PutRequest {
        key: "works".into(),
        ..Default::default()
    };
    client.put(put).await.expect("the member still works");
}

#[tokio::test]
async fn metadata_may_be_as_large_as_under_etcd() {
    let cluster = StoreCluster::start(1).await;
    let mut request = tonic::Request::new(pb::PutRequest {
        key: "large".into(),
        ..Default::default()
    });
    let baggage = "b".repeat(200_000).parse().unwrap();
    request.metadata_mut().insert("baggage", baggage);

    let answer = KvClient::new(cluster.channel(0)).put(request).await;
    assert_eq!(answer.unwrap().get_ref().header.unwrap().revision, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_closes_only_its_own_connection() {
    let seed: u64 = std::env::var("KONTIKI_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(rand::random);
    println!("KONTIKI_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = StoreCluster::start(1).await;
    assert_works(&cluster).await;

    let before = resident_bytes(cluster.process(0).pid());
    let ports = [cluster.client_url(0), cluster.peer_url(0)];
    let openings: [&[u8]; 6] = [
        b"",
        b"GET / HTTP/1.1\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01",
        b"kontiki",
        b"\xff\xff\xff\xff",
    ];
    for round in 0..300 {
        let address = ports[round % 2].strip_prefix("http://").unwrap();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut garbage = vec![0; random.random_range(0..4096)];
        random.fill_bytes(&mut garbage);
        // The member may close the connection at any time.
        let _ = stream.write_all(openings[round % openings.len()]).await;
        let _ = stream.write_all(&garbage).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let closed =
            tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut answer)).await;
        assert!(
            closed.is_ok(),
            "round {round}: the member did not close the connection"
        );
    }
    assert_works(&cluster).await;
    assert!(cluster.process(0).is_running());

    let after = resident_bytes(cluster.process(0).pid());
    assert!(
        after < before + GROWTH_BYTES,
        "memory grew from {before} to {after} bytes"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_block_others() {
    let cluster = StoreCluster::start(1).await;
    let ports = [cluster.client_url(0), cluster.peer_url(0)];
    let mut silent = Vec::new();
    for n in 0..400 {
        silent.push(
            TcpStream::connect(ports[n % 2].strip_prefix("http://").unwrap())
                .await
                .unwrap(),
        );
    }
    assert_works(&cluster).await;

    drop(silent);
    assert_works(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_and_invalid_requests_get_etcds_errors() {
    let cluster = StoreCluster::start(1).await;
    let mut client = KvClient::new(cluster.channel(0)).max_encoding_message_size(64 << 20);
    let sized = |bytes: usize| pb::PutRequest {
        key: "large".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    client.put(sized((3 << 19) - 100)).await.unwrap();
    let refused = client.put(sized(3 << 19)).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::InvalidArgument, "etcdserver: request is too large")
    );

    // Half a mebibyte above the limit, gRPC rejects the message before decoding it.
    let refused = client.put(sized(3 << 20)).await.unwrap_err();
    assert!(
        matches!(refused.code(), Code::ResourceExhausted | Code::OutOfRange),
        "{refused}"
    );

    let odd = pb::RangeRequest {
        key: "k".into(),
        sort_order: 9,
        ..Default::default()
    };
    assert_eq!(
        client.range(odd).await.unwrap_err().message(),
        "etcdserver: invalid sort option"
    );

    let mut lease = LeaseClient::new(cluster.channel(0));
    let refused = lease
        .lease_revoke(pb::LeaseRevokeRequest { id: 0 })
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::NotFound, "etcdserver: requested lease not found")
    );

    let granted = lease
        .lease_grant(pb::LeaseGrantRequest {
            ttl: i64::MIN,
            id: -7,
        })
        .await
        .unwrap()
        .into_inner();
    assert_eq!((granted.id, granted.ttl), (-7, 2));
    assert_works(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_watches_free_their_memory() {
    let mut cluster = StoreCluster::start(1).await;
    assert_works(&cluster).await;
    open_watches(&cluster).await;
    let before = resident_bytes(cluster.process(0).pid());
    for _ in 0..5 {
        open_watches(&cluster).await;
    }
    assert_works(&cluster).await;

    let after = resident_bytes(cluster.process(0).pid());
    assert!(
        after < before + GROWTH_BYTES / 4,
        "grown from {before} to {after} bytes"
    );
}

/// Opens streams with many watchers. Half of them are cancelled properly, the others just dropped.
async fn open_watches(cluster: &StoreCluster) {
    for stream in 0..20 {
        let (sender, requests) = tokio::sync::mpsc::channel(256);
        let create = pb::WatchCreateRequest {
            key: "storm".into(),
            range_end: "\0".into(),
            ..Default::default()
        };
        for _ in 0..100 {
            let request_union = Some(RequestUnion::CreateRequest(create.clone()));
            sender
                .send(pb::WatchRequest { request_union })
                .await
                .unwrap();
        }
        for watch_id in 0..100 {
            let request_union = Some(RequestUnion::CancelRequest(pb::WatchCancelRequest {
                watch_id,
            }));
            sender
                .send(pb::WatchRequest { request_union })
                .await
                .unwrap();
        }
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let opened = WatchClient::new(cluster.channel(0)).watch(requests).await;
        let mut responses = opened.unwrap().into_inner();
        if stream % 2 == 0 {
            let mut cancelled = 0;
            while cancelled < 100 {
                cancelled += usize::from(responses.message().await.unwrap().unwrap().canceled);
            }
        }
    }
}
