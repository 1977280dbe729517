//! What CI runs, cheapest checks first.

use std::process::Command;

use crate::process::{Failure, cargo, in_background, on_path, path_with_tools, run, step, timed};
use crate::{clients, dist, programs, runner, setup, suites, vm};

/// The version that deny.toml is written for.
const CARGO_DENY_VERSION: &str = "^0.20";

pub fn run_all() -> Result<(), Failure> {
    setup::ensure(setup::ALL)?;
    setup::ensure(setup::VM)?;
    timed("format", cargo("fmt").args(["--all", "--check"]))?;
    timed("lints", cargo("clippy").args(["--workspace", "--all-targets", "--", "--deny", "warnings"]))?;
    timed("generated code", cargo("run").args(["--quiet", "--package=kontiki-api-generator", "--", "--check"]))?;
    deny()?;
    let clients = clients::prepare()?;
    let variables = [suites::prepare()?, vec![clients.variable(), ("KONTIKI_EVERY_KUBECTL", "1".into())]].concat();
    step("building the tests");
    let built = programs::build()?;
    std::thread::scope(|scope| {
        let documentation = scope.spawn(documentation);
        runner::run_built(built, |title| clients.can_run(title), &variables)?;
        documentation.join().expect("running cargo does not panic")
    })?;
    step("packages");
    dist::test()?;
    vm::test_where_possible()
}

/// `cargo xtask test [FILTER…]`
pub fn tests(filters: &[String]) -> Result<(), Failure> {
    let matches = |title: &str| filters.is_empty() || filters.iter().any(|filter| title.contains(filter));
    runner::run(|title| matches(title) && !title.contains(clients::TESTS), &suites::prepare()?)
}

/// Runs while the tests wait.
fn documentation() -> Result<(), Failure> {
    let mut command =
        in_background(cargo("doc").args(["--quiet", "--workspace", "--no-deps", "--document-private-items"]));
    timed("documentation", command.env("RUSTDOCFLAGS", "--deny warnings"))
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
