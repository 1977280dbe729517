//! Moves the leadership to the member with the most two-way links.
//!
//! Raft needs only the leader's own connections, but followers forward requests over theirs. Behind
//! a blocked peer port, a leader would stay for good and serve nobody else. The followers cannot
//! vote it out, because it keeps their logs moving, so that each finds the other's stale. So the
//! leader yields.
//!
//! Heartbeats are small and need no disk, so they prove little. A link that carries no large
//! messages counts as none, and a member whose disk is stalled has no links.

use std::sync::Arc;
use std::time::Duration;

use super::leadership::Contact;
use super::links::Reports;
use super::replica::Replica;
use super::transfer;
use crate::codec;
use crate::consensus::raft::LeaderState;
use crate::consensus::types::TransferLeaderRequest;
use crate::ids::MemberId;
use crate::limits::{
    DISK_STALL, LEADER_DISK_STALL_MAX, MEMBER_STABLE, PEER_PROBE_INTERVAL, PROMOTE_LAG_ENTRIES,
    TRANSFER_TIMEOUT, YIELD_DELAY,
};
use crate::transport::{Kind, Lane};

pub(super) struct Succession<'a> {
    replica: &'a Arc<Replica>,
    contact: &'a Contact,
    /// For how long there has been a better leader. Counted in rounds of probes, so that a stall
    /// adds nothing.
    outranked_for: Option<Duration>,
    /// The next entry to apply, in the last round.
    next_applied: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Successor {
    member: MemberId,
    /// The leader has no two-way links to a quorum.
    is_urgent: bool,
}

/// The one of `candidates` with two-way links to most voters, if these are a quorum, and more than
/// the leader has. The last one wins a tie.
fn successor(
    leader: MemberId,
    voters: &[MemberId],
    candidates: &[MemberId],
    reports: &Reports,
) -> Option<Successor> {
    // A member without a report gets the benefit of the doubt, but is no candidate.
    let calls = |from, to| {
        reports
            .get(&from)
            .is_none_or(|unreached| !unreached.contains(&to))
    };
    let linked = |member| {
        voters
            .iter()
            .filter(|voter| calls(member, **voter) && calls(**voter, member))
            .count()
    };
    let quorum = voters.len() / 2 + 1;

    let reported = candidates
        .iter()
        .copied()
        .filter(|member| reports.contains_key(member));
    let member = reported.max_by_key(|member| linked(*member))?;
    let is_better = linked(member) >= quorum && linked(member) > linked(leader);
    is_better.then(|| Successor {
        member,
        is_urgent: linked(leader) < quorum,
    })
}

impl<'a> Succession<'a> {
    pub(super) fn new(replica: &'a Arc<Replica>, contact: &'a Contact) -> Self {
        Self {
            replica,
            contact,
            outranked_for: None,
            next_applied: 0,
        }
    }

    /// Called once per round of probes.
    pub(super) fn yield_to_better_leader(&mut self) {
        // Taken, so that the time starts again whenever no member is better.
        let outranked_for = self
            .outranked_for
            .take()
            .map_or(Duration::ZERO, |time| time + PEER_PROBE_INTERVAL);
        let Some(Successor { member, is_urgent }) = self.better_leader() else {
            return;
        };

        // Reports lag, and a leader that stalls looks unreachable. No stall fails a path test.
        let links = &self.replica.links;
        let width = if links.are_mostly_degraded() {
            1
        } else {
            self.contact.width()
        };
        let delay = links.stretch(width * YIELD_DELAY);
        // While the leader serves a quorum, a flapping link is not worth a transfer.
        let delay = if is_urgent {
            delay
        } else {
            delay + MEMBER_STABLE
        };
        if outranked_for < delay {
            self.outranked_for = Some(outranked_for);
            return;
        }

        if self.replica.log.busy_for() >= DISK_STALL {
            tracing::warn!(to = %member, "transferring leadership: this member's disk is stalled");
        } else {
            tracing::warn!(to = %member, "transferring leadership: some members cannot exchange calls with this one");
        }
        self.replica
            .tasks
            .spawn(yield_to(self.replica.clone(), member));
    }

