//! Runs the tests side by side. Each end-to-end test gets its own process, and each process its own
//! network.
//!
//! cargo-nextest would take minutes to compile on a new machine, and starts a process for each of
//! thousands of unit tests.

mod batch;
pub mod report;
mod transcript;

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};

use crate::process::{Failure, output};
use crate::programs::Program;
use crate::tiers::{Mark, Markers, Marks};
use report::Outcome;

const END_TO_END: &str = "e2e";
/// A cluster under test takes up to a gigabyte of memory.
const LANES_MAX: usize = 8;
/// Tests of other programs that share a process. Most of them take less time than its start.
const BATCH_SIZE: usize = 16;

pub type Variables = [(&'static str, PathBuf)];

pub struct Test {
    program: Arc<Program>,
    /// `module::test`
    name: String,
    /// `PACKAGE/PROGRAM module::test`
    pub title: String,
    pub marks: Marks,
}

impl Test {
    /// Slow end-to-end tests count too: they rely on a network namespace of their own.
    pub fn needs_root(&self) -> bool {
        self.marks.has(Mark::Root) || (self.program.name == END_TO_END && !self.marks.is_quick())
    }
}

/// Asks the programs for their tests. The end-to-end tests come first, so that the many short ones
/// fill the gaps at the end.
pub fn list(mut programs: Vec<Program>, markers: &Markers) -> Result<Vec<Test>, Failure> {
    programs.sort_by_key(|program| program.name != END_TO_END);

    let mut tests = Vec::new();
    for program in programs
        .into_iter()
        .filter(|program| program.is_test)
        .map(Arc::new)
    {
        let listing = output(Command::new(&program.path).arg("--list"))?;
        for name in listing
            .lines()
            .filter_map(|line| line.strip_suffix(": test"))
        {
            let title = format!("{} {name}", program.label());
            tests.push(Test {
                program: program.clone(),
                name: name.to_owned(),
                marks: markers.of(&title),
                title,
            });
        }
    }
    Ok(tests)
}

/// Runs tests that are in the order of [`list`].
pub fn run(tests: &[Test], variables: &Variables) -> Vec<Outcome> {
    let (alone, together): (Vec<&Test>, Vec<&Test>) =
        tests.iter().partition(|test| test.marks.has(Mark::Alone));
    let batches = together
        .chunk_by(|one, other| Arc::ptr_eq(&one.program, &other.program))
        .flat_map(|tests| {
            tests.chunks(if tests[0].program.name == END_TO_END {
                1
            } else {
                BATCH_SIZE
            })
        });

    let run = |tests| batch::run(tests, variables, batch::TIMEOUT);
    let mut outcomes = in_lanes(batches.collect(), lanes(), run);
    outcomes.extend(in_lanes(alone.chunks(1).collect(), 1, run));
    outcomes
}

/// Runs a test once with each value of a further variable.
pub fn run_with_each(
    test: &Test,
    variables: &Variables,
    name: &'static str,
    values: Vec<PathBuf>,
) -> Vec<Outcome> {
    in_lanes(values, lanes(), |value| {
        let title = format!("{name}={}", value.display());
        let outcomes = batch::run(
            &[test],
            &[variables, &[(name, value)]].concat(),
            batch::TIMEOUT,
        );
        outcomes
            .into_iter()
            .map(|outcome| Outcome {
                title: title.clone(),
                ..outcome
            })
            .collect()
    })
}

/// Tests wait for about a third of their time.
fn lanes() -> usize {
    (std::thread::available_parallelism().map_or(1, usize::from) * 3 / 2).min(LANES_MAX)
}

fn in_lanes<Job: Send>(
    jobs: Vec<Job>,
    lanes: usize,
    run: impl Fn(Job) -> Vec<Outcome> + Sync,
) -> Vec<Outcome> {
    let queue = Mutex::new(jobs.into_iter());
    let next = || queue.lock().expect("no lane panics").next();
    let lane = || {
        std::iter::from_fn(next)
            .flat_map(&run)
            .inspect(Outcome::print)
            .collect::<Vec<_>>()
    };

    std::thread::scope(|scope| {
        // Collected, so that all lanes start before the first is joined.
        let lanes: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
        lanes
            .into_iter()
            .flat_map(|lane| lane.join().expect("no lane panics"))
            .collect()
    })
}
