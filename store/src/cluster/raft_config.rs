//! Plans how Raft's configuration follows the member table, one step at a time.
//!
//! Every step is safe on its own: if the leader fails between two, the next leader continues from
//! the current configuration. Removed voters are demoted first, because that can only help the
//! quorum. A removed leader transfers leadership. A new voter is promoted once it runs and has
//! caught up with the log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kontiki_api::etcdserverpb as pb;

use super::MemberTable;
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
}

/// The leader's view of replication.
pub trait Replication {
    /// Whether `member` is active and its log nearly complete.
    fn is_caught_up(&self, member: MemberId) -> bool;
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
    /// Transfer leadership to one of these voters.
    TransferLeadership(BTreeSet<MemberId>),
    /// Turn removed voters into learners, so that they still receive their removal.
    DemoteVoters(BTreeSet<MemberId>),
    PromoteLearners(BTreeSet<MemberId>),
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
            Self::DemoteVoters(ids) => write!(f, "demote {}", all(ids)),
            Self::PromoteLearners(ids) => write!(f, "promote {}", all(ids)),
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

    let voters = raft.voters.first().cloned().unwrap_or_default();
    let (leaving, staying): (BTreeSet<MemberId>, BTreeSet<MemberId>) =
        voters.iter().copied().partition(|id| table.is_removed(*id));
    // If no voter would stay, a new one has to be promoted first.
    if !leaving.is_empty() && !staying.is_empty() {
        return Some(if leaving.contains(&me) {
            Step::TransferLeadership(staying)
        } else {
            Step::DemoteVoters(leaving)
        });
    }

    let ready = |(id, member): (MemberId, &pb::Member)| {
        let joins =
            !voters.contains(&id) && !member.name.is_empty() && replication.is_caught_up(id);
        joins.then_some(id)
    };
    let promoted: BTreeSet<MemberId> = table.voters().filter_map(ready).collect();
    if !promoted.is_empty() {
        return Some(Step::PromoteLearners(promoted));
    }

    // Raft sends a removed node nothing, so it stays until it has had the chance to learn of that.
    let removed: BTreeSet<MemberId> = removed_learners(table, raft)
        .filter(|id| replication.is_notified(*id))
        .collect();
    (!removed.is_empty()).then_some(Step::RemoveLearners(removed))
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
    /// `raft` were removed. `raft`: `1 2 | 3` (voters | learners), `1 2 / 1 | 3` (joint). `ready`:
    /// caught up, or notified of the removal.
    #[track_caller]
    fn check(table: &str, raft: &str, ready: &[u64], expected: Option<Step>) {
        let raft = parse_raft(raft);
        let mut members = parse_table(table);
        let removed = raft.nodes.keys().filter(|id| members.get(**id).is_none());
        removed
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|id| members.restore_removed(id));
        let ready = Ready(ready.iter().copied().map(MemberId).collect());
        let step = next(&members, &raft, MemberId(1), &ready);
        assert_eq!(step, expected, "{table} on {raft:?}");
        if expected.is_some() {
            assert!(is_pending(&members, &raft), "{table} on {raft:?}");
        }
    }

    struct Ready(BTreeSet<MemberId>);

    impl Replication for Ready {
        fn is_caught_up(&self, member: MemberId) -> bool {
            self.0.contains(&member)
        }

        fn is_notified(&self, member: MemberId) -> bool {
            self.0.contains(&member)
        }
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
        check("1 2 3", "1 2 3", &[], None);
        check("1 2L", "1 | 2", &[2], None);
        assert!(!is_pending(&parse_table("1 2L"), &parse_raft("1 | 2")));
    }

    #[test]
    fn a_new_voter_starts_as_a_learner() {
        check(
            "1 2-",
            "1",
            &[],
            Some(Step::AddLearner(MemberId(2), urls(2))),
        );
        check("1 2-", "1 | 2", &[2], None);
        check("1 2", "1 | 2", &[], None);
        assert!(
            is_pending(&parse_table("1 2"), &parse_raft("1 | 2")),
            "its promotion is pending"
        );

        check("1 2", "1 | 2", &[2], Some(Step::PromoteLearners(ids("2"))));
        check(
            "1 2 3",
            "1 | 2 3",
            &[2, 3],
            Some(Step::PromoteLearners(ids("2 3"))),
        );
    }

    #[test]
    fn new_peer_urls_are_adopted() {
        let mut raft = parse_raft("1 2");
        raft.nodes.insert(MemberId(2), urls(9));
        let step = next(
            &parse_table("1 2"),
            &raft,
            MemberId(1),
            &Ready(BTreeSet::new()),
        );
        assert_eq!(step, Some(Step::UpdateUrls(MemberId(2), urls(2))));
    }

    #[test]
    fn a_removed_voter_is_demoted_before_it_is_removed() {
        check("1 2", "1 2 3", &[], Some(Step::DemoteVoters(ids("3"))));
        check("1 2", "1 2 | 3", &[], None);
        check("1 2", "1 2 | 3", &[3], Some(Step::RemoveLearners(ids("3"))));
        check("1", "1 | 2", &[2], Some(Step::RemoveLearners(ids("2"))));
    }

    #[test]
    fn a_removed_leader_transfers_leadership() {
        check(
            "2 3",
            "1 2 3",
            &[],
            Some(Step::TransferLeadership(ids("2 3"))),
        );
        check("2", "1 2 3", &[], Some(Step::TransferLeadership(ids("2"))));
        check("2-", "1 | 2", &[], None);
        check("2", "1 | 2", &[2], Some(Step::PromoteLearners(ids("2"))));
        check("2", "1 2", &[], Some(Step::TransferLeadership(ids("2"))));
    }

    #[test]
    fn a_joint_configuration_is_completed_first() {
        check("1 2", "1 2 3 / 1 2", &[], Some(Step::LeaveJoint));
        check("1 2 3", "1 / 1 2 | 3", &[3], Some(Step::LeaveJoint));
    }

    #[test]
    fn demotion_comes_before_promotion() {
        check(
            "1 2 4",
            "1 2 3 | 4",
            &[4],
            Some(Step::DemoteVoters(ids("3"))),
        );
        check(
            "1 2 4",
            "1 2 | 3 4",
            &[4],
            Some(Step::PromoteLearners(ids("4"))),
        );
    }
}
