//! The KV service.

use futures::FutureExt;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_server::Kv;
use prost::Message;
use tonic::{Request, Response, Status};

use super::access::{Sender, split};
use super::offloading::{Turn, in_turn, respond};
use super::range_stream;
use super::{Edge, response};
use crate::auth::{AuthState, Caller};
use crate::command::Command;
use crate::error::StoreError;
use crate::ids::Revision;
use crate::io::clock::Stopwatch;
use crate::metrics::RequestKind;
use crate::state::check;

impl Edge {
    fn check_size(&self, encoded_bytes: usize) -> Result<(), StoreError> {
        if encoded_bytes > self.config.max_request_bytes {
            return Err(StoreError::RequestTooLarge);
        }
        Ok(())
    }

    async fn read_range(
        &self,
        sender: &Sender,
        request: &pb::RangeRequest,
    ) -> Result<(pb::RangeResponse, Option<Turn>), StoreError> {
        let reader = self.member.reader();
        // A revision that a follower has answered is not in the future.
        if request.revision > 0 && request.revision > reader.revision().0 {
            self.member.await_followers().boxed().await;
        }

        if !reader.is_heavy_range(request) {
            return Ok((reader.range(request)?, None));
        }

        let reader = reader.clone();
        let request = request.clone();
        in_turn(sender, move || reader.range(&request))
            .boxed()
            .await
    }

    async fn read_txn(
        &self,
        sender: &Sender,
        request: &pb::TxnRequest,
    ) -> Result<(pb::TxnResponse, Option<Turn>), StoreError> {
        let reader = self.member.reader();
        if !reader.is_heavy_txn(request) {
            return Ok((reader.txn(request)?, None));
        }

        let reader = reader.clone();
        let request = request.clone();
        in_turn(sender, move || reader.txn(&request)).boxed().await
    }

    /// Reads after the read barrier, unless the read is serializable, and records the latency.
    async fn read_settled<T>(
        &self,
        kind: RequestKind,
        serializable: bool,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let since = Stopwatch::start();
        let settled = if serializable || planted!(StaleRead) {
            Ok(())
        } else {
            self.member.read_barrier().await
        };
        let answer = match settled {
            Ok(()) => read.await,
            Err(error) => Err(error),
        };

        self.member
            .metrics()
            .requests
            .note(kind, answer.is_ok(), since.elapsed());
        answer
    }
}

#[tonic::async_trait]
impl Kv for Edge {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        if !request.get_ref().serializable {
            self.refuse_learner()?;
        }
        self.refuse_quarantined()?;
        let (sender, request) = split(request);
        check::range(&request)?;

        // These futures are lazy: the barrier runs first, then the permission check, then the read.
        let read = self.read_range(&sender, &request);
        let may = |auth: &AuthState, caller: &Caller| {
            auth.may_read(caller, &request.key, &request.range_end)
        };
        let permitted_read = self.read_as(&sender, may, read);
        let (mut answer, turn) = self
            .read_settled(RequestKind::Range, request.serializable, permitted_read)
            .await?;

        answer.header = self.complete(answer.header);
        Ok(respond(answer, turn))
    }

    type RangeStreamStream = range_stream::Parts;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<range_stream::Parts>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        Ok(Response::new(
            range_stream::start(self.clone(), sender, request).await?,
        ))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        check::put(&request)?;
        self.check_size(request.encoded_len())?;

        let caller = self.caller(&sender).await?;
        let command = Command::Put(request);
        let mut answer = response!(self.member.propose_as(&caller, command).await, Put);

        answer.header = self.complete(answer.header);
        Ok(Response::new(answer))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        check::delete_range(&request)?;
        self.check_size(request.encoded_len())?;

        let caller = self.caller(&sender).await?;
        let command = Command::DeleteRange(request);
        let mut answer = response!(self.member.propose_as(&caller, command).await, DeleteRange);

        answer.header = self.complete(answer.header);
        Ok(respond(answer, None))
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        check::txn(&request, self.config.max_txn_ops)?;
        self.check_size(request.encoded_len())?;

        let (mut answer, turn) = if check::is_read_only(&request) {
            let reader = self.member.reader();
            let serializable = check::is_serializable(&request);
            let may = |auth: &AuthState, caller: &Caller| reader.may_txn(auth, caller, &request);
            let read = self.read_as(&sender, may, self.read_txn(&sender, &request));
            self.read_settled(RequestKind::ReadonlyTxn, serializable, read)
                .await?
        } else {
            let command = Command::Txn(request);
            let reply = match sender.group_commit() {
                // Boxed, so that the futures of other clients' calls stay small.
                Some(group) => group.propose(&self.member, command).boxed().await,
                None => {
                    let caller = self.caller(&sender).await?;
                    self.member.write(&caller, command).await
                }
            };
            (response!(reply, Txn), None)
        };

        answer.header = self.complete(answer.header);
        Ok(respond(answer, turn))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        let revision = Revision(request.revision);
        let physical = request.physical;

        let caller = self.caller(&sender).await?;
        let command = Command::Compact(request);
        let mut answer = response!(self.member.propose_as(&caller, command).await, Compact);

        if physical {
            self.member.reader().compacted_physically(revision).await;
        }
        answer.header = self.complete(answer.header);
        Ok(Response::new(answer))
    }
}
