//! `cargo xtask drill` runs seeds of `tests/operations/drill.rs`, several at a time.

use std::ops::Range;
use std::path::PathBuf;

use crate::process::Failure;
use crate::release;
use crate::test::Selection;

const TEST: &str = "e2e operations::drill::";
const SEEDS: Range<u64> = 0..40;
const USAGE: &str = "usage: cargo xtask drill [--seed NUMBER | --seeds FIRST..END] [--program COMMIT | --program FILE]";

pub fn command(arguments: &[String]) -> Result<(), Failure> {
    let (seeds, program) = parse(arguments).ok_or_else(|| Failure::new(USAGE))?;
    // Some seeds upgrade from the latest release, which makes sense only for this tree's program.
    let (variable, program) = match program {
        Some(name) => ("KONTIKI_DRILL_PROGRAM", release::resolve(name)?),
        None => (
            "KONTIKI_PREVIOUS",
            release::resolve(release::LATEST.commit)?,
        ),
    };

    let selection =
        Selection::prepare(|title| title.starts_with(TEST))?.with_variable(variable, program.path);
    selection
        .run_with_each(
            "KONTIKI_DRILL_SEED",
            seeds.map(|seed| PathBuf::from(seed.to_string())).collect(),
        )
        .close()
}

fn parse(arguments: &[String]) -> Option<(Range<u64>, Option<&str>)> {
    let (mut seeds, mut program) = (SEEDS, None);
    for pair in arguments.chunks(2) {
        let value = pair.get(1)?;
        match pair[0].as_str() {
            "--seed" => {
                let seed: u64 = value.parse().ok()?;
                seeds = seed..seed.checked_add(1)?;
            }
            "--seeds" => {
                let (first, end) = value.split_once("..")?;
                seeds = first.parse().ok()?..end.parse().ok()?;
            }
            "--program" => program = Some(value.as_str()),
            _ => return None,
        }
    }
    (!seeds.is_empty()).then_some((seeds, program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_seeds_is_refused() {
        let seeds = |line: &str| {
            Some(parse(&Vec::from_iter(line.split_whitespace().map(str::to_owned)))?.0)
        };
        assert_eq!(
            ["", "--seed 7", "--program x --seeds 2..4"].map(seeds),
            [Some(SEEDS), Some(7..8), Some(2..4)]
        );
        assert_eq!(
            ["--seed", "--seed x", "--seeds 4..4", "7"].map(seeds),
            [None, None, None, None]
        );
    }
}
