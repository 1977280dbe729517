//! The suites `identity-test`, `flood` and `simulate-api` run generators of the end-to-end tests
//! for longer than CI does, and with other seeds.

use crate::process::{Failure, step};
use crate::suite_options::{Options, fresh_seed};
use crate::test::Selection;

const IDENTITIES: &str = "e2e kubernetes::clients::go::identities::";
const FLOODS: &str = "e2e program::hostile_clients::strangers::";
const API_FAULTS: &str = "e2e kubernetes::api_faults::";
/// A test fails after ten minutes, so a longer run takes several.
const TEST_MINUTES: u64 = 5;
/// A test counts its rounds up from its seed, and gets through fewer than these.
const SEEDS_PER_TEST: u64 = 1 << 24;

pub fn identities(options: &Options) -> Result<(), Failure> {
    repeat(IDENTITIES, options)
}

pub fn floods(options: &Options) -> Result<(), Failure> {
    repeat(FLOODS, options)
}

pub fn api_faults(options: &Options) -> Result<(), Failure> {
    repeat(API_FAULTS, options)
}

fn repeat(tests: &str, options: &Options) -> Result<(), Failure> {
    options.refuse_own()?;
    let mut seed = options.seed.unwrap_or_else(fresh_seed);
    let Some(mut minutes_left) = options.minutes else {
        return run(tests, seed, 0);
    };

    while minutes_left > 0 {
        let minutes = minutes_left.min(TEST_MINUTES);
        run(tests, seed, minutes)?;
        minutes_left -= minutes;
        seed = seed.wrapping_add(SEEDS_PER_TEST);
    }
    Ok(())
}

/// Without any minutes, only the round of this seed runs.
fn run(tests: &str, seed: u64, minutes: u64) -> Result<(), Failure> {
    // A test that times out cannot name its seed.
    step(&format!("starting from seed {seed}"));

    Selection::matching(&[tests])?
        .with_variable("KONTIKI_SEED", seed.to_string().into())
        .with_variable("KONTIKI_MINUTES", minutes.to_string().into())
        .run()
        .close()
}
