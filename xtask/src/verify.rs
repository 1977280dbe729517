//! `cargo xtask verify` runs `kontiki bench verify` for an hour on the store, and for an hour on
//! the Kubernetes API. [`calibration`] shows that this checker finds real bugs.

pub mod calibration;

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, run, step};
use crate::{programs, setup};

/// They are named, because the command would only warn of a default fault that is impossible here.
const FAULTS: &str = "--faults=kill,pause,partition,defragment,inbound,power-loss,clock,lag,outbound,\
                      compact,reset,stall,membership";

pub fn command(rest: &[String]) -> Result<(), Failure> {
    let program = match rest {
        [] => prepare(None)?,
        [program] => prepare(Some(program))?,
        _ => return Err(Failure::new("usage: cargo xtask verify [PROGRAM]")),
    };

    for (subject, flags) in [("the store", &[][..]), ("the API", &["--api"])] {
        step(&format!("verifying {subject} for an hour"));
        let mut verify = Command::new(&program);
        run(verify
            .args(["bench", "verify", "--duration=1h", FAULTS])
            .args(flags))?;
    }
    Ok(())
}

/// Sets up what the faults need, and returns the named program or else an optimised build.
fn prepare(named: Option<&String>) -> Result<PathBuf, Failure> {
    if !setup::is_root() {
        return Err(Failure::new("the faults of `bench verify` need root"));
    }
    setup::ensure(setup::VERIFY)?;

    match named {
        Some(program) => std::fs::canonicalize(program)
            .map_err(|error| Failure::new(format!("{program}: {error}"))),
        None => programs::optimised(),
    }
}
