//! Confirms for a read that no successor of the leader had been elected when the read began.
//!
//! That takes a quorum of members that had not voted for one. Each read sends heartbeats of its
//! own, because openraft has only one in flight per follower. A follower that asks for a read index
//! vouches for the leader with its vote, and so among three voters needs no heartbeat at all.

use std::collections::BTreeSet;

use futures::{FutureExt as _, StreamExt as _};
use openraft::LinearizerOption;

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

/// A member, and its vote at some time after the read began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Witness {
    pub(crate) member: MemberId,
    pub(crate) vote: Vote,
}

/// The leader's commit index, or the first entry of its term if that is later. `None` if this
/// member does not lead, or no quorum confirms it.
pub(super) async fn confirmed_commit(
    core: &Core,
    clients: &Clients,
    witness: Option<Witness>,
) -> Option<LogId> {
    // Within its lease, openraft answers at once. Only the index is taken from it, not the proof.
    let within_lease = LinearizerOption::new(None, true);
    // Both from Raft's own task, because its metrics lag.
    let (linearizer, state) = futures::future::join(
        core.get_read_linearizer(within_lease),
        core.with_raft_state(|state| {
            (
                *state.vote_ref(),
                state.membership_state.effective().clone(),
            )
        }),
    )
    .await;

    let (vote, membership) = state.ok()?;
    let linearizer = linearizer.ok()?;
    let read = linearizer.read_log_id();
    if *read.committed_leader_id() != vote.leader_id {
        return None;
    }

    let is_vouched_for = witness.is_some_and(|witness| vouches(witness, vote, &membership));
    let is_confirmed = is_vouched_for || poll_voters(clients, vote, &membership).await;
    is_confirmed.then(|| LogId::new(vote.leader_id, read.index()))
}

fn vouches(witness: Witness, vote: Vote, membership: &StoredMembership) -> bool {
    let leader = vote.leader_id.node_id;
    let is_pair = witness.member != leader
        && is_one_of_three(membership, leader)
        && is_one_of_three(membership, witness.member);

    witness.vote == vote && (is_pair || planted!(VouchedInAnyConfiguration))
}

/// Sends a heartbeat to each voter. Returns whether a quorum accepts it.
async fn poll_voters(clients: &Clients, vote: Vote, membership: &StoredMembership) -> bool {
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

    let count = async {
        while let Some((voter, answer)) = answers.next().await {
            if let Ok(Ok(AppendEntriesResponse::Success)) = answer.map(wire::decode_append_response)
            {
                accepted.insert(voter);
            }
            if is_quorum(membership, &accepted) {
                return true;
            }
        }
        false
    };
    timeout(RAFT_CALL_TIMEOUT_MIN, count).await.unwrap_or(false)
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
            let witness = Witness {
                member: MemberId(member),
                vote: vote(term),
            };
            vouches(witness, vote(5), &configuration(parts))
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
