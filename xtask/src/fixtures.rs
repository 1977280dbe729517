//! `cargo xtask fixtures FORMAT [PROGRAM]`: records the data of a format for `tests/compatibility`.

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, cargo, path_with_tools, run, step, target_dir, workspace};
use crate::setup;

/// Without a program, records what this tree's writes.
pub fn record(arguments: &[String]) -> Result<(), Failure> {
    let (format, program) = match arguments {
        [format, program @ ..] if format.parse::<u16>().is_ok() && program.len() <= 1 => (format, program.first()),
        _ => return Err(Failure::new("usage: cargo xtask fixtures FORMAT [PROGRAM]")),
    };
    setup::ensure(setup::TESTS)?;
    let program = match program {
        Some(program) => PathBuf::from(program),
        None => {
            run(cargo("build").args(["--package=kontiki", "--bin=kontiki"]))?;
            target_dir()?.join("debug/kontiki")
        }
    };
    step(&format!("recording tests/compatibility/fixtures/format-{format}"));
    let script = workspace().join("tests/compatibility/record.sh");
    run(Command::new(script).arg(format).arg(program).env("PATH", path_with_tools()))
}
