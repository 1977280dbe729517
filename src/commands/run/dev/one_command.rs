//! `kontiki dev run`: a cluster for the time of one command, as in a CI job.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use kontiki_admin::net;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::ready::{Ready, say};
use super::shape::Shape;
use super::supervisor::{self, Launch, Mode};
use super::{control, directory, named};
use crate::process::signals;

/// A shell's exit codes.
const CANNOT_EXECUTE: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNALLED: i32 = 128;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    shape: Shape,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub fn run(Arguments { shape, command }: &Arguments) -> Result<ExitCode> {
    let launch = Launch {
        mode: Mode::OneCommand,
        root: directory::temporary(),
        is_temporary: true,
        shape: shape.clone(),
    };
    let (mut supervisor, ready) = supervisor::spawn(&launch)?;
    ready.print_notes();

    let code = net::current_thread()
        .and_then(|runtime| runtime.block_on(execute(command, &launch.root, &ready)));
    control::stop(&launch.root);
    supervisor
        .wait()
        .context("cannot wait for the cluster to stop")?;
    code.map(ExitCode::from)
}

async fn execute(command: &[OsString], root: &Path, ready: &Ready) -> Result<u8> {
    // The terminal sends Ctrl-C to the command itself, which may need the cluster to clean up.
    let _interrupts = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let hangup = signals::hangup()?;
    let mut hangup = std::pin::pin!(futures::FutureExt::fuse(hangup));

    let mut process = tokio::process::Command::new(&command[0]);
    process
        .args(&command[1..])
        .env("KUBECONFIG", &ready.kubeconfig)
        .env(named::VARIABLE, root);
    if let Some(ingress) = &ready.ingress {
        process.env("KONTIKI_INGRESS_URL", &ingress.http);
    }

    let mut process = match process.spawn() {
        Ok(process) => process,
        Err(error) => {
            say(format_args!("cannot run {:?}: {error}", command[0]));
            return Ok(if error.kind() == ErrorKind::NotFound {
                NOT_FOUND
            } else {
                CANNOT_EXECUTE
            });
        }
    };

    let status = loop {
        let passed_on = tokio::select! {
            status = process.wait() => break status?,
            _ = terminate.recv() => Signal::TERM,
            () = &mut hangup => Signal::HUP,
        };
        if let Some(pid) = process
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?))
        {
            let _ = kill_process(pid, passed_on);
        }
    };

    let code = status
        .code()
        .or(status.signal().map(|signal| SIGNALLED + signal));
    Ok(code
        .and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX))
}
