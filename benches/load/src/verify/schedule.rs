//! Divides a run into rounds, and draws their faults. A round follows from its own seed and the
//! flags alone, so that one that has failed can be repeated without those before it.
//!
//! A schedule cannot know which member will lead, so it counts the members from the leader.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::faults::Fault;
use crate::netns::throttle::Rate;

/// An episode lasts from less than an election timeout to more than a lease's TTL.
const LENGTH_MS: Range<u64> = 300..4500;
const CALM_MS: Range<u64> = 500..1500;
/// A crash comes from 1 to 128 ms after the maintenance has begun: during it, or before its result
/// is durable.
const CRASH_DELAY_EXPONENTS: Range<u32> = 0..8;
const CLOCK_OFFSETS_S: [i32; 6] = [5, -5, 3600, -3600, 259_200, -259_200];
const RATES_MBIT_PER_S: [u32; 3] = [2, 8, 32];
const LEADER: usize = 0;

const EPISODES_PER_ROUND: u64 = 4;
/// No round's episodes take longer.
pub(super) const ROUND_MAX: Duration =
    Duration::from_millis(EPISODES_PER_ROUND * (LENGTH_MS.end + CALM_MS.end));
const USUAL_MEMBERS: usize = 3;
/// The last of so many rounds has a single member, which takes other paths to a commit.
const ROUNDS_PER_SINGLE: u64 = 5;

/// What is done to one new cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub seed: u64,
    pub members: usize,
    pub episodes: Vec<Episode>,
}

/// A calm time, and then faults that begin and end together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    pub calm: Duration,
    pub length: Duration,
    /// No two strikes hit the same member. A [procedure](Fault::is_procedure) comes alone.
    pub strikes: Vec<Strike>,
    /// What interrupts a stall that comes alone, or the last step of a maintenance.
    pub crash: Option<Crash>,
    pub clock_offset_s: i32,
    /// That of a [slow link](Fault::slows_link).
    pub rate: Option<Rate>,
}

/// A fault of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Strike {
    pub fault: Fault,
    /// The member's position, counted from whichever member leads when the episode begins.
    pub from_leader: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Crash {
    pub fault: Fault,
    pub delay: Duration,
}

/// A seed whose first rounds have three members, so that a minute has every fault.
pub(super) fn random_seed() -> u64 {
    u64::from(rand::random::<u32>()) / ROUNDS_PER_SINGLE * ROUNDS_PER_SINGLE
}

/// Draws rounds with consecutive seeds until they fill `duration`, and at least one episode.
pub(super) fn draw(
    kinds: &[Fault],
    members: Option<usize>,
    duration: Duration,
    first_seed: u64,
) -> impl Iterator<Item = Plan> {
    let mut left = Some(duration);
    (0..).map_while(move |round| {
        left?;
        let mut plan = Plan::draw(kinds, members, first_seed.wrapping_add(round));
        plan.episodes.retain(|episode| {
            let Some(before) = left else {
                return false;
            };
            let after = before.saturating_sub(episode.calm + episode.length);
            left = (!after.is_zero()).then_some(after);
            true
        });
        Some(plan)
    })
}

impl Plan {
    /// The kinds take turns across consecutive seeds, so that a short run has them all. The first
    /// episode has a single fault.
    fn draw(kinds: &[Fault], members: Option<usize>, seed: u64) -> Self {
        let is_single = seed % ROUNDS_PER_SINGLE == ROUNDS_PER_SINGLE - 1
            && kinds.iter().any(|fault| fault.members_min() == 1);
        let members = members.unwrap_or(if is_single { 1 } else { USUAL_MEMBERS });
        let mut kinds = kinds.to_vec();
        kinds.retain(|fault| fault.members_min() <= members);

        let mut random = StdRng::seed_from_u64(seed);
        let episode = |index: u64| {
            let turn = seed.wrapping_mul(EPISODES_PER_ROUND).wrapping_add(index);
            let fault = kinds[(turn % kinds.len() as u64) as usize];
            let others: &[Fault] = if index == 0 { &[] } else { &kinds };
            Episode::draw(fault, others, members, &mut random)
        };
        Self {
            seed,
            members,
            episodes: (0..EPISODES_PER_ROUND).map(episode).collect(),
        }
    }

