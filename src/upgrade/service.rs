//! The process that an upgrade restarts: `kontiki up`, or a server or an agent that runs alone.
//!
//! On a signal it shuts down and executes the staged or the installed program. It keeps its process
//! id, so systemd, another supervisor or a terminal notices nothing.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::message::Runs;
use super::program::Program;
use super::subprocess::output_of;
use crate::process::signals;

pub const START_STAGED: Signal = Signal::USR1;
pub const START_INSTALLED: Signal = Signal::USR2;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    pub pid: u32,
    pub program: Program,
    /// The data directory that the process has locked.
    pub dir: PathBuf,
}

/// Makes this process obey [`START_STAGED`] and [`START_INSTALLED`].
pub fn follow_signals(shutdown: &CancellationToken) -> Result<()> {
    let listen = |which: Signal| {
        signal(SignalKind::from_raw(which.as_raw())).context("cannot listen for upgrades")
    };
    let mut start_staged = listen(START_STAGED)?;
    let mut start_installed = listen(START_INSTALLED)?;
    let program = Program::of_process(std::process::id())
        .context("cannot locate this program's executable")?;

    let shutdown = shutdown.clone();
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                _ = start_installed.recv() => program.installed.clone(),
                _ = start_staged.recv() => {
                    if !program.owns_staging_dir() {
                        continue;
                    }
                    program.staged()
                }
            };
            tracing::info!("upgrade: restarting with {}", next.display());
            signals::restart_with(next, &shutdown);
        }
    });
    Ok(())
}

impl Service {
    /// Returns the service that this server or agent is part of, or `None` if `kontiki dev` has
    /// started the process.
    pub fn of_this_process(data_dir: &Path, ends_with_parent: bool) -> Result<Option<Self>> {
        if !ends_with_parent {
            return Self::of_process(std::process::id(), data_dir).map(Some);
        }

        let parent = std::os::unix::process::parent_id();
        match data_dir.parent() {
            Some(dir) if runs_up(parent) => Self::of_process(parent, dir).map(Some),
            _ => Ok(None),
        }
    }

    pub fn of_process(pid: u32, dir: &Path) -> Result<Self> {
        Ok(Self {
            pid,
            program: Program::of_process(pid).context("cannot locate the program")?,
            dir: dir.to_owned(),
        })
    }

    /// Returns which file the process runs, or `None` if it has exited.
    pub fn runs(&self) -> Option<Runs> {
        self.program.run_by(self.pid)
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid.try_into().ok().and_then(Pid::from_raw) {
            // This fails if the process has exited, which the caller sees in `runs`.
            let _ = kill_process(pid, signal);
        }
    }

    /// Returns the systemd unit whose main process the service is.
    pub fn unit(&self) -> Option<String> {
        if !Path::new("/run/systemd/system").is_dir() {
            return None;
        }

        let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).ok()?;
        let unit = cgroups
            .rsplit(['/', '\n'])
            .find(|name| name.ends_with(".service"))?;
        let query = ["show", "--property=MainPID", "--value", unit];
        let main_pid = output_of(Command::new("systemctl").args(query)).ok()?;
        (main_pid == self.pid.to_string()).then(|| unit.to_owned())
    }
}

/// Whether the process is `kontiki up`.
fn runs_up(pid: u32) -> bool {
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).nth(1) == Some(b"up")
}
