//! `--force-new-cluster`: disaster recovery after the quorum is permanently lost.
//!
//! Turns one member's data into a single-member cluster. Before Raft starts, a configuration with
//! only this member is appended to the log, which commits everything before it. That may include
//! entries that the old leader never committed; no client got a reply to those. Once there is a
//! leader, the other members are removed from the member table, so that they cannot rejoin with a
//! diverged log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use kontiki_api::etcdserverpb as pb;
use tokio::sync::oneshot;

use super::MemberConfig;
use super::propose::Proposer;
use super::replica::Replica;
use crate::cluster::Address;
use crate::codec;
use crate::command::{ChangeMember, Command};
use crate::consensus::log_store::to_wal;
use crate::consensus::state_machine::Mark;
use crate::consensus::types::{Entry, LeaderId, LogId, Membership, Payload, Vote, log_id};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::state::Applied;
use crate::wal::Wal;

/// Appends a configuration with only this member to the log, durably.
pub(super) async fn append_configuration(
    wal: &Wal,
    applied: &Applied,
    config: &MemberConfig,
) -> io::Result<()> {
    let mark = Mark::decode(applied)?;
    let (purged, last) = wal.reader().bounds();
    let end = last.or(purged).map(log_id);
    if end < mark.last {
        return Err(io::Error::other(
            "cannot append to a log that ends before the state",
        ));
    }

    let vote = wal.reader().vote();
    let vote = if vote.is_empty() {
        None
    } else {
        Some(codec::decode::<Vote>(&vote).map_err(io::Error::other)?)
    };
    // A term above any that this member has seen, as if it had won an election.
    let term = vote
        .map_or(0, |vote| vote.leader_id.term)
        .max(end.map_or(0, |end| end.leader_id.term))
        + 1;
    let leader = LeaderId {
        term,
        node_id: config.id,
    };

    let nodes = BTreeMap::from([(config.id, own_address(&mark, config))]);
    let membership =
        Membership::new(vec![BTreeSet::from([config.id])], nodes).map_err(io::Error::other)?;
    let entry = Entry {
        log_id: LogId::new(leader, end.map_or(0, |end| end.index + 1)),
        payload: Payload::Membership(membership),
    };

    let voted = oneshot::channel();
    let appended = oneshot::channel();
    let vote = codec::encode(&Vote::new(term, config.id)).into();
    wal.save_vote(vote, Box::new(move || voted.0.send(()).unwrap_or_default()));
    wal.append(
        vec![to_wal(entry)],
        Box::new(move || appended.0.send(()).unwrap_or_default()),
    );
    voted.1.await.map_err(io::Error::other)?;
    appended.1.await.map_err(io::Error::other)?;

    tracing::warn!(term, "forced a new cluster with only this member");
    Ok(())
}

fn own_address(mark: &Mark, config: &MemberConfig) -> Address {
    let known = mark.membership.membership().get_node(&config.id).cloned();
    let configured = || {
        config
            .peers
            .get(&config.id)
            .map(|peer| peer.peer_urls.clone())
            .unwrap_or_default()
    };
    known.unwrap_or_else(|| Address {
        peer_urls: configured(),
    })
}

/// Removes all other members from the member table. Raft's configuration no longer contains
/// them.
pub(super) async fn remove_other_members(
    replica: &Replica,
    proposer: &Proposer,
) -> Result<(), StoreError> {
    let me = replica.config.id;
    // The table refuses to remove its last voter.
    if replica.is_learner() {
        let promotion = ChangeMember {
            id: me.0,
            peer_urls: Vec::new(),
            promote: true,
        };
        proposer.propose(&Command::MemberChange(promotion)).await?;
    }

    let others: Vec<MemberId> = replica
        .reader
        .members()
        .iter()
        .map(|(id, _)| id)
        .filter(|id| *id != me)
        .collect();
    for id in others {
        proposer
            .propose(&Command::MemberRemove(pb::MemberRemoveRequest { id: id.0 }))
            .await?;
    }
    Ok(())
}
