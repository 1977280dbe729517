//! Draws the faults of a run from its seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::faults::Fault;

/// A calm time, and then faults that begin and end together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    pub calm: Duration,
    pub length: Duration,
    /// Each hits another member, counted from the leader, which is 0.
    pub faults: Vec<(Fault, usize)>,
}

/// At least one episode. The kinds take turns, so that a short run has them all. The first episode
/// has a single fault.
pub(super) fn draw(kinds: &[Fault], members: usize, duration: Duration, seed: u64) -> Vec<Episode> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut kinds = kinds.to_vec();
    kinds.shuffle(&mut random);

    let mut episodes = Vec::new();
    let mut total = Duration::ZERO;
    for &kind in kinds.iter().cycle() {
        // Victims are counted from the leader, which is 0.
        let victim = if random.random_ratio(2, 3) {
            0
        } else {
            random.random_range(1..members)
        };
        let mut faults = vec![(kind, victim)];
        if !episodes.is_empty() && random.random_ratio(1, 3) {
            if kind == Fault::Kill {
                faults = (0..members).map(|member| (kind, member)).collect();
            } else {
                faults.extend(
                    kinds
                        .choose(&mut random)
                        .map(|second| (*second, (victim + 1) % members)),
                );
            }
        }

        // From less than an election timeout to more than a lease's TTL.
        let length = Duration::from_millis(random.random_range(300..4500));
        let calm = Duration::from_millis(random.random_range(500..1500));
        episodes.push(Episode {
            calm,
            length,
            faults,
        });
        total += calm + length;
        if total >= duration {
            break;
        }
    }
    episodes
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn a_seed_repeats_its_schedule_and_a_minute_has_every_fault() {
        let minute = |seed| draw(Fault::value_variants(), 3, Duration::from_secs(60), seed);
        for seed in 0..20 {
            assert_eq!(minute(seed), minute(seed));
            assert_ne!(minute(seed), minute(seed + 1));
            let faults: Vec<Fault> = minute(seed)
                .iter()
                .map(|episode| episode.faults[0].0)
                .collect();
            assert!(
                Fault::value_variants()
                    .iter()
                    .all(|fault| faults.contains(fault)),
                "{faults:?}"
            );
        }
    }
}
