//! Handles MemberAdd, MemberRemove, MemberUpdate and MemberPromote.
//!
//! The leader checks a change before it is replicated as a command. The request returns once Raft's
//! configuration has followed.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;

use super::propose::Proposer;
use super::raft_config::{Reconfiguration, configuration};
use super::refusal::{Handled, Refusal};
use super::replica::{Replica, until};
use crate::cluster::raft_config::Configuration;
use crate::cluster::reconfig_check::{self, ConfChange};
use crate::codec;
use crate::command::{AddMember, ChangeMember, Command, Response};
use crate::consensus::wire;
use crate::error::StoreError;
use crate::ids::{MemberId, member_id};
use crate::io::clock::unix_seconds;
use crate::io::time::{Instant, timeout_at};
use crate::limits::READ_INDEX_TIMEOUT;
use crate::transport::{Kind, Lane};

pub(super) struct MembershipChanges {
    replica: Arc<Replica>,
    proposer: Arc<Proposer>,
    reconfiguration: Arc<Reconfiguration>,
}

impl MembershipChanges {
    pub(super) fn new(
        replica: &Arc<Replica>,
        proposer: &Arc<Proposer>,
        reconfiguration: &Arc<Reconfiguration>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            proposer: proposer.clone(),
            reconfiguration: reconfiguration.clone(),
        }
    }

    /// `peer_urls` must be valid and sorted.
    pub(super) async fn add_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<pb::Member, StoreError> {
        self.check_with_leader(if is_learner {
            ConfChange::AddLearner
        } else {
            ConfChange::Add
        })
        .await?;

        // etcd derives the id from URLs and time, so that it is never reused. Within the same
        // second it would be.
        let mut seconds = unix_seconds();
        let mut id = member_id(&peer_urls, &seconds.to_string());
        while self.replica.reader.members().is_removed(id) {
            seconds += 1;
            id = member_id(&peer_urls, &seconds.to_string());
        }

        let member = pb::Member {
            id: id.0,
            peer_ur_ls: peer_urls,
            is_learner,
            ..pb::Member::default()
        };
        let max_learners = self.replica.config.membership.max_learners;
        self.proposer
            .propose(&Command::MemberAdd(AddMember {
                member: member.clone(),
                max_learners,
            }))
            .await?;

        // A timeout is no failure: the member is in the table, and Raft follows later.
        let _ = self
            .await_configuration(|raft| raft.nodes.contains_key(&id))
            .await;
        Ok(member)
    }

    pub(super) async fn remove_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.check_with_leader(ConfChange::Remove(id)).await?;
        let removal = Command::MemberRemove(pb::MemberRemoveRequest { id: id.0 });
        let removed = self.proposer.propose(&removal).await.map(drop);

        // The operator stops the member next, so it must no longer count for the quorum. To one who
        // repeats a removal that has timed out, `MemberNotFound` means the same.
        if matches!(removed, Ok(()) | Err(StoreError::MemberNotFound)) {
            self.await_configuration(|raft| !raft.is_joint() && !raft.is_voter(id))
                .await?;
        }
        removed
    }

    pub(super) async fn update_member(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<(), StoreError> {
        let change = ChangeMember {
            id: id.0,
            peer_urls: peer_urls.clone(),
            promote: false,
        };
        self.proposer
            .propose(&Command::MemberChange(change))
            .await?;

        // As for a new member, a timeout is no failure.
        let _ = self
            .await_configuration(|raft| raft.nodes.get(&id) == Some(&peer_urls))
            .await;
        Ok(())
    }

    pub(super) async fn promote_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.check_with_leader(ConfChange::Promote(id)).await?;
        let change = ChangeMember {
            id: id.0,
            peer_urls: Vec::new(),
            promote: true,
        };
        self.proposer
            .propose(&Command::MemberChange(change))
            .await?;

        // The operator relies on its vote next.
        self.await_configuration(|raft| !raft.is_joint() && raft.is_voter(id))
            .await
    }

    /// Waits until Raft's configuration is as `wanted`. The leader keeps working on it after a
    /// timeout.
    async fn await_configuration(
        &self,
        wanted: impl Fn(&Configuration) -> bool,
    ) -> Result<(), StoreError> {
        let deadline = self.replica.deadline();
        let mut changes = self.replica.raft.changes();
        loop {
            if wanted(&configuration(
                self.replica.raft.state().committed_membership.membership(),
            )) {
                return Ok(());
            }

            tokio::select! {
                biased;
                changed = timeout_at(deadline, changes.changed()) => match changed {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => return Err(StoreError::Stopped),
                    Err(_) => return Err(StoreError::Timeout),
                },
                () = self.replica.stop.cancelled() => return Err(StoreError::Stopped),
            }
        }
    }

    /// Has the leader check `change`, with retries until there is a leader.
    async fn check_with_leader(&self, change: ConfChange) -> Result<(), StoreError> {
        let strict = self.replica.config.membership.strict_reconfig_check;
        let deadline = self.replica.deadline();
        loop {
            let leader = self.replica.leader();
            let verdict = match leader {
                None => None,
                Some(leader) if leader.is_self => self.check_change(change, strict),
                Some(leader) => {
                    self.call_leader(leader.member, change, strict, deadline)
                        .await
                }
            };

            match verdict {
                Some(verdict) => return verdict,
                None => self.replica.wait_for_leader(leader, deadline).await?,
            }
        }
    }

    async fn call_leader(
        &self,
        leader: MemberId,
        change: ConfChange,
        strict: bool,
        deadline: Instant,
    ) -> Option<Result<(), StoreError>> {
        let client = self.replica.client(leader, Lane::Control)?;
        let body = codec::encode(&(change, strict)).into();
        let answer = client
            .call(
                Kind::MayChange,
                body,
                until(deadline).min(self.replica.links.stretch(READ_INDEX_TIMEOUT)),
            )
            .await
            .ok()?;
        wire::decode_reply(answer)
            .ok()
            .map(|reply| reply.map(|_| ()))
    }

    /// Checks `change` as the leader; `None` if this member does not lead, or not long enough to
    /// know who is healthy.
    fn check_change(&self, change: ConfChange, strict: bool) -> Option<Result<(), StoreError>> {
        let view = self.reconfiguration.view()?;
        let table = self.replica.reader.members();
        match reconfig_check::check(&table, &view.raft, change, strict, &view) {
            Err(StoreError::UnhealthyCluster | StoreError::LearnerNotReady) if view.is_new => None,
            verdict => Some(verdict),
        }
    }

    pub(super) fn handle_may_change(&self, body: &[u8]) -> Handled {
        let (change, strict) = codec::decode(body)?;
        let verdict = self
            .check_change(change, strict)
            .ok_or(Refusal::NotLeader)?;
        Ok(wire::encode_reply(
            &verdict.map(|()| Response::MemberChanged),
        ))
    }
}
