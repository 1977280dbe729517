//! Sends the requests of a history over gRPC, and translates the responses.
//!
//! It has no timeouts and never retries, because a retried write could take effect twice. What it cannot translate
//! becomes a key, value or revision that no request has written, so that the checker reports it.

use bytes::Bytes;
use futures::channel::mpsc;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use kontiki_api::etcdserverpb::{self as pb, compare, request_op, response_op};
use kontiki_api::mvccpb;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Code, Status, Streaming};

use crate::{Delivery, Event, Key, KeyValue, LeaseId, Outcome, Replica, Request, Response, Revision, Value};

const PREFIX: &str = "verify/";
const PREFIX_END: &str = "verify0";

const FOREIGN_KEY: Key = Key(u16::MAX);
const FOREIGN_VALUE: Value = Value(u64::MAX);
const NO_REVISION: Revision = -1;

/// A client of one member. Its futures own a clone of the service, so the service need not be `Sync`.
#[derive(Clone, Debug)]
pub struct Client<T> {
    service: T,
    serializable: bool,
}

impl<T> Client<T>
where
    T: GrpcService<Body> + Clone,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    pub fn new(service: T) -> Self {
        Self { service, serializable: false }
    }

    /// Makes `Get` and `List` serializable. The checker still takes them as linearizable, and should object.
    #[must_use]
    pub fn serializable(self, serializable: bool) -> Self {
        Self { serializable, ..self }
    }

    pub fn send(&self, request: &Request) -> impl Future<Output = Outcome> + use<T> {
        let (client, request) = (self.clone(), request.clone());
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
        async move {
            let range = pb::RangeRequest { count_only: true, ..list(false) };
            Ok(revision(kv.range(range).await?.into_inner().header))
        }
    }

    /// What the member holds, by a serializable read. `member` only labels the result.
    pub fn replica(&self, member: usize) -> impl Future<Output = Result<Replica, Status>> + use<T> {
        let mut kv = KvClient::new(self.service.clone());
        async move {
            let range = kv.range(list(true)).await?.into_inner();
            Ok(Replica { member, revision: revision(range.header), found: range.kvs.iter().map(key_value).collect() })
        }
    }

    /// Watches all keys on a new stream, starting with the revision `from`.
    pub fn watch(&self, from: Revision) -> impl Future<Output = Result<Watching, Status>> + use<T> {
        let mut watch = WatchClient::new(self.service.clone());
        async move {
            let create = pb::WatchCreateRequest {
                key: PREFIX.into(),
                range_end: PREFIX_END.into(),
                start_revision: from,
                progress_notify: true,
                ..Default::default()
            };
            let (requests, queued) = mpsc::unbounded();
            enqueue(&requests, RequestUnion::CreateRequest(create));
            let responses = watch.watch(queued).await?.into_inner();
            Ok(Watching { requests, responses, ended: false })
        }
    }

    async fn call(self, request: &Request) -> Result<Response, Status> {
        let Self { service, serializable } = self;
        match *request {
            Request::Get { key } => Ok(read(KvClient::new(service).range(get(key, serializable)).await?.into_inner())),
            Request::List => Ok(read(KvClient::new(service).range(list(serializable)).await?.into_inner())),
            Request::Put { key, value, lease } => {
                let written = KvClient::new(service).put(put(key, value, lease)).await?.into_inner();
                Ok(Response::Written { revision: revision(written.header) })
            }
            Request::Delete { key } => {
                let delete = pb::DeleteRangeRequest { key: name(key), ..Default::default() };
                let done = KvClient::new(service).delete_range(delete).await?.into_inner();
                let revision = if matches!(done.deleted, 0 | 1) { revision(done.header) } else { NO_REVISION };
                Ok(Response::Deleted { revision, existed: done.deleted != 0 })
            }
            Request::Swap { key, mod_revision, value } => {
                Ok(transacted(KvClient::new(service).txn(swap(key, mod_revision, value)).await?.into_inner()))
            }
            Request::PutPair { keys, value } => {
                let success = keys.map(|key| put_step(key, value)).into();
                let pair = pb::TxnRequest { success, ..Default::default() };
                Ok(transacted(KvClient::new(service).txn(pair).await?.into_inner()))
            }
            Request::Grant { lease, ttl_s } => {
                let grant = pb::LeaseGrantRequest { id: lease, ttl: ttl_s };
                Ok(Response::Leased { ttl_s: LeaseClient::new(service).lease_grant(grant).await?.into_inner().ttl })
            }
            Request::KeepAlive { lease } => {
                let once = futures::stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
                let mut responses = LeaseClient::new(service).lease_keep_alive(once).await?.into_inner();
                let renewed = responses.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
                Ok(if renewed.ttl > 0 { Response::Leased { ttl_s: renewed.ttl } } else { Response::NoSuchLease })
            }
            Request::Revoke { lease } => {
                let revoked = LeaseClient::new(service).lease_revoke(pb::LeaseRevokeRequest { id: lease }).await?;
                Ok(Response::Revoked { revision: revision(revoked.into_inner().header) })
            }
            Request::Compact { revision } => {
                KvClient::new(service).compact(pb::CompactionRequest { revision, physical: false }).await?;
                Ok(Response::Compacted)
            }
        }
    }
}

/// An open watch. Dropping it closes the stream.
#[derive(Debug)]
pub struct Watching {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    ended: bool,
}

