//! Plans how Raft's configuration follows the member table, one step at a time.
//!
//! Every step is safe on its own: if the leader fails between two, the next leader continues from
//! the current configuration. A new voter is promoted once it runs and has caught up with the log.
//! A removed leader transfers leadership. A removed voter that runs keeps its vote until the
//! [others](super::voters) can do without it.
//!
//! Promotions and demotions that are due together are one step. Taken one after the other, in
//! either order, they would pass through voters that can lack a quorum while the old and the new
//! ones both have theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kontiki_api::etcdserverpb as pb;

use super::MemberTable;
use super::voters::{Condition, Conditions, Voters, can_commit};
use crate::ids::MemberId;

/// Raft's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// One set of voters, or two in a joint configuration.
    pub voters: Vec<BTreeSet<MemberId>>,
    /// Peer URLs of all voters and learners.
    pub nodes: BTreeMap<MemberId, Vec<String>>,
}

impl Configuration {
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&id))
    }

    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// The voters, or those that a joint configuration leads to.
    pub(super) fn final_voters(&self) -> BTreeSet<MemberId> {
        self.voters.last().cloned().unwrap_or_default()
    }
}

/// The leader's view of replication.
pub trait Replication: Conditions {
    /// Whether the removed `member` has had time to learn of its removal, or is inactive.
    fn is_notified(&self, member: MemberId) -> bool;
}

