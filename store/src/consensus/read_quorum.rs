//! Confirms for a read that no successor of the leader had been elected when the read began.
//!
//! That takes a quorum of members that had not voted for one. Each read sends heartbeats of its
//! own, because openraft has only one in flight per follower. A follower that asks for a read index
//! vouches for the leader with its vote, and so among three voters needs no heartbeat at all.
//!
//! Either way, a follower also says how far it has committed by itself. So a read does not wait for
//! an announced entry that is still on its way to the follower, or to its disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use openraft::LinearizerOption;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::announcements::Announced;
use super::follower_commit::is_one_of_three;
use super::raft::Core;
use super::types::{AppendEntriesRequest, AppendEntriesResponse, LogId, StoredMembership, Vote};
use super::wire;
use crate::ids::MemberId;
use crate::io::task::FuturesUnordered;
use crate::io::time::timeout;
use crate::limits::{CONFIRMATION_BACKLOG_BYTES, RAFT_CALL_TIMEOUT_MIN};
use crate::transport::client::Clients;
use crate::transport::{Kind, Lane};

/// What a follower says of itself, at some time after a read began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Testimony {
    pub(crate) vote: Vote,
    /// The follower has committed no later entry by itself.
    pub(crate) commit_bound: Option<LogId>,
}

impl Testimony {
    pub(crate) fn of(self, member: MemberId) -> Witness {
        Witness {
            member,
            testimony: self,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Witness {
    member: MemberId,
    testimony: Testimony,
}

/// The last entry that any member may have committed, or the first entry of the leader's term if
/// that is later. `None` if this member does not lead, or no quorum confirms it.
///
/// `announced` is from before the call, so that it is of the confirmed term, or of an earlier one
/// and then lower.
pub(super) async fn read_index(
    core: &Core,
    clients: &Clients,
    mut announced: Announced,
    witness: Option<Witness>,
) -> Option<LogId> {
    // Within its lease, openraft answers at once. Only the index is taken from it, not the proof.
    let within_lease = LinearizerOption::new(None, true);
    // Both from Raft's own task, because its metrics lag.
    let linearizer = core.get_read_linearizer(within_lease);
    let (linearizer, state) = futures::future::join(linearizer, vote_and_membership(core)).await;

    let (vote, membership) = state?;
    let linearizer = linearizer.ok()?;
    let read = linearizer.read_log_id();
    if *read.committed_leader_id() != vote.leader_id {
        return None;
    }

    if let Some(witness) = witness.filter(|witness| vouches(*witness, vote, &membership)) {
        announced.narrow(witness.member, witness.testimony.commit_bound);
    } else if !poll_voters(core, clients, (vote, &membership), &mut announced).await {
        return None;
    }

    let committed = Some(LogId::new(vote.leader_id, read.index()));
    if planted!(ReadAtCommitIndex) {
        return committed;
    }
    committed.max(announced.last())
}

/// openraft's `with_raft_state` would log an error whenever its caller is cancelled.
async fn vote_and_membership(core: &Core) -> Option<(Vote, Arc<StoredMembership>)> {
    let (sender, state) = oneshot::channel();
    let request = core.external_request(move |state| {
        let membership = state.membership_state.effective().clone();
        // The read may have been cancelled.
        let _ = sender.send((*state.vote_ref(), membership));
    });

    request.await.ok()?;
    state.await.ok()
}

fn vouches(witness: Witness, vote: Vote, membership: &StoredMembership) -> bool {
    let leader = vote.leader_id.node_id;
    let is_pair = witness.member != leader
        && is_one_of_three(membership, leader)
        && is_one_of_three(membership, witness.member);

    witness.testimony.vote == vote && (is_pair || planted!(VouchedInAnyConfiguration))
}

/// Sends a heartbeat to each voter, and narrows `announced` by the answers. Returns whether a quorum
/// accepts it.
async fn poll_voters(
    core: &Core,
    clients: &Clients,
    (vote, membership): (Vote, &StoredMembership),
    announced: &mut Announced,
) -> bool {
    let leader = vote.leader_id.node_id;
    let mut accepted = BTreeSet::from([leader]);
    if is_quorum(membership, &accepted) {
        return true;
    }

    let heartbeat = wire::encode_append(AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    });
    let mut answers = FuturesUnordered::default();
    for voter in membership.voter_ids().filter(|voter| *voter != leader) {
        // Raft's own heartbeats reconnect, and find out when a stalled voter is back.
        if let Some(connection) = clients.open_connection(voter, Lane::Control)
            && connection.has_room(CONFIRMATION_BACKLOG_BYTES)
            && let Ok(call) = connection.call(Kind::Heartbeat, heartbeat.clone())
        {
            answers.push(call.map(move |answer| (voter, answer)));
        }
    }

    let mut commits = core.watch_commit_progress();
    let count = async {
        loop {
            // After the quorum, a further answer matters only while it could spare the read a wait.
            let is_confirmed = is_quorum(membership, &accepted);
            if is_confirmed && announced.last() <= commits.get() {
                return;
            }

            let answer = tokio::select! {
                biased;
                answer = answers.next() => answer,
                Ok(()) = commits.changed(), if is_confirmed => continue,
            };
            let Some((voter, answer)) = answer else {
                return;
            };

            if let Ok(Ok((AppendEntriesResponse::Success, commit_bound))) =
                answer.map(wire::decode_heartbeat_response)
            {
                accepted.insert(voter);
                announced.narrow(voter, commit_bound);
            }
        }
    };

    // What has been counted until a timeout holds.
    let _ = timeout(RAFT_CALL_TIMEOUT_MIN, count).await;
    is_quorum(membership, &accepted)
}

/// A joint configuration needs a majority of each of its parts.
fn is_quorum(membership: &StoredMembership, members: &BTreeSet<MemberId>) -> bool {
    membership
        .get_joint_config()
        .iter()
        .all(|voters| 2 * voters.intersection(members).count() > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::Membership;

    const LEARNER: u64 = 9;

    fn ids(numbers: &[u64]) -> BTreeSet<MemberId> {
        numbers.iter().copied().map(MemberId).collect()
    }

    fn configuration(parts: &[&[u64]]) -> StoredMembership {
        let voters = parts.iter().map(|part| ids(part)).collect();
        StoredMembership::new(None, Membership::new_with_defaults(voters, ids(&[LEARNER])))
    }

    #[test]
    fn a_quorum_has_a_majority_of_each_part_and_counts_no_learner() {
        let joint = configuration(&[&[1, 2, 3], &[1, 2, 3, 4]]);

        assert!(is_quorum(&joint, &ids(&[1, 2, 4])));
        assert!(!is_quorum(&joint, &ids(&[1, 2, LEARNER])));
    }

    #[test]
    fn only_another_of_three_voters_vouches_and_only_with_the_leaders_vote() {
        let vote = |term| Vote::new_committed(term, MemberId(1));
        let counts = |member, term, parts: &[&[u64]]| {
            let testimony = Testimony {
                vote: vote(term),
                commit_bound: None,
            };
            vouches(
                testimony.of(MemberId(member)),
                vote(5),
                &configuration(parts),
            )
        };

        assert!(counts(2, 5, &[&[1, 2, 3]]));
        assert!(!counts(2, 6, &[&[1, 2, 3]]));
        assert!(!counts(1, 5, &[&[1, 2, 3]]));
        assert!(!counts(LEARNER, 5, &[&[1, 2, 3]]));
        assert!(!counts(2, 5, &[&[2, 3, 4]]));
        assert!(!counts(2, 5, &[&[1, 2, 3, 4, 5]]));
        assert!(!counts(2, 5, &[&[1, 2, 3], &[1, 3, 4]]));
    }
}
