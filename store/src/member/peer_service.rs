//! Handles calls from other members.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::parts::Parts;
use super::refusal::{Handled, Refusal, to_answer};
use super::replica::Replica;
use super::{member_list, report};
use crate::codec;
use crate::consensus::wire;
use crate::ids::MemberId;
use crate::metrics::PeerTraffic;
use crate::transport::{Answer, Deferred, Kind, Service};

/// What a member knows of another member's past.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Standing {
    Unknown,
    Joined,
    Removed,
}

/// Holds the member weakly, because the member's own tasks hold the service.
pub(super) struct PeerService(pub(super) Weak<Parts>);

impl Service for PeerService {
    fn call(
        &self,
        from: MemberId,
        kind: Kind,
        body: Bytes,
        deferred: Deferred,
    ) -> BoxFuture<'static, Option<Answer>> {
        let Some(parts) = self.0.upgrade() else {
            return at_once(Some(Err(Refusal::Stopped)));
        };

        let is_admitted = || !parts.lost_log.is_unconfirmed() && parts.rollback.admits(from);
        if !is_raft_message(kind) || is_admitted() {
            return dispatch(parts, from, kind, body, deferred);
        }

        async move {
            match screen(&parts, from, kind).await {
                Ok(()) => dispatch(parts, from, kind, body, deferred).await,
                Err(refusal) => Some(to_answer(Err(refusal))),
            }
        }
        .boxed()
    }

    fn connected(&self, member: MemberId) {
        let Some(parts) = self.0.upgrade() else {
            return;
        };
        // A member that moves calls its own former address.
        if member == parts.replica.config.id {
            return;
        }
        parts.rollback.note_call();

        let replica = parts.replica.clone();
        parts.replica.tasks.spawn(async move {
            replica.raft.reset_backoff(member).await;
            replica.connect_to(member).await;
        });
    }

    fn disconnected(&self, member: MemberId) {
        if let Some(parts) = self.0.upgrade() {
            parts.failover.disconnected(member);
        }
    }

    fn receives_entries(&self, member: MemberId) {
        if let Some(parts) = self.0.upgrade() {
            parts.contact.heard_part_from(member);
        }
    }

    fn is_removed(&self, member: MemberId) -> bool {
        let Some(parts) = self.0.upgrade() else {
            return false;
        };
        // A removed member stays connected while Raft still replicates to it.
        parts.replica.reader.members().is_removed(member) && !is_in_raft(&parts.replica, member)
    }

    fn is_of_duplicate_cluster(&self, member: MemberId, is_certified: bool) -> bool {
        self.0
            .upgrade()
            .is_some_and(|parts| parts.lost_log.detect_duplicate(member, is_certified))
    }

    fn peer_urls(&self, member: Option<MemberId>) -> BoxFuture<'static, Vec<String>> {
        let parts = self.0.upgrade();
        async move {
            match parts {
                Some(parts) => member_list::peer_urls(&parts.replica, &parts.reads, member).await,
                None => Vec::new(),
            }
        }
        .boxed()
    }

    fn page(&self, path: &str) -> Option<http::Response<String>> {
        self.0.upgrade()?.pages.page(path)
    }

    fn traffic(&self, member: MemberId) -> PeerTraffic {
        self.0.upgrade().map_or_else(PeerTraffic::default, |parts| {
            parts.replica.metrics.peers.peer(member)
        })
    }
}

/// Decides on a message of Raft while this member cannot be sure of its own log.
async fn screen(parts: &Parts, from: MemberId, kind: Kind) -> Result<(), Refusal> {
    if parts.lost_log.is_unconfirmed() {
        parts.lost_log.screen(from, kind).await?;
    }
    if !parts.rollback.admits_soon(from).await {
        return Err(Refusal::SuspectedRollback);
    }

    match kind {
        Kind::Vote | Kind::PreVote | Kind::Heartbeat => Ok(()),
        _ => Err(Refusal::Overtaken),
    }
}

fn dispatch(
    parts: Arc<Parts>,
    from: MemberId,
    kind: Kind,
    body: Bytes,
    deferred: Deferred,
) -> BoxFuture<'static, Option<Answer>> {
    // Frequent calls have small futures of their own; the shared one is as large as its largest
    // branch.
    match kind {
        Kind::Append => async move { Some(to_answer(append(&parts, body).await)) }.boxed(),
        Kind::Heartbeat => async move { Some(to_answer(heartbeat(&parts, body).await)) }.boxed(),
        Kind::Propose => at_once(parts.proposer.propose_for(body, deferred).err().map(Err)),
        Kind::Synced => {
            let noted =
                wire::decode_log_id(body).map(|entry| parts.replica.raft.handle_synced(entry));
            at_once(noted.err().map(|error| Err(error.into())))
        }
        Kind::Version if report::is_probe(&body) => {
            at_once(Some(Ok(parts.probes.answer(from, &body))))
        }
        _ => async move { Some(to_answer(call(&parts, from, kind, body).await)) }.boxed(),
    }
}

