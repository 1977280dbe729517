//! Runs the tests side by side. Each end-to-end test gets its own process, and each process its own network.
//!
//! cargo-nextest would take minutes to compile on a new machine, and starts a process for each of thousands of unit tests.

mod batch;
pub mod report;
mod transcript;

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};

use crate::process::{Failure, output};
use crate::programs::{self, Program};
use crate::tiers;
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
}

/// Builds all tests. The end-to-end tests come first, so that the many short ones fill the gaps at the end.
pub fn list() -> Result<Vec<Test>, Failure> {
    let mut programs = programs::build()?;
    programs.sort_by_key(|program| program.name != END_TO_END);
    let mut tests = Vec::new();
    for program in programs.into_iter().filter(|program| program.is_test).map(Arc::new) {
        let listing = output(Command::new(&program.path).arg("--list"))?;
        for name in listing.lines().filter_map(|line| line.strip_suffix(": test")) {
            let title = format!("{} {name}", program.package.join(&program.name).display());
            tests.push(Test { program: program.clone(), name: name.to_owned(), title });
        }
    }
    Ok(tests)
}

/// Runs tests that are in the order of [`list`].
pub fn run(tests: &[Test], variables: &Variables) -> Vec<Outcome> {
    let (alone, together): (Vec<&Test>, Vec<&Test>) = tests.iter().partition(|test| tiers::runs_alone(&test.title));
    let batches = together
        .chunk_by(|one, other| Arc::ptr_eq(&one.program, &other.program))
        .flat_map(|tests| tests.chunks(if tests[0].program.name == END_TO_END { 1 } else { BATCH_SIZE }));
    // Tests wait for about a third of their time.
    let lanes = std::thread::available_parallelism().map_or(1, usize::from) * 3 / 2;
    let mut outcomes = run_batches(batches.collect(), lanes.min(LANES_MAX), variables);
    outcomes.extend(run_batches(alone.chunks(1).collect(), 1, variables));
    outcomes
}

fn run_batches(batches: Vec<&[&Test]>, lanes: usize, variables: &Variables) -> Vec<Outcome> {
    let queue = Mutex::new(batches.into_iter());
    let next = || queue.lock().expect("no lane panics").next();
    let lane = || {
        let outcomes = std::iter::from_fn(next).flat_map(|tests| batch::run(tests, variables, batch::TIMEOUT));
        Vec::from_iter(outcomes.inspect(Outcome::print))
    };
    std::thread::scope(|scope| {
        let lanes = Vec::from_iter((0..lanes).map(|_| scope.spawn(lane)));
        lanes.into_iter().flat_map(|lane| lane.join().expect("no lane panics")).collect()
    })
}
