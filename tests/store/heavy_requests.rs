//! Requests of any size leave the store's thread, which sends the heartbeats, nearly idle.
//!
//! The tests compare that thread's CPU time with the whole process', so the load of the machine
//! does not matter.
//!
//! xtask: slow

use std::fs;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use tonic::transport::Channel;

use crate::support::store::StoreCluster;

/// Transactions nest three deep, with this many operations each.
const FAN_OUT: usize = 40;
const KEYS: usize = FAN_OUT.pow(3);
const LEASE: i64 = 7;
const FIRST: Bytes = Bytes::from_static(b"k");
const END: Bytes = Bytes::from_static(b"l");

struct Store {
    cluster: StoreCluster,
    pid: u32,
    channel: Channel,
    kv: KvClient<Channel>,
}

impl Store {
    /// A member with [`KEYS`] keys of one lease, which one transaction has put.
    async fn filled() -> Self {
        // With short timers, Raft alone keeps the thread of a debug build busy for a fifth of the
        // time.
        let timers = ["--heartbeat-interval=5000", "--election-timeout=25000"];
        let mut cluster = StoreCluster::start_with(1, &timers).await;
        let pid = cluster.process(0).pid();
        // Without the timeout of the cluster's own channels.
        let channel = Channel::from_shared(cluster.client_url(0))
            .unwrap()
            .connect_lazy();
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        LeaseClient::new(channel.clone())
            .lease_grant(pb::LeaseGrantRequest {
                ttl: 3600,
                id: LEASE,
            })
            .await
            .unwrap();
        let store = Self {
            cluster,
            pid,
            channel,
            kv,
        };
        let puts = (0..KEYS).map(|number| {
            Request::RequestPut(pb::PutRequest {
                key: format!("k{number:05}").into(),
                lease: LEASE,
                ..Default::default()
            })
        });
        let all = txn(nested(nested(puts.collect())));
        store
            .offloads("a large transaction", store.kv.clone().txn(all))
            .await
            .unwrap();
        store
    }

    async fn offloads<T>(&self, what: &str, request: impl Future<Output = T>) -> T {
        let pid = self.pid;
        let ticks = || {
            [
                format!("/proc/{pid}/task/{pid}/stat"),
                format!("/proc/{pid}/stat"),
            ]
            .map(|file| cpu_ticks(&file))
        };
        let before = ticks();
        let answer = request.await;
        let after = ticks();
        let (own, all) = (after[0] - before[0], after[1] - before[1]);
        println!("{what}: {own} of {all} ticks");
        // The allowance is for rounding, and for Raft's timers meanwhile.
        assert!(
            own <= 3 + all / 4,
            "{what} used the store's thread for {own} of {all} ticks"
        );
        answer
    }

    async fn watch(&self, start_revision: i64) -> tonic::Streaming<pb::WatchResponse> {
        let create = pb::WatchCreateRequest {
            key: FIRST,
            range_end: END,
            prev_kv: true,
            start_revision,
            ..Default::default()
        };
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut client =
            WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut events = client
            .watch(tokio_stream::once(create))
            .await
            .unwrap()
            .into_inner();
        assert!(events.message().await.unwrap().unwrap().created);
        events
    }
}

/// User and system time in a `stat` file.
fn cpu_ticks(file: &str) -> u64 {
    let stat = fs::read_to_string(file).unwrap();
    stat.rsplit_once(") ")
        .unwrap()
        .1
        .split(' ')
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().unwrap())
        .sum()
}

fn txn(operations: Vec<Request>) -> pb::TxnRequest {
    let success = operations
        .into_iter()
        .map(|request| pb::RequestOp {
            request: Some(request),
        })
        .collect();
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

fn nested(operations: Vec<Request>) -> Vec<Request> {
    operations
        .chunks(FAN_OUT)
        .map(|chunk| Request::RequestTxn(txn(chunk.to_vec())))
        .collect()
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: FIRST,
        range_end: END,
        ..Default::default()
    }
}

