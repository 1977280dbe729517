//! Draws the faults of a run from its seed, so that the same seed repeats a failing run.
//!
//! A schedule cannot know which member will lead, so it counts the members from the leader.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::faults::Fault;

/// An episode lasts from less than an election timeout to more than a lease's TTL.
const LENGTH_MS: Range<u64> = 300..4500;
const CALM_MS: Range<u64> = 500..1500;
const LEADER: usize = 0;

/// A calm time, and then faults that begin and end together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    pub calm: Duration,
    pub length: Duration,
    /// No two strikes hit the same member.
    pub strikes: Vec<Strike>,
}

/// A fault of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Strike {
    pub fault: Fault,
    /// The member's position, counted from whichever member leads when the episode begins.
    pub from_leader: usize,
}

/// Draws episodes until they fill `duration`, and at least one episode.
///
/// The kinds take turns, so that a short run has them all. The first episode has a single fault.
pub(super) fn draw(kinds: &[Fault], members: usize, duration: Duration, seed: u64) -> Vec<Episode> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut kinds = kinds.to_vec();
    kinds.shuffle(&mut random);

    let mut episodes = Vec::new();
    let mut total = Duration::ZERO;
    for &fault in kinds.iter().cycle() {
        let first = Strike::draw(fault, members, &mut random);
        let strikes = if !episodes.is_empty() && random.random_ratio(1, 3) {
            first.combined(&kinds, members, &mut random)
        } else {
            vec![first]
        };

        let length = Duration::from_millis(random.random_range(LENGTH_MS));
        let calm = Duration::from_millis(random.random_range(CALM_MS));
        episodes.push(Episode {
            calm,
            length,
            strikes,
        });

        total += calm + length;
        if total >= duration {
            break;
        }
    }
    episodes
}

impl Strike {
    /// Draws the victim of a fault. It is mostly the leader, whose faults disturb the most.
    fn draw(fault: Fault, members: usize, random: &mut StdRng) -> Self {
        let from_leader = if random.random_ratio(2, 3) {
            LEADER
        } else {
            random.random_range(1..members)
        };
        Self { fault, from_leader }
    }

    /// Widens the strike. A kill hits all members, like a power loss. Any other fault is joined by
    /// a second fault, of the next member.
    fn combined(self, kinds: &[Fault], members: usize, random: &mut StdRng) -> Vec<Self> {
        if self.fault == Fault::Kill {
            return (0..members)
                .map(|from_leader| Self {
                    from_leader,
                    ..self
                })
                .collect();
        }

        let second = Self {
            fault: *kinds.choose(random).expect("the first fault is a kind"),
            from_leader: (self.from_leader + 1) % members,
        };
        vec![self, second]
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    const SEEDS: Range<u64> = 0..20;

    fn minute(seed: u64) -> Vec<Episode> {
        draw(Fault::value_variants(), 3, Duration::from_secs(60), seed)
    }

    #[test]
    fn a_seed_repeats_its_schedule() {
        for seed in SEEDS {
            assert_eq!(minute(seed), minute(seed));
            assert_ne!(minute(seed), minute(seed + 1));
        }
    }

    #[test]
    fn a_minute_has_every_fault() {
        for seed in SEEDS {
            let episodes = minute(seed);

            for fault in Fault::value_variants() {
                let is_drawn = episodes.iter().any(|it| it.strikes[0].fault == *fault);
                assert!(is_drawn, "seed {seed} lacks {fault}");
            }
        }
    }
}
