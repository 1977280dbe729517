//! Builds all test programs with one cargo command for the whole workspace.
//!
//! `cargo test -p` selects the features of dependencies for that package, so testing the packages
//! one by one would compile most dependencies several times.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cargo, output, step, workspace};

/// The packages with tests. The others would turn on features of shared dependencies, so that the
/// tests could not reuse the build of the program.
pub const TESTED: [&str; 4] = [
    "--workspace",
    "--exclude=kontiki-api-generator",
    "--exclude=kontiki-openapi-generator",
    "--exclude=kontiki-microbench",
];

/// The cargo profile of long suites: a release that rebuilds incrementally.
pub const OPTIMISED: &str = "optimised";

/// A program that cargo has built.
pub struct Program {
    /// Directory of its package in the workspace; empty for the root package.
    pub package: PathBuf,
    pub name: String,
    pub path: PathBuf,
    pub is_test: bool,
}

/// Builds all test programs, and the programs that they start.
pub fn build() -> Result<Vec<Program>, Failure> {
    let targets = ["--no-run", "--lib", "--bins", "--test=*"];
    let programs = built(cargo("test").args(TESTED).args(targets))?;
    match programs.iter().any(|program| program.is_test) {
        true => Ok(programs),
        false => Err(Failure::new("cargo named no test programs")),
    }
}

/// Runs `cargo build` or `cargo test`, and returns the programs that it names.
pub fn built(command: &mut Command) -> Result<Vec<Program>, Failure> {
    let messages = output(command.args(["--message-format", "json-render-diagnostics"]))?;
    Ok(messages.lines().filter_map(program).collect())
}

/// The path of `kontiki` among the programs that cargo has built.
pub fn kontiki(built: Vec<Program>) -> Result<PathBuf, Failure> {
    let program = built
        .into_iter()
        .find(|program| program.name == "kontiki" && !program.is_test);
    program
        .map(|program| program.path)
        .ok_or_else(|| Failure::new("cargo named no program"))
}

/// Builds the program in the profile [`OPTIMISED`].
pub fn optimised() -> Result<PathBuf, Failure> {
    step("building the program with optimisation");
    kontiki(built(cargo("build").args([
        "--profile",
        OPTIMISED,
        "--bin=kontiki",
    ]))?)
}

/// The program that a benchmark's only argument names, or else a release build.
pub fn named_or_release(rest: &[String], command: &str) -> Result<PathBuf, Failure> {
    match rest {
        [] => kontiki(built(cargo("build").args([
            "--release",
            "--bin",
            "kontiki",
        ]))?),
        [program] => std::fs::canonicalize(program)
            .map_err(|error| Failure::new(format!("{program}: {error}"))),
        _ => Err(Failure::new(format!(
            "usage: cargo xtask {command} [PROGRAM]"
        ))),
    }
}

/// Reads a line of cargo's JSON. A parser would be xtask's only dependency, and paths and names
/// contain no escapes.
fn program(line: &str) -> Option<Program> {
    let text = |line: &str, key: &str| {
        let start = line.find(&format!("\"{key}\":\""))? + key.len() + 4;
        Some(line[start..].split('"').next()?.to_owned())
    };

    let target = &line[line.find("\"target\":")?..];
    let profile = &line[line.find("\"profile\":")?..];
    let manifest = PathBuf::from(text(line, "manifest_path")?);
    Some(Program {
        package: manifest
            .parent()?
            .strip_prefix(workspace())
            .unwrap_or(Path::new(""))
            .to_owned(),
        name: text(target, "name")?,
        path: text(line, "executable")?.into(),
        is_test: profile.contains("\"test\":true"),
    })
}
