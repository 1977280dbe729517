//! The suite `verify` runs `kontiki bench verify` on the store, and for as long on the Kubernetes
//! API. [`calibration`] shows that this checker finds real bugs.

pub mod calibration;

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, run, step};
use crate::programs;
use crate::suite_options::Options;

/// They are named, because the command would only warn of a default fault that is impossible here.
const FAULTS: &str = "--faults=kill,pause,partition,defragment,inbound,power-loss,clock,lag,outbound,\
                      compact,reset,stall,membership";

/// A seed without minutes gets one minute on each, which starts the round of that seed.
pub fn store_and_api(options: &Options) -> Result<(), Failure> {
    options.refuse_own()?;
    let program = program(options)?;
    let seconds_each = options.minutes.unwrap_or(2) * 30;

    for (subject, flags) in [("the store", &[][..]), ("the API", &["--api"])] {
        step(&format!("verifying {subject} for {seconds_each} s"));
        let mut verify = Command::new(&program);
        run(verify
            .args(["bench", "verify", FAULTS])
            .arg(format!("--duration={seconds_each}s"))
            .args(options.seed.map(|seed| format!("--seed={seed}")))
            .args(flags))?;
    }
    Ok(())
}

/// The named program, or else an optimised build.
fn program(options: &Options) -> Result<PathBuf, Failure> {
    options.program_file()?.map_or_else(programs::optimised, Ok)
}
