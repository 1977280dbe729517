//! The store client of the API server: a few typed operations on etcd v3.
//!
//! It connects to any etcd over TCP, with fail-over between endpoints, or to the store member in
//! the same process. Every write is a transaction, and takes effect at most once. When its response
//! is lost, it fails with [`StoreFailure::OutcomeUnknown`]: the key's contents cannot tell whose
//! write it was, since other clients may write the same bytes.

#![allow(clippy::disallowed_methods)]

mod contact;
pub mod encryption;
mod endpoints;
mod failure;
mod ranges;
#[cfg(test)]
mod retry_tests;
mod watch;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::mvccpb::KeyValue;
use parking_lot::Mutex;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request as Op;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::transport::ClientTlsConfig;

use self::encryption::Encryption;
use self::endpoints::{Endpoints, keep_alive_call, transport};
pub use self::endpoints::{StoreService, Transport, TransportError};
pub use self::failure::StoreFailure;
pub use self::watch::{StorePosition, StoreWatch, WatchBatch, WatchError};
use crate::limits;

/// A value and the revision that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub key: Bytes,
    pub value: Bytes,
    pub mod_revision: i64,
}

/// A page of a range read.
#[derive(Debug)]
pub struct Page {
    pub items: Vec<Stored>,
    /// The store's revision at the time of the read, not the requested one.
    pub revision: i64,
    /// Number of keys after this page.
    pub remaining: i64,
}

/// Result of a conditional write.
#[derive(Debug)]
pub enum Written {
    /// The revision of the write.
    Done(i64),
    /// The key was not at the expected revision. Its current state, if any.
    Conflict(Option<Stored>),
    /// A [`Precondition`] did not hold.
    PreconditionFailed,
}

/// The state of other keys, on which a write depends.
#[derive(Clone, Debug)]
pub enum Precondition {
    /// The key was last written at this revision.
    At { key: Bytes, mod_revision: i64 },
    /// The key was not written after this revision. The write also touches the key, so of all
    /// writes that were decided at the same revision, only one succeeds.
    Fence { key: Bytes, revision: i64 },
    /// Like `Fence`, and the write leaves a token in the key.
    TakeFence {
        key: Bytes,
        revision: i64,
        token: Bytes,
    },
    /// The key still has this token, so only writes that know it have touched the key since it was
    /// taken.
    HoldFence { key: Bytes, token: Bytes },
    /// Like `At`, with 0 for a key that does not exist. The write also gives the key this value.
    Replace {
        key: Bytes,
        mod_revision: i64,
        value: Bytes,
    },
    /// Always holds. The write also gives the key this value.
    Put { key: Bytes, value: Bytes },
    /// Always holds. The write also deletes the key.
    Delete { key: Bytes },
}

impl Precondition {
    fn compare(&self) -> Option<pb::Compare> {
        Some(match self {
            Self::Put { .. } | Self::Delete { .. } => return None,
            Self::At { key, mod_revision }
            | Self::Replace {
                key, mod_revision, ..
            } => mod_revision_is(key.clone(), *mod_revision),
            Self::HoldFence { key, token } => pb::Compare {
                target: CompareTarget::Value.into(),
                target_union: Some(TargetUnion::Value(token.clone())),
                ..mod_revision_is(key.clone(), 0)
            },
            Self::Fence { key, revision } | Self::TakeFence { key, revision, .. } => pb::Compare {
                result: CompareResult::Less.into(),
                ..mod_revision_is(key.clone(), revision + 1)
            },
        })
    }

    fn effect(&self) -> Option<Op> {
        match self {
            Self::At { .. } => None,
            Self::Delete { key } => Some(Op::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            })),
            Self::Replace { key, value, .. }
            | Self::Put { key, value }
            | Self::TakeFence {
                key, token: value, ..
            }
            | Self::HoldFence { key, token: value } => Some(Op::RequestPut(pb::PutRequest {
                key: key.clone(),
                value: value.clone(),
                ..Default::default()
            })),
            Self::Fence { key, .. } => Some(Op::RequestPut(pb::PutRequest {
                key: key.clone(),
                ..Default::default()
            })),
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    inner: Arc<Inner>,
}

