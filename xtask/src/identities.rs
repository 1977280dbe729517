//! `cargo xtask identity-test` runs the generators of certificates and signing requests for longer
//! than CI does, and with other seeds.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::Failure;
use crate::test::Selection;
use crate::tiers;

const USAGE: &str = "usage: cargo xtask identity-test [--minutes NUMBER | --seed NUMBER]";
/// A test must end within ten minutes.
const RUN_MINUTES: u64 = 5;

pub fn command(rest: &[String]) -> Result<(), Failure> {
    let number = |text: &str| text.parse::<u64>().or(Err(Failure::new(USAGE)));
    let mut minutes_left = match rest {
        [] => 60,
        [flag, minutes] if flag == "--minutes" => number(minutes)?,
        [flag, seed] if flag == "--seed" => return run(number(seed)?, 0),
        _ => return Err(Failure::new(USAGE)),
    };

    while minutes_left > 0 {
        let minutes = minutes_left.min(RUN_MINUTES);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        run(now.unwrap_or_default().as_millis() as u64, minutes)?;
        minutes_left -= minutes;
    }
    Ok(())
}

/// Without any minutes, only the round of this seed runs.
fn run(seed: u64, minutes: u64) -> Result<(), Failure> {
    Selection::prepare(|title| title.starts_with(tiers::IDENTITIES))?
        .with_variable("KONTIKI_SEED", seed.to_string().into())
        .with_variable("KONTIKI_MINUTES", minutes.to_string().into())
        .run()
        .close()
}