impl Watching {
    /// The next delivery, or `None` once the watch has ended or failed. Cancel-safe.
    pub async fn next(&mut self) -> Option<Delivery> {
        while !self.ended {
            let Ok(Some(response)) = self.responses.message().await else { break };
            self.ended = response.canceled || response.compact_revision != 0;
            if response.compact_revision != 0 {
                return Some(Delivery::Compacted(response.compact_revision));
            }
            if !response.events.is_empty() {
                return Some(Delivery::Events(response.events.iter().map(event).collect()));
            }
            if !response.created && !response.canceled {
                return Some(Delivery::Progress(revision(response.header)));
            }
        }
        self.ended = true;
        None
    }

    /// Asks for a [`Delivery::Progress`]. A member ignores this while the watch lags.
    pub fn request_progress(&self) {
        enqueue(&self.requests, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }
}

fn enqueue(requests: &mpsc::UnboundedSender<pb::WatchRequest>, request: RequestUnion) {
    // It fails only if the stream has ended, which the responses show.
    let _ = requests.unbounded_send(pb::WatchRequest { request_union: Some(request) });
}

/// Only verdicts of the state machine are certain. Even "no leader" or "no space" can follow a proposal.
fn failure(request: &Request, status: &Status) -> Outcome {
    let reason = format!("{:?}: {}", status.code(), status.message());
    match (request, status.code()) {
        (Request::Get { .. } | Request::List, _) | (Request::Compact { .. }, Code::OutOfRange) => {
            Outcome::Refused(reason)
        }
        (_, Code::NotFound) if status.message() == "etcdserver: requested lease not found" => {
            Outcome::Done(Response::NoSuchLease)
        }
        _ => Outcome::Unknown(reason),
    }
}

/// Padded, so that the store sorts names as the checker sorts keys.
fn name(key: Key) -> Bytes {
    format!("{PREFIX}{:05}", key.0).into()
}

fn text(value: Value) -> Bytes {
    value.0.to_string().into()
}

fn get(key: Key, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: name(key), serializable, ..Default::default() }
}

fn list(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), serializable, ..Default::default() }
}

fn put(key: Key, value: Value, lease: Option<LeaseId>) -> pb::PutRequest {
    pb::PutRequest { key: name(key), value: text(value), lease: lease.unwrap_or(0), ..Default::default() }
}

fn put_step(key: Key, value: Value) -> pb::RequestOp {
    pb::RequestOp { request: Some(request_op::Request::RequestPut(put(key, value, None))) }
}

fn swap(key: Key, mod_revision: Revision, value: Value) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: name(key),
        range_end: Bytes::new(),
        target_union: Some(compare::TargetUnion::ModRevision(mod_revision)),
    };
    let read = pb::RequestOp { request: Some(request_op::Request::RequestRange(get(key, false))) };
    pb::TxnRequest { compare: vec![unchanged], success: vec![put_step(key, value)], failure: vec![read] }
}

fn revision(header: Option<pb::ResponseHeader>) -> Revision {
    header.map_or(NO_REVISION, |header| header.revision)
}

fn read(range: pb::RangeResponse) -> Response {
    Response::Read { revision: revision(range.header), found: range.kvs.iter().map(key_value).collect() }
}

fn transacted(txn: pb::TxnResponse) -> Response {
    let revision = revision(txn.header);
    if txn.succeeded {
        return Response::Written { revision };
    }
    match txn.responses.as_slice() {
        [pb::ResponseOp { response: Some(response_op::Response::ResponseRange(range)) }] if range.kvs.len() <= 1 => {
            Response::Conflict { revision, found: range.kvs.first().map(key_value) }
        }
        _ => Response::Conflict { revision: NO_REVISION, found: None },
    }
}

fn event(event: &mvccpb::Event) -> Event {
    let kv = key_value(event.kv.as_ref().unwrap_or(&mvccpb::KeyValue::default()));
    match mvccpb::event::EventType::try_from(event.r#type) {
        Ok(mvccpb::event::EventType::Put) => Event::Put(kv),
        Ok(mvccpb::event::EventType::Delete) => Event::Delete { key: kv.key, revision: kv.mod_revision },
        Err(_) => Event::Put(KeyValue { value: FOREIGN_VALUE, ..kv }),
    }
}

fn key_value(kv: &mvccpb::KeyValue) -> KeyValue {
    let key = kv.key.strip_prefix(PREFIX.as_bytes()).and_then(number).map(Key);
    let value = number(&kv.value).map(Value);
    KeyValue {
        key: key.filter(|key| name(*key) == kv.key).unwrap_or(FOREIGN_KEY),
        value: value.filter(|value| text(*value) == kv.value).unwrap_or(FOREIGN_VALUE),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: (kv.lease != 0).then_some(kv.lease),
    }
}

fn number<N: std::str::FromStr>(digits: &[u8]) -> Option<N> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_client_would_write_is_recognised() {
        let decoded = |key: &'static str, value: &'static str| {
            let kv = key_value(&mvccpb::KeyValue { key: key.into(), value: value.into(), ..Default::default() });
            (kv.key, kv.value)
        };
        assert_eq!(decoded("verify/00007", "12"), (Key(7), Value(12)));
        assert_eq!(decoded("verify/7", "+12"), (FOREIGN_KEY, FOREIGN_VALUE));
        assert_eq!(decoded("other", ""), (FOREIGN_KEY, FOREIGN_VALUE));
    }

    #[test]
    fn a_failed_write_is_unknown_unless_the_state_machine_refused_it() {
        let put = Request::Put { key: Key(0), value: Value(1), lease: Some(1) };
        assert!(failure(&put, &Status::unavailable("etcdserver: no leader")).is_unknown());
        assert!(failure(&put, &Status::not_found("no such route")).is_unknown());
        let no_lease = Status::not_found("etcdserver: requested lease not found");
        assert_eq!(failure(&put, &no_lease), Outcome::Done(Response::NoSuchLease));
    }
}
