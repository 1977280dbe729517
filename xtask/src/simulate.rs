//! `cargo xtask simulate` runs the store, the controllers or local volumes in their simulator,
//! which is part of their unit tests. With `--api`, it runs API servers under faults, which is an
//! end-to-end test.

use crate::process::{Failure, cargo, run, step};
use crate::{generators, programs, setup};

const STORE_TEST: &str = "simulation::campaign::the_store_keeps_its_promises";
const CONTROLLERS_TEST: &str = "stories::faults_do_not_change_how_a_story_ends";
const VOLUMES_TEST: &str = "local_volumes::model::the_last_write_of_a_claim_is_in_use_or_reported";

pub fn command(rest: &[String]) -> Result<(), Failure> {
    let (part, name, rest) = match rest {
        [flag, rest @ ..] if flag == "--api" => return generators::api_faults(rest),
        [flag, rest @ ..] if flag == "--controllers" => ("controllers", CONTROLLERS_TEST, rest),
        [flag, rest @ ..] if flag == "--volumes" => ("rules", VOLUMES_TEST, rest),
        _ => ("store", STORE_TEST, rest),
    };
    let arguments = match *rest.iter().map(String::as_str).collect::<Vec<_>>() {
        [] => "--minutes 1".to_owned(),
        ["--seed", seed] if seed.parse::<u64>().is_ok() => rest.join(" "),
        ["--minutes", minutes] if minutes.parse::<u32>().is_ok_and(|minutes| minutes > 0) => {
            rest.join(" ")
        }
        ["--planted"] if part != "rules" => rest.join(" "),
        ["--planted", _] if part == "store" => rest.join(" "),
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask simulate [--controllers | --volumes | --api] [--seed NUMBER | --minutes NUMBER | --planted [BUG]]",
            ));
        }
    };
    setup::ensure(setup::BUILD)?;
    step(&format!("building the {part} with optimisation"));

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

    run(test
        .args(["--", "--exact", name, "--nocapture"])
        .env("KONTIKI_SIMULATE", arguments))
}
