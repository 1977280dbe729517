//! The operations that clients of a load repeat.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::connection::{
    Connection, OUTAGE_MAX, RESPONSE_TIMEOUT, RETRY_PAUSE, closed, is_outage, persist,
};
use crate::load::{Kind, Load};
use crate::quota::Space;
use crate::servers::Server;
use crate::tally::{Operate, Tally};

/// Number of keys for puts and gets.
pub(crate) const KEYS: u32 = 10_000;
const TXN_OPS: u32 = 100;
const LEASE_TTL_S: i64 = 600;

pub(crate) fn key(prefix: &str, number: u32) -> Bytes {
    format!("bench/{prefix}/{number:08}").into()
}

fn some_key(random: &mut StdRng) -> Bytes {
    key("spread", random.random_range(0..KEYS))
}

fn random() -> StdRng {
    rand::make_rng()
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub value_bytes: usize,
}

impl Keys {
    pub(crate) fn value(self) -> Bytes {
        // Random, so that compression in the store has no effect.
        let mut value = vec![0; self.value_bytes];
        random().fill(&mut value[..]);
        value.into()
    }
}

/// Puts the keys that a load reads.
pub(crate) async fn prepare(load: Load, server: &Server, keys: Keys) -> Result<()> {
    let (prefix, count) = match load.kind {
        Kind::Get | Kind::GetSerializable | Kind::Mixed => ("spread", KEYS),
        Kind::Range(count) => ("range", count),
        _ => return Ok(()),
    };

    let connection = server.connect(1).await?.remove(0);
    let all = pb::RangeRequest {
        range_end: key(prefix, count),
        count_only: true,
        ..get(key(prefix, 0))
    };
    let kv = || KvClient::new(connection.clone());
    // An earlier load or round may have put them already.
    if persist(|| async { kv().range(all.clone()).await })
        .await?
        .into_inner()
        .count
        == i64::from(count)
    {
        return Ok(());
    }

    let space = Space::of(server).await?;
    space.ensure_room(count, keys.value_bytes)?;

    let value = keys.value();
    let (kv, value, space) = (&kv, &value, &space);
    let fill = |first: u32| async move {
        let _claim = space.claim(TXN_OPS, value.len())?;
        let put = |number| pb::RequestOp {
            request: Some(Request::RequestPut(put(key(prefix, number), value))),
        };
        let txn = pb::TxnRequest {
            success: (first..count.min(first + TXN_OPS)).map(put).collect(),
            ..Default::default()
        };
        persist(|| async { kv().txn(txn.clone()).await })
            .await
            .map(drop)
    };
    let all = futures::stream::iter((0..count).step_by(TXN_OPS as usize).map(fill));
    all.buffered(8)
        .try_collect::<()>()
        .await
        .or_else(|status| space.verdict().and(Err(status.into())))
        .context("cannot put keys")
}

pub(crate) fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key,
        ..Default::default()
    }
}

pub(crate) fn put(key: Bytes, value: &Bytes) -> pb::PutRequest {
    pb::PutRequest {
        key,
        value: value.clone(),
        ..Default::default()
    }
}

pub(crate) struct Put {
    client: KvClient<Connection>,
    random: StdRng,
    value: Bytes,
}

impl Put {
    pub(crate) fn new(to: Connection, keys: Keys) -> Self {
        Self {
            client: KvClient::new(to),
            random: random(),
            value: keys.value(),
        }
    }
}

impl Operate for Put {
    async fn operate(&mut self) -> Result<(), Status> {
        self.client
            .put(put(some_key(&mut self.random), &self.value))
            .await
            .map(drop)
    }
}

/// The newest revision of each key that any client has seen, like the watch cache of Kubernetes'
/// API server.
#[derive(Clone)]
pub(crate) struct Known(Arc<[AtomicI64]>);

impl Default for Known {
    fn default() -> Self {
        Self((0..KEYS).map(|_| AtomicI64::new(0)).collect())
    }
}

/// An optimistic update of a key. A conflict counts as an operation too.
pub(crate) struct Update {
    client: KvClient<Connection>,
    random: StdRng,
    value: Bytes,
    known: Known,
}

