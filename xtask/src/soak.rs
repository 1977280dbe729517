//! `cargo xtask soak` churns a cluster under faults for 36 minutes, and fails if its use of any
//! resource grows.
//!
//! The work is done in `tests/soak`, which also reads the arguments.

use std::process::Command;

use crate::process::{Failure, path_with_tools, run, target_dir, workspace};
use crate::{programs, setup};

pub fn command(rest: &[String]) -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("soak needs root"));
    }
    setup::ensure(setup::SOAK)?;

    let target = target_dir()?;
    let mut command = Command::new("unshare");
    command
        .args(["--net", "--mount", "python3", "-B"])
        .arg(workspace().join("tests/soak/run.py"));
    command.arg("--out").arg(target.join("soak"));
    if !rest
        .iter()
        .any(|argument| argument.starts_with("--program") || argument == "--help")
    {
        command.arg("--program").arg(programs::optimised()?);
    }
    run(command.args(rest).env("PATH", path_with_tools()))
}
