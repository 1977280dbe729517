//! `cargo xtask defaults` checks that each of Kubernetes' settings has a verdict.
//!
//! The work is done in `tests/defaults`. It reads sources only, so nothing is built.

use std::process::Command;

use crate::process::{Failure, on_path, run, workspace};

pub fn check() -> Result<(), Failure> {
    if on_path("go").is_none() {
        return Err(Failure::new("defaults needs Go 1.26"));
    }

    let script = workspace().join("tests/defaults/run.py");
    run(Command::new("python3").arg("-B").arg(script))
}
