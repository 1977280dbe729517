//! Handles calls from other members.

use std::fmt::Display;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::read_index::encode_index;
use super::shared::Shared;
use crate::cluster::join::MemberList;
use crate::consensus::fetch::ONLY_LEADER;
use crate::consensus::transfer::Received;
use crate::consensus::wire;
use crate::ids::{LeaseId, MemberId};
use crate::io::disk_full;
use crate::io::offload::blocking;
use crate::io::time::timeout;
use crate::metrics::PeerTraffic;
use crate::transport::{Answer, Deferred, Kind, LANES, Service};
use crate::{codec, limits};

/// What a member knows of another member's past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Standing {
    Unknown,
    Joined,
    Removed,
}

/// Holds the member weakly, because the member's own tasks hold the service.
pub(super) struct PeerService(pub(super) Weak<Shared>);

impl Service for PeerService {
    fn call(
        &self,
        from: MemberId,
        kind: Kind,
        body: Bytes,
        deferred: Deferred,
    ) -> BoxFuture<'static, Option<Answer>> {
        let Some(shared) = self.0.upgrade() else {
            return futures::future::ready(Some(Err("stopped".to_owned()))).boxed();
        };
        if !shared.origin.is_unconfirmed() || !is_of_raft(kind) {
            return dispatch(shared, from, kind, body, deferred);
        }

        async move {
            match shared.screen(from, kind).await {
                Ok(()) => dispatch(shared, from, kind, body, deferred).await,
                Err(reason) => Some(Err(reason)),
            }
        }
        .boxed()
    }

    fn connected(&self, member: MemberId) {
        let Some(shared) = self.0.upgrade() else {
            return;
        };
        let back = shared.clone();
        shared.tasks.spawn(async move {
            back.raft.reset_backoff(member).await;
            back.connect_to(member).await;
        });
    }

    fn disconnected(&self, member: MemberId) {
        if let Some(shared) = self.0.upgrade() {
            // If the queue is full, disconnects are being handled already.
            let _ = shared.disconnects.try_send(member);
        }
    }

    fn is_removed(&self, member: MemberId) -> bool {
        let Some(shared) = self.0.upgrade() else {
            return false;
        };
        // A removed member stays connected while Raft still replicates to it.
        shared.reader.members().is_removed(member) && !shared.is_in_raft(member)
    }

    fn is_of_duplicate_cluster(&self, member: MemberId, is_certified: bool) -> bool {
        self.0
            .upgrade()
            .is_some_and(|shared| shared.detect_duplicate(member, is_certified))
    }

    fn peer_urls(&self, member: Option<MemberId>) -> BoxFuture<'static, Vec<String>> {
        let shared = self.0.upgrade();
        async move {
            match shared {
                Some(shared) => shared.peer_urls(member).await,
                None => Vec::new(),
            }
        }
        .boxed()
    }

    fn page(&self, path: &str) -> Option<http::Response<String>> {
        self.0.upgrade()?.page(path)
    }

    fn traffic(&self, member: MemberId) -> PeerTraffic {
        self.0
            .upgrade()
            .map_or_else(PeerTraffic::default, |shared| {
                shared.metrics.peers.peer(member)
            })
    }
}

fn dispatch(
    shared: Arc<Shared>,
    from: MemberId,
    kind: Kind,
    body: Bytes,
    deferred: Deferred,
) -> BoxFuture<'static, Option<Answer>> {
    // Frequent calls have small futures of their own; the shared one is as large as its largest
    // branch.
    match kind {
        Kind::Append => async move { Some(shared.append(body).await) }.boxed(),
        Kind::Heartbeat => async move { Some(shared.heartbeat(body).await) }.boxed(),
        Kind::Propose => async move { shared.propose_for(body, deferred).await }.boxed(),
        Kind::Version if !body.is_empty() => {
            futures::future::ready(Some(Ok(shared.links.report()))).boxed()
        }
        _ => async move { Some(shared.call(from, kind, body).await) }.boxed(),
    }
}

/// Whether the answer counts for a quorum, or the call changes the log.
fn is_of_raft(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Vote | Kind::PreVote | Kind::Heartbeat | Kind::Append | Kind::SnapshotBegin
    )
}

fn text(error: impl Display) -> String {
    error.to_string()
}

fn encoded<T: serde::Serialize>(answer: &T) -> Bytes {
    codec::encode(answer).into()
}

impl Shared {
    /// Opens all connections between members in advance, because after a change of leader, writes
    /// would wait for them.
    pub(super) fn connect_to_all(self: &Arc<Self>) {
        for member in self
            .raft
            .state()
            .membership
            .voter_ids()
            .filter(|member| *member != self.config.id)
        {
            let shared = self.clone();
            self.tasks
                .spawn(async move { shared.connect_to(member).await });
        }
    }

    async fn connect_to(&self, member: MemberId) {
        let clients = Vec::from_iter(
            LANES
                .into_iter()
                .filter_map(|lane| self.client(member, lane)),
        );
        // On failure, a connection is opened when the member comes back or is called.
        let opened = futures::future::join_all(clients.iter().map(|client| client.open_ahead()));
        self.stop.run_until_cancelled(opened).await;
    }

