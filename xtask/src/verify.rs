//! The suite `verify` runs `kontiki bench verify` on the store and on the Kubernetes API, side by
//! side. [`calibration`] shows that this checker finds real bugs.

pub mod calibration;

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, step};
use crate::suite_options::Options;
use crate::{programs, tally};

/// They are named, because the command would only warn of a default fault that is impossible here.
const FAULTS: &str = "--faults=kill,pause,partition,defragment,inbound,power-loss,clock,lag,outbound,\
                      compact,reset,stall,membership";
/// The end of the line that the command prints for such a round.
const CLEAN_ROUND: &str = "): no violation";

/// A seed without minutes gets one minute on each, which starts the round of that seed.
pub fn store_and_api(options: &Options) -> Result<(), Failure> {
    options.refuse_own()?;
    let program = program(options)?;
    let minutes = options.minutes.unwrap_or(1);

    let verify = |subject: &str, flags: &[&str]| {
        step(&format!("verifying {subject} for {minutes} min"));
        let mut command = Command::new(&program);
        command
            .args(["bench", "verify", FAULTS])
            .arg(format!("--duration={}s", minutes * 60))
            .args(options.seed.map(|seed| format!("--seed={seed}")))
            .args(flags);

        let count = |line: &str| usize::from(line.ends_with(CLEAN_ROUND));
        tally::add_rounds(&mut command, &format!("rounds of {subject}"), count)
    };

    // A round mostly waits for its faults to end.
    std::thread::scope(|scope| {
        let api = scope.spawn(|| verify("the API", &["--api"]));
        let store = verify("the store", &[]);
        store.and(api.join().expect("no run panics"))
    })
}

/// The named program, or else an optimised build.
fn program(options: &Options) -> Result<PathBuf, Failure> {
    options.program_file()?.map_or_else(programs::optimised, Ok)
}