struct Inner {
    endpoints: Endpoints,
    /// Keys written within a minute share a lease, as in Kubernetes. A lease per Event would double
    /// the writes.
    shared_leases: Mutex<Vec<SharedLease>>,
    encryption: Encryption,
    restores: tokio::sync::watch::Sender<()>,
    is_cut_off: tokio::sync::watch::Sender<bool>,
}

#[derive(Clone)]
struct SharedLease {
    ttl_s: i64,
    id: i64,
    granted: Instant,
    keys: usize,
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storage")
            .field("endpoints", &self.inner.endpoints.len())
            .finish()
    }
}

impl Storage {
    /// Connects to a store in the same process, or to any other gRPC service.
    pub fn new(service: impl StoreService) -> Self {
        Self::from_endpoints(Endpoints::new(vec![transport(service)]))
    }

    /// Like [`Storage::new`], but hands transactions to `txn`, which spares them gRPC's encoding.
    pub fn with_typed_txn<F>(service: impl StoreService, txn: F) -> Self
    where
        F: Fn(pb::TxnRequest) -> endpoints::Call<pb::TxnResponse> + Send + Sync + 'static,
    {
        let mut endpoints = Endpoints::new(vec![transport(service)]);
        endpoints.typed_txn = Some(Box::new(txn));
        Self::from_endpoints(endpoints)
    }

    /// Like [`Storage::new`], for a connection with any type of response body.
    pub fn over<S, B>(connection: S) -> Self
    where
        S: tower::Service<http::Request<Body>, Response = http::Response<B>>
            + Clone
            + Send
            + Sync
            + 'static,
        S::Error: Into<StdError>,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
    {
        Self::new(tower::util::MapResponse::new(
            connection,
            |response: http::Response<B>| response.map(Body::new),
        ))
    }

    /// Connects lazily to `http://host:port` endpoints.
    ///
    /// # Errors
    /// For an invalid endpoint, or none.
    pub fn connect(endpoints: &[String]) -> Result<Self, StoreFailure> {
        Self::connect_with(endpoints, None)
    }

    /// Like [`Storage::connect`], with `tls` for `https://` endpoints.
    ///
    /// # Errors
    /// Also for unusable certificates.
    pub fn connect_with(
        endpoints: &[String],
        tls: Option<&ClientTlsConfig>,
    ) -> Result<Self, StoreFailure> {
        let tls = tls.map(|tls| endpoints::Tls::Tonic(tls.clone().into()));
        Endpoints::connect(endpoints, tls.as_ref()).map(Self::from_endpoints)
    }

    /// Like [`Storage::connect_with`], with a client of `kontiki_tls`.
    ///
    /// # Errors
    /// For an invalid endpoint, or none.
    pub fn connect_by(
        endpoints: &[String],
        tls: rustls::ClientConfig,
    ) -> Result<Self, StoreFailure> {
        let tls = endpoints::Tls::Ours(tls.into());
        Endpoints::connect(endpoints, Some(&tls)).map(Self::from_endpoints)
    }

    fn from_endpoints(endpoints: Endpoints) -> Self {
        Self {
            inner: Arc::new(Inner {
                endpoints,
                shared_leases: Mutex::default(),
                encryption: Encryption::default(),
                restores: Default::default(),
                is_cut_off: Default::default(),
            }),
        }
    }

    /// The keys for stored objects. The operations here pass values on as they are.
    pub(crate) fn encryption(&self) -> &Encryption {
        &self.inner.encryption
    }

    /// A plain client of the current endpoint.
    pub fn kv(&self) -> KvClient<Transport> {
        self.inner.endpoints.current().1.kv.clone()
    }

    /// A membership client of the current endpoint.
    pub fn cluster(&self) -> ClusterClient<Transport> {
        self.inner.endpoints.current().1.cluster.clone()
    }

