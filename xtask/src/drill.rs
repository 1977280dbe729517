//! `cargo xtask drill` runs seeds of `tests/operations/drill.rs`, several at a time. With
//! `--volumes`, it runs those of `tests/operations/volume_stories.rs`.

use std::ops::Range;
use std::path::PathBuf;

use crate::process::Failure;
use crate::release;
use crate::test::Selection;

const TEST: &str = "e2e operations::drill::";
const VOLUMES_TEST: &str = "e2e operations::volume_stories::";
const SEEDS: Range<u64> = 0..40;
const USAGE: &str = "usage: cargo xtask drill [--volumes] [--seed NUMBER | --seeds FIRST..END] [--steps STEP[@MACHINE],…] [--program COMMIT | --program FILE | --targets FILE]";

struct Options<'a> {
    seeds: Range<u64>,
    /// Instead of those that a seed chooses. The test knows their names.
    steps: Option<&'a str>,
    program: Option<&'a str>,
    /// Whether the program is optimised, and must keep the gaps that the product promises.
    has_targets: bool,
}

pub fn command(arguments: &[String]) -> Result<(), Failure> {
    let (test, arguments) = match arguments {
        [flag, rest @ ..] if flag == "--volumes" => (VOLUMES_TEST, rest),
        _ => (TEST, arguments),
    };
    let options = parse(arguments).ok_or_else(|| Failure::new(USAGE))?;
    // Some seeds upgrade from the latest release, which makes sense only for this tree's program.
    let (variable, program) = match options.program {
        Some(name) => ("KONTIKI_DRILL_PROGRAM", release::resolve(name)?),
        None => (
            "KONTIKI_PREVIOUS",
            release::resolve(release::LATEST.commit)?,
        ),
    };

    let gaps = std::env::temp_dir().join(format!("xtask-drill-{}", std::process::id()));
    let mut selection = Selection::matching(&[test])?
        .with_variable(variable, program.path)
        .with_variable("KONTIKI_DRILL_GAPS", gaps.clone());
    if let Some(steps) = options.steps {
        selection = selection.with_variable("KONTIKI_DRILL_STEPS", PathBuf::from(steps));
    }
    if options.has_targets {
        selection = selection.with_variable("KONTIKI_DRILL_TARGETS", PathBuf::from("1"));
    }

    let seeds = options.seeds.map(|seed| PathBuf::from(seed.to_string()));
    let report = selection.run_with_each("KONTIKI_DRILL_SEED", seeds.collect());

    // There is no file if no step has ended.
    eprint!("{}", std::fs::read_to_string(&gaps).unwrap_or_default());
    let _ = std::fs::remove_file(&gaps);
    report.close()
}

fn parse(arguments: &[String]) -> Option<Options<'_>> {
    let mut seeds = None;
    let mut steps = None;
    let mut program = None;
    let mut has_targets = false;
    for pair in arguments.chunks(2) {
        let value = pair.get(1)?;
        match pair[0].as_str() {
            "--seed" => {
                let seed: u64 = value.parse().ok()?;
                seeds = Some(seed..seed.checked_add(1)?);
            }
            "--seeds" => {
                let (first, end) = value.split_once("..")?;
                seeds = Some(first.parse().ok()?..end.parse().ok()?);
            }
            "--steps" => steps = Some(value.as_str()),
            "--program" => program = Some(value.as_str()),
            "--targets" => {
                program = Some(value.as_str());
                has_targets = true;
            }
            _ => return None,
        }
    }

    let seeds = seeds.unwrap_or(if steps.is_some() { 0..1 } else { SEEDS });
    (!seeds.is_empty()).then_some(Options {
        seeds,
        steps,
        program,
        has_targets,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(line: &str) -> Option<Range<u64>> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse(&arguments).map(|options| options.seeds)
    }

    #[test]
    fn named_steps_run_once_unless_seeds_are_given() {
        assert_eq!(seeds("--steps trickle,death"), Some(0..1));
        assert_eq!(seeds("--seeds 2..4 --steps trickle"), Some(2..4));
    }

    #[test]
    fn a_run_without_seeds_is_refused() {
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