/// One change of Raft's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Complete the joint configuration of an earlier leader.
    LeaveJoint,
    AddLearner(MemberId, Vec<String>),
    UpdateUrls(MemberId, Vec<String>),
    /// Transfer leadership to one of these voters, of which there is at least one.
    TransferLeadership(BTreeSet<MemberId>),
    /// Make these the voters. Former ones become learners, and so still receive their removal.
    SetVoters(BTreeSet<MemberId>),
    RemoveLearners(BTreeSet<MemberId>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = |ids: &BTreeSet<MemberId>| {
            ids.iter()
                .map(MemberId::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        match self {
            Self::LeaveJoint => write!(f, "leave the joint configuration"),
            Self::AddLearner(id, urls) => write!(f, "add learner {id} at {}", urls.join(", ")),
            Self::UpdateUrls(id, urls) => {
                write!(f, "change the address of {id} to {}", urls.join(", "))
            }
            Self::TransferLeadership(ids) => {
                write!(f, "transfer leadership to one of {}", all(ids))
            }
            Self::SetVoters(ids) => write!(f, "set the voters to {}", all(ids)),
            Self::RemoveLearners(ids) => write!(f, "remove {}", all(ids)),
        }
    }
}

/// The next step for the leader `me`; `None` if there is nothing to do, or it must wait.
pub fn next(
    table: &MemberTable,
    raft: &Configuration,
    me: MemberId,
    replication: &impl Replication,
) -> Option<Step> {
    // An earlier change was cut off halfway, and no other can start before it ends.
    if raft.is_joint() {
        return Some(Step::LeaveJoint);
    }

    // Also a voter starts as a learner, so that it never counts for the quorum while it is empty.
    for (id, member) in table.iter() {
        match raft.nodes.get(&id) {
            None => return Some(Step::AddLearner(id, member.peer_ur_ls.clone())),
            Some(urls) if *urls != member.peer_ur_ls => {
                return Some(Step::UpdateUrls(id, member.peer_ur_ls.clone()));
            }
            Some(_) => {}
        }
    }

    let current = raft.final_voters();
    let voters = Voters::of(table, &current, replication);
    // If no voter can succeed a removed leader, a new one has to be promoted first.
    if voters.leaving.contains(&me) {
        let mut successors = voters.staying.clone();
        successors.retain(|id| replication.condition(*id) == Condition::CaughtUp);
        if !successors.is_empty() {
            return Some(Step::TransferLeadership(successors));
        }
    } else if planted!(DemotionBeforePromotion) && !voters.leaving.is_empty() {
        return Some(Step::SetVoters(voters.staying));
    }

    // A configuration is in force once it is appended, so one that cannot commit cannot be undone.
    let wanted = next_voters(&voters, me, replication);
    if wanted != current && can_commit(&wanted, replication) {
        return Some(Step::SetVoters(wanted));
    }

    // Raft sends a removed node nothing, so it stays until it has had the chance to learn of that.
    let removed: BTreeSet<MemberId> = removed_learners(table, raft)
        .filter(|id| replication.is_notified(*id))
        .collect();
    (!removed.is_empty()).then_some(Step::RemoveLearners(removed))
}

fn next_voters(voters: &Voters, me: MemberId, members: &impl Conditions) -> BTreeSet<MemberId> {
    let mut wanted = &voters.staying | &voters.ready;
    if voters.leaving.contains(&me) || !voters.may_shrink_to(&wanted, members) {
        let running = |id: &&MemberId| members.condition(**id) != Condition::Down;
        wanted.extend(voters.leaving.iter().filter(running));
    }
    wanted
}

/// Removed members that are still learners in Raft's configuration.
pub fn removed_learners(
    table: &MemberTable,
    raft: &Configuration,
) -> impl Iterator<Item = MemberId> {
    raft.nodes
        .keys()
        .copied()
        .filter(|id| table.is_removed(*id) && !raft.is_voter(*id))
}

/// Whether the configuration differs from the member table, even if the next step must wait.
pub fn is_pending(table: &MemberTable, raft: &Configuration) -> bool {
    let follows = |(id, member): (MemberId, &pb::Member)| {
        raft.nodes.get(&id) == Some(&member.peer_ur_ls) && raft.is_voter(id) != member.is_learner
    };
    raft.is_joint()
        || raft.nodes.keys().any(|id| table.is_removed(*id))
        || !table.iter().all(follows)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `table`: `1 2- 3L` has a voter, one that has not started, and a learner; all others in
    /// `raft` were removed. `raft`: `1 2 | 3` (voters | learners), `1 2 / 1 | 3` (joint). `unwell`:
    /// `2x 3~` has one that is down, and one that is behind. Member 1 leads.
    #[track_caller]
    fn check(table: &str, raft: &str, unwell: &str, expected: Option<Step>) {
        let raft = parse_raft(raft);
        let mut members = parse_table(table);
        let removed = raft.nodes.keys().filter(|id| members.get(**id).is_none());
        removed
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|id| members.restore_removed(id));

        let step = next(&members, &raft, MemberId(1), &Unwell(unwell));
        assert_eq!(step, expected, "{table} on {raft:?}");
        if expected.is_some() {
            assert!(is_pending(&members, &raft), "{table} on {raft:?}");
        }
    }

    struct Unwell<'a>(&'a str);

    impl Conditions for Unwell<'_> {
        fn condition(&self, member: MemberId) -> Condition {
            let has = |mark| self.0.contains(&format!("{}{mark}", member.0));
            if has('x') {
                Condition::Down
            } else if has('~') {
                Condition::Behind
            } else {
                Condition::CaughtUp
            }
        }
    }

    impl Replication for Unwell<'_> {
        fn is_notified(&self, member: MemberId) -> bool {
            self.condition(member) == Condition::Down
        }
    }

    fn set_voters(text: &str) -> Option<Step> {
        Some(Step::SetVoters(ids(text)))
    }

    fn urls(id: u64) -> Vec<String> {
        vec![format!("http://h:{id}")]
    }

    fn parse_table(text: &str) -> MemberTable {
        let mut table = MemberTable::default();
        for word in text.split_whitespace() {
            let id = word.trim_end_matches(['-', 'L']).parse().unwrap();
            let name = if word.contains('-') {
                String::new()
            } else {
                format!("m{id}")
            };
            let is_learner = word.contains('L');
            table.restore(pb::Member {
                id,
                name,
                peer_ur_ls: urls(id),
                is_learner,
                ..pb::Member::default()
            });
        }
        table
    }

    fn ids(text: &str) -> BTreeSet<MemberId> {
        text.split_whitespace()
            .map(|word| MemberId(word.parse().unwrap()))
            .collect()
    }

    fn parse_raft(text: &str) -> Configuration {
        let (voters, others) = text.split_once('|').unwrap_or((text, ""));
        let voters: Vec<BTreeSet<MemberId>> = voters.split('/').map(ids).collect();
        let nodes = voters
            .iter()
            .flatten()
            .copied()
            .chain(ids(others))
            .map(|id| (id, urls(id.0)))
            .collect();
        Configuration { voters, nodes }
    }

    #[test]
    fn there_is_no_step_when_raft_matches_the_table() {
        check("1 2 3", "1 2 3", "", None);
        check("1 2L", "1 | 2", "", None);
        assert!(!is_pending(&parse_table("1 2L"), &parse_raft("1 | 2")));
    }

    #[test]
    fn a_new_voter_starts_as_a_learner() {
        let added = Step::AddLearner(MemberId(2), urls(2));
        check("1 2-", "1", "2x", Some(added));
        check("1 2-", "1 | 2", "", None);
        check("1 2", "1 | 2", "2~", None);
        assert!(
            is_pending(&parse_table("1 2"), &parse_raft("1 | 2")),
            "its promotion is pending"
        );

        check("1 2", "1 | 2", "", set_voters("1 2"));
        check("1 2 3", "1 | 2 3", "", set_voters("1 2 3"));
    }

    #[test]
    fn new_peer_urls_are_adopted() {
        let mut raft = parse_raft("1 2");
        raft.nodes.insert(MemberId(2), urls(9));
        let step = next(&parse_table("1 2"), &raft, MemberId(1), &Unwell(""));
        assert_eq!(step, Some(Step::UpdateUrls(MemberId(2), urls(2))));
    }

    #[test]
    fn a_removed_voter_is_demoted_before_it_is_removed() {
        check("1 2", "1 2 3", "", set_voters("1 2"));
        check("1 2", "1 2 | 3", "", None);
        check("1 2", "1 2 | 3", "3x", Some(Step::RemoveLearners(ids("3"))));
        check("1", "1 | 2", "2x", Some(Step::RemoveLearners(ids("2"))));
    }

    #[test]
    fn a_removed_leader_transfers_leadership() {
        let transfer = |to| Some(Step::TransferLeadership(ids(to)));
        check("2 3", "1 2 3", "", transfer("2 3"));
        check("2 3", "1 2 3", "2~", transfer("3"));
        check("2", "1 2 3", "", transfer("2"));
        check("2-", "1 | 2", "", None);
        check("2", "1 | 2", "", set_voters("1 2"));
        check("2", "1 2", "", transfer("2"));
    }

    #[test]
    fn a_joint_configuration_is_completed_first() {
        check("1 2", "1 2 3 / 1 2", "", Some(Step::LeaveJoint));
        check("1 2 3", "1 / 1 2 | 3", "", Some(Step::LeaveJoint));
    }

    #[test]
    fn a_voter_and_its_replacement_change_places_in_one_step() {
        check("1 3 4", "1 2 3 | 4", "", set_voters("1 3 4"));
        check("1 3 4", "1 2 3 | 4", "3x", set_voters("1 3 4"));
    }

    #[test]
    fn a_removed_voter_keeps_its_vote_while_the_quorum_needs_it() {
        check("1 3", "1 2 3", "3x", None);
        check("1 3", "1 2 3", "3~", None);
        check("1 4 5", "1 2 3 4 5", "4x 5x", None);
        check("1 4 5", "1 2 3 4 5", "3x 4x", set_voters("1 4 5"));
    }

    #[test]
    fn only_a_dead_voter_is_demoted_while_a_new_one_catches_up() {
        check("1 3 4-", "1 2 3 | 4", "4~", None);
        check("1 3 4", "1 2 3 | 4", "4~", None);
        check("1 3 4", "1 2 3 | 4", "2x 4~", set_voters("1 3"));
        check("1 3 4-", "1 2 3 | 4", "4x", set_voters("1 3"));
    }
}