#[tokio::test]
async fn large_reads_are_offloaded() {
    let store = Store::filled().await;
    let mut kv = store.kv.clone();
    let all = store
        .offloads("a range", kv.range(everything()))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(all.kvs.len(), KEYS);
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Key.into());
    let last = pb::RangeRequest {
        limit: 1,
        sort_order,
        sort_target,
        ..everything()
    };
    let last = store
        .offloads("a sorted range", kv.range(last))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(last.kvs, all.kvs[KEYS - 1..]);
    let filtered = pb::RangeRequest {
        limit: 1,
        max_mod_revision: 1,
        ..everything()
    };
    assert_eq!(
        store
            .offloads("a filtered range", kv.range(filtered))
            .await
            .unwrap()
            .into_inner()
            .kvs,
        []
    );

    let compare = pb::Compare {
        key: FIRST,
        range_end: END,
        result: 1,
        ..Default::default()
    };
    let read = pb::TxnRequest {
        compare: vec![compare; 4],
        ..txn(vec![Request::RequestRange(everything())])
    };
    assert!(
        store
            .offloads("a read-only transaction", kv.txn(read))
            .await
            .unwrap()
            .into_inner()
            .succeeded
    );
    let put = Request::RequestPut(pb::PutRequest {
        key: "other".into(),
        ..Default::default()
    });
    let write = txn(vec![put, Request::RequestRange(everything())]);
    assert_eq!(
        store
            .offloads("a range beside a put", kv.txn(write))
            .await
            .unwrap()
            .into_inner()
            .responses
            .len(),
        2
    );

    let mut maintenance = MaintenanceClient::new(store.channel.clone());
    store
        .offloads(
            "a hash",
            maintenance.hash_kv(pb::HashKvRequest { revision: 0 }),
        )
        .await
        .unwrap();
    let mut leases = LeaseClient::new(store.channel.clone()).max_decoding_message_size(usize::MAX);
    let keys = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    });
    let keys = store
        .offloads("the keys of a lease", keys)
        .await
        .unwrap()
        .into_inner()
        .keys;
    assert!(keys.iter().eq(all.kvs.iter().map(|kv| &kv.key)));
    let url = store.cluster.client_url(0);
    let json = super::gateway::text(&url, "/v3/kv/range", r#"{"key":"aw==","range_end":"bA=="}"#);
    assert_eq!(
        store
            .offloads("a range as JSON", json)
            .await
            .1
            .matches("\"key\"")
            .count(),
        KEYS
    );
}

#[tokio::test]
async fn a_large_deletion_and_its_events_are_offloaded() {
    let store = Store::filled().await;
    let (mut kv, mut watcher) = (store.kv.clone(), store.watch(0).await);
    let delete = kv.delete_range(pb::DeleteRangeRequest {
        key: FIRST,
        range_end: END,
        prev_kv: true,
    });
    let (deleted, events) = store
        .offloads(
            "a deletion",
            futures::future::join(delete, watcher.message()),
        )
        .await;
    assert_eq!(
        (
            deleted.unwrap().into_inner().prev_kvs.len(),
            events.unwrap().unwrap().events.len()
        ),
        (KEYS, KEYS)
    );

    let replay = async { store.watch(1).await.message().await };
    assert_eq!(
        store
            .offloads("a replay", replay)
            .await
            .unwrap()
            .unwrap()
            .events
            .len(),
        KEYS
    );
}

#[tokio::test]
async fn the_revocation_of_a_large_lease_is_offloaded() {
    let store = Store::filled().await;
    let mut leases = LeaseClient::new(store.channel.clone());
    store
        .offloads(
            "a revocation",
            leases.lease_revoke(pb::LeaseRevokeRequest { id: LEASE }),
        )
        .await
        .unwrap();

    assert_eq!(
        store
            .kv
            .clone()
            .range(everything())
            .await
            .unwrap()
            .into_inner()
            .count,
        0
    );
}