impl Update {
    pub(crate) fn new(to: Connection, keys: Keys, known: Known) -> Self {
        Self {
            client: KvClient::new(to),
            random: random(),
            value: keys.value(),
            known,
        }
    }
}

impl Operate for Update {
    async fn operate(&mut self) -> Result<(), Status> {
        let number = self.random.random_range(0..KEYS);
        let key = key("spread", number);
        let known = &self.known.0[number as usize];
        let unchanged = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(known.load(Ordering::Relaxed))),
            ..Default::default()
        };
        let op = |request| {
            vec![pb::RequestOp {
                request: Some(request),
            }]
        };
        let txn = pb::TxnRequest {
            compare: vec![unchanged],
            success: op(Request::RequestPut(put(key.clone(), &self.value))),
            failure: op(Request::RequestRange(get(key.clone()))),
        };

        let mut answer = self.client.txn(txn).await?.into_inner();
        let revision = match answer.responses.pop().and_then(|op| op.response) {
            Some(Response::ResponseRange(mut range)) => {
                range.kvs.pop().map_or(0, |kv| kv.mod_revision)
            }
            _ => answer.header.map_or(0, |header| header.revision),
        };
        // Clients share `known`, and their responses arrive in any order.
        known.fetch_max(revision, Ordering::Relaxed);
        Ok(())
    }
}

pub(crate) struct Get {
    client: KvClient<Connection>,
    random: StdRng,
    serializable: bool,
}

impl Get {
    pub(crate) fn new(to: Connection, serializable: bool) -> Self {
        Self {
            client: KvClient::new(to),
            random: random(),
            serializable,
        }
    }
}

impl Operate for Get {
    async fn operate(&mut self) -> Result<(), Status> {
        let get = pb::RangeRequest {
            serializable: self.serializable,
            ..get(some_key(&mut self.random))
        };
        let answer = self.client.range(get).await?.into_inner();
        (answer.kvs.len() == 1)
            .then_some(())
            .ok_or_else(|| Status::data_loss("a key is missing"))
    }
}

/// The mix of requests in a Kubernetes cluster: mostly lease renewals of nodes and status changes
/// of pods.
pub(crate) struct Mixed {
    update: Update,
    get: Get,
}

impl Mixed {
    pub(crate) fn new(to: Connection, keys: Keys, known: Known) -> Self {
        Self {
            update: Update::new(to.clone(), keys, known),
            get: Get::new(to, false),
        }
    }

    /// Creates and deletes a unique key: one operation of two requests.
    async fn create_and_delete(&mut self) -> Result<(), Status> {
        let own = &mut self.update;
        let key = key("mixed", own.random.random_range(0..u32::MAX));
        let client = &mut own.client;
        let value = &own.value;
        client.put(put(key.clone(), value)).await?;
        client
            .delete_range(pb::DeleteRangeRequest {
                key,
                ..Default::default()
            })
            .await
            .map(drop)
    }
}

impl Operate for Mixed {
    async fn operate(&mut self) -> Result<(), Status> {
        match self.update.random.random_range(0..100) {
            0..60 => self.update.operate().await,
            60..80 => self.get.operate().await,
            80..90 => {
                let page = pb::RangeRequest {
                    range_end: key("spread", KEYS),
                    limit: 500,
                    ..get(key("spread", 0))
                };
                self.get.client.range(page).await.map(drop)
            }
            _ => self.create_and_delete().await,
        }
    }
}

pub(crate) struct Range {
    client: KvClient<Connection>,
    count: u32,
}

impl Range {
    pub(crate) fn new(to: Connection, count: u32) -> Self {
        Self {
            client: KvClient::new(to).max_decoding_message_size(usize::MAX),
            count,
        }
    }
}

impl Operate for Range {
    async fn operate(&mut self) -> Result<(), Status> {
        let range = pb::RangeRequest {
            range_end: key("range", self.count),
            ..get(key("range", 0))
        };
        let answer = self.client.range(range).await?.into_inner();
        (answer.kvs.len() == self.count as usize)
            .then_some(())
            .ok_or_else(|| Status::data_loss("keys are missing"))
    }
}

pub(crate) struct Grant(LeaseClient<Connection>);

