//! `cargo xtask conformance` runs Kubernetes' own e2e suite against three servers and two nodes.
//!
//! The work is done in `tests/conformance`, which also reads the arguments.

use std::process::Command;

use crate::process::{Failure, cache, on_path, run, target_dir, workspace};
use crate::{programs, setup};

pub fn test(rest: &[String]) -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("conformance needs root"));
    }
    if on_path("go").is_none() || on_path("apt-get").is_none() {
        return Err(Failure::new(
            "conformance needs Go 1.26 for upstream's suite, and Debian's apt for its images",
        ));
    }
    setup::ensure(setup::CONFORMANCE)?;

    run_suite("conformance", rest)
}

/// Runs `tests/NAME/run.py`, against an optimised build unless `rest` names a program.
pub fn run_suite(name: &str, rest: &[String]) -> Result<(), Failure> {
    let mut command = Command::new("python3");
    command
        .arg("-B")
        .arg(workspace().join(format!("tests/{name}/run.py")));
    command
        .arg("--cache")
        .arg(cache().join("suites").join(name));
    command.arg("--out").arg(target_dir()?.join(name));

    if !rest
        .iter()
        .any(|argument| argument.starts_with("--program") || argument == "--help")
    {
        command.arg("--program").arg(programs::optimised()?);
    }
    run(command.args(rest))
}
