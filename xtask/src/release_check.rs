//! `cargo xtask release-check` runs every suite that a release needs, and prints one table.
//!
//! That takes many hours. So a failure does not end the run, and the [`results`] are kept in the
//! repository, and on a [`page`] of the manual. From them, [`decide`] says which suites run, in
//! which order and with which seed, and what a run has shown. Repeating the command never turns a
//! failure into a pass.

mod decide;
mod page;
mod results;
mod summary;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use self::decide::Next;
use self::results::{Results, Row, Verdict};
use self::summary::Line;
use crate::passed::{TREE, hash_sources};
use crate::process::{
    Failure, cache, create_dir, output, own_program, read, run, step, workspace, write,
};
use crate::suite::{self, Length, Release, SUITES, Suite};
use crate::suite_options::fresh_seed;
use crate::{dist, setup, tally};

/// `cargo xtask release-check [--list | NAME…]`
pub fn command(arguments: &[String]) -> Result<(), Failure> {
    if arguments == ["--list"] {
        all().for_each(|suite| println!("{}", suite.name));
        return Ok(());
    }

    let mut chosen = select(arguments)?;
    let xtask = own_program()?;
    let file = workspace().join(results::FILE);
    let earlier = Results::read(&file)?;
    chosen.sort_by_key(|suite| decide::urgency(earlier.of(suite.name)));

    let mut obstacles = Vec::new();
    for suite in &chosen {
        if let Some(obstacle) = resume(suite, &xtask, &file)? {
            obstacles.push((suite.name, obstacle));
        }
    }

    conclude(&chosen, &obstacles, &Results::read(&file)?)
}

fn all() -> impl Iterator<Item = &'static Suite> {
    SUITES
        .iter()
        .filter(|suite| matches!(suite.release, Release::With(_)))
}

/// All of them without names.
fn select(names: &[String]) -> Result<Vec<&'static Suite>, Failure> {
    if names.is_empty() {
        return Ok(all().collect());
    }

    let mut suites = Vec::new();
    for name in names {
        let suite = suite::find(name)?;
        if matches!(suite.release, Release::WithinTest) {
            return Err(Failure::new(format!("{name} is a part of the suite test")));
        }
        suites.push(suite);
    }
    Ok(suites)
}

/// Runs a suite unless its result stands, and records the new one. Returns the reason if the suite
/// cannot run here.
fn resume(suite: &Suite, xtask: &Path, file: &Path) -> Result<Option<String>, Failure> {
    let results = Results::read(file)?;
    let last = results.of(suite.name);
    let inputs = hash_sources(&workspace(), suite.sources);
    let seed = match decide::next(last, inputs) {
        Next::Keep => return Ok(None),
        Next::Replay(seed) => Some(seed),
        Next::Run => Some(fresh_seed()),
    };
    let seed = seed.filter(|_| suite.takes_seed);

    let mut row = Row {
        suite: suite.name.to_owned(),
        verdict: Verdict::Failed,
        commit: commit(),
        seed,
        minutes: None,
        inputs,
        counts: String::new(),
    };
    let program = match prepare(suite) {
        Ok(program) => program,
        Err(failure) => {
            // The file has one line for each suite.
            let reason = crate::words(&failure.to_string()).join(" ");
            eprintln!("xtask: cannot run {}: {reason}", suite.name);
            if decide::records_obstacle(last) {
                row.verdict = Verdict::CannotRun(reason.clone());
                row.seed = None;
                Results::record(file, row, page::update)?;
            }
            return Ok(Some(reason));
        }
    };

    let arguments = arguments(suite, program.as_deref(), seed);
    step(&format!("cargo xtask {}", arguments.join(" ")));
    let start = Instant::now();
    let outcome = run_and_count(Command::new(xtask).args(arguments), suite)?;

    row.verdict = decide::verdict(last, inputs, outcome.has_passed);
    row.counts = outcome.counts;
    row.minutes = Some(start.elapsed().as_secs().div_ceil(60));
    // After an edit during the run, it is unknown which version has passed.
    if row.verdict == Verdict::Passed && inputs != hash_sources(&workspace(), suite.sources) {
        row.inputs = None;
    }
    step(&format!("suite {}: {}", suite.name, row.verdict.word()));
    Results::record(file, row, page::update).map(|()| None)
}

struct Outcome {
    has_passed: bool,
    counts: String,
}

