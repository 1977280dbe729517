//! A child process of `kontiki dev`, with its own log file.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use super::ready::{Process, say};
use crate::process::signals;

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of a log's end is searched for the reason of a failure.
const LOG_TAIL_SIZE_MAX: u64 = 8 << 10;

/// How to run this program again as a server or an agent.
#[derive(Clone)]
pub struct Program {
    pub name: String,
    pub arguments: Vec<OsString>,
    pub working_dir: Option<PathBuf>,
    pub cgroup: Option<PathBuf>,
    pub log: PathBuf,
}

pub struct Child {
    program: Program,
    pid: u32,
    process: tokio::process::Child,
    /// Set once it has exited.
    exit: Option<ExitStatus>,
    is_paused: bool,
}

impl Program {
    fn command(&self) -> Result<Command> {
        let path = std::env::current_exe().context("cannot locate this program's executable")?;
        let mut command = match &self.cgroup {
            Some(cgroup) => {
                // The shell joins the cgroup before the program can open a socket.
                let mut shell = Command::new("/bin/sh");
                shell
                    .args(["-c", r#"echo $$ >"$0/cgroup.procs"; exec "$@""#])
                    .args([cgroup, &path]);
                shell
            }
            None => Command::new(path),
        };

        if let Some(dir) = self.working_dir.as_ref().filter(|dir| dir.is_dir()) {
            command.current_dir(dir);
        }
        command
            .args(&self.arguments)
            .env(signals::PARENT_VARIABLE, std::process::id().to_string());
        Ok(command)
    }
}

impl Child {
    pub fn spawn(program: Program) -> Result<Self> {
        Self::spawn_with(program, File::options().write(true).truncate(true))
    }

    /// Stops it if it runs, and starts it again.
    pub async fn restart(&mut self) -> Result<()> {
        self.stop().await;
        *self = Self::spawn_with(self.program.clone(), File::options().append(true))?;
        Ok(())
    }

    fn spawn_with(program: Program, mode: &mut OpenOptions) -> Result<Self> {
        let log = mode
            .create(true)
            .open(&program.log)
            .with_context(|| format!("cannot create {}", program.log.display()))?;
        let errors = log.try_clone().context("cannot share the log file")?;

        let process = program
            .command()?
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            // Its own process group, so that Ctrl-C does not reach the children: they are stopped
            // in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", program.name))?;

        let pid = process.id().context("the process exited at once")?;
        Ok(Self {
            program,
            pid,
            process,
            exit: None,
            is_paused: false,
        })
    }

    pub fn name(&self) -> &str {
        &self.program.name
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    pub fn describe(&self, is_partitioned: bool, impairments: Vec<String>) -> Process {
        let state = match (self.has_exited(), self.is_paused, is_partitioned) {
            (true, ..) => "killed",
            (false, true, _) => "paused",
            (false, false, true) => "partitioned",
            (false, false, false) => "running",
        };

        Process {
            name: self.name().to_owned(),
            pid: self.pid,
            state: state.to_owned(),
            impairments,
            client_url: None,
            api_url: None,
            arguments: self
                .program
                .arguments
                .iter()
                .map(|word| word.display().to_string())
                .collect(),
        }
    }

    pub fn last_error(&self) -> String {
        File::open(&self.program.log)
            .ok()
            .and_then(last_error)
            .unwrap_or_else(|| "its log is empty".to_owned())
    }

    pub fn has_exited(&self) -> bool {
        self.exit.is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Not after its exit has been seen: the pid may then be another process's.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit.is_none()
            && let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw)
        {
            // Fails if it has just exited by itself.
            let _ = kill_process(pid, signal);
            self.is_paused = signal == Signal::STOP;
        }
    }

    pub fn has_succeeded(&self) -> bool {
        self.exit.is_some_and(|status| status.success())
    }

    /// Waits for it to exit and describes how. Never returns if that has been reported before.
    pub async fn wait(&mut self) -> String {
        if self.exit.is_some() {
            return std::future::pending().await;
        }
        match self.process.wait().await {
            Ok(status) => {
                self.exit = Some(status);
                describe(self.name(), status)
            }
            // Waiting fails only for processes that are not our children.
            Err(error) => unreachable!("cannot wait for {}: {error}", self.name()),
        }
    }

    /// Sends SIGTERM, then SIGKILL after [`STOP_TIMEOUT`].
    pub async fn stop(&mut self) {
        if self.exit.is_some() {
            return;
        }

        self.signal(Signal::TERM);
        // A paused process handles SIGTERM only once it runs again.
        self.signal(Signal::CONT);
        if tokio::time::timeout(STOP_TIMEOUT, self.process.wait())
            .await
            .is_err()
        {
            say(format_args!(
                "{} (pid {}) did not stop in time, killing it",
                self.name(),
                self.pid
            ));
            let _ = self.process.kill().await;
        }
        self.exit = self.process.wait().await.ok();
    }

    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.exit = self.process.wait().await.ok();
    }

    /// Removes the pods of an agent that has ended.
    pub async fn remove_pods(&self) {
        let mut program = self.program.clone();
        program.name.push_str("-cleanup");
        program.log.set_file_name(format!("{}.log", program.name));
        program.arguments.push("--only-remove-pods".into());

        match Self::spawn(program) {
            Ok(mut again) => {
                let how = again.wait().await;
                if !again.has_succeeded() {
                    say(format_args!(
                        "{how}; some resources of {} may be left over: {}",
                        self.name(),
                        again.last_error()
                    ));
                }
            }
            Err(error) => say(format_args!("{error:#}")),
        }
    }
}

/// The error with which this program has ended a log, or else the log's last line.
pub fn last_error(mut log: File) -> Option<String> {
    let start = log.metadata().ok()?.len().saturating_sub(LOG_TAIL_SIZE_MAX);
    let mut end = Vec::new();
    log.seek(SeekFrom::Start(start))
        .and_then(|_| log.read_to_end(&mut end))
        .ok()?;
    let text = format!("\n{}", String::from_utf8_lossy(&end).trim_end());

    // The second is clap's, which goes on with the usage.
    let error = text.rsplit_once("\nkontiki: ").map(|(_, error)| error);
    let refusal = || text.split_once("\nerror: ")?.1.lines().next();
    let words = error
        .or_else(refusal)
        .or_else(|| text.lines().next_back())?;
    Some(words.to_owned()).filter(|words| !words.is_empty())
}

fn describe(name: &str, status: ExitStatus) -> String {
    match std::os::unix::process::ExitStatusExt::signal(&status) {
        Some(signal) => format!("{name} was killed by signal {signal}"),
        None => format!("{name} exited with code {}", status.code().unwrap_or(-1)),
    }
}
