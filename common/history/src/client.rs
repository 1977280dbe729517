//! Sends the requests of a history over gRPC, and translates the responses.
//!
//! It has no timeouts and never retries, because a retried write could take effect twice.

mod watch;

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::channel::mpsc;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Code, Status};

pub use self::watch::{Multiplexed, Watching};
use self::watch::{Stream, enqueue};
use crate::names::{NO_REVISION, Names, revision};
use crate::{Outcome, Replica, Request, Response, Revision};

const DIRECTORY: &str = "verify";

/// A client of one member. Its futures own a clone of the service, so the service need not be
/// `Sync`.
#[derive(Clone, Debug)]
pub struct Client<T> {
    service: T,
    names: Names,
    serializable: bool,
    previous_values: bool,
}

impl<T> Client<T>
where
    T: GrpcService<Body> + Clone,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    pub fn new(service: T) -> Self {
        Self {
            service,
            names: Names::new(DIRECTORY),
            serializable: false,
            previous_values: false,
        }
    }

    /// Keeps its keys below `directory/` instead of `verify/`.
    #[must_use]
    pub fn within(mut self, directory: &str) -> Self {
        self.names.directory = directory.into();
        self
    }

    /// Pads the values that it writes to this size, and recognises only such values.
    #[must_use]
    pub fn value_bytes(mut self, value_bytes: usize) -> Self {
        self.names.value_bytes = value_bytes;
        self
    }

    /// Makes watches ask for [`Delivery::Previous`](crate::Delivery::Previous).
    #[must_use]
    pub fn previous_values(self, previous_values: bool) -> Self {
        Self {
            previous_values,
            ..self
        }
    }

    /// Makes `Get` and `List` serializable. The checker still takes them as linearizable, and
    /// should object.
    #[must_use]
    pub fn serializable(self, serializable: bool) -> Self {
        Self {
            serializable,
            ..self
        }
    }

    pub fn send(&self, request: &Request) -> impl Future<Output = Outcome> + use<T> {
        let client = self.clone();
        let request = request.clone();
        async move {
            match client.call(&request).await {
                Ok(response) => Outcome::Done(response),
                Err(status) => failure(&request, &status),
            }
        }
    }

    /// The store's revision, by a linearizable read.
    pub fn revision(&self) -> impl Future<Output = Result<Revision, Status>> + use<T> {
        let mut kv = KvClient::new(self.service.clone());
        let range = self.names.list(false);
        async move {
            Ok(revision(
                kv.range(pb::RangeRequest {
                    count_only: true,
                    ..range
                })
                .await?
                .into_inner()
                .header,
            ))
        }
    }

    /// What the member holds, by a serializable read. `member` only labels the result.
    pub fn replica(&self, member: usize) -> impl Future<Output = Result<Replica, Status>> + use<T> {
        let mut kv = KvClient::new(self.service.clone());
        let names = self.names.clone();
        async move {
            let range = kv.range(names.list(true)).await?.into_inner();
            Ok(Replica {
                member,
                revision: revision(range.header),
                found: names.key_values(&range.kvs),
            })
        }
    }

    /// Watches all keys on a new stream, starting with the revision `from`.
    pub fn watch(&self, from: Revision) -> impl Future<Output = Result<Watching, Status>> + use<T> {
        let create = pb::WatchCreateRequest {
            progress_notify: true,
            prev_kv: self.previous_values,
            ..self.names.watch(from)
        };
        let previous_values = self.previous_values;
        self.open(vec![create])
            .map_ok(move |stream| Watching::new(stream, previous_values))
    }

    /// Opens `count` equal watches on one new stream.
    pub fn watch_multiplexed(
        &self,
        from: Revision,
        count: u16,
    ) -> impl Future<Output = Result<Multiplexed, Status>> + use<T> {
        let creates = (0..count).map(|index| pb::WatchCreateRequest {
            watch_id: Multiplexed::watch_id(index),
            ..self.names.watch(from)
        });
        self.open(creates.collect())
            .map_ok(move |stream| Multiplexed::new(stream, count))
    }

    fn open(
        &self,
        creates: Vec<pb::WatchCreateRequest>,
    ) -> impl Future<Output = Result<Stream, Status>> + use<T> {
        let mut watch = WatchClient::new(self.service.clone());
        let names = self.names.clone();
        async move {
            let (requests, queued) = mpsc::unbounded();
            for create in creates {
                enqueue(&requests, RequestUnion::CreateRequest(create));
            }

            let responses = watch.watch(queued).await?.into_inner();
            Ok(Stream {
                requests,
                responses,
                names,
            })
        }
    }

    async fn page(self, past: Revision, limit: u16) -> Result<Response, Status> {
        let mut kv = KvClient::new(self.service);
        let names = self.names;
        let mut request = pb::RangeRequest {
            revision: past,
            limit: limit.into(),
            ..names.list(self.serializable)
        };
        let mut page = kv.range(request.clone()).await?.into_inner();
        let current = revision(page.header);
        let count = page.count;
        if past == 0 {
            // Read the other pages at the revision of the first.
            request.revision = current;
        }

        let mut found = names.key_values(&page.kvs);
        while let Some(last) = page
            .kvs
            .last()
            .filter(|last| page.more && last.key >= request.key)
        {
            request.key = [&last.key[..], &[0]].concat().into();
            page = kv.range(request.clone()).await?.into_inner();
            found.extend(names.key_values(&page.kvs));
        }

        let is_counted = usize::try_from(count) == Ok(found.len());
        Ok(Response::Read {
            revision: if is_counted { current } else { NO_REVISION },
            found,
        })
    }

    async fn call(self, request: &Request) -> Result<Response, Status> {
        let Self {
            service,
            names,
            serializable,
            ..
        } = self.clone();
        match *request {
            Request::Get { key } => Ok(names.read(
                KvClient::new(service)
                    .range(names.get(key, serializable))
                    .await?
                    .into_inner(),
            )),
            Request::List => Ok(names.read(
                KvClient::new(service)
                    .range(names.list(serializable))
                    .await?
                    .into_inner(),
            )),
            Request::Page { revision, limit } => self.page(revision, limit).await,
            Request::Put { key, value, lease } => {
                let written = KvClient::new(service)
                    .put(names.put(key, value, lease))
                    .await?
                    .into_inner();
                Ok(Response::Written {
                    revision: revision(written.header),
                })
            }
            Request::Delete { key } => {
                let delete = pb::DeleteRangeRequest {
                    key: names.name(key),
                    ..Default::default()
                };
                let done = KvClient::new(service)
                    .delete_range(delete)
                    .await?
                    .into_inner();
                let revision = if matches!(done.deleted, 0 | 1) {
                    revision(done.header)
                } else {
                    NO_REVISION
                };
                Ok(Response::Deleted {
                    revision,
                    existed: done.deleted != 0,
                })
            }
            Request::DeleteRange { first, last } => {
                let range_end = [&names.name(last)[..], &[0]].concat().into();
                let delete = pb::DeleteRangeRequest {
                    key: names.name(first),
                    range_end,
                    prev_kv: true,
                };
                let done = KvClient::new(service)
                    .delete_range(delete)
                    .await?
                    .into_inner();
                let is_counted = usize::try_from(done.deleted) == Ok(done.prev_kvs.len());
                let revision = if is_counted {
                    revision(done.header)
                } else {
                    NO_REVISION
                };
                Ok(Response::Removed {
                    revision,
                    found: names.key_values(&done.prev_kvs),
                })
            }
            Request::Swap {
                key,
                mod_revision,
                value,
            } => {
                let swap = names.swap(key, mod_revision, value);
                Ok(names.transacted(KvClient::new(service).txn(swap).await?.into_inner()))
            }
            Request::PutPair { keys, value } => {
                let success = keys.map(|key| names.put_step(key, value)).into();
                let pair = pb::TxnRequest {
                    success,
                    ..Default::default()
                };
                Ok(names.transacted(KvClient::new(service).txn(pair).await?.into_inner()))
            }
            Request::PutAfterRead {
                key,
                revision,
                value,
            } => {
                let both = names.put_after_read(key, revision, value);
                Ok(names.transacted(KvClient::new(service).txn(both).await?.into_inner()))
            }
            Request::Grant { lease, ttl_s } => {
                let grant = pb::LeaseGrantRequest {
                    id: lease,
                    ttl: ttl_s,
                };
                Ok(Response::Leased {
                    ttl_s: LeaseClient::new(service)
                        .lease_grant(grant)
                        .await?
                        .into_inner()
                        .ttl,
                })
            }
            Request::KeepAlive { lease } => {
                let once = futures::stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
                let mut responses = LeaseClient::new(service)
                    .lease_keep_alive(once)
                    .await?
                    .into_inner();
                let renewed = responses
                    .message()
                    .await?
                    .ok_or_else(|| Status::unavailable("the stream ended"))?;
                // etcd answers a keep-alive of an unknown lease with TTL 0, not with an error.
                Ok(if renewed.ttl > 0 {
                    Response::Leased { ttl_s: renewed.ttl }
                } else {
                    Response::NoSuchLease
                })
            }
            Request::Revoke { lease } => {
                let revoked = LeaseClient::new(service)
                    .lease_revoke(pb::LeaseRevokeRequest { id: lease })
                    .await?;
                Ok(Response::Revoked {
                    revision: revision(revoked.into_inner().header),
                })
            }
            Request::Compact { revision } => {
                KvClient::new(service)
                    .compact(pb::CompactionRequest {
                        revision,
                        physical: false,
                    })
                    .await?;
                Ok(Response::Compacted)
            }
        }
    }
}

