//! The suites `drill` and `drill-targets` run seeds of `tests/operations/drill.rs`, several at a
//! time. `drill-volumes` runs those of `tests/operations/volume_stories.rs`.

use std::ops::Range;
use std::path::PathBuf;

use crate::process::Failure;
use crate::suite_options::Options;
use crate::test::Selection;
use crate::{programs, release};

const TEST: &str = "e2e operations::drill::";
const VOLUMES_TEST: &str = "e2e operations::volume_stories::";
const SEED_COUNT: u64 = 40;
const USAGE: &str = "a drill's own arguments are [--count N | --seeds FIRST..END] \
                     [--steps STEP[@MACHINE],…] [--targets] [--upgrades]";

struct Drill<'a> {
    seeds: Range<u64>,
    /// Instead of those that a seed chooses. The test knows their names.
    steps: Option<&'a str>,
    /// Whether the program is optimised, and must keep the gaps that the product promises.
    has_targets: bool,
    /// Whether some seeds upgrade from the latest release. A named program may be older than that,
    /// so it gets them only on request.
    has_upgrades: bool,
}

/// `--program` may also name a release or a commit.
pub fn run(options: &Options) -> Result<(), Failure> {
    run_seeds(TEST, options)
}

pub fn run_volumes(options: &Options) -> Result<(), Failure> {
    run_seeds(VOLUMES_TEST, options)
}

fn run_seeds(test: &str, options: &Options) -> Result<(), Failure> {
    let drill = parse(options).ok_or_else(|| Failure::new(USAGE))?;
    let gaps = std::env::temp_dir().join(format!("xtask-drill-{}", std::process::id()));

    let mut variables = vec![("KONTIKI_DRILL_GAPS", gaps.clone())];
    if let Some(name) = &options.program {
        variables.push(("KONTIKI_DRILL_PROGRAM", release::resolve(name)?.path));
    } else if drill.has_targets {
        variables.push(("KONTIKI_DRILL_PROGRAM", programs::optimised()?));
    }
    if drill.has_upgrades {
        let previous = release::resolve(release::LATEST.commit)?;
        variables.push(("KONTIKI_PREVIOUS", previous.path));
    }
    if let Some(steps) = drill.steps {
        variables.push(("KONTIKI_DRILL_STEPS", PathBuf::from(steps)));
    }
    if drill.has_targets {
        variables.push(("KONTIKI_DRILL_TARGETS", PathBuf::from("1")));
    }

    let mut selection = Selection::matching(&[test])?;
    for (name, value) in variables {
        selection = selection.with_variable(name, value);
    }
    let seeds = drill.seeds.map(|seed| PathBuf::from(seed.to_string()));
    let report = selection.run_with_each("KONTIKI_DRILL_SEED", seeds.collect());

    // There is no file if no step has ended.
    eprint!("{}", std::fs::read_to_string(&gaps).unwrap_or_default());
    let _ = std::fs::remove_file(&gaps);
    report.close()
}

fn parse(options: &Options) -> Option<Drill<'_>> {
    let mut seeds = None;
    let mut count = None;
    let mut steps = None;
    let mut has_targets = false;
    let mut has_upgrades = false;
    let mut arguments = options.own.iter().map(String::as_str);
    while let Some(flag) = arguments.next() {
        match flag {
            "--count" => count = Some(arguments.next()?.parse().ok()?),
            "--seeds" => {
                let (first, end) = arguments.next()?.split_once("..")?;
                seeds = Some(first.parse().ok()?..end.parse().ok()?);
            }
            "--steps" => steps = Some(arguments.next()?),
            "--targets" => has_targets = true,
            "--upgrades" => has_upgrades = true,
            _ => return None,
        }
    }

    let is_single = options.seed.is_some() || steps.is_some();
    let count = count.unwrap_or(if is_single { 1 } else { SEED_COUNT });
    let first = options.seed.unwrap_or(0);
    let seeds = seeds.unwrap_or(first..first.checked_add(count)?);
    (!seeds.is_empty()).then_some(Drill {
        seeds,
        steps,
        has_targets,
        has_upgrades: has_upgrades || (options.program.is_none() && !has_targets),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words;

    fn seeds(line: &str) -> Option<Range<u64>> {
        parse(&Options::parse(&words(line)).unwrap()).map(|drill| drill.seeds)
    }

    #[test]
    fn named_steps_run_once_unless_seeds_are_given() {
        assert_eq!(seeds("--steps trickle,death"), Some(0..1));
        assert_eq!(seeds("--seeds 2..4 --steps trickle"), Some(2..4));
    }

    #[test]
    fn a_seed_runs_alone_unless_a_count_is_given() {
        assert_eq!(seeds(""), Some(0..40));
        assert_eq!(seeds("--seed 7"), Some(7..8));
        assert_eq!(seeds("--seed 7 --count 20"), Some(7..27));
    }

    #[test]
    fn a_run_without_seeds_is_refused() {
        for line in ["--seeds", "--count 0", "--seeds 4..4", "7"] {
            assert_eq!(seeds(line), None, "{line}");
        }
    }

    #[test]
    fn a_named_program_is_upgraded_to_only_on_request() {
        let has_upgrades = |line| {
            let options = Options::parse(&words(line)).unwrap();
            parse(&options).unwrap().has_upgrades
        };

        assert!(has_upgrades(""));
        assert!(!has_upgrades("--program 0.2.0"));
        assert!(has_upgrades("--program kontiki --upgrades"));
    }
}
