//! The suites `simulate`, `simulate-controllers` and `simulate-volumes`. Each simulator is a part
//! of its crate's unit tests.

use std::process::Command;

use crate::process::{Failure, cargo, output, run, step};
use crate::suite_options::Options;
use crate::{programs, tally};

const STORE_TEST: &str = "simulation::campaign::the_store_keeps_its_promises";
const CONTROLLERS_TEST: &str = "stories::faults_do_not_change_how_a_story_ends";
const VOLUMES_TEST: &str = "local_volumes::model::the_last_write_of_a_claim_is_in_use_or_reported";
/// What follows the number of seeds in the summary of each.
const SUMMARIES: [&str; 3] = [
    " seeds passed:",
    " stories, four times",
    " stories are clean",
];

/// Also takes `--planted [BUG]`.
pub fn store(options: &Options) -> Result<(), Failure> {
    match &options.own[..] {
        [flag] | [flag, _] if flag == "--planted" => {}
        _ => options.refuse_own()?,
    }
    simulate("store", STORE_TEST, options)
}

/// Also takes `--planted`.
pub fn controllers(options: &Options) -> Result<(), Failure> {
    if options.own != ["--planted"] {
        options.refuse_own()?;
    }
    simulate("controllers", CONTROLLERS_TEST, options)
}

pub fn volumes(options: &Options) -> Result<(), Failure> {
    options.refuse_own()?;
    simulate("rules", VOLUMES_TEST, options)
}

fn simulate(part: &str, name: &str, options: &Options) -> Result<(), Failure> {
    // With minutes, the simulators take their first seed from the environment.
    let arguments = match (&options.own[..], options.minutes) {
        ([], Some(minutes)) => format!("--minutes {minutes}"),
        ([], None) => format!("--seed {}", options.seed.unwrap_or_default()),
        (own, _) => own.join(" "),
    };
    step(&format!("building the {part} with optimisation"));

    // A filter that matches no test would pass.
    let listed = output(one_test(part, name).arg("--list"))?;
    if !listed.contains(&format!("{name}: test")) {
        return Err(Failure::new(format!("kontiki-{part} has no test {name}")));
    }

    let is_timed = arguments.starts_with("--minutes");
    let mut test = one_test(part, name);
    test.arg("--nocapture")
        .env("KONTIKI_SIMULATE", arguments)
        .envs(options.seed_variable());

    if is_timed {
        tally::add_rounds(&mut test, "seeds", |line| seeds(line).unwrap_or(0))
    } else {
        run(&mut test)
    }
}

/// Reads the number of seeds from a simulator's summary.
fn seeds(line: &str) -> Option<usize> {
    let (before, _) = SUMMARIES.iter().find_map(|words| line.split_once(words))?;
    before.rsplit(' ').next()?.parse().ok()
}

/// Further arguments go to the test program.
fn one_test(part: &str, name: &str) -> Command {
    // With `kontiki`, which has no library, the dependencies get the features of the program and
    // share its build.
    let mut test = cargo("test");
    test.args([
        "--profile",
        programs::OPTIMISED,
        "--package=kontiki",
        &format!("--package=kontiki-{part}"),
        "--lib",
    ]);

    // With these assertions, openraft checks its whole state at every access.
    test.arg("--config").arg(format!(
        "profile.{}.package.validit.debug-assertions=true",
        programs::OPTIMISED
    ));

    test.args(["--", "--exact", name]);
    test
}