impl Grant {
    pub(crate) fn new(to: Connection) -> Self {
        Self(LeaseClient::new(to))
    }
}

impl Operate for Grant {
    async fn operate(&mut self) -> Result<(), Status> {
        self.0
            .lease_grant(pb::LeaseGrantRequest {
                ttl: LEASE_TTL_S,
                id: 0,
            })
            .await
            .map(drop)
    }
}

pub(crate) struct KeepAlive {
    client: LeaseClient<Connection>,
    /// `None` after a failure.
    stream: Option<Renewals>,
    id: i64,
}

type Renewals = (
    mpsc::Sender<pb::LeaseKeepAliveRequest>,
    Streaming<pb::LeaseKeepAliveResponse>,
);

impl KeepAlive {
    pub(crate) async fn open(to: Connection) -> Result<Self, Status> {
        let grant = pb::LeaseGrantRequest {
            ttl: LEASE_TTL_S,
            id: 0,
        };
        let id = persist(|| async { LeaseClient::new(to.clone()).lease_grant(grant).await })
            .await?
            .into_inner()
            .id;
        Ok(Self {
            client: LeaseClient::new(to),
            stream: None,
            id,
        })
    }

    /// Sends a renewal, on a new stream if there is none.
    async fn send(&mut self) -> Result<Renewals, Status> {
        let renewal = pb::LeaseKeepAliveRequest { id: self.id };
        if let Some((requests, answers)) = self.stream.take() {
            requests.send(renewal).await.map_err(|_| closed())?;
            return Ok((requests, answers));
        }

        let (requests, waiting) = mpsc::channel(1);
        // etcd sends response headers only after the first request.
        requests.send(renewal).await.map_err(|_| closed())?;
        Ok((
            requests,
            self.client
                .lease_keep_alive(ReceiverStream::new(waiting))
                .await?
                .into_inner(),
        ))
    }
}

impl Operate for KeepAlive {
    async fn operate(&mut self) -> Result<(), Status> {
        let (requests, mut answers) = self.send().await?;
        let answer = tokio::time::timeout(RESPONSE_TIMEOUT, answers.message())
            .await
            .map_err(|_| closed())?;
        let answer = answer?.ok_or_else(closed)?;

        self.stream = Some((requests, answers));
        (answer.ttl > 0)
            .then_some(())
            .ok_or_else(|| Status::not_found("the lease has expired"))
    }
}

/// Puts `count` keys once each, shared among all clients.
pub(crate) async fn fill(
    clients: Vec<Connection>,
    count: u32,
    keys: Keys,
    space: &Space,
) -> Result<Tally> {
    space.ensure_room(count, keys.value_bytes)?;

    let next = Arc::new(AtomicUsize::new(0));
    let begin = Instant::now();
    let mut writers = JoinSet::new();
    for to in clients {
        let mut client = KvClient::new(to);
        let next = next.clone();
        let space = space.clone();
        let value = keys.value();
        writers.spawn(async move {
            let mut tally = Tally::default();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed) as u32;
                if number >= count {
                    return Ok::<_, Status>(tally);
                }
                let _claim = space.claim(1, value.len())?;
                put_counted(&mut client, put(key("fill", number), &value), &mut tally).await?;
            }
        });
    }

    let mut tallies = Vec::new();
    while let Some(writer) = writers.join_next().await {
        tallies.push(writer.expect("writers do not panic")?);
    }
    let mut all = Tally::over((begin, Instant::now()));
    tallies.iter().for_each(|tally| all.add(tally));
    Ok(all)
}

/// Repeats the put through an outage, and counts each attempt.
async fn put_counted(
    client: &mut KvClient<Connection>,
    put: pb::PutRequest,
    tally: &mut Tally,
) -> Result<(), Status> {
    let first = Instant::now();
    loop {
        let start = Instant::now();
        match client.put(put.clone()).await {
            Ok(_) => {
                tally.count(start, Ok(()));
                return Ok(());
            }
            Err(status) if is_outage(&status) && first.elapsed() < OUTAGE_MAX => {
                tally.count(start, Err(status))
            }
            Err(status) => return Err(status),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