    /// Each fault of its episodes, once.
    pub(super) fn faults(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        for episode in &self.episodes {
            faults.extend(episode.strikes.iter().map(|strike| strike.fault));
            faults.extend(episode.crash.map(|crash| crash.fault));
        }
        faults.sort_unstable();
        faults.dedup();
        faults
    }
}

impl Episode {
    /// Draws an episode of `fault`, which one of `others` may join.
    fn draw(fault: Fault, others: &[Fault], members: usize, random: &mut StdRng) -> Self {
        let first = Strike::draw(fault, members, random);
        let can_combine = members > 1 && !others.is_empty() && !fault.is_procedure();
        let is_combined = can_combine && random.random_ratio(1, 3);
        let strikes = if is_combined {
            first.combined(others, members, random)
        } else {
            vec![first]
        };

        let is_interruptible = fault.is_maintenance() || (fault == Fault::Stall && !is_combined);
        let crashes = others.iter().filter(|other| other.is_crash());
        let crash = crashes.choose(random).map(|fault| Crash {
            fault: *fault,
            delay: Duration::from_millis(1 << random.random_range(CRASH_DELAY_EXPONENTS)),
        });
        Self {
            calm: Duration::from_millis(random.random_range(CALM_MS)),
            length: Duration::from_millis(random.random_range(LENGTH_MS)),
            strikes,
            crash: crash.filter(|_| is_interruptible && random.random_ratio(2, 3)),
            clock_offset_s: *CLOCK_OFFSETS_S.choose(random).expect("there are offsets"),
            rate: fault.slows_link().then(|| Rate {
                mbit_per_s: *RATES_MBIT_PER_S.choose(random).expect("there are rates"),
            }),
        }
    }
}

impl Strike {
    /// Draws the victim of a fault. It is mostly the leader, whose faults disturb the most.
    fn draw(fault: Fault, members: usize, random: &mut StdRng) -> Self {
        let from_leader = if members == 1 || random.random_ratio(2, 3) {
            LEADER
        } else {
            random.random_range(1..members)
        };
        Self { fault, from_leader }
    }

    /// Widens the strike. A crash hits all members. Any other fault is joined by a second fault, of
    /// the next member.
    fn combined(self, kinds: &[Fault], members: usize, random: &mut StdRng) -> Vec<Self> {
        if self.fault.is_crash() {
            return (0..members)
                .map(|from_leader| Self {
                    from_leader,
                    ..self
                })
                .collect();
        }

        let candidates = kinds.iter().filter(|fault| !fault.is_procedure());
        let second = Self {
            fault: *candidates.choose(random).expect("the first fault is one"),
            from_leader: (self.from_leader + 1) % members,
        };
        vec![self, second]
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    fn run(seconds: u64, seed: u64) -> Vec<Plan> {
        let duration = Duration::from_secs(seconds);
        draw(Fault::value_variants(), None, duration, seed).collect()
    }

    #[test]
    fn the_seed_of_a_round_repeats_it_alone() {
        let rounds = run(600, 7);

        for round in &rounds[..rounds.len() - 1] {
            assert_eq!(run(ROUND_MAX.as_secs(), round.seed)[0], *round);
        }
        assert_ne!(rounds[0].episodes, rounds[1].episodes);
    }

    #[test]
    fn a_minute_has_every_fault() {
        for seed in (0..100).step_by(ROUNDS_PER_SINGLE as usize) {
            let faults: Vec<Fault> = run(60, seed).iter().flat_map(Plan::faults).collect();

            for fault in Fault::value_variants() {
                assert!(faults.contains(fault), "seed {seed} lacks {fault}");
            }
        }
    }

    #[test]
    fn a_single_member_gets_no_fault_that_needs_peers() {
        let rounds = run(600, 0);
        let single: Vec<&Plan> = rounds.iter().filter(|plan| plan.members == 1).collect();

        assert!(!single.is_empty());
        for fault in single.into_iter().flat_map(Plan::faults) {
            assert_eq!(fault.members_min(), 1, "{fault}");
        }
    }

    #[test]
    fn the_shortest_run_has_one_fault_whatever_its_seed() {
        for seed in [0, 4, u64::MAX] {
            let rounds = run(0, seed);

            assert_eq!(rounds.len(), 1);
            assert_eq!(rounds[0].faults().len(), 1);
        }
    }
}
