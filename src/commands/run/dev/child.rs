//! A child process of `kontiki dev`, with its own log file.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Child {
    name: String,
    arguments: Vec<OsString>,
    pid: u32,
    process: tokio::process::Child,
    /// Set once it has exited.
    exit: Option<ExitStatus>,
    is_paused: bool,
}

impl Child {
    /// Starts this program again with `arguments`; its output goes to `<logs>/<name>.log`.
    pub fn spawn(name: &str, arguments: &[OsString], logs: &Path) -> Result<Self> {
        Self::spawn_with(
            name,
            arguments,
            logs,
            File::options().write(true).truncate(true),
        )
    }

    /// Stops it if it runs, and starts it again.
    pub async fn restart(&mut self, logs: &Path) -> Result<()> {
        self.stop().await;
        *self = Self::spawn_with(
            &self.name,
            &self.arguments,
            logs,
            File::options().append(true),
        )?;
        Ok(())
    }

    fn spawn_with(
        name: &str,
        arguments: &[OsString],
        logs: &Path,
        mode: &mut OpenOptions,
    ) -> Result<Self> {
        let path = logs.join(format!("{name}.log"));
        let log = mode
            .create(true)
            .open(&path)
            .with_context(|| format!("cannot create {}", path.display()))?;
        let errors = log.try_clone().context("cannot share the log file")?;
        let program = std::env::current_exe().context("cannot locate this program's executable")?;
        let process = tokio::process::Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            // Its own process group, so that Ctrl-C does not reach the children: they are stopped
            // in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        let pid = process.id().context("the process exited at once")?;
        Ok(Self {
            name: name.to_owned(),
            arguments: arguments.to_vec(),
            pid,
            process,
            exit: None,
            is_paused: false,
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    pub fn has_exited(&self) -> bool {
        self.exit.is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Not after its exit has been seen: the pid may then be another process's.
    pub fn signal(&mut self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.pid)
            .ok()
            .and_then(Pid::from_raw)
            .filter(|_| self.exit.is_none())
        {
            // Fails if it has just exited by itself.
            let _ = kill_process(pid, signal);
            self.is_paused = signal == Signal::STOP;
        }
    }

    pub fn has_succeeded(&self) -> bool {
        self.exit.is_some_and(|status| status.success())
    }

    /// Describes how it exited, if it has.
    pub fn poll_exit(&mut self) -> Option<String> {
        let status = self.process.try_wait().ok().flatten()?;
        self.exit = Some(status);
        Some(describe(&self.name, status))
    }

    /// Waits for it to exit and describes how. Never returns if that has been reported before.
    pub async fn wait(&mut self) -> String {
        if self.exit.is_some() {
            return std::future::pending().await;
        }
        match self.process.wait().await {
            Ok(status) => {
                self.exit = Some(status);
                describe(&self.name, status)
            }
            // Waiting fails only for processes that are not our children.
            Err(error) => unreachable!("cannot wait for {}: {error}", self.name),
        }
    }

    /// Sends SIGTERM, then SIGKILL after [`STOP_TIMEOUT`].
    pub async fn stop(&mut self) {
        if self.exit.is_some() {
            return;
        }
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait())
            .await
            .is_err()
        {
            eprintln!(
                "kontiki: {} (pid {}) did not stop in time, killing it",
                self.name, self.pid
            );
            let _ = self.process.kill().await;
        }
        self.exit = self.process.wait().await.ok();
    }

    /// Runs the same command with `further` arguments to the end.
    pub async fn run_again(&self, further: &[&str], logs: &Path) {
        let mut arguments = self.arguments.clone();
        arguments.extend(further.iter().map(OsString::from));
        match Self::spawn(&format!("{}-cleanup", self.name), &arguments, logs) {
            Ok(mut again) => {
                let how = again.wait().await;
                if !again.has_succeeded() {
                    eprintln!(
                        "kontiki: {how}; some resources of {} may be left over",
                        self.name
                    );
                }
            }
            Err(error) => eprintln!("kontiki: {error:#}"),
        }
    }
}

fn describe(name: &str, status: ExitStatus) -> String {
    match std::os::unix::process::ExitStatusExt::signal(&status) {
        Some(signal) => format!("{name} was killed by signal {signal}"),
        None => format!("{name} exited with code {}", status.code().unwrap_or(-1)),
    }
}
