//! Leadership transfer, on request and before a shutdown.

use std::sync::Arc;

use super::replica::Replica;
use crate::consensus::raft::RaftError;
use crate::consensus::types::{LeaderId, Vote};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::{Instant, timeout, timeout_at};
use crate::limits::{TRANSFER_ELECTIONS, TRANSFER_TIMEOUT};

pub(super) async fn transfer_leadership(
    replica: &Arc<Replica>,
    to: Option<MemberId>,
) -> Result<(), StoreError> {
    let leader = replica
        .leader()
        .filter(|leader| leader.is_self)
        .ok_or(StoreError::NotLeader)?;
    let to = match to {
        Some(to) => to,
        None => most_recent_follower(replica).ok_or(StoreError::BadLeaderTransferee)?,
    };
    if to == leader.member {
        return Ok(());
    }

    let is_voter = replica
        .raft
        .state()
        .membership
        .voter_ids()
        .any(|voter| voter == to);
    if !is_voter {
        return Err(StoreError::BadLeaderTransferee);
    }

    begin(replica, to).await.map_err(|_| StoreError::Stopped)?;

    let mut leadership = replica.leadership.clone();
    // Another member than `to` may win the election, which also ends the wait.
    let moved = leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader.member));
    match timeout_at(
        Instant::now() + replica.links.stretch(TRANSFER_TIMEOUT),
        moved,
    )
    .await
    {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(StoreError::Stopped),
        Err(_) => Err(StoreError::Timeout),
    }
}

/// Starts a transfer, which ends by itself if `to` does not take over.
pub(super) async fn begin(replica: &Arc<Replica>, to: MemberId) -> Result<(), RaftError> {
    let vote = replica.raft.vote();
    if vote.committed && vote.leader_id.node_id == replica.config.id {
        replica.tasks.spawn(expire(replica.clone(), vote, to));
    }
    replica.raft.transfer_leader(to).await
}

/// Steps down if nobody has succeeded the leader that `vote` has elected.
///
/// Its missing heartbeats usually cause an election before that. But the other voters may be unable
/// to call it, and then only its own campaign can reach a quorum.
async fn expire(replica: Arc<Replica>, vote: Vote, to: MemberId) {
    let elections = TRANSFER_ELECTIONS * replica.config.timing.election_max;
    let deadline = replica.links.stretch(TRANSFER_TIMEOUT + elections);

    if replica.pause(deadline).await
        && !planted!(TransferNeverExpires)
        && replica.raft.step_down(vote).await
    {
        tracing::warn!(%to, "the transfer of leadership has failed; stepping down for an election");
    }
}

/// Works like [`transfer_leadership`], but waits until the request's deadline.
pub(super) async fn move_leader(replica: &Arc<Replica>, to: MemberId) -> Result<(), StoreError> {
    let deadline = replica.deadline();
    // A slow transfer may still succeed.
    match transfer_leadership(replica, Some(to)).await {
        Ok(()) | Err(StoreError::Timeout) => {}
        Err(error) => return Err(error),
    }

    let mut leadership = replica.leadership.clone();
    let moved = leadership.wait_for(|now| now.leader == Some(to));
    match timeout_at(deadline, moved).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(StoreError::Stopped),
        Err(_) => Err(StoreError::Timeout),
    }
}

/// The voter, other than this one, with the longest log.
fn most_recent_follower(replica: &Replica) -> Option<MemberId> {
    let raft = replica.raft.leader_state()?;
    let members = replica.reader.members();
    let stays = |voter: &MemberId| !members.is_removed(*voter);
    let voters: Vec<MemberId> = raft.membership.voter_ids().filter(stays).collect();
    let followers = raft.followers.iter().filter(|(id, _)| voters.contains(id));
    followers
        .max_by_key(|(_, follower)| follower.matched)
        .map(|(id, _)| *id)
}

/// Transfers leadership before a shutdown and disables elections, so that this member does not
/// take it back.
pub(super) async fn hand_over(replica: &Arc<Replica>) {
    replica.raft.disable_elections();
    let Some(leader) = replica.leader().filter(|leader| leader.is_self) else {
        return;
    };
    if most_recent_follower(replica).is_none() {
        return;
    }

    match transfer_leadership(replica, None).await {
        Ok(()) => tracing::info!("transferred leadership"),
        Err(error) => {
            return tracing::warn!(%error, "cannot transfer leadership; the other members will elect a leader");
        }
    }

    if !is_succeeded(replica, leader.id).await {
        tracing::warn!("the new leader has not committed an entry yet; stopping anyway");
    }
}

/// Waits until an entry of the next leader is applied here. Until then, the new leader may need
/// this member for its quorum, while it still searches for the point where the other members'
/// logs match its own.
async fn is_succeeded(replica: &Replica, leader: LeaderId) -> bool {
    let mut progress = replica.progress.clone();
    let succeeded = progress.wait_for(|progress| progress.leader > Some(leader));
    timeout(replica.links.stretch(TRANSFER_TIMEOUT), succeeded)
        .await
        .is_ok_and(|progress| progress.is_ok())
}
