//! Compares Raft's voters with the member table, and says whether the removed ones can be spared.
//!
//! The check of a removal and the plan of Raft's steps both ask here, so that they agree. The plan
//! has to ask again, because a member may die after the check, and the check may be switched off.

use std::collections::BTreeSet;

use super::MemberTable;
use crate::ids::MemberId;

/// What a member can do for a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Down,
    /// It responds, but a commit would have to wait for its log. A new leader assumes this of the
    /// members that it has not heard from yet.
    Behind,
    CaughtUp,
}

/// The leader's view of its members. The leader itself has caught up.
pub trait Conditions {
    fn condition(&self, member: MemberId) -> Condition;
}

/// The members that vote in Raft, or are meant to.
pub(super) struct Voters {
    pub(super) staying: BTreeSet<MemberId>,
    /// Removed from the table, but still with a vote.
    pub(super) leaving: BTreeSet<MemberId>,
    /// Voters of the table that can get their vote now.
    pub(super) ready: BTreeSet<MemberId>,
    /// Whether another voter of the table runs, but cannot get its vote yet.
    has_joiner: bool,
}

impl Voters {
    pub(super) fn of(
        table: &MemberTable,
        in_raft: &BTreeSet<MemberId>,
        members: &impl Conditions,
    ) -> Self {
        let (leaving, staying) = in_raft.iter().partition(|id| table.is_removed(**id));

        let running = table
            .voters()
            .map(|(id, _)| id)
            .filter(|id| !in_raft.contains(id) && members.condition(*id) != Condition::Down);
        let (ready, joining): (BTreeSet<MemberId>, BTreeSet<MemberId>) =
            running.partition(|id| is_ready_to_vote(table, *id, members));

        Self {
            staying,
            leaving,
            ready,
            has_joiner: !joining.is_empty(),
        }
    }

    /// Whether `remaining` can do without the votes of members that still run.
    ///
    /// A member that catches up cannot help them: its promotion needs a quorum. If one of them died
    /// meanwhile, most members would be healthy, and the cluster would stand still for good.
    pub(super) fn may_shrink_to(
        &self,
        remaining: &BTreeSet<MemberId>,
        members: &impl Conditions,
    ) -> bool {
        !self.has_joiner && can_commit(remaining, members)
    }
}

/// A member publishes its name once it knows that its log is its own.
pub(super) fn is_ready_to_vote(
    table: &MemberTable,
    id: MemberId,
    members: &impl Conditions,
) -> bool {
    let has_started = table.get(id).is_some_and(|member| !member.name.is_empty());
    has_started && members.condition(id) == Condition::CaughtUp
}

/// Whether a majority of `voters` has caught up.
pub(super) fn can_commit(voters: &BTreeSet<MemberId>, members: &impl Conditions) -> bool {
    let caught_up = voters
        .iter()
        .filter(|id| members.condition(**id) == Condition::CaughtUp);
    caught_up.count() > voters.len() / 2
}
