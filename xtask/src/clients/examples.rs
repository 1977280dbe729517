//! Builds the programs in `examples/` for `tests/examples`.

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, cache, cargo, run, step, target_dir, workspace};
use crate::programs;

/// Returns the variable that names the program.
pub fn build_rust() -> Result<(&'static str, PathBuf), Failure> {
    step("building the Rust example");
    run(cargo("build")
        .args(programs::TESTED)
        .arg("--example=lock-rust"))?;

    let program = target_dir()?.join("debug/examples/lock-rust");
    Ok(("KONTIKI_LOCK_RUST", program))
}

/// Returns the variable that names the program.
pub fn build_go() -> Result<(&'static str, PathBuf), Failure> {
    step("building the Go example");
    let program = cache().join("suites/lock-go");
    run(go("build").arg("-o").arg(&program))?;

    Ok(("KONTIKI_LOCK_GO", program))
}

/// Returns the variable that names the program.
pub fn build_porcupine() -> Result<(&'static str, PathBuf), Failure> {
    step("building the model for Porcupine");
    let program = cache().join("suites/porcupine");
    let module = workspace().join("examples/porcupine");
    run(go("build").current_dir(module).arg("-o").arg(&program))?;

    Ok(("KONTIKI_PORCUPINE", program))
}

/// Runs in the lock's module. The flags are those of [`crate::etcd`], to share Go's build cache.
pub fn go(subcommand: &str) -> Command {
    let mut go = Command::new("go");
    go.current_dir(workspace().join("examples/lock-go"))
        .env("CGO_ENABLED", "0")
        .args([subcommand, "-trimpath", "-buildvcs=false"]);
    go
}