fn at_once(handled: Option<Handled>) -> BoxFuture<'static, Option<Answer>> {
    futures::future::ready(handled.map(to_answer)).boxed()
}

async fn call(parts: &Parts, from: MemberId, kind: Kind, body: Bytes) -> Handled {
    match kind {
        Kind::Append | Kind::Heartbeat | Kind::Propose | Kind::Synced => {
            unreachable!("handled by `dispatch`")
        }
        Kind::Vote | Kind::PreVote => {
            let request = codec::decode(&body)?;
            let response = parts.elections.answer_candidate(kind, request).await;
            Ok(encoded(&response?))
        }
        Kind::TransferLeader => {
            let request = codec::decode(&body)?;
            let response = parts.replica.raft.handle_transfer_leader(request).await;
            Ok(encoded(&response?))
        }
        Kind::SnapshotBegin | Kind::SnapshotChunk | Kind::SnapshotDigest | Kind::SnapshotEnd => {
            parts.snapshots.receive(from, kind, body).await
        }
        Kind::ReadIndex => parts.reads.handle_read_index(from, &body).await,
        Kind::Renewals | Kind::KeepAlive | Kind::TimeToLive => {
            parts.leases.handle_call(from, kind, body).await
        }
        Kind::Recall => parts.recalls.handle_recall(from, &body).await,
        Kind::IsKnown => Ok(encoded(&standing(&parts.replica, from))),
        Kind::MemberList => Ok(member_list::answer(&parts.replica, &parts.reads).await),
        Kind::MayChange => parts.changes.handle_may_change(&body),
        Kind::FetchBegin | Kind::FetchPart | Kind::FetchEnd => {
            parts.snapshots.clone().send_state(from, kind, body).await
        }
        Kind::Moved => parts.moves.handle_move(from, &body),
        Kind::HashKv => parts.corruption_check.handle_hash_kv(body).await,
        Kind::Version => Ok(Bytes::from_static(crate::version::ETCD_VERSION.as_bytes())),
    }
}

async fn append(parts: &Parts, body: Bytes) -> Handled {
    let bytes = body.len();
    let request = wire::decode_append(body)?;
    parts.contact.heard_from(&request.vote);

    let last = request.entries.last().map(|entry| entry.log_id);
    let committed = request.leader_commit.min(last.or(request.prev_log_id));
    let response = parts.replica.raft.handle_append(request).await?;

    if response.is_success()
        && let Some(due) = parts.apply_lag.stored(bytes, committed.map(|id| id.index))
    {
        let mut progress = parts.replica.progress.clone();
        let applied = progress.wait_for(|progress| progress.next > due).await;
        applied.map_err(|_| Refusal::Stopped)?;
    }
    Ok(wire::encode_append_response(&response))
}

async fn heartbeat(parts: &Parts, body: Bytes) -> Handled {
    let request = wire::decode_append(body)?;
    if !request.entries.is_empty() {
        return Err(Refusal::Malformed("a heartbeat has no entries"));
    }

    parts.contact.heard_from(&request.vote);
    parts.contact.heartbeat.notify_one();
    let response = parts.replica.raft.handle_heartbeat(request).await?;

    let commit_bound = parts.replica.raft.commit_bound();
    Ok(wire::encode_heartbeat_response(&response, commit_bound))
}

fn standing(replica: &Replica, member: MemberId) -> Standing {
    if replica.reader.members().is_removed(member) {
        Standing::Removed
    } else if replica.reader.member_attributes(member).is_some() {
        Standing::Joined
    } else {
        Standing::Unknown
    }
}

fn is_in_raft(replica: &Replica, member: MemberId) -> bool {
    replica
        .raft
        .state()
        .membership
        .membership()
        .get_node(&member)
        .is_some()
}

/// Whether the answer counts for a quorum, or the call changes the log.
fn is_raft_message(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Vote
            | Kind::PreVote
            | Kind::Heartbeat
            | Kind::Append
            | Kind::Synced
            | Kind::SnapshotBegin
    )
}

fn encoded<T: serde::Serialize>(answer: &T) -> Bytes {
    codec::encode(answer).into()
}
