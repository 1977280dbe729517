//! What a seed decides before its run starts. Limits are tiny, so that purges and snapshots happen
//! all the time.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::faults::{FAULTS, Fault};
use super::progress::{LASTING, Lasting};
use crate::member::{Timing, Tuning};

/// After the last fault, every member must serve again within this time.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// What the clients of a run do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// Reads, writes, watches, and a few leases.
    Keys,
    /// Many leases on one stream, locks and elections.
    Coordination,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// How long faults are injected.
    pub(super) length: Duration,
    pub(super) members: usize,
    pub(super) workload: Workload,
    pub(super) clients: usize,
    /// Further clients, which only keep a lease alive.
    pub(super) holders: usize,
    pub(super) keys: u16,
    /// The longest pause of a client between two requests.
    pub(super) think_time: Duration,
    /// One way, with a jitter of half as much.
    pub(super) latency: Duration,
    pub(super) sync_time: Duration,
    /// A run has only some kinds of faults, because a few kinds that repeat reach deeper than all
    /// at once (swarm testing).
    pub(super) faults: Vec<Fault>,
    /// Tried first, alone.
    pub(super) lasting: Option<Lasting>,
    /// The longest time between the starts of two faults.
    pub(super) calm: Duration,
    pub(super) changes_members: bool,
    /// Whether those changes must pass `--strict-reconfig-check`.
    pub(super) is_strict: bool,
    pub(super) damages_files: bool,
    pub(super) checkpoints_leases: bool,
    pub(super) timing: Timing,
    pub(super) tuning: Tuning,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let kinds = random.random_range(2..=8);
        let faults = FAULTS.sample(&mut random, kinds).copied().collect();

        let mut any = |choices: &[u64]| *choices.choose(&mut random).unwrap();
        // Faults pile up in a short run. In a long one with as many, the cluster settles and its
        // slow timers fire.
        let tempo = any(&[1, 1, 2, 4, 12]);
        let mut plan = Self {
            seed,
            lasting: None,
            length: Duration::from_secs(12 * tempo),
            members: any(&[3, 3, 3, 4, 5]) as usize,
            workload: Workload::Keys,
            clients: any(&[2, 3, 5]) as usize,
            // They are costly in a long run.
            holders: if tempo <= 2 { 3 } else { 1 },
            keys: any(&[3, 6, 24]) as u16,
            think_time: Duration::from_millis(any(&[100, 400, 1000]) * tempo),
            latency: Duration::from_micros(any(&[50, 50, 500, 500, 3000, 3000, 40_000, 200_000])),
            sync_time: Duration::from_micros(any(&[100, 2000, 8000])),
            faults,
            calm: Duration::from_millis(900 * tempo),
            changes_members: any(&[0, 0, 1]) == 1,
            is_strict: seed % 4 >= 2,
            damages_files: any(&[0, 0, 0, 1]) == 1,
            checkpoints_leases: seed.is_multiple_of(2),
            timing: slowed(any(&[1, 1, 3]) as u32),
            tuning: Tuning {
                log_dir: None,
                pre_vote: any(&[0, 1, 1, 1]) == 1,
                flush_entries: any(&[1, 20, 200]),
                keep_entries: any(&[0, 2, 20, 1000]),
                keep_bytes: any(&[0, 16 << 10, 1 << 30]),
                cache_bytes: any(&[0, 2 << 10, 1 << 20]) as usize,
                segment_bytes: any(&[6 << 10, 6 << 10, 16 << 10]),
                log_cache_bytes: any(&[0, 1 << 10, 1 << 20]) as usize,
                write_buffer_bytes: any(&[4 << 10, 1 << 20]) as usize,
                lease_checkpoint_interval: Duration::from_millis(400),
            },
        };

        // Without a pre-vote, a member that is cut off disrupts the others. Slower timeouts promise
        // less.
        if plan.tuning.pre_vote && plan.timing == Timing::default() {
            plan.lasting = LASTING.choose(&mut random).copied();
        }

        // Its clients are too costly for a long run.
        if tempo <= 2 && plan.has_leases() && random.random_ratio(2, 5) {
            plan.workload = Workload::Coordination;
            plan.lasting = None;
            // Among three, an announcement often hides what a late commit does.
            if random.random() {
                plan.members = 5;
            }
        }
        plan
    }

    /// A clock that jumps ahead ends leases early, in any store.
    pub(super) fn has_leases(&self) -> bool {
        !self.faults.contains(&Fault::ClockJump)
    }
}

/// Slows the timing, as with larger `--heartbeat-interval` and `--election-timeout`.
fn slowed(factor: u32) -> Timing {
    let Timing {
        heartbeat,
        election_min,
        election_max,
        request,
    } = Timing::default();
    let [heartbeat, election_min, election_max] =
        [heartbeat, election_min, election_max].map(|time| time * factor);
    Timing {
        heartbeat,
        election_min,
        election_max,
        request,
    }
}
