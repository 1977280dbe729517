//! Leadership transfer, on request and before a shutdown.

use super::Member;
use super::shared::Shared;
use crate::consensus::types::LeaderId;
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::{Instant, timeout, timeout_at};
use crate::limits::TRANSFER_TIMEOUT;

impl Shared {
    pub(super) async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), StoreError> {
        let leader = self
            .leader()
            .filter(|leader| leader.is_self)
            .ok_or(StoreError::NotLeader)?;
        let to = match to {
            Some(to) => to,
            None => self
                .most_recent_follower()
                .ok_or(StoreError::BadLeaderTransferee)?,
        };
        if to == leader.member {
            return Ok(());
        }
        let is_voter = self
            .raft
            .state()
            .membership
            .voter_ids()
            .any(|voter| voter == to);
        if !is_voter {
            return Err(StoreError::BadLeaderTransferee);
        }
        self.raft
            .transfer_leader(to)
            .await
            .map_err(|_| StoreError::Stopped)?;
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader.member));
        match timeout_at(Instant::now() + self.links.stretch(TRANSFER_TIMEOUT), moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(StoreError::Stopped),
            Err(_) => Err(StoreError::Timeout),
        }
    }

    /// The voter, other than this one, with the longest log.
    fn most_recent_follower(&self) -> Option<MemberId> {
        let raft = self.raft.leader_state()?;
        let members = self.reader.members();
        let stays = |voter: &MemberId| !members.is_removed(*voter);
        let voters: Vec<MemberId> = raft.membership.voter_ids().filter(stays).collect();
        let followers = raft.followers.iter().filter(|(id, _)| voters.contains(id));
        followers
            .max_by_key(|(_, follower)| follower.matched)
            .map(|(id, _)| *id)
    }

    /// Transfers leadership before a shutdown and disables elections, so that this member does not
    /// take it back.
    pub(super) async fn hand_over(&self) {
        self.raft.disable_elections();
        let Some(leader) = self.leader().filter(|leader| leader.is_self) else {
            return;
        };
        if self.most_recent_follower().is_none() {
            return;
        }
        match self.transfer_leadership(None).await {
            Ok(()) => tracing::info!("transferred leadership"),
            Err(error) => {
                return tracing::warn!(%error, "cannot transfer leadership; the other members will elect a leader");
            }
        }
        if !self.is_succeeded(leader.id).await {
            tracing::warn!("the new leader has not committed an entry yet; stopping anyway");
        }
    }

    /// Waits until an entry of the next leader is applied here. Until then, the new leader may need
    /// this member for its quorum, while it still searches for the point where the other members'
    /// logs match its own.
    async fn is_succeeded(&self, leader: LeaderId) -> bool {
        let mut progress = self.progress.clone();
        let succeeded = progress.wait_for(|progress| progress.leader > Some(leader));
        timeout(self.links.stretch(TRANSFER_TIMEOUT), succeeded)
            .await
            .is_ok_and(|progress| progress.is_ok())
    }
}

impl Member {
    /// Transfers leadership to `to` and waits for it until the request's deadline.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee`, or `Timeout` when `to` does not lead in time.
    pub async fn move_leader(&self, to: MemberId) -> Result<(), StoreError> {
        let shared = &self.shared;
        let deadline = shared.deadline();
        // A slow transfer may still succeed.
        match shared.transfer_leadership(Some(to)).await {
            Ok(()) | Err(StoreError::Timeout) => {}
            Err(error) => return Err(error),
        }
        let mut leadership = shared.leadership.clone();
        let moved = leadership.wait_for(|now| now.leader == Some(to));
        match timeout_at(deadline, moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(StoreError::Stopped),
            Err(_) => Err(StoreError::Timeout),
        }
    }
}
