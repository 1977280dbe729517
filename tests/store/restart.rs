//! A restarted member never serves older data than before it was killed.
//!
//! xtask: slow, guard

use std::time::Duration;

use crate::support::poll;
use crate::support::store::StoreCluster;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use tonic::transport::Channel;

const KEYS: usize = 6000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Retries until the member responds, and returns the first successful response.
async fn first<T, F: Future<Output = Result<T, tonic::Status>>>(
    mut request: impl FnMut() -> F,
) -> T {
    let answered = async {
        loop {
            match request().await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, answered)
        .await
        .expect("no response after the restart")
}

/// The revision and the number of keys, from a serializable read.
async fn read(channel: Channel) -> Result<(i64, i64), tonic::Status> {
    let request = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    let answer = KvClient::new(channel).range(request).await?.into_inner();
    Ok((answer.header.unwrap().revision, answer.count))
}

/// The revision of the first event of a new watch.
async fn watch(channel: Channel) -> Result<i64, tonic::Status> {
    let create = pb::WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::StreamExt::chain(tokio_stream::once(create), tokio_stream::pending());
    let mut stream = WatchClient::new(channel)
        .watch(requests)
        .await?
        .into_inner();
    loop {
        let response = stream.message().await?.expect("the watch has ended");
        if let Some(event) = response.events.first() {
            return Ok(event.kv.as_ref().unwrap().mod_revision);
        }
    }
}

async fn put(channel: &Channel, key: String) -> i64 {
    let request = pb::PutRequest {
        key: key.into(),
        value: "v".into(),
        ..Default::default()
    };
    KvClient::new(channel.clone())
        .put(request)
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .revision
}

async fn fill(channel: &Channel) {
    let puts = (0..32).map(|writer| async move {
        for n in (writer..KEYS).step_by(32) {
            put(channel, format!("k{n}")).await;
        }
    });
    futures::future::join_all(puts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_does_not_serve_older_data() {
    let mut cluster = StoreCluster::start(3).await;
    let member = (cluster.leader().await + 1) % 3;
    let channel = cluster.channel(member);
    fill(&channel).await;
    let before = read(channel.clone()).await.unwrap();
    assert_eq!(before.1, KEYS as i64);

    cluster.kill(member);
    cluster.start_member(member);

    // A new watch on another connection, opened at the same time as the read.
    let watching = tokio::spawn({
        let channel = cluster.channel(member);
        async move { first(|| watch(channel.clone())).await }
    });
    let after = first(|| read(channel.clone())).await;
    assert!(
        after.0 >= before.0 && after.1 == before.1,
        "{after:?} after {before:?}"
    );

    let watched = loop {
        let revision = put(&channel, "new".to_owned()).await;
        assert!(revision > before.0);
        tokio::time::sleep(Duration::from_millis(5)).await;
        if watching.is_finished() {
            break watching.await.unwrap();
        }
    };
    assert!(
        watched > before.0,
        "a new watch started at revision {watched}, before {before:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_does_not_serve_older_data() {
    let mut cluster = StoreCluster::start(1).await;
    let channel = cluster.channel(0);
    fill(&channel).await;
    let before = read(channel.clone()).await.unwrap();
    cluster.kill(0);
    cluster.start_member(0);
    assert_eq!(first(|| read(channel.clone())).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_serves_committed_data() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let channel = cluster.channel((leader + 1) % 3);
    fill(&channel).await;
    let before = read(channel.clone()).await.unwrap();

    // These log entries prove that the earlier ones are committed.
    for n in 0..3 {
        put(&channel, format!("last{n}")).await;
    }
    (0..3).for_each(|i| cluster.kill(i));
    for member in [leader, (leader + 1) % 3] {
        cluster.start_member(member);
        let after = first(|| read(cluster.channel(member))).await;
        assert!(
            after.0 >= before.0 && after.1 == before.1,
            "{after:?} after {before:?}"
        );
        cluster.kill(member);
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    /// 1: SERVING, 2: NOT_SERVING.
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Readiness as reported by gRPC's health service, `/health` and `/readyz`.
async fn is_ready(cluster: &StoreCluster, member: usize) -> [bool; 3] {
    let mut grpc = tonic::client::Grpc::new(cluster.channel(member));
    grpc.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let answer = grpc
        .unary(tonic::Request::new(HealthCheckRequest {}), path, codec)
        .await
        .unwrap()
        .into_inner();
    let address = cluster.client_url(member).replace("http://", "");
    let probe = async |path: &str| {
        let (address, request) = (
            address.clone(),
            format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n"),
        );
        let response = tokio::task::spawn_blocking(move || {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            std::io::Write::write_all(&mut stream, request.as_bytes()).unwrap();
            std::io::read_to_string(stream).unwrap()
        });
        let answer = response.await.unwrap();
        assert!(
            answer[9..].starts_with("200") || answer[9..].starts_with("503"),
            "{path}: {answer}"
        );
        answer[9..].starts_with("200")
    };
    [
        answer.status == 1,
        probe("/health").await,
        probe("/readyz").await,
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_a_member_is_unready_but_serving() {
    let mut cluster = StoreCluster::start(3).await;
    let await_ready = async |cluster: &StoreCluster, ready: bool| {
        let agreed = async { while is_ready(cluster, 0).await != [true, ready, ready] {} };
        tokio::time::timeout(TIMEOUT, agreed)
            .await
            .unwrap_or_else(|_| panic!("not all endpoints report ready={ready}"));
    };
    await_ready(&cluster, true).await;

    // A member has data of its own once later entries mark its publication as committed.
    let etcdctl = cluster.etcdctl(&[0]);
    let is_published = || {
        etcdctl
            .run(&["member", "list"])
            .contains(&cluster.client_url(0))
    };
    assert!(poll(TIMEOUT, || is_published().then_some(())).is_some());
    for _ in 0..3 {
        etcdctl.run(&["put", "k", "v"]);
    }

    [1, 2].into_iter().for_each(|i| cluster.kill(i));
    await_ready(&cluster, false).await;
    // It starts without a quorum, and serves its local data.
    cluster.kill(0);
    cluster.start_member(0);
    first(|| read(cluster.channel(0))).await;
    assert_eq!(is_ready(&cluster, 0).await, [true, false, false]);
    [1, 2].into_iter().for_each(|i| cluster.start_member(i));
    await_ready(&cluster, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_never_had_the_data_does_not_answer_without_it() {
    let mut cluster = StoreCluster::new(3);
    [0, 1].into_iter().for_each(|i| cluster.start_member(i));
    cluster.await_ready(0).await;
    cluster.etcdctl(&[0]).run(&["put", "k", "v"]);
    [0, 1].into_iter().for_each(|i| cluster.kill(i));

    cluster.start_member(2);
    let status = async |channel| {
        MaintenanceClient::new(channel)
            .status(pb::StatusRequest::default())
            .await
    };
    first(|| status(cluster.channel(2))).await;
    let refusal = read(cluster.channel(2)).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable, "{refusal}");
    assert_eq!(is_ready(&cluster, 2).await, [false; 3]);

    [0, 1].into_iter().for_each(|i| cluster.start_member(i));
    assert_eq!(first(|| read(cluster.channel(2))).await, (2, 1));
}
