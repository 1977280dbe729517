//! Rejects membership changes that would endanger the quorum: etcd's `--strict-reconfig-check`.
//!
//! The leader runs these checks, because only it knows which members are active. Other errors, like
//! unknown ids or URLs in use, are detected when the command is applied. etcd checks in the same
//! order.
//!
//! In etcd, a new voter has its vote at once. Here it first catches up, and until then it is no
//! help to a quorum, however well it responds.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::MemberTable;
use super::raft_config::Configuration;
use super::voters::{Condition, Conditions, Voters, is_ready_to_vote};
use crate::error::StoreError;
use crate::ids::MemberId;

/// A requested membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfChange {
    Add,
    AddLearner,
    Remove(MemberId),
    Promote(MemberId),
}

/// The leader's view of its members. The leader itself is stable.
pub trait Health: Conditions {
    /// Active for some seconds without interruption.
    fn is_stable(&self, member: MemberId) -> bool;
    /// The last index at which the member's log is known to match the leader's.
    fn matched(&self, member: MemberId) -> Option<u64>;
    /// The last index of the leader's log.
    fn last_index(&self) -> u64;
}

/// Checks whether `change` may be proposed. Without `strict`, only the promotion of a lagging
/// learner is rejected.
///
/// # Errors
/// With etcd's error.
pub fn check(
    table: &MemberTable,
    raft: &Configuration,
    change: ConfChange,
    strict: bool,
    health: &impl Health,
) -> Result<(), StoreError> {
    let voters = Voters::of(table, &raft.final_voters(), health);
    match change {
        ConfChange::Add if strict => {
            ready_to_add(table)?;
            quorum_is_stable(table, &voters, health)
        }
        ConfChange::AddLearner if strict => quorum_is_stable(table, &voters, health),
        ConfChange::Remove(id) if strict => remove(table, &voters, id, health),
        ConfChange::Add | ConfChange::AddLearner | ConfChange::Remove(_) => Ok(()),
        ConfChange::Promote(id) => {
            in_sync(table, id, health)?;
            if strict && !has_quorum(count(table, None, 1)) {
                Err(StoreError::NotEnoughStartedMembers)
            } else {
                Ok(())
            }
        }
    }
}

/// Voters after the change, and how many of them have started.
#[derive(Clone, Copy)]
struct Count {
    voters: usize,
    started: usize,
}

fn count(table: &MemberTable, without: Option<MemberId>, started_learners: usize) -> Count {
    let voters = table.voters().filter(|(id, _)| Some(*id) != without);
    let mut all = started_learners;
    let mut started = started_learners;
    for (_, member) in voters {
        all += 1;
        started += usize::from(!member.name.is_empty());
    }
    Count {
        voters: all,
        started,
    }
}

fn has_quorum(count: Count) -> bool {
    count.started > count.voters / 2
}

fn ready_to_add(table: &MemberTable) -> Result<(), StoreError> {
    let before = count(table, None, 0);
    // A single member can always be extended, or no cluster could grow. It runs this check, so it
    // has started, even if it serves clients a moment before its name is published.
    let alone = before.voters == 1;
    let after = Count {
        voters: before.voters + 1,
        ..before
    };
    if alone || has_quorum(after) {
        Ok(())
    } else {
        Err(StoreError::NotEnoughStartedMembers)
    }
}

/// Whether the stable voters would still be a quorum if the new member voted but never started.
/// etcd's rule since 3.7, which also applies to learners, because they are meant to be promoted.
/// Earlier versions required all voters to be stable.
fn quorum_is_stable(
    table: &MemberTable,
    voters: &Voters,
    health: &impl Health,
) -> Result<(), StoreError> {
    let listed = table.voters().count();
    let after = Count {
        voters: listed + 1,
        started: count_healthy(&voters.staying, health),
    };
    if listed == 1 || has_quorum(after) {
        Ok(())
    } else {
        Err(StoreError::UnhealthyCluster)
    }
}

fn count_healthy(voters: &BTreeSet<MemberId>, health: &impl Health) -> usize {
    let is_healthy =
        |id: &&MemberId| health.is_stable(**id) && health.condition(**id) == Condition::CaughtUp;
    voters.iter().filter(is_healthy).count()
}

