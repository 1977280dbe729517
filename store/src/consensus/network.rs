//! openraft's network over the peer transport.
//!
//! Appends are pipelined. Heartbeats and votes use the control lane, so that they never queue
//! behind data; snapshots use the bulk lane.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::Either;
use futures::{FutureExt, Stream, StreamExt, TryFutureExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::RPCOption;
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, raft};

use super::pipeline::{Reported, Span, pipeline};
use super::retention::{Retained, Retention, Transfer};
use super::state_machine::{Copier, SnapshotData};
use super::transfer::{SendError, send};
use super::types::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, Types, Vote, VoteRequest, VoteResponse,
};
use super::{Storage, wire};
use crate::cluster::Address;
use crate::codec;
use crate::ids::MemberId;
use crate::io::checkpoint::CheckpointDir;
use crate::io::offload::discard;
use crate::io::time;
use crate::limits::{PEER_APPEND_SILENCE, RAFT_CALL_TIMEOUT_MIN, SNAPSHOT_RETRY_PAUSE};
use crate::transport::client::{Client, Clients};
use crate::transport::{Kind, Lane, PeerError};

/// Creates a [`Peer`] per follower and purpose.
pub(crate) struct Network<S> {
    clients: Arc<Clients>,
    retention: Retention,
    copier: Copier,
    storage: PhantomData<fn() -> S>,
}

impl<S: Storage> Network<S> {
    pub(super) fn new(clients: Arc<Clients>, retention: Retention, copier: Copier) -> Self {
        Self {
            clients,
            retention,
            copier,
            storage: PhantomData,
        }
    }

    fn peer(&self, target: MemberId, address: &Address, (lane, kind): (Lane, Kind)) -> Peer<S> {
        Peer {
            me: self.clients.me().member,
            kind,
            appends: self.clients.get(target, address, lane),
            control: self.clients.get(target, address, Lane::Control),
            bulk: self.clients.get(target, address, Lane::Bulk),
            retention: self.retention.clone(),
            copier: self.copier.clone(),
            storage: PhantomData,
        }
    }
}

impl<S: Storage> RaftNetworkFactory<Types> for Network<S> {
    type Network = Peer<S>;

    async fn new_client(&mut self, target: MemberId, address: &Address) -> Peer<S> {
        self.peer(target, address, (Lane::Append, Kind::Append))
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, address: &Address) -> Peer<S> {
        self.peer(target, address, (Lane::Control, Kind::Heartbeat))
    }
}

/// openraft's client for one member.
pub(crate) struct Peer<S> {
    me: MemberId,
    /// Whether this client sends appends or heartbeats.
    kind: Kind,
    appends: Arc<Client>,
    control: Arc<Client>,
    bulk: Arc<Client>,
    retention: Retention,
    copier: Copier,
    storage: PhantomData<fn() -> S>,
}

impl<S: Storage> Peer<S> {
    /// Sends a copy of the state. It may be newer than Raft believes, so that Raft repeats some
    /// entries.
    async fn send_copy(&self, vote: Vote, storage: S) -> Result<SnapshotResponse, SendError> {
        // Raft tries several times a second for as long as the follower is down.
        self.bulk.ordered().await?;

        let sending = async {
            let (meta, dir) = self.copier.copy(storage).await?;
            let path = dir.path().to_owned();
            let _removed = RemovedElsewhere(Some(dir));
            send(&self.bulk, vote, meta, &path).await
        };
        let sent = sending.await;

        if let Err(error @ (SendError::Peer(PeerError::Refused(_)) | SendError::Io(_))) = &sent {
            tracing::warn!(member = %self.bulk.member(), %error, "failed to send database snapshot");
            time::sleep(SNAPSHOT_RETRY_PAUSE).await;
        }
        sent
    }

    /// Sends one append or heartbeat. The timeout includes the time to connect.
    async fn append(&self, request: AppendEntriesRequest, timeout: Duration) -> Reported {
        let span = Span::of(&request);
        let body = wire::encode_append(request);
        let timeout = timeout.max(RAFT_CALL_TIMEOUT_MIN);

        let answer = self.appends.call(self.kind, body, timeout).await;
        let (result, _) = span.result(decode_response(answer)?);
        Ok(result)
    }

    /// Raft sends a follower no further heartbeat until this one has ended.
    async fn heartbeat(&self, request: AppendEntriesRequest, timeout: Duration) -> Reported {
        let reported = self.append(request, timeout).await;
        reported.inspect_err(|_| self.appends.traffic().heartbeat_failures.inc())
    }

    /// Connects, and then sends the appends in order without waiting for their responses.
    async fn replicate<I: Stream<Item = AppendEntriesRequest>>(
        &self,
        requests: I,
    ) -> Result<impl Stream<Item = Reported> + use<S, I>, RPCError<Types>> {
        let connected = self.appends.ordered().await;
        let connection = connected.map_err(|error| rpc_error(&error))?;

        let send = move |request| {
            // The request is sent here, to keep the order. The future only waits.
            let body = wire::encode_append(request);
            let call = connection.call_unless_silent(Kind::Append, body, PEER_APPEND_SILENCE);
            async move { decode_response(async { call?.await }.await) }
        };

        let follower = self.appends.member();
        let retained = Arc::new(self.retention.hold(follower, Transfer::Entries));
        let mut at_start = Some(retained.clone());
        let requests = requests.inspect(move |request| {
            // A stream that only carries the commit index needs no log.
            if let Some(retained) = at_start.take_if(|_| !request.entries.is_empty()) {
                retained.keep_after(request.prev_log_id);
            }
        });
        Ok(while_retained(pipeline(requests, send), retained))
    }

