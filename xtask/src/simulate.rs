//! `cargo xtask simulate` runs the store in its simulator, which is part of the store's unit tests.

use crate::process::{Failure, cargo, run, step};
use crate::{programs, setup};

const TEST: &str = "simulation::campaign::the_store_keeps_its_promises";

pub fn command(rest: &[String]) -> Result<(), Failure> {
    let arguments = match *rest.iter().map(String::as_str).collect::<Vec<_>>() {
        [] => "--minutes 1".to_owned(),
        ["--seed", seed] if seed.parse::<u64>().is_ok() => rest.join(" "),
        ["--minutes", minutes] if minutes.parse::<u32>().is_ok_and(|minutes| minutes > 0) => {
            rest.join(" ")
        }
        ["--planted"] => rest.join(" "),
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask simulate [--seed NUMBER | --minutes NUMBER | --planted]",
            ));
        }
    };
    setup::ensure(setup::BUILD)?;
    step("building the store with optimisation");

    // With `kontiki`, which has no library, the dependencies get the features of the program and
    // share its build.
    let mut test = cargo("test");
    test.args([
        "--profile",
        programs::OPTIMISED,
        "--package=kontiki",
        "--package=kontiki-store",
        "--lib",
    ]);
    test.args(programs::with_raft_checks(programs::OPTIMISED));
    run(test
        .args(["--", "--exact", TEST, "--nocapture"])
        .env("KONTIKI_SIMULATE", arguments))
}
