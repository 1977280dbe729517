//! Moves the leadership to the member with the most two-way links.
//!
//! Raft needs only the leader's own connections, but followers forward requests over theirs. Behind
//! a blocked peer port, a leader would stay for good and serve nobody else. The followers cannot
//! vote it out, because it keeps their logs moving, so that each finds the other's stale. So the
//! leader yields.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::leadership::Contact;
use super::replica::Replica;
use crate::ids::MemberId;
use crate::limits::{MEMBER_STABLE, PEER_PROBE_INTERVAL, PROMOTE_LAG_ENTRIES, YIELD_DELAY};

/// For each member that has reported, the members that do not answer it.
pub(super) type Reports = BTreeMap<MemberId, BTreeSet<MemberId>>;

pub(super) struct Succession<'a> {
    replica: &'a Replica,
    contact: &'a Contact,
    /// For how long there has been a better leader. Counted in rounds of probes, so that a stall
    /// adds nothing.
    outranked_for: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Successor {
    member: MemberId,
    /// The leader has no two-way links to a quorum.
    is_urgent: bool,
}

/// The one of `candidates` with two-way links to most voters, if these are a quorum, and more than
/// the leader has.
fn successor(
    leader: MemberId,
    voters: &[MemberId],
    candidates: &[MemberId],
    reports: &Reports,
) -> Option<Successor> {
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
    pub(super) fn new(replica: &'a Replica, contact: &'a Contact) -> Self {
        Self {
            replica,
            contact,
            outranked_for: None,
        }
    }

    /// Called once per round of probes.
    pub(super) async fn yield_to_better_connected(&mut self) {
        let outranked_for = self
            .outranked_for
            .take()
            .map_or(Duration::ZERO, |time| time + PEER_PROBE_INTERVAL);
        let Some(Successor { member, is_urgent }) = self.better_connected() else {
            return;
        };

        // Reports lag, and a leader that stalls looks unreachable.
        let delay = self
            .replica
            .links
            .stretch(self.contact.width() * YIELD_DELAY);
        let delay = if is_urgent {
            delay
        } else {
            delay + MEMBER_STABLE
        };
        if outranked_for < delay {
            self.outranked_for = Some(outranked_for);
            return;
        }

        tracing::warn!(to = %member, "transferring leadership: some members cannot exchange calls with this one");
        // Fails only when Raft has stopped.
        let _ = self.replica.raft.transfer_leader(member).await;
    }

    fn better_connected(&self) -> Option<Successor> {
        self.replica.leader().filter(|leader| leader.is_self)?;
        let raft = self
            .replica
            .raft
            .leader_state()
            .filter(|raft| raft.is_membership_committed)?;

        let voters = Vec::from_iter(raft.membership.voter_ids());
        let is_caught_up = |voter: &MemberId| {
            let matched = raft
                .followers
                .get(voter)
                .and_then(|follower| follower.matched);
            matched.is_some_and(|matched| matched + PROMOTE_LAG_ENTRIES >= raft.last_index)
        };
        let candidates = Vec::from_iter(voters.iter().copied().filter(is_caught_up));
        successor(
            self.replica.config.id,
            &voters,
            &candidates,
            &self.replica.links.reports(self.replica.config.id),
        )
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
