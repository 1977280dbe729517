//! `cargo xtask flood` runs the generated floods of `tests/program/hostile_clients/strangers.rs`
//! for longer than CI does.

use crate::process::Failure;
use crate::test::Selection;

const TEST: &str = "e2e program::hostile_clients::strangers::";
const MINUTES: u32 = 10;
/// A test fails after ten minutes, so a longer run takes several clusters.
const CLUSTER_MINUTES: u32 = 7;

pub fn command(arguments: &[String]) -> Result<(), Failure> {
    let minutes = match arguments {
        [] => Some(MINUTES),
        [flag, minutes] if flag == "--minutes" => minutes.parse().ok().filter(|it| *it > 0),
        _ => None,
    };
    let mut left =
        minutes.ok_or_else(|| Failure::new("usage: cargo xtask flood [--minutes NUMBER]"))?;

    while left > 0 {
        let minutes = left.min(CLUSTER_MINUTES);
        Selection::prepare(|title| title.starts_with(TEST))?
            .with_variable("KONTIKI_FLOOD_MINUTES", minutes.to_string().into())
            .run()
            .close()?;
        left -= minutes;
    }
    Ok(())
}
