//! Builds the program of an earlier commit, once per machine, for tests of compatibility.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, cargo, create_dir, output, run, step, workspace};
use crate::{programs, setup};

/// The latest release. `docs/guide/upgrades.md` names it too.
pub const LATEST: &str = "82fc1aad";

/// A program that the user has named.
pub struct Program {
    pub path: PathBuf,
    /// Abbreviated; `None` if it was named as a file.
    pub commit: Option<String>,
}

/// Takes the name of a file, or anything that git resolves to a commit.
pub fn resolve(name: &str) -> Result<Program, Failure> {
    if Path::new(name).is_file() {
        let path =
            std::path::absolute(name).map_err(|error| Failure::new(format!("{name}: {error}")))?;
        return Ok(Program { path, commit: None });
    }

    let mut git = Command::new("git");
    git.current_dir(workspace()).args([
        "rev-parse",
        "--quiet",
        "--verify",
        "--short=8",
        "--end-of-options",
    ]);
    let commit = output(git.arg(format!("{name}^{{commit}}"))).map_err(|_| {
        Failure::new(format!(
            "{name} is neither a file nor a commit; a shallow clone needs `git fetch --unshallow`"
        ))
    })?;

    let commit = commit.trim().to_owned();
    let path = cache().join("releases").join(&commit).join("kontiki");
    if !path.is_file() {
        build(&commit, &path)?;
    }
    Ok(Program {
        path,
        commit: Some(commit),
    })
}

/// A failed or interrupted build stays, and the next one continues it.
fn build(commit: &str, program: &Path) -> Result<(), Failure> {
    setup::ensure(setup::BUILD)?;
    step(&format!("building {commit} (once per machine)"));

    let source = program.with_file_name("source");
    let archive = source.join("source.tar");
    create_dir(&source)?;
    run(Command::new("git")
        .current_dir(workspace())
        .args(["archive", commit, "--output"])
        .arg(&archive))?;
    run(Command::new("tar")
        .current_dir(&source)
        .args(["--extract", "--file"])
        .arg(&archive))?;

    // In a shared target directory, cargo would take newer builds for those of these old files.
    let mut build = cargo("build");
    build.current_dir(&source).args([
        "--locked",
        "--package=kontiki",
        "--bin=kontiki",
        "--target-dir=target",
    ]);
    build
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false");
    let built = programs::kontiki(programs::built(&mut build)?)?;

    fs::rename(built, program)
        .and_then(|()| fs::remove_dir_all(source))
        .map_err(|error| Failure::new(format!("cannot keep {}: {error}", program.display())))
}