    fn better_leader(&mut self) -> Option<Successor> {
        self.replica.leader().filter(|leader| leader.is_self)?;
        let raft = self.replica.raft.leader_state()?;
        let me = self.replica.config.id;
        let voters: Vec<MemberId> = raft.membership.voter_ids().collect();

        let mut reports = self.replica.links.reports(me);
        for (member, unreached) in &mut reports {
            let is_stalled = if *member == me {
                self.is_held_up_by_disk(&raft)
            } else {
                self.replica.links.to(*member).is_disk_stalled
            };
            if is_stalled {
                unreached.extend(&voters);
            }
        }

        // A promotion that is not committed may never have reached its learner.
        let committed = self.replica.raft.state().committed_membership;
        let matched = |voter: &MemberId| raft.followers.get(voter)?.matched;
        let mut candidates: Vec<MemberId> = committed.voter_ids().collect();
        candidates.retain(|voter| *voter != me && voters.contains(voter));
        // The last one wins a tie, so that is the longest log.
        candidates.sort_by_key(matched);

        // A leader that serves nobody cannot wait for its successor to catch up.
        let found = successor(me, &voters, &candidates, &reports)?;
        let is_caught_up = matched(&found.member)
            .is_some_and(|matched| matched + PROMOTE_LAG_ENTRIES >= raft.last_index);
        (found.is_urgent || (is_caught_up && raft.is_membership_committed)).then_some(found)
    }

    /// Followers commit without the leader's disk, so a short stall is harmless while entries are
    /// still applied. Yielding is not: Raft then waits for the disk to record the new leader.
    fn is_held_up_by_disk(&mut self, raft: &LeaderState) -> bool {
        let next = self.replica.progress.borrow().next;
        let stands_still = std::mem::replace(&mut self.next_applied, next) == next;

        let is_holding_up =
            (stands_still && next <= raft.last_index) || self.replica.log.is_backed_up();

        // Twice a follower's limit, so that followers on the same hardware have reported by then.
        let limit = if is_holding_up {
            2 * DISK_STALL
        } else {
            LEADER_DISK_STALL_MAX
        };
        self.replica.log.busy_for() >= limit
    }
}

async fn yield_to(replica: Arc<Replica>, successor: MemberId) {
    let vote = replica.raft.vote();
    // Fails only when Raft has stopped.
    let _ = transfer::begin(&replica, successor).await;

    // The successor campaigns once it has this member's last entries, which may never arrive. So
    // it is asked again, without them. It ignores that if the vote has changed.
    let patience = if replica.links.degraded().contains(&successor) {
        // A path that has failed its test will not deliver them in time.
        Duration::ZERO
    } else {
        let elections = 2 * replica.config.timing.election_min;
        replica.links.stretch(elections)
    };
    if replica.pause(patience).await
        && vote.leader_id.node_id == replica.config.id
        && let Some(client) = replica.client(successor, Lane::Control)
    {
        let request = codec::encode(&TransferLeaderRequest::new(vote, successor, None));
        // If this fails too, the missing heartbeats cause an election.
        let _ = client
            .call(Kind::TransferLeader, request.into(), TRANSFER_TIMEOUT)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 1 leads three. `blocked` are the pairs (caller, called) whose calls fail.
    fn successor_of(blocked: &[(u64, u64)]) -> Option<(u64, bool)> {
        let voters = [1, 2, 3].map(MemberId);
        let unreached = |from: MemberId| {
            blocked
                .iter()
                .filter(move |pair| pair.0 == from.0)
                .map(|pair| MemberId(pair.1))
        };
        let answering = voters
            .into_iter()
            .filter(|member| !blocked.contains(&(1, member.0)));
        let reports = answering
            .map(|member| (member, unreached(member).collect()))
            .collect();
        successor(voters[0], &voters, &voters[1..], &reports)
            .map(|found| (found.member.0, found.is_urgent))
    }

    #[test]
    fn a_leader_that_nobody_can_call_yields_at_once() {
        assert_eq!(successor_of(&[(2, 1), (3, 1)]), Some((3, true)));
    }

    #[test]
    fn a_leader_with_a_broken_link_yields_to_the_member_without_one() {
        assert_eq!(successor_of(&[(1, 3), (3, 1)]), Some((2, false)));
        assert_eq!(successor_of(&[(2, 1)]), Some((3, false)));
    }

    #[test]
    fn a_leader_stays_unless_another_would_serve_more() {
        assert_eq!(successor_of(&[]), None);
        assert_eq!(successor_of(&[(1, 3), (2, 3)]), None, "a follower is down");
        assert_eq!(
            successor_of(&[(2, 3), (3, 2)]),
            None,
            "the followers are apart"
        );
        assert_eq!(
            successor_of(&[(2, 1), (1, 3), (2, 3)]),
            None,
            "nobody has a quorum"
        );
    }
}
