//! Decides which followers the leader does not tell how far its log is durable.
//!
//! A follower that was told may commit by itself, so reads must wait for those entries. If it then
//! fails while the other one is catching up, they wait until that has. So the leader tells nobody
//! while a voter that answers lags, and never tells one that is silent. That costs a follower's
//! writes a round trip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::replica::Replica;
use crate::ids::MemberId;
use crate::io::time::Instant;
use crate::limits::FOLLOWER_LAG_MAX;

#[derive(Default)]
pub(super) struct Laggards {
    /// The oldest comes first.
    samples: VecDeque<Sample>,
}

/// How far the leader's log reached at some time.
struct Sample {
    taken: Instant,
    last_index: u64,
}

/// Another voter, as the leader sees it.
#[derive(Clone, Copy)]
struct Voter {
    matched: Option<u64>,
    is_silent: bool,
}

impl Laggards {
    /// Called after each round of probes.
    pub(super) fn withhold_announcements(&mut self, replica: &Replica) {
        let Some(state) = replica.raft.leader_state() else {
            self.samples.clear();
            return replica.raft.withhold_announcements(BTreeSet::new());
        };
        let now = Instant::now();

        let voters = state.membership.voter_ids().filter_map(|member| {
            let voter = Voter {
                matched: state.followers.get(&member)?.matched,
                is_silent: replica.links.to(member).is_silent(now),
            };
            Some((member, voter))
        });
        let voters = voters.collect();

        let lag_max = replica.links.stretch(FOLLOWER_LAG_MAX);
        let due = self.due(now, state.last_index, lag_max);
        replica.raft.withhold_announcements(withheld(&voters, due));
    }

    /// The last entry that the leader has had for `lag_max`.
    fn due(&mut self, now: Instant, last_index: u64, lag_max: Duration) -> Option<u64> {
        self.samples.push_back(Sample {
            taken: now,
            last_index,
        });

        let is_old = |sample: &Sample| now.duration_since(sample.taken) >= lag_max;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        let oldest = self.samples.front().filter(|sample| is_old(sample));
        oldest.map(|sample| sample.last_index)
    }
}

fn withheld(voters: &BTreeMap<MemberId, Voter>, due: Option<u64>) -> BTreeSet<MemberId> {
    let is_one_catching_up = voters
        .values()
        .any(|voter| !voter.is_silent && voter.matched < due);

    voters
        .iter()
        .filter(|(_, voter)| voter.is_silent || is_one_catching_up)
        .map(|(member, _)| *member)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_due_once_the_leader_has_had_it_for_the_longest_lag() {
        let start = Instant::now();
        let mut laggards = Laggards::default();

        let due = [(0, 5), (1, 6), (2, 9), (3, 9), (9, 12)].map(|(seconds, last_index)| {
            let now = start + Duration::from_secs(seconds);
            laggards.due(now, last_index, Duration::from_secs(2))
        });
        assert_eq!(due, [None, None, Some(5), Some(6), Some(9)]);
    }

    #[test]
    fn a_voter_that_lags_stops_all_announcements_unless_it_is_silent() {
        let beside_a_healthy_one = |matched, is_silent| {
            let healthy = Voter {
                matched: Some(9),
                is_silent: false,
            };
            let other = Voter { matched, is_silent };
            let voters = [(MemberId(1), healthy), (MemberId(2), other)].into();

            let withheld = withheld(&voters, Some(9));
            withheld.iter().map(|member| member.0).collect::<Vec<_>>()
        };

        assert_eq!(beside_a_healthy_one(Some(9), false), [0; 0]);
        assert_eq!(beside_a_healthy_one(Some(8), false), [1, 2]);
        assert_eq!(beside_a_healthy_one(None, false), [1, 2]);
        assert_eq!(beside_a_healthy_one(Some(8), true), [2]);
    }
}
