//! `cargo xtask containerd-test` runs generated images under Kontiki and under containerd, and
//! compares what they see.
//!
//! The work is done in `tests/containerd`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, path_with_tools, run, workspace};
use crate::{programs, setup};

/// `cargo xtask containerd-test [PROGRAM]`
pub fn test(rest: &[String]) -> Result<(), Failure> {
    if rest.len() > 1 || rest.iter().any(|file| !Path::new(file).is_file()) {
        return Err(Failure::new("usage: cargo xtask containerd-test [PROGRAM]"));
    }
    if !setup::is_root() {
        return Err(Failure::new("containerd-test needs root"));
    }
    setup::ensure(setup::CONTAINERD)?;

    let program = match rest.first() {
        Some(program) => PathBuf::from(program),
        None => programs::kontiki(programs::build()?)?,
    };

    // All processes and mounts end with the script.
    let mut command = Command::new("unshare");
    command.args([
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "python3",
        "-B",
    ]);
    run(command
        .arg(workspace().join("tests/containerd/compare.py"))
        .arg(program)
        .env("PATH", path_with_tools()))
}