fn remove(
    table: &MemberTable,
    voters: &Voters,
    id: MemberId,
    health: &impl Health,
) -> Result<(), StoreError> {
    if table.is_learner(id) {
        return Ok(());
    }
    if !has_quorum(count(table, Some(id), 0)) {
        return Err(StoreError::NotEnoughStartedMembers);
    }

    // The quorum does not rest on a member that is down, or has no vote yet.
    if !voters.staying.contains(&id) || health.condition(id) == Condition::Down {
        return Ok(());
    }

    let mut remaining = voters.staying.clone();
    remaining.remove(&id);
    if voters.may_shrink_to(&remaining, health)
        && count_healthy(&remaining, health) > remaining.len() / 2
    {
        Ok(())
    } else {
        Err(StoreError::UnhealthyCluster)
    }
}

/// etcd promotes a learner that has 90 % of the log. Here it must also be able to vote at once.
fn in_sync(table: &MemberTable, id: MemberId, health: &impl Health) -> Result<(), StoreError> {
    match table.get(id) {
        None => Err(StoreError::MemberNotFound),
        Some(member) if !member.is_learner => Err(StoreError::MemberNotLearner),
        Some(_) => {
            let has_most = health.matched(id).unwrap_or(0) * 10 >= health.last_index() * 9;
            if has_most && is_ready_to_vote(table, id, health) {
                Ok(())
            } else {
                Err(StoreError::LearnerNotReady)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kontiki_api::etcdserverpb as pb;

    use super::*;

    /// The marks of each member. Without any, it is a stable voter that has caught up.
    ///
    /// `!` is not stable, `x` is down, `~` is behind, and `%` has 89.9 % of the log. `L` is a
    /// learner, `J` has no vote in Raft yet, and `-` has not started.
    struct Marks(BTreeMap<MemberId, String>);

    impl Marks {
        fn parse(text: &str) -> Self {
            let member = |word: &str| {
                let (id, marks) = word.split_at(1);
                (MemberId(id.parse().unwrap()), marks.to_owned())
            };
            Self(text.split_whitespace().map(member).collect())
        }

        fn has(&self, member: MemberId, any_of: &[char]) -> bool {
            self.0[&member].contains(any_of)
        }

        fn check(&self, change: ConfChange, strict: bool) -> Result<(), StoreError> {
            let mut table = MemberTable::default();
            for id in self.0.keys() {
                table.restore(pb::Member {
                    id: id.0,
                    name: if self.has(*id, &['-']) { "" } else { "n" }.to_owned(),
                    is_learner: self.has(*id, &['L']),
                    ..pb::Member::default()
                });
            }

            let ids = self.0.keys().copied();
            let raft = Configuration {
                voters: vec![ids.filter(|id| !self.has(*id, &['L', 'J'])).collect()],
                ..Configuration::default()
            };
            super::check(&table, &raft, change, strict, self)
        }
    }

    impl Conditions for Marks {
        fn condition(&self, member: MemberId) -> Condition {
            if self.has(member, &['x', '-']) {
                Condition::Down
            } else if self.has(member, &['~']) {
                Condition::Behind
            } else {
                Condition::CaughtUp
            }
        }
    }

    impl Health for Marks {
        fn is_stable(&self, member: MemberId) -> bool {
            !self.has(member, &['x', '-', '!'])
        }

        fn matched(&self, member: MemberId) -> Option<u64> {
            Some(if self.has(member, &['%']) { 899 } else { 900 })
        }

        fn last_index(&self) -> u64 {
            1000
        }
    }

    #[track_caller]
    fn check(members: &str, change: ConfChange, expected: Result<(), StoreError>) {
        let marks = Marks::parse(members);
        assert_eq!(
            marks.check(change, true),
            expected,
            "{change:?} of {members:?}"
        );

        let is_always_checked = matches!(change, ConfChange::Promote(_)) && expected != NOT_ENOUGH;
        assert_eq!(
            marks.check(change, false),
            if is_always_checked { expected } else { Ok(()) },
            "not strict: {change:?} of {members:?}"
        );
    }

    const NOT_ENOUGH: Result<(), StoreError> = Err(StoreError::NotEnoughStartedMembers);
    const UNHEALTHY: Result<(), StoreError> = Err(StoreError::UnhealthyCluster);

    #[test]
    fn a_voter_can_be_added_to_a_healthy_cluster() {
        check("1", ConfChange::Add, Ok(()));
        check("1-", ConfChange::Add, Ok(()));
        check("1 2-", ConfChange::Add, NOT_ENOUGH);
        check("1 2", ConfChange::Add, Ok(()));
        check("1 2 3", ConfChange::Add, Ok(()));
        check("1 2 3x", ConfChange::Add, UNHEALTHY);
        check("1 2 3!", ConfChange::Add, UNHEALTHY);
        check("1 2 3-", ConfChange::Add, NOT_ENOUGH);
        check("1 2 3 4-", ConfChange::Add, Ok(()));
        check("1 2 3 4L", ConfChange::Add, Ok(()));
        check("1 2 3 4 5x", ConfChange::Add, Ok(()));
        check("1 2 3 4x 5x", ConfChange::Add, UNHEALTHY);
    }

    #[test]
    fn a_learner_can_be_added_if_its_promotion_would_keep_the_quorum() {
        check("1", ConfChange::AddLearner, Ok(()));
        check("1 2-", ConfChange::AddLearner, UNHEALTHY);
        check("1 2 3", ConfChange::AddLearner, Ok(()));
        check("1 2 3x", ConfChange::AddLearner, UNHEALTHY);
        check("1 2 3 4 5x", ConfChange::AddLearner, Ok(()));
        check("1 2 3 4! 5x", ConfChange::AddLearner, UNHEALTHY);
    }

    #[test]
    fn a_removal_must_leave_a_healthy_quorum() {
        let remove = |id| ConfChange::Remove(MemberId(id));
        check("1", remove(1), NOT_ENOUGH);
        check("1", remove(9), Ok(()));
        check("1 2", remove(2), Ok(()));
        check("1 2 3", remove(1), Ok(()));
        check("1 2 3x", remove(3), Ok(()));
        check("1 2 3x", remove(2), UNHEALTHY);
        check("1 2! 3!", remove(2), UNHEALTHY);
        check("1 2-", remove(2), Ok(()));
        check("1 2-", remove(1), NOT_ENOUGH);
        check("1 2x 3x 4L", remove(4), Ok(()));
    }

    #[test]
    fn only_voters_of_raft_that_have_caught_up_count_as_healthy() {
        let remove = |id| ConfChange::Remove(MemberId(id));
        check("1 2 3x 4J~", remove(2), UNHEALTHY);
        check("1 2 3x 4J", remove(2), UNHEALTHY);
        check("1 2 3x 4", remove(2), Ok(()));
        check("1 2 3~", remove(2), UNHEALTHY);
        check("1 2 3~", remove(3), Ok(()));
        check("1 2 3x 4J~", ConfChange::Add, UNHEALTHY);
        check("1 2 3~", ConfChange::AddLearner, UNHEALTHY);
    }

    #[test]
    fn a_voter_that_runs_is_not_removed_while_a_new_one_catches_up() {
        let remove = |id| ConfChange::Remove(MemberId(id));
        check("1 2 3 4J~", remove(2), UNHEALTHY);
        check("1 2 3x 4J~", remove(3), Ok(()));
        check("1 2 3x 4J~", remove(4), Ok(()));
        check("1 2 3 4J-", remove(2), Ok(()));
        check("1 2 3 4L~", remove(2), Ok(()));
    }

    #[test]
    fn a_learner_can_be_promoted_once_it_is_in_sync() {
        let promote = |id| ConfChange::Promote(MemberId(id));
        check("1 2", promote(9), Err(StoreError::MemberNotFound));
        check("1 2", promote(2), Err(StoreError::MemberNotLearner));
        for members in ["1 2L%", "1 2L~", "1 2Lx", "1 2L-"] {
            check(members, promote(2), Err(StoreError::LearnerNotReady));
        }
        check("1 2L", promote(2), Ok(()));
        check("1 2- 3- 4L", promote(4), NOT_ENOUGH);
    }
}