fn run_and_count(command: &mut Command, suite: &Suite) -> Result<Outcome, Failure> {
    // Simulated machines have their own `/tmp`, but see the cache.
    create_dir(&cache())?;
    let file = cache().join(format!("tally-{}", std::process::id()));
    write(&file, "")?;

    // With `CI`, a skipped test is not recorded as a pass.
    let has_passed = run(command.env("CI", "true").env(tally::VARIABLE, &file)).is_ok();

    let lines = read(&file);
    let _ = std::fs::remove_file(&file);
    let mut lines = lines?;
    if let Length::Chosen { release, .. } = suite.length
        && has_passed
    {
        lines += &format!("{release} minutes\n");
    }
    Ok(Outcome {
        has_passed,
        counts: tally::total(&lines)?,
    })
}

/// Provides what the suite needs, and returns the release if the suite can test a given program.
fn prepare(suite: &Suite) -> Result<Option<PathBuf>, Failure> {
    suite.prepare()?;
    if !suite.takes_program {
        return Ok(None);
    }

    setup::ensure(setup::BUILD)?;
    dist::guided::release().map(Some)
}

/// The arguments of xtask that run a suite for a release.
fn arguments(suite: &Suite, program: Option<&Path>, seed: Option<u64>) -> Vec<String> {
    let mut arguments = vec!["suite".to_owned(), suite.name.to_owned()];
    arguments.extend(program.map(|program| format!("--program={}", program.display())));
    arguments.extend(seed.map(|seed| format!("--seed={seed}")));
    if let Length::Chosen { release, .. } = suite.length {
        arguments.push(format!("--minutes={release}"));
    }
    if let Release::With(own) = suite.release {
        arguments.extend(own.iter().map(|word| (*word).to_owned()));
    }
    arguments
}

/// The current commit, followed by `+` if the tree has changes.
fn commit() -> Option<String> {
    let git = |arguments: &[&str]| {
        output(Command::new("git").current_dir(workspace()).args(arguments)).ok()
    };

    let head = git(&["rev-parse", "--short=8", "HEAD"])?;
    let changes = git(&[&["status", "--porcelain", "--"], TREE].concat())?;
    let mark = if changes.is_empty() { "" } else { "+" };
    Some(format!("{}{mark}", head.trim()))
}

/// Prints the results of all suites, and fails unless the chosen ones have passed.
fn conclude(
    chosen: &[&Suite],
    obstacles: &[(&str, String)],
    results: &Results,
) -> Result<(), Failure> {
    let mut hashes = std::collections::BTreeMap::new();
    let mut lines = Vec::new();
    for suite in all() {
        let hash = || hash_sources(&workspace(), suite.sources);
        let obstacle = obstacles.iter().find(|(name, _)| *name == suite.name);
        lines.push(Line {
            suite: suite.name,
            row: results.of(suite.name),
            inputs: *hashes.entry(suite.sources).or_insert_with(hash),
            obstacle: obstacle.map(|(_, reason)| reason.as_str()),
        });
    }
    print!("{}", summary::table(&lines, commit().as_deref()));

    lines.retain(|line| chosen.iter().any(|suite| suite.name == line.suite));
    summary::check(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(suite: &Suite) -> Vec<String> {
        let program = suite.takes_program.then_some(Path::new("release"));
        arguments(suite, program, suite.takes_seed.then_some(7))
    }

    #[test]
    fn each_suite_accepts_what_the_check_gives_it() {
        for suite in all() {
            suite.options(&line(suite)[2..]).unwrap();
        }
    }

    #[test]
    fn a_suite_gets_the_release_a_seed_and_its_full_length() {
        let line = |name| line(suite::find(name).unwrap())[1..].join(" ");

        assert_eq!(line("pod-test"), "pod-test --program=release --seed=7");
        assert_eq!(line("simulate"), "simulate --seed=7 --minutes=60");
        assert_eq!(
            line("drill"),
            "drill --program=release --seed=7 --count 40 --upgrades"
        );
    }

    #[test]
    fn the_committed_results_are_of_known_suites_and_no_input_of_any() {
        let results = Results::read(&workspace().join(results::FILE)).unwrap();
        for row in results.rows() {
            assert!(all().any(|suite| suite.name == row.suite), "{row:?}");
        }

        for suite in all() {
            let excludes = |path: &str| suite.sources.contains(&&*format!(":!{path}"));
            assert!(excludes(results::FILE), "{}", suite.name);
            assert!(excludes(page::FILE) || excludes("docs"), "{}", suite.name);
        }
    }
}