    async fn call(self: Arc<Self>, from: MemberId, kind: Kind, body: Bytes) -> Answer {
        match kind {
            Kind::Append | Kind::Heartbeat | Kind::Propose => unreachable!("handled by `dispatch`"),
            Kind::Vote | Kind::PreVote => {
                let request = codec::decode(&body).map_err(text)?;
                Ok(encoded(
                    &self.answer_candidate(kind, request).await.map_err(text)?,
                ))
            }
            Kind::TransferLeader => {
                let request = codec::decode(&body).map_err(text)?;
                Ok(encoded(
                    &self
                        .raft
                        .handle_transfer_leader(request)
                        .await
                        .map_err(text)?,
                ))
            }
            Kind::SnapshotBegin | Kind::SnapshotChunk | Kind::SnapshotEnd => {
                self.receive_snapshot(from, kind, body).await
            }
            Kind::ReadIndex => match self.read_index().await {
                Some(index) => Ok(encode_index(index)),
                None => Err("not the leader".to_owned()),
            },
            Kind::KeepAlive | Kind::TimeToLive => {
                Ok(self.handle_lease_call(kind, lease(&body)?).await)
            }
            Kind::IsKnown => Ok(encoded(&self.standing(from))),
            Kind::MemberList => Ok(encoded(&self.member_list().await)),
            Kind::MayChange => self.handle_may_change(&body),
            Kind::FetchBegin | Kind::FetchPart | Kind::FetchEnd => {
                self.send_state(from, kind, body).await
            }
            Kind::Moved => self.handle_move(from, &body),
            Kind::HashKv => self.handle_hash_kv(body).await,
            Kind::Version => Ok(Bytes::from_static(crate::version::ETCD_VERSION.as_bytes())),
        }
    }

    async fn append(&self, body: Bytes) -> Answer {
        let request = wire::decode_append(body).map_err(text)?;
        self.heard_from(&request.vote);
        let response = self.raft.handle_append(request).await.map_err(text)?;
        Ok(wire::encode_append_response(&response))
    }

    async fn heartbeat(&self, body: Bytes) -> Answer {
        let request = wire::decode_append(body).map_err(text)?;
        if !request.entries.is_empty() {
            return Err("a heartbeat has no entries".to_owned());
        }
        self.heard_from(&request.vote);
        self.contact.heartbeat.notify_one();
        let response = self.raft.handle_heartbeat(request).await.map_err(text)?;
        Ok(wire::encode_append_response(&response))
    }

    /// The member list after a read barrier, because a joining member was added only just now.
    pub(super) async fn member_list(self: &Arc<Self>) -> MemberList {
        // Without a leader, an old list is better than none.
        let _ = timeout(
            self.links.stretch(limits::IS_KNOWN_TIMEOUT),
            self.read_barrier(),
        )
        .await;
        self.local_member_list()
    }

    fn standing(&self, member: MemberId) -> Standing {
        if self.reader.members().is_removed(member) {
            Standing::Removed
        } else if self.reader.member_attributes(member).is_some() {
            Standing::Joined
        } else {
            Standing::Unknown
        }
    }

    fn is_in_raft(&self, member: MemberId) -> bool {
        self.raft
            .state()
            .membership
            .membership()
            .get_node(&member)
            .is_some()
    }

    async fn send_state(self: Arc<Self>, to: MemberId, kind: Kind, body: Bytes) -> Answer {
        if self.is_quarantined() {
            return Err("this member's state is corrupt".to_owned());
        }
        if kind == Kind::FetchBegin && *body == *ONLY_LEADER && self.read_index().await.is_none() {
            return Err("not the leader".to_owned());
        }
        let given = blocking(move || match kind {
            Kind::FetchBegin => self.state_copies.begin(to, &self.storage),
            Kind::FetchPart => self.state_copies.part(to, body),
            _ => {
                self.state_copies.end(to);
                Ok(Bytes::new())
            }
        });
        given.await.map_err(text)
    }

    async fn receive_snapshot(&self, from: MemberId, kind: Kind, body: Bytes) -> Answer {
        let snapshots = self.snapshots.clone();
        let received = blocking(move || match kind {
            Kind::SnapshotBegin => snapshots.begin(from, &body).map(|()| None),
            Kind::SnapshotChunk => snapshots.chunk(from, body).map(|()| None),
            _ => snapshots.end(from, &body).map(Some),
        });
        let received = received.await;
        if received.as_ref().is_err_and(disk_full::is_full) {
            let place = disk_full::describe(&self.config.data_dir);
            tracing::warn!(%from, "{place} has no space for a snapshot; rejecting it");
        }
        let Some(Received { vote, meta, dir }) = received.map_err(text)? else {
            return Ok(Bytes::new());
        };
        tracing::info!(%from, %meta, "installing a snapshot");
        self.metrics.server.snapshots_applying.inc();
        let installed = self.raft.install_snapshot(vote, meta, dir).await;
        self.metrics.server.snapshots_applying.dec();
        Ok(encoded(&installed.map_err(text)?))
    }
}

fn lease(body: &[u8]) -> Result<LeaseId, String> {
    let number = body.try_into().map_err(|_| "the body has eight bytes")?;
    Ok(LeaseId(i64::from_le_bytes(number)))
}
