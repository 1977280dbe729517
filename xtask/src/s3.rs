//! `cargo xtask s3-test` saves and restores backups through a real S3 server: SeaweedFS, from
//! conda-forge.
//!
//! The work is done in `tests/s3`. `tests/examples/restic.rs` then does the same for the data of a
//! volume, always with this tree's program.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, on_path, path_with_tools, run, workspace};
use crate::{pinned, programs, setup, test, tiers};

/// `cargo xtask s3-test [PROGRAM]`
pub fn test(rest: &[String]) -> Result<(), Failure> {
    if rest.len() > 1 || rest.iter().any(|file| !Path::new(file).is_file()) {
        return Err(Failure::new("usage: cargo xtask s3-test [PROGRAM]"));
    }
    if !setup::is_root() {
        return Err(Failure::new("s3-test needs root"));
    }
    setup::ensure(setup::S3)?;

    let mut path = path_with_tools();
    if on_path("weed").is_none() {
        path.push(":");
        path.push(pinned::from_conda_forge("seaweedfs", "weed")?);
    }
    let program = match rest.first() {
        Some(program) => PathBuf::from(program),
        None => programs::kontiki(programs::build()?)?,
    };

    // All processes end with the script.
    let mut command = Command::new("unshare");
    command.args([
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "bash",
    ]);
    run(command
        .arg(workspace().join("tests/s3/seaweedfs.sh"))
        .arg(program)
        .env("PATH", path))?;

    test::command(&[tiers::RESTIC.to_owned()])
}