    /// Sends an election message and decodes the response.
    async fn call<Q: serde::Serialize, A: serde::de::DeserializeOwned>(
        &self,
        (kind, action): (Kind, RPCTypes),
        request: &Q,
        timeout: Duration,
    ) -> Result<A, RPCError<Types>> {
        let body = Bytes::from(codec::encode(request));
        let timeout = timeout.max(RAFT_CALL_TIMEOUT_MIN);
        let answer = match time::timeout(timeout, self.control.call(kind, body, timeout)).await {
            Ok(answer) => answer.map_err(|error| rpc_error(&error))?,
            Err(_) => {
                let target = self.control.member();
                return Err(RPCError::Timeout(Timeout {
                    action,
                    id: self.me,
                    target,
                    timeout,
                }));
            }
        };
        codec::decode(&answer).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

/// Fails the stream once the log is no longer kept for it. Raft then sends a snapshot.
fn while_retained(
    results: impl Stream<Item = Reported>,
    retained: Arc<Retained>,
) -> impl Stream<Item = Reported> {
    async_stream::stream! {
        let mut results = pin!(results.take_until(retained.cut()));
        while let Some(result) = results.next().await {
            if let Ok(Ok(last)) = result {
                retained.keep_after(last);
            }
            yield result;
        }

        if retained.cut().now_or_never().is_some() {
            let error = io::Error::other("the follower is further behind than the log is kept");
            yield Err(RPCError::Network(NetworkError::new(&error)));
        }
    }
}

/// Removes a checkpoint on another thread. It may hold the last links to gigabytes, whose removal
/// would stall the store's thread.
struct RemovedElsewhere(Option<CheckpointDir>);

impl Drop for RemovedElsewhere {
    fn drop(&mut self) {
        discard(self.0.take());
    }
}

/// openraft backs off from an unreachable peer, but retries at once after a lost connection.
fn rpc_error(error: &PeerError) -> RPCError<Types> {
    match error {
        PeerError::NotSent(_) => RPCError::Unreachable(Unreachable::new(error)),
        PeerError::Lost(_) | PeerError::Refused(_) => RPCError::Network(NetworkError::new(error)),
    }
}

fn decode_response(
    answer: Result<Bytes, PeerError>,
) -> Result<AppendEntriesResponse, RPCError<Types>> {
    let answer = answer.map_err(|error| rpc_error(&error))?;
    wire::decode_append_response(answer)
        .map_err(|error| RPCError::Network(NetworkError::new(&error)))
}

impl<S: Storage> RaftNetworkV2<Types> for Peer<S> {
    type SnapshotData = SnapshotData<S>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest,
        option: RPCOption,
    ) -> Reported {
        self.append(request, option.hard_ttl()).await
    }

    fn stream_append<'s, I>(
        &'s mut self,
        requests: I,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Reported>, RPCError<Types>>>
    where
        I: Stream<Item = AppendEntriesRequest> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;
        let timeout = option.hard_ttl();
        let results: BoxStream<'s, Reported> = if peer.kind == Kind::Heartbeat {
            Box::pin(requests.then(move |request| peer.heartbeat(request, timeout)))
        } else {
            Box::pin(peer.replicate(requests).try_flatten_stream())
        };
        Box::pin(futures::future::ready(Ok(results)))
    }

    async fn vote(
        &mut self,
        request: raft::VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<raft::VoteResponse<Types>, RPCError<Types>> {
        let request = VoteRequest::from_core(request);
        let call = self.call((Kind::Vote, RPCTypes::Vote), &request, option.soft_ttl());
        call.await.map(VoteResponse::into_core)
    }

    async fn pre_vote(
        &mut self,
        request: raft::VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<raft::VoteResponse<Types>, RPCError<Types>> {
        let request = VoteRequest::from_core(request);
        let call = self.call((Kind::PreVote, RPCTypes::Vote), &request, option.soft_ttl());
        call.await.map(VoteResponse::into_core)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Types, SnapshotData<S>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<raft::SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData::Live(storage) = snapshot.snapshot else {
            let error = io::Error::other("only the live state is sent");
            return Err(StreamingError::Network(NetworkError::new(&error)));
        };

        let retained = self.retention.hold(self.bulk.member(), Transfer::Snapshot);
        retained.keep_after(snapshot.meta.last_log_id);

        let transfer = pin!(self.send_copy(vote, storage));
        match futures::future::select(transfer, pin!(cancel)).await {
            Either::Left((Ok(response), _)) => Ok(raft::SnapshotResponse::new(response.vote)),
            Either::Left((Err(SendError::Peer(error)), _)) => Err(rpc_error(&error).into()),
            Either::Left((Err(error), _)) => {
                Err(StreamingError::Network(NetworkError::new(&error)))
            }
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: raft::TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<raft::TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = TransferLeaderRequest::from_core(&request);
        let message = (Kind::TransferLeader, RPCTypes::TransferLeader);

        let response: TransferLeaderResponse =
            self.call(message, &request, option.soft_ttl()).await?;
        Ok(response.map_err(TransferLeaderError::into_core))
    }
}