/// Only verdicts of the state machine are certain. Even "no leader" or "no space" can follow a
/// proposal.
fn failure(request: &Request, status: &Status) -> Outcome {
    let reason = format!("{:?}: {}", status.code(), status.message());
    match (request, status.code()) {
        (Request::Get { .. } | Request::List | Request::Page { .. }, _)
        | (Request::Compact { .. } | Request::PutAfterRead { .. }, Code::OutOfRange) => {
            Outcome::Refused(reason)
        }
        (_, Code::NotFound) if status.message() == "etcdserver: requested lease not found" => {
            Outcome::Done(Response::NoSuchLease)
        }
        (_, Code::ResourceExhausted) if status.message() == "etcdserver: too many requests" => {
            Outcome::Refused(reason)
        }
        _ => Outcome::Unknown(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, Value};

    #[test]
    fn a_failed_write_is_unknown_unless_the_state_machine_refused_it() {
        let put = Request::Put {
            key: Key(0),
            value: Value(1),
            lease: Some(1),
        };
        assert!(failure(&put, &Status::unavailable("etcdserver: no leader")).is_unknown());
        assert!(failure(&put, &Status::not_found("no such route")).is_unknown());
        let no_lease = Status::not_found("etcdserver: requested lease not found");
        assert_eq!(
            failure(&put, &no_lease),
            Outcome::Done(Response::NoSuchLease)
        );
    }
}
