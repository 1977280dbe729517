//! `cargo xtask identity-test`, `flood` and `simulate --api` run generators of the end-to-end tests
//! for longer than CI does, and with other seeds.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::{Failure, step};
use crate::test::Selection;
use crate::tiers;

const FLOODS: &str = "e2e program::hostile_clients::strangers::";
const API_FAULTS: &str = "e2e kubernetes::api_faults::";
const OPTIONS: &str = "the options are --minutes NUMBER, or --seed NUMBER";
const MINUTES: u64 = 60;
/// A test fails after ten minutes, so a longer run takes several.
const TEST_MINUTES: u64 = 5;

pub fn identities(options: &[String]) -> Result<(), Failure> {
    repeat(tiers::IDENTITIES, options)
}

pub fn floods(options: &[String]) -> Result<(), Failure> {
    repeat(FLOODS, options)
}

pub fn api_faults(options: &[String]) -> Result<(), Failure> {
    match options {
        // Like the other simulations.
        [] => repeat(API_FAULTS, &["--minutes".into(), "1".into()]),
        _ => repeat(API_FAULTS, options),
    }
}

fn repeat(tests: &str, options: &[String]) -> Result<(), Failure> {
    let number = |text: &str| text.parse::<u64>().or(Err(Failure::new(OPTIONS)));
    let mut minutes_left = match options {
        [] => MINUTES,
        [flag, minutes] if flag == "--minutes" => number(minutes)?.max(1),
        [flag, seed] if flag == "--seed" => return run(tests, number(seed)?, 0),
        _ => return Err(Failure::new(OPTIONS)),
    };

    while minutes_left > 0 {
        let minutes = minutes_left.min(TEST_MINUTES);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        run(tests, now.unwrap_or_default().as_millis() as u64, minutes)?;
        minutes_left -= minutes;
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
