//! The drill: a seeded sequence of accidents and operations on three machines that run
//! `kontiki up`.
//!
//! A step causes trouble, and then mends it with no command but those that Kontiki has printed
//! (`advice.rs`). After each, `lab.rs` checks that the cluster is healthy and has lost nothing. The
//! seed decides steps, machines and variants; timing is real, so a replay may differ.
//! `cargo xtask drill` sets the variables, and without them this is a short run.

mod accidents;
mod advice;
mod lab;
mod operations;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::support::KONTIKI;
use crate::support::machines::Network;
use lab::{Lab, NAMES};

type Step = (&'static str, fn(&mut Lab, usize));

const STEPS: [Step; 16] = [
    ("lost store", accidents::lose_store),
    ("full store", accidents::fill_store),
    ("full disk", accidents::fill_disk),
    ("expired certificate", accidents::expire_certificate),
    ("unmounted disk", accidents::unmount_disk),
    ("reinstalled machine", accidents::reinstall),
    ("changed address", accidents::change_address),
    ("partition", accidents::partition),
    ("power loss", accidents::lose_power),
    ("blackout", accidents::black_out),
    ("backup", operations::back_up),
    ("restore", operations::restore),
    ("recover", operations::recover),
    ("remove", operations::remove),
    ("reset", operations::reset),
    ("rotate", operations::rotate),
];
const STEPS_PER_SEED: usize = 3;
/// One seed in so many starts on the previous release, and with the upgrade from it.
const UPGRADE_INTERVAL: u64 = 5;

#[test]
fn the_printed_remedies_lead_back_to_health_and_nothing_is_lost() {
    let given = std::env::var("KONTIKI_DRILL_SEED")
        .ok()
        .map(|seed| seed.parse::<u64>().unwrap());
    let (seed, length) = given.map_or((0, 2), |seed| (seed, STEPS_PER_SEED));
    let program = std::env::var_os("KONTIKI_DRILL_PROGRAM").map_or(KONTIKI.into(), PathBuf::from);
    let previous = std::env::var_os("KONTIKI_PREVIOUS").map(PathBuf::from);
    let previous = previous.filter(|_| seed % UPGRADE_INTERVAL == UPGRADE_INTERVAL - 1);

    // Consecutive seeds begin with each kind of step in turn, the first ones on the founder.
    let mut random = StdRng::seed_from_u64(seed);
    let (round, first) = (seed as usize / STEPS.len(), seed as usize % STEPS.len());
    let mut plan = vec![(STEPS[first], round % NAMES.len())];
    plan.resize_with(length, || {
        (
            *STEPS.choose(&mut random).unwrap(),
            random.random_range(0..NAMES.len()),
        )
    });

    let (dir, started) = (tempfile::tempdir().unwrap(), Instant::now());
    let mut network = Network::enter().unwrap();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut lab = Lab::start(
            &mut network,
            dir.path(),
            previous.as_ref().unwrap_or(&program),
            random,
        );
        if previous.is_some() {
            println!("{:4} s: upgrade", started.elapsed().as_secs());
            operations::upgrade(&mut lab, &program);
            lab.check();
        }
        for ((name, step), at) in &plan {
            println!(
                "{:4} s: {name} on {}",
                started.elapsed().as_secs(),
                NAMES[*at]
            );
            step(&mut lab, *at);
            lab.check();
        }
    }));

    if let Err(panic) = outcome {
        let steps = Vec::from_iter(
            plan.iter()
                .map(|((name, _), at)| format!("{name} on {}", NAMES[*at])),
        );
        println!(
            "seed {seed} has failed: {}\nreplay it with `cargo xtask drill --seed {seed}`",
            steps.join(", ")
        );
        resume_unwind(panic);
    }
}
