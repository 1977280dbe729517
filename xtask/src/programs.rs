//! Builds the test programs: all with one cargo command, or those that a filter can match.
//!
//! `cargo test -p` selects the features of dependencies for that package, so testing the packages
//! one by one would compile most dependencies several times.

mod names;
pub mod targets;

use std::path::{Path, PathBuf};
use std::process::Command;

use self::names::Names;
use crate::process::{Failure, cargo, cargo_for_debug_build, output, step, workspace};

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

impl Program {
    /// `PACKAGE/PROGRAM`, with which the titles of its tests start.
    pub fn label(&self) -> String {
        label(&self.package, &self.name)
    }
}

/// Builds all test programs, and the programs that they start.
pub fn build() -> Result<Vec<Program>, Failure> {
    let targets = ["--no-run", "--lib", "--bins", "--test=*"];
    let programs = built(cargo_for_debug_build("test").args(TESTED).args(targets))?;
    if programs.iter().any(|program| program.is_test) {
        Ok(programs)
    } else {
        Err(Failure::new("cargo named no test programs"))
    }
}

/// Works like [`build`], but only the test programs in whose titles one of the filters can occur.
pub fn build_matching(filters: &[&str]) -> Result<Vec<Program>, Failure> {
    let mut programs = Vec::new();
    for arguments in targets::arguments(&matching(filters)?) {
        programs.extend(built(
            cargo_for_debug_build("test")
                .arg("--no-run")
                .args(arguments),
        )?);
    }
    Ok(programs)
}

fn matching(filters: &[&str]) -> Result<Vec<targets::Target>, Failure> {
    let mut matching = Vec::new();
    for target in targets::all()? {
        let names = Names::read(&target.root)?;
        if filters
            .iter()
            .any(|filter| names.can_match(&target.label, filter))
        {
            matching.push(target);
        }
    }
    Ok(matching)
}

/// Fails if [`build_matching`] would miss the test with one of these titles.
pub fn check_filters_find(titles: &[&str]) -> Result<(), Failure> {
    let mut missed = titles.to_vec();
    for target in targets::all()? {
        let names = Names::read(&target.root)?;
        let start = format!("{} ", target.label);
        missed
            .retain(|title| !(title.starts_with(&start) && names.can_match(&target.label, title)));
    }

    if missed.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!(
            "xtask/src/programs/names.rs: a filter would not find {missed:?}"
        )))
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

/// Reads a line of cargo's JSON.
fn program(line: &str) -> Option<Program> {
    let target = &line[line.find("\"target\":")?..];
    let profile = &line[line.find("\"profile\":")?..];
    Some(Program {
        package: package_of(Path::new(&field(line, "manifest_path")?))?,
        name: field(target, "name")?,
        path: field(line, "executable")?.into(),
        is_test: profile.contains("\"test\":true"),
    })
}

/// The first string with this key in cargo's JSON. A parser would be xtask's only dependency, and
/// paths and names contain no escapes.
fn field(json: &str, key: &str) -> Option<String> {
    let (_, rest) = json.split_once(&format!("\"{key}\":\""))?;
    Some(rest.split('"').next()?.to_owned())
}

fn package_of(manifest: &Path) -> Option<PathBuf> {
    let package = manifest.parent()?.strip_prefix(workspace());
    Some(package.unwrap_or(Path::new("")).to_owned())
}

fn label(package: &Path, name: &str) -> String {
    package.join(name).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(filters: &[&str]) -> Vec<Vec<String>> {
        let targets = matching(filters).unwrap_or_else(|failure| panic!("{failure}"));
        targets::arguments(&targets)
    }

    #[test]
    fn a_filter_builds_one_suite_with_the_features_of_the_workspace() {
        let expected = [&["--test=e2e"], &TESTED[..]].concat();

        assert_eq!(arguments(&["e2e store::tls::"]), [expected]);
    }

    #[test]
    fn a_filter_builds_one_library_with_the_features_of_the_program() {
        let commands = arguments(&["an_open_loop_charges_a_stall"]);

        let [command] = &commands[..] else {
            panic!("{commands:?}");
        };
        assert!(command[0].contains("#kontiki-bench@"), "{command:?}");
        assert_eq!(command[1..], ["--package=kontiki", "--lib"]);
    }

    #[test]
    fn a_test_that_no_filter_would_find_is_named() {
        let found = "xtask/xtask programs::tests::a_test_that_no_filter_would_find_is_named";
        let generated = "xtask/xtask programs::tests::generated_by_a_macro";

        let failure = check_filters_find(&[found, generated]).unwrap_err();
        assert!(failure.to_string().ends_with(&format!("[{generated:?}]")));
    }
}
