//! Rejects membership changes that would endanger the quorum: etcd's `--strict-reconfig-check`.
//!
//! The leader runs these checks, because only it knows which members are active. Other errors, like
//! unknown ids or URLs in use, are detected when the command is applied. etcd checks in the same
//! order.

use serde::{Deserialize, Serialize};

use super::MemberTable;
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

/// The leader's view of its members. The leader itself is active and stable.
pub trait Health {
    /// Responding now.
    fn is_active(&self, member: MemberId) -> bool;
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
    change: ConfChange,
    strict: bool,
    health: &impl Health,
) -> Result<(), StoreError> {
    match change {
        ConfChange::Add if strict => {
            ready_to_add(table)?;
            quorum_is_stable(table, health)
        }
        ConfChange::AddLearner if strict => quorum_is_stable(table, health),
        ConfChange::Remove(id) if strict => remove(table, id, health),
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
fn quorum_is_stable(table: &MemberTable, health: &impl Health) -> Result<(), StoreError> {
    let voters = table.voters().count();
    let after = Count {
        voters: voters + 1,
        started: stable_voters(table, health),
    };
    if voters == 1 || has_quorum(after) {
        Ok(())
    } else {
        Err(StoreError::UnhealthyCluster)
    }
}

fn stable_voters(table: &MemberTable, health: &impl Health) -> usize {
    table
        .voters()
        .filter(|(id, _)| health.is_stable(*id))
        .count()
}

fn remove(table: &MemberTable, id: MemberId, health: &impl Health) -> Result<(), StoreError> {
    if table.is_learner(id) {
        return Ok(());
    }
    if !has_quorum(count(table, Some(id), 0)) {
        return Err(StoreError::NotEnoughStartedMembers);
    }

    // Removing an inactive voter does not weaken the quorum.
    if !health.is_active(id) {
        return Ok(());
    }

    let voters = table.voters().count();
    // Without the removed one, the stable voters must be a quorum of those that remain.
    if stable_voters(table, health) > (voters - 1) / 2 + 1 {
        Ok(())
    } else {
        Err(StoreError::UnhealthyCluster)
    }
}

/// A learner can be promoted once it has 90 % of the log. Raft counts its vote only after it has
/// caught up.
fn in_sync(table: &MemberTable, id: MemberId, health: &impl Health) -> Result<(), StoreError> {
    match table.get(id) {
        None => Err(StoreError::MemberNotFound),
        Some(member) if !member.is_learner => Err(StoreError::MemberNotLearner),
        Some(_) => {
            if health.matched(id).unwrap_or(0) * 10 < health.last_index() * 9 {
                Err(StoreError::LearnerNotReady)
            } else {
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kontiki_api::etcdserverpb as pb;

    use super::*;

    /// `1 2! 3- 4L 5x`: a stable voter, an active but not stable one, one that has not started, a
    /// learner, an inactive voter.
    fn cluster(text: &str) -> (MemberTable, Known) {
        let (mut table, mut known) = (MemberTable::default(), Known::default());
        for word in text.split_whitespace() {
            let digits = word.trim_end_matches(|c: char| !c.is_ascii_digit());
            let (id, mark) = (MemberId(digits.parse().unwrap()), &word[digits.len()..]);
            let name = if mark.contains('-') { "" } else { "n" };
            let is_learner = mark.contains('L');
            table.restore(pb::Member {
                id: id.0,
                name: name.to_owned(),
                is_learner,
                ..pb::Member::default()
            });
            let activity = if mark.contains(['-', 'x']) {
                0
            } else {
                2 - u8::from(mark.contains('!'))
            };
            known.activity.insert(id, activity);
        }
        (table, known)
    }

    #[derive(Default)]
    struct Known {
        activity: BTreeMap<MemberId, u8>,
        matched: BTreeMap<MemberId, u64>,
    }

    impl Health for Known {
        fn is_active(&self, member: MemberId) -> bool {
            self.activity
                .get(&member)
                .is_some_and(|activity| *activity > 0)
        }

        fn is_stable(&self, member: MemberId) -> bool {
            self.activity.get(&member) == Some(&2)
        }

        fn matched(&self, member: MemberId) -> Option<u64> {
            self.matched.get(&member).copied()
        }

        fn last_index(&self) -> u64 {
            1000
        }
    }

    #[track_caller]
    fn check(members: &str, change: ConfChange, expected: Result<(), StoreError>) {
        let (table, known) = cluster(members);
        assert_eq!(
            super::check(&table, change, true, &known),
            expected,
            "{change:?} of {members:?}"
        );
        if !matches!(change, ConfChange::Promote(_)) {
            assert_eq!(
                super::check(&table, change, false, &known),
                Ok(()),
                "not strict: {change:?} of {members:?}"
            );
        }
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
    fn a_learner_can_be_promoted_once_it_is_in_sync() {
        let promote = |id| ConfChange::Promote(MemberId(id));
        check("1 2", promote(9), Err(StoreError::MemberNotFound));
        check("1 2", promote(2), Err(StoreError::MemberNotLearner));
        check("1 2L", promote(2), Err(StoreError::LearnerNotReady));
        let (table, mut known) = cluster("1 2L");
        known.matched.insert(MemberId(2), 899);
        assert_eq!(
            super::check(&table, promote(2), false, &known),
            Err(StoreError::LearnerNotReady)
        );

        known.matched.insert(MemberId(2), 900);
        assert_eq!(super::check(&table, promote(2), true, &known), Ok(()));
        let (table, _) = cluster("1 2- 3- 4L");
        known.matched.insert(MemberId(4), 1000);
        assert_eq!(super::check(&table, promote(4), true, &known), NOT_ENOUGH);
        assert_eq!(super::check(&table, promote(4), false, &known), Ok(()));
    }
}