    /// Linearizable read of a key. Also returns the store's revision.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<(Option<Stored>, i64), StoreFailure> {
        let request = pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        };
        let response = self.inner.endpoints.range(&request).await?;
        let revision = header_revision(response.header.as_ref());
        Ok((response.kvs.into_iter().next().map(stored), revision))
    }

    /// The store's current revision, through a linearizable read of a key that never exists.
    pub async fn revision(&self) -> Result<i64, StoreFailure> {
        Ok(self.get(&b"/kontiki/revision"[..]).await?.1)
    }

    /// Reads keys from `start` to the end of `prefix`, at `revision` (0 for the latest), up to
    /// `limit` (0 for all).
    pub async fn range(
        &self,
        prefix: &str,
        start: &str,
        limit: i64,
        revision: i64,
    ) -> Result<Page, StoreFailure> {
        let request = pb::RangeRequest {
            key: Bytes::from(start.to_owned()),
            range_end: prefix_end(prefix.as_bytes()),
            limit,
            revision,
            ..Default::default()
        };
        let response = self.inner.endpoints.range(&request).await?;

        let remaining =
            response.count - i64::try_from(response.kvs.len()).expect("a page's length fits");
        let revision = header_revision(response.header.as_ref());
        Ok(Page {
            items: response.kvs.into_iter().map(stored).collect(),
            revision,
            remaining: remaining.max(0),
        })
    }

    /// Creates `key` unless it exists. It expires after about `ttl_s` seconds, if positive.
    pub async fn create(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        preconditions: &[Precondition],
        ttl_s: i64,
    ) -> Result<Written, StoreFailure> {
        self.write(key.into(), Some(value.into()), 0, preconditions, ttl_s)
            .await
    }

    /// Overwrites `key` if it is at `expected`.
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        expected: i64,
        preconditions: &[Precondition],
        ttl_s: i64,
    ) -> Result<Written, StoreFailure> {
        self.write(
            key.into(),
            Some(value.into()),
            expected,
            preconditions,
            ttl_s,
        )
        .await
    }

    /// Deletes `key` if it is at `expected`.
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        expected: i64,
    ) -> Result<Written, StoreFailure> {
        self.write(key.into(), None, expected, &[], 0).await
    }

    /// Writes all values at once if the `expected` keys are at their revisions, and otherwise none.
    pub(crate) async fn put_all(
        &self,
        expected: &[(&'static str, i64)],
        values: Vec<(String, Bytes)>,
    ) -> Result<(), StoreFailure> {
        let compare = expected
            .iter()
            .map(|(key, revision)| mod_revision_is((*key).into(), *revision))
            .collect();
        let put = |(key, value): (String, Bytes)| pb::PutRequest {
            key: key.into(),
            value,
            ..Default::default()
        };
        let success = values.into_iter().map(|entry| pb::RequestOp {
            request: Some(Op::RequestPut(put(entry))),
        });

        let txn = pb::TxnRequest {
            compare,
            success: success.collect(),
            failure: Vec::new(),
        };
        self.inner.endpoints.txn(&txn).await.map(drop)
    }

    /// Stores `value`, or deletes `key` without one.
    pub(crate) async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        expected: i64,
        preconditions: &[Precondition],
        ttl_s: i64,
    ) -> Result<Written, StoreFailure> {
        let lease = if ttl_s > 0 {
            self.shared_lease(ttl_s).await?
        } else {
            0
        };

        let mut compare = vec![mod_revision_is(key.clone(), expected)];
        compare.extend(preconditions.iter().filter_map(Precondition::compare));
        let op = match &value {
            Some(value) => Op::RequestPut(pb::PutRequest {
                key: key.clone(),
                value: value.clone(),
                lease,
                ..Default::default()
            }),
            None => Op::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            }),
        };
        // If a comparison fails, the key's state tells a conflict from a failed precondition.
        let read = Op::RequestRange(pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        });

        let writes =
            std::iter::once(op).chain(preconditions.iter().filter_map(Precondition::effect));
        let txn = pb::TxnRequest {
            compare,
            success: writes
                .map(|op| pb::RequestOp { request: Some(op) })
                .collect(),
            failure: vec![pb::RequestOp {
                request: Some(read),
            }],
        };

        let response = self.inner.endpoints.txn(&txn).await?;
        Ok(outcome(response, expected))
    }

    /// Returns a lease of at least `ttl_s`, shared with other recent keys.
    async fn shared_lease(&self, ttl_s: i64) -> Result<i64, StoreFailure> {
        // Short leases, such as servers' registrations, must not outlive their owner by much.
        let reuse = reuse_of(ttl_s);
        let now = Instant::now();
        {
            let mut leases = self.inner.shared_leases.lock();
            leases.retain(|l| now - l.granted < reuse_of(l.ttl_s));
            if let Some(lease) = leases
                .iter_mut()
                .find(|l| l.ttl_s == ttl_s && l.keys < limits::KEYS_PER_SHARED_LEASE_MAX)
            {
                lease.keys += 1;
                return Ok(lease.id);
            }
        }

        // The last key that joins the lease must still get its whole TTL.
        let granted = ttl_s + i64::try_from(reuse.as_secs()).expect("at most 60");
        let request = pb::LeaseGrantRequest {
            ttl: granted,
            id: 0,
        };
        // A repeat leaves an empty lease behind at worst, which expires.
        let response = self
            .inner
            .endpoints
            .call(|mut e| Box::pin(async move { e.lease.lease_grant(request).await }))
            .await?;

        if reuse > Duration::ZERO {
            self.inner.shared_leases.lock().push(SharedLease {
                ttl_s,
                id: response.id,
                granted: now,
                keys: 1,
            });
        }
        Ok(response.id)
    }

    /// Restarts the time to live of `key`, without a write. False if it has expired.
    pub(crate) async fn keep_alive(&self, key: String) -> Result<bool, StoreFailure> {
        let request = pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        };
        let found = self.inner.endpoints.range(&request).await?;
        let Some(id) = found.kvs.first().map(|kv| kv.lease).filter(|id| *id != 0) else {
            return Ok(false);
        };
        self.renew_lease(id).await
    }

    /// False if the lease has expired.
    pub(crate) async fn renew_lease(&self, id: i64) -> Result<bool, StoreFailure> {
        let answer = self
            .inner
            .endpoints
            .call(|e| keep_alive_call(e, id))
            .await?;
        Ok(answer.is_some_and(|answer| answer.ttl > 0))
    }

    /// Whole seconds since the lease was last renewed, or since a new leader has restarted it.
    pub(crate) async fn lease_age_s(&self, id: i64) -> Result<i64, StoreFailure> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let answer = self
            .inner
            .endpoints
            .call(|mut e| Box::pin(async move { e.lease.lease_time_to_live(request).await }))
            .await?;

        // The remaining time is rounded down.
        Ok(answer.granted_ttl - answer.ttl - 1)
    }

    /// The keys under `prefix` with their leases. Values are not decrypted.
    pub(crate) async fn leased_keys(
        &self,
        prefix: &'static str,
    ) -> Result<Vec<KeyValue>, StoreFailure> {
        let request = pb::RangeRequest {
            key: prefix.into(),
            range_end: prefix_end(prefix.as_bytes()),
            ..Default::default()
        };
        Ok(self.inner.endpoints.range(&request).await?.kvs)
    }

    /// Compacts the history before `revision`.
    pub async fn compact(&self, revision: i64) -> Result<(), StoreFailure> {
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        self.inner
            .endpoints
            .call(|mut e| Box::pin(async move { e.kv.compact(request).await }))
            .await
            .map(|_| ())
    }

    /// The status of the member in use. One attempt, which needs no quorum.
    pub(crate) async fn status(&self) -> Result<pb::StatusResponse, StoreFailure> {
        let (_, endpoint) = self.inner.endpoints.current();
        let mut client = endpoint.maintenance.clone();
        let call: futures::future::BoxFuture<'_, _> = Box::pin(client.status(pb::StatusRequest {}));
        Ok(call.await?.into_inner())
    }

    /// Watches `prefix` from `start_revision` on; 0 starts at the next revision.
    pub(crate) async fn changes(
        &self,
        prefix: &str,
        start_revision: i64,
    ) -> Result<StoreWatch, StoreFailure> {
        self.open_watch(prefix, start_revision, false).await
    }

    /// Like [`Storage::changes`], with the previous value in each event. While such a watch is
    /// open, the store reads the previous value of every key that is written, often from disk.
    pub async fn watch(
        &self,
        prefix: &str,
        start_revision: i64,
    ) -> Result<StoreWatch, StoreFailure> {
        self.open_watch(prefix, start_revision, true).await
    }

    async fn open_watch(
        &self,
        prefix: &str,
        start_revision: i64,
        prev_kv: bool,
    ) -> Result<StoreWatch, StoreFailure> {
        let (index, endpoint) = self.inner.endpoints.current();
        let mut client = endpoint.watch.clone();

        let opened = StoreWatch::open(&mut client, index, prefix, start_revision, prev_kv).await;
        if opened.is_err() {
            self.inner.endpoints.leave(index);
        }
        opened
    }

    /// Changes whenever a watch cache has found older data in the store than it had, and has taken
    /// that over.
    pub(crate) fn restores(&self) -> &tokio::sync::watch::Sender<()> {
        &self.inner.restores
    }

    /// Makes the next call use another endpoint.
    pub fn leave_current_endpoint(&self) {
        self.inner.endpoints.leave(self.inner.endpoints.current().0);
    }
}

