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
use super::owner::run;
use super::program::Program;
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
    /// The service of this server or agent. `None` if `kontiki dev` has started it.
    pub fn of_this_process(data_dir: &Path, ends_with_parent: bool) -> Result<Option<Self>> {
        let parent = std::os::unix::process::parent_id();
        let is_part_of_up = || {
            let words = std::fs::read(format!("/proc/{parent}/cmdline")).unwrap_or_default();
            words.split(|byte| *byte == 0).nth(1) == Some(b"up")
        };

        let (pid, dir) = match data_dir.parent() {
            _ if !ends_with_parent => (std::process::id(), data_dir),
            Some(dir) if is_part_of_up() => (parent, dir),
            _ => return Ok(None),
        };
        Ok(Some(Self {
            pid,
            program: Program::of_process(pid).context("cannot locate the program")?,
            dir: dir.to_owned(),
        }))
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

    /// The systemd unit whose main process this is.
    pub fn unit(&self) -> Option<String> {
        if !Path::new("/run/systemd/system").is_dir() {
            return None;
        }

        let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).ok()?;
        let unit = cgroups
            .rsplit(['/', '\n'])
            .find(|name| name.ends_with(".service"))?;
        let query = ["show", "--property=MainPID", "--value", unit];
        let main_pid = run(Command::new("systemctl").args(query)).ok()?;
        (main_pid == self.pid.to_string()).then(|| unit.to_owned())
    }
}
