//! Runs the programs that connect, format and mount volumes. They block for as long as the storage
//! is away, so each has a deadline.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::time::timeout;

/// An error never names the arguments, which may be secrets.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
    #[error("cannot run {0}: {1}")]
    Start(String, io::Error),
    #[error("{0} timed out")]
    Timeout(String),
    #[error("{message}")]
    Failed {
        exit_code: Option<i32>,
        message: String,
    },
}

impl ProgramError {
    pub(super) fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Failed { exit_code, .. } => *exit_code,
            Self::Start(..) | Self::Timeout(_) => None,
        }
    }
}

/// Returns the standard output. The message of a failure is the program's own.
pub(super) async fn run(
    command: &mut Command,
    time_limit: Duration,
) -> Result<String, ProgramError> {
    let output = output(command, time_limit).await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let mut message = one_line(&output.stderr);
    if message.is_empty() {
        message = format!("{}: {}", name(command), output.status);
    }
    Err(ProgramError::Failed {
        exit_code: output.status.code(),
        message,
    })
}

/// At the time limit, the program is killed with its helpers.
pub(super) async fn output(
    command: &mut Command,
    time_limit: Duration,
) -> Result<Output, ProgramError> {
    let program = name(command);
    let failed = |error| ProgramError::Start(program.clone(), error);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);

    let child = command.spawn().map_err(failed)?;
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut output = std::pin::pin!(child.wait_with_output());
    let Ok(output) = timeout(time_limit, &mut output).await else {
        let _ = group.map(|group| kill_process_group(group, Signal::KILL));
        return Err(ProgramError::Timeout(program));
    };
    output.map_err(failed)
}

fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let words = text.trim_end().trim_end_matches('.').split_whitespace();
    words.collect::<Vec<_>>().join(" ")
}

fn name(command: &Command) -> String {
    command.as_std().get_program().display().to_string()
}
