//! `cargo xtask generate fixtures FORMAT [RELEASE | COMMIT | PROGRAM]`: records the data of a
//! format for `tests/compatibility`.

use std::process::Command;

use crate::process::{Failure, cargo, path_with_tools, run, step, target_dir, workspace};
use crate::release::{self, Program};
use crate::setup;

/// Without a program, records what this tree's writes. A commit's recording is named after it,
/// since a release may store more than the first program of its format did.
pub fn record(arguments: &[String]) -> Result<(), Failure> {
    let (format, program) = match arguments {
        [format, program @ ..] if format.parse::<u16>().is_ok() && program.len() <= 1 => {
            (format, program.first())
        }
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask generate fixtures FORMAT [RELEASE | COMMIT | PROGRAM]",
            ));
        }
    };
    setup::ensure(setup::TESTS)?;

    let Program { path, commit } = match program {
        Some(name) => release::resolve(name)?,
        None => {
            run(cargo("build").args(["--package=kontiki", "--bin=kontiki"]))?;
            Program {
                path: target_dir()?.join("debug/kontiki"),
                commit: None,
            }
        }
    };

    let name = commit.map_or_else(
        || format!("format-{format}"),
        |commit| format!("format-{format}-{commit}"),
    );
    step(&format!("recording tests/compatibility/fixtures/{name}"));
    let script = workspace().join("tests/compatibility/record.sh");
    run(Command::new(script)
        .arg(format)
        .arg(path)
        .arg(name)
        .env("PATH", path_with_tools()))
}
