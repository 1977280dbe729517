//! Shared by locks and elections: the requests with which they keep their [`queue`].
//!
//! Every step is an ordinary request from the same caller, subject to the same checks.

pub(super) mod queue;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_server::Kv;
use kontiki_api::etcdserverpb::lease_server::Lease;
use kontiki_api::mvccpb::Event;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use tonic::Status;

use super::Edge;
use super::access::Sender;
use crate::error::StoreError;
use crate::limits::SESSION_TTL_S;
use crate::watch::{WatchStream, WatchStreamOptions};

/// Issues requests on behalf of a caller.
#[derive(Clone)]
pub(super) struct Session {
    edge: Edge,
    sender: Sender,
}

impl Session {
    pub(super) fn new(edge: &Edge, sender: Sender) -> Self {
        Self {
            edge: edge.clone(),
            sender,
        }
    }

    pub(super) async fn range(
        &self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        Ok(self
            .edge
            .range(self.sender.request(request))
            .await?
            .into_inner())
    }

    pub(super) async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(self
            .edge
            .txn(self.sender.request(request))
            .await?
            .into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let request = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        Ok(self
            .edge
            .delete_range(self.sender.request(request))
            .await?
            .into_inner())
    }

    /// Returns `lease`, or grants a new one, which nobody renews.
    pub(super) async fn lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }

        let grant = pb::LeaseGrantRequest {
            ttl: SESSION_TTL_S,
            id: 0,
        };
        Ok(self
            .edge
            .lease_grant(self.sender.request(grant))
            .await?
            .into_inner()
            .id)
    }

    pub(super) fn header(&self, revision: i64) -> pb::ResponseHeader {
        self.edge.header(revision)
    }

    pub(super) fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Events {
        let mut stream = self
            .edge
            .member
            .reader()
            .watch()
            .stream_with(WatchStreamOptions::default());

        stream.create(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        Events {
            stream,
            waiting: Vec::new().into_iter(),
            member: self.edge.member.clone(),
        }
    }
}

/// The events of one watch.
pub(super) struct Events {
    stream: WatchStream,
    waiting: std::vec::IntoIter<Event>,
    member: crate::member::Member,
}

impl Events {
    pub(super) async fn next(&mut self) -> Result<Event, Status> {
        loop {
            if let Some(event) = self.waiting.next() {
                return Ok(event);
            }

            let response = tokio::select! {
                biased;
                () = self.member.stopped() => return Err(StoreError::Stopped.into()),
                answer = self.stream.next() => answer.decoded(),
            };
            self.stream.sent();

            if response.canceled {
                // Compacted in the meantime.
                return Err(StoreError::Compacted.into());
            }
            self.waiting = response.events.into_iter();
        }
    }
}

/// Selects the oldest key under `prefix`.
pub(super) fn by_creation(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..Default::default()
    }
}

/// Runs `success` if `key` was created at `revision` (0 means that it does not exist), else
/// `failure`.
pub(super) fn if_created_at(
    key: &Bytes,
    revision: i64,
    success: Vec<Request>,
    failure: Vec<Request>,
) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    };
    let ops = |requests: Vec<Request>| {
        requests
            .into_iter()
            .map(|r| pb::RequestOp { request: Some(r) })
            .collect()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: ops(success),
        failure: ops(failure),
    }
}

pub(super) fn put(key: &Bytes, value: Bytes, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..Default::default()
    })
}

pub(super) fn delete(key: &Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    })
}

pub(super) fn prefix_of(name: &Bytes) -> Bytes {
    [&name[..], b"/"].concat().into()
}

/// The end of the range of all keys with `prefix`, which always ends in a slash.
fn prefix_end(prefix: &Bytes) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix ends in a slash") += 1;
    end.into()
}
