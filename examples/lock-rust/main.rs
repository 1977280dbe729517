//! Increments a counter under a lock, and then prints each of its values until Ctrl-C.
//!
//! It uses the gRPC clients of `kontiki-api`, which are generated from etcd's protocol. Unlike
//! etcd's Go client, they neither retry nor fail over. `../README.md` says how to run it.

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, stream};
use kontiki_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::request_op::Request;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use kontiki_api::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchRequest,
};
use kontiki_api::v3lockpb::LockRequest;
use kontiki_api::v3lockpb::lock_client::LockClient;
use tonic::transport::Channel;

const LOCK: &str = "/example/lock";
const COUNTER: &str = "/example/counter";
/// Longer work would renew its lease with `lease_keep_alive`.
const LEASE_TTL_S: i64 = 60;

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1).context("usage: lock-rust URL")?;
    let channel = Channel::from_shared(url.clone())?.connect().await;
    let channel = channel.with_context(|| format!("cannot connect to {url}"))?;

    // The lock ends with its lease, so a crash does not keep it.
    let mut leases = LeaseClient::new(channel.clone());
    let grant = LeaseGrantRequest {
        ttl: LEASE_TTL_S,
        ..Default::default()
    };
    let lease = leases.lease_grant(grant).await?.into_inner().id;

    let revision = increment(&channel, lease).await;
    leases
        .lease_revoke(LeaseRevokeRequest { id: lease })
        .await?;

    watch(channel, revision?).await
}

/// Returns the revision of its write.
async fn increment(channel: &Channel, lease: i64) -> Result<i64> {
    let request = LockRequest {
        name: LOCK.into(),
        lease,
    };
    let lock = LockClient::new(channel.clone()).lock(request).await?;

    let mut kv = KvClient::new(channel.clone());
    let count = read(&mut kv).await?;

    // Fencing: the lease may have expired while this process was paused.
    let is_owner = Compare {
        key: lock.into_inner().key,
        target: CompareTarget::Lease.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::Lease(lease)),
        ..Default::default()
    };
    let put = Request::RequestPut(PutRequest {
        key: COUNTER.into(),
        value: (count + 1).to_string().into(),
        ..Default::default()
    });
    let txn = TxnRequest {
        compare: vec![is_owner],
        success: vec![RequestOp { request: Some(put) }],
        failure: Vec::new(),
    };

    let response = kv.txn(txn).await?.into_inner();
    ensure!(response.succeeded, "the lock has expired");
    Ok(response
        .header
        .context("a response has no header")?
        .revision)
}

async fn read(kv: &mut KvClient<Channel>) -> Result<i64> {
    let request = RangeRequest {
        key: COUNTER.into(),
        ..Default::default()
    };
    let Some(counter) = kv.range(request).await?.into_inner().kvs.pop() else {
        return Ok(0);
    };

    let count = String::from_utf8_lossy(&counter.value).parse();
    count.with_context(|| format!("{COUNTER} is not a number"))
}

/// Starts at a revision, so it misses no write since then.
async fn watch(channel: Channel, start_revision: i64) -> Result<()> {
    let create = WatchCreateRequest {
        key: COUNTER.into(),
        start_revision,
        ..Default::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(channel)
        .watch(requests)
        .await?
        .into_inner();

    while let Some(response) = responses.message().await? {
        ensure!(!response.canceled, "the watch was cancelled: {response:?}");

        for counter in response.events.into_iter().filter_map(|event| event.kv) {
            println!("counter: {}", String::from_utf8_lossy(&counter.value));
        }
    }
    bail!("the store has ended the watch")
}