/// How long a lease with this TTL accepts more keys.
fn reuse_of(ttl_s: i64) -> Duration {
    Duration::from_secs(
        u64::try_from(ttl_s / 60)
            .expect("a TTL is positive")
            .min(60),
    )
}

/// Interprets the response to a write.
fn outcome(response: pb::TxnResponse, expected: i64) -> Written {
    let revision = header_revision(response.header.as_ref());
    if response.succeeded {
        return Written::Done(revision);
    }

    let present = response
        .responses
        .into_iter()
        .find_map(|r| match r.response {
            Some(pb::response_op::Response::ResponseRange(range)) => {
                range.kvs.into_iter().next().map(stored)
            }
            _ => None,
        });

    // If the key itself is as expected, another comparison has failed.
    match &present {
        Some(present) if present.mod_revision == expected => Written::PreconditionFailed,
        None if expected == 0 => Written::PreconditionFailed,
        _ => Written::Conflict(present),
    }
}

fn mod_revision_is(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

fn stored(kv: kontiki_api::mvccpb::KeyValue) -> Stored {
    Stored {
        key: kv.key,
        value: kv.value,
        mod_revision: kv.mod_revision,
    }
}

fn header_revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |h| h.revision)
}

/// The end of the range of keys with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    // To etcd, a range that ends at the zero byte has no end.
    Bytes::from_static(&[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_carry_over_0xff() {
        assert_eq!(&prefix_end(b"/a/")[..], b"/a0");
        assert_eq!(&prefix_end(&[b'a', 0xff])[..], b"b");
        assert_eq!(&prefix_end(&[0xff])[..], [0]);
    }

    fn refused(present: Option<(&'static [u8], i64)>) -> pb::TxnResponse {
        let kvs = present
            .map(|(value, mod_revision)| kontiki_api::mvccpb::KeyValue {
                value: Bytes::from_static(value),
                mod_revision,
                ..Default::default()
            })
            .into_iter()
            .collect();
        let range = pb::RangeResponse {
            kvs,
            ..Default::default()
        };
        let response = Some(pb::response_op::Response::ResponseRange(range));
        pb::TxnResponse {
            responses: vec![pb::ResponseOp { response }],
            ..Default::default()
        }
    }

    #[test]
    fn conflicts_are_told_from_failed_preconditions() {
        assert!(matches!(
            outcome(refused(None), 0),
            Written::PreconditionFailed
        ));
        assert!(matches!(outcome(refused(None), 4), Written::Conflict(None)));
        assert!(matches!(
            outcome(refused(Some((b"v", 4))), 4),
            Written::PreconditionFailed
        ));
        assert!(matches!(
            outcome(refused(Some((b"v", 7))), 4),
            Written::Conflict(Some(_))
        ));
    }
}
