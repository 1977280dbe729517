//! What CI runs, cheapest checks first.

use std::process::Command;

use crate::process::{Failure, cargo, on_path, path_with_tools, run, step, timed};
use crate::{clients, dist, programs, setup, suites, vm};

/// The version that deny.toml is written for.
const CARGO_DENY_VERSION: &str = "^0.20";

pub fn run_all() -> Result<(), Failure> {
    setup::ensure(setup::ALL)?;
    setup::ensure(setup::VM)?;
    timed("format", cargo("fmt").args(["--all", "--check"]))?;
    timed("lints", cargo("clippy").args(["--workspace", "--all-targets", "--", "--deny", "warnings"]))?;
    timed(
        "documentation",
        cargo("doc")
            .args(["--workspace", "--no-deps", "--document-private-items"])
            .env("RUSTDOCFLAGS", "--deny warnings"),
    )?;
    timed("generated code", cargo("run").args(["--quiet", "--package=kontiki-api-generator", "--", "--check"]))?;
    deny()?;
    tests(&[])?;
    clients::test()?;
    step("packages");
    dist::test()?;
    vm::test_where_possible()
}

/// Suites that measure time, or check that the whole machine is as it was. They run without company.
const ALONE: &[&str] = &["bench", "failover", "pods", "rolling_restart", "storm"];

/// Runs all tests. Most suites wait for one program at a time, so one per core runs at once.
pub fn tests(rest: &[String]) -> Result<(), Failure> {
    let clients = suites::prepare()?;
    if !rest.is_empty() {
        return timed("tests", cargo("test").args(rest).envs(clients));
    }
    step("building the tests");
    let programs = programs::build()?;
    let (suites, libraries): (Vec<_>, Vec<_>) = programs
        .iter()
        .filter(|program| program.is_test && program.name != clients::SUITE)
        .partition(|program| program.package.as_os_str().is_empty());
    let (alone, together): (Vec<_>, Vec<_>) = suites.into_iter().partition(|suite| ALONE.contains(&&*suite.name));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // The tests of a library already use every core.
    let mut failed = programs::run_all(&libraries, 1, &[], &[]);
    failed.extend(programs::run_all(&together, cores, &["--test-threads=1"], &clients));
    failed.extend(programs::run_all(&alone, 1, &["--test-threads=1"], &clients));
    if failed.is_empty() { Ok(()) } else { Err(Failure::new(format!("tests failed: {}", failed.join(", ")))) }
}

/// Checks licences, sources and banned crates. Advisories need a database from the network; run `cargo deny check
/// advisories` for them.
fn deny() -> Result<(), Failure> {
    if on_path("cargo-deny").is_none() && run(Command::new("cargo").args(["deny", "--version"])).is_err() {
        step("installing cargo-deny (once per machine)");
        run(cargo("install").args(["--locked", "cargo-deny", "--version", CARGO_DENY_VERSION]))?;
    }
    timed(
        "licences",
        Command::new("cargo").current_dir(crate::process::workspace()).env("PATH", path_with_tools()).args([
            "deny",
            "--offline",
            "--all-features",
            "check",
            "licenses",
            "bans",
            "sources",
        ]),
    )
}
