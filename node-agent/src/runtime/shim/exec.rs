//! Commands that run in containers next to the first process: probes, hooks and `kubectl exec`.
//!
//! The shim waits for their start and their exit in its event loop, because a container can delay
//! both.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Instant, SystemTime};

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions};

use super::Shim;
use crate::runtime::container::{self, Joining, Report, Streams, Target};
use crate::runtime::error::{Stage, StartError};
use crate::runtime::journal::exit_of;
use crate::runtime::limits::{EXEC_START_TIMEOUT, EXECS_PER_POD_MAX};
use crate::runtime::plan::{ContainerKey, ContainerPlan};
use crate::runtime::protocol::{Answer, Message, Stream};
use crate::runtime::sys;

/// Offsets of an exec's epoll tokens.
const PROCESS: u64 = 0;
const REPORT: u64 = 1;

#[derive(Debug)]
pub(super) struct Exec {
    /// Number of the request. `None` if the agent that sent it has gone.
    pub(super) session: Option<u64>,
    container: ContainerKey,
    argv0: String,
    start: Option<Start>,
    /// Known once it has been cloned.
    process: Option<Process>,
}

/// Until `execve`.
#[derive(Debug)]
struct Start {
    joining: Joining,
    inbox: Vec<u8>,
    failure: Option<StartError>,
    deadline: Instant,
}

#[derive(Debug)]
struct Process {
    pid: Pid,
    pidfd: OwnedFd,
    started_at: SystemTime,
}

impl Exec {
    /// The pid, which must not be reaped as an orphan. `None` if it is not known yet.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process
            .as_ref()
            .map(|process| process.pid.as_raw_nonzero().get().cast_unsigned())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.start.as_ref().map(|start| start.deadline)
    }

    /// The process leads a group, unless it has not started yet.
    pub(super) fn kill(&self) {
        if let Some(start) = &self.start {
            let _ = sys::signal_pidfd(start.joining.helper.as_fd(), libc::SIGKILL);
        }
        if let Some(process) = &self.process {
            sys::kill_group(process.pid.as_raw_nonzero().get());
            let _ = sys::signal_pidfd(process.pidfd.as_fd(), libc::SIGKILL);
        }
    }

    pub(super) fn give_up(&mut self) {
        if let Some(start) = &mut self.start {
            // A deadline in the past would make the event loop spin until the process has died.
            start.deadline += EXEC_START_TIMEOUT;
            let message = format!(
                "exec: {:?}: did not start within {} s",
                self.argv0,
                EXEC_START_TIMEOUT.as_secs()
            );
            start
                .failure
                .get_or_insert(StartError::new(Stage::Exec, message));
        }
        self.kill();
    }
}

impl Start {
    /// Reads reports. Returns true at the end of the file.
    fn read(&mut self) -> bool {
        let mut buffer = [0u8; 64];
        loop {
            match rustix::io::read(&self.joining.report, &mut buffer) {
                Ok(0) => return true,
                Ok(length) => self.inbox.extend_from_slice(&buffer[..length]),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return false,
                Err(_) => return true,
            }
        }
    }
}

impl Shim {
    /// Starts a command. The answer follows when it has been executed.
    pub(super) fn exec(
        &mut self,
        session: u64,
        name: &str,
        argv: &[String],
        stdin: bool,
        tty: bool,
    ) -> Result<(), Answer> {
        let failed = |message: &str| Answer::NotStarted(StartError::new(Stage::Sandbox, message));
        if self.execs.len() >= EXECS_PER_POD_MAX {
            return Err(failed(
                "too many commands are running in the pod's containers",
            ));
        }
        let Some((container, plan)) = self.container(name) else {
            return Err(self.not_running(name));
        };
        let Some(sandbox) = &self.sandbox else {
            return Err(failed("the pod has no sandbox"));
        };

        let target = Target {
            mounts: &sandbox.mounts,
            plan,
            env: &container.env,
            pidfd: container.pidfd.as_fd(),
            pid: container.started.pid,
            terminals: &container.terminals,
            cgroup: &container.cgroup,
        };
        let joining = container::join(&self.proof, self.driver.as_ref(), &target, argv, stdin, tty)
            .map_err(Answer::NotStarted)?;

        let token = self.next_token;
        if let Err(error) = epoll::add(
            &self.epoll,
            &joining.report,
            EventData::new_u64(token + REPORT),
            EventFlags::IN,
        ) {
            let _ = sys::signal_pidfd(joining.helper.as_fd(), libc::SIGKILL);
            return Err(failed(&format!("cannot monitor the process: {error}")));
        }

        let start = Start {
            joining,
            inbox: Vec::new(),
            failure: None,
            deadline: Instant::now() + EXEC_START_TIMEOUT,
        };
        let container = container.key.clone();
        let argv0 = argv.first().cloned().unwrap_or_default();
        self.next_token += 4;
        self.execs.insert(
            token,
            Exec {
                session: Some(session),
                container,
                argv0,
                start: Some(start),
                process: None,
            },
        );
        Ok(())
    }

    pub(super) fn handle_exec(&mut self, token: u64) -> io::Result<()> {
        let first = token & !3;
        if token & 3 == PROCESS {
            self.finish_exec(first)
        } else {
            self.follow_start(first)
        }
    }

    /// Reads what the starting process reports, and answers once it has been executed or has
    /// failed.
    fn follow_start(&mut self, token: u64) -> io::Result<()> {
        let Self { execs, state, .. } = self;
        let Some(exec) = execs.get_mut(&token) else {
            return Ok(());
        };
        let Some(start) = &mut exec.start else {
            return Ok(());
        };

        let is_complete = start.read();
        let plan = state
            .containers
            .iter()
            .find(|record| record.key == exec.container)
            .map(|record| &record.plan);
        while let Some(bytes) = start.inbox.first_chunk::<{ Report::SIZE }>().copied() {
            start.inbox.drain(..Report::SIZE);
            let failure = match Report::parse(bytes) {
                Report::Cloned(pid) => match Process::open(pid) {
                    Ok(process) => {
                        exec.process = Some(process);
                        continue;
                    }
                    // Dies unobserved, and is reaped as an orphan.
                    Err(error) => {
                        sys::kill_pid(pid);
                        StartError::io(Stage::Clone, "cannot monitor the process", &error)
                    }
                },
                Report::Failed(failure) => match plan {
                    Some(plan) => failure.describe(plan, &exec.argv0),
                    None => StartError::new(Stage::Sandbox, "the container has exited"),
                },
            };
            start.failure.get_or_insert(failure);
        }

        if is_complete {
            self.complete_start(token)
        } else {
            Ok(())
        }
    }

    fn complete_start(&mut self, token: u64) -> io::Result<()> {
        let Some(exec) = self.execs.get_mut(&token) else {
            return Ok(());
        };
        let Some(Start {
            joining,
            mut failure,
            ..
        }) = exec.start.take()
        else {
            return Ok(());
        };
        let Joining {
            report,
            streams,
            helper,
        } = joining;

        let _ = epoll::delete(&self.epoll, &report);
        // It has closed its end of the pipe, which it does by exiting.
        rustix::process::waitid(WaitId::PidFd(helper.as_fd()), WaitIdOptions::EXITED)?;

        let watch = |process: &Process| {
            epoll::add(
                &self.epoll,
                &process.pidfd,
                EventData::new_u64(token + PROCESS),
                EventFlags::IN,
            )
        };
        // Any container that runs as root can use up the number of watches that root may have.
        if let Some(Err(error)) = exec.process.as_ref().map(watch) {
            exec.kill();
            exec.process = None;
            failure.get_or_insert(StartError::io(
                Stage::Clone,
                "cannot monitor the process",
                &error.into(),
            ));
        }

        let killed = || StartError::new(Stage::Clone, "the process was killed during setup");
        let failure = failure.or_else(|| exec.process.is_none().then(killed));
        // A process that has failed is still reaped, but its exit is not reported.
        let session = match failure {
            Some(_) => exec.session.take(),
            None => exec.session,
        };
        if exec.process.is_none() {
            self.execs.remove(&token);
        }

        let Some(number) = session else { return Ok(()) };
        match failure {
            Some(failure) => self.send(&Message::Reply {
                number,
                answer: Answer::NotStarted(failure),
            }),
            None => {
                let (streams, descriptors) = named(streams);
                let answer = Answer::Session {
                    streams,
                    ends_with_stdin: false,
                };
                self.send_with(&Message::Reply { number, answer }, descriptors);
            }
        }
        Ok(())
    }

    fn finish_exec(&mut self, token: u64) -> io::Result<()> {
        let Some(Exec {
            session,
            process: Some(process),
            ..
        }) = self.execs.remove(&token)
        else {
            return Ok(());
        };

        let status =
            rustix::process::waitid(WaitId::PidFd(process.pidfd.as_fd()), WaitIdOptions::EXITED)?;
        let status = status.expect("invariant: a readable pidfd means that the process has exited");
        if let Some(session) = session {
            let code = status.exit_status();
            let signal = status.terminating_signal();
            let exit = exit_of(code, signal, false, process.started_at, SystemTime::now());
            self.send(&Message::SessionEnded { session, exit });
        }
        Ok(())
    }

    /// A running container and its plan.
    pub(super) fn container(&self, name: &str) -> Option<(&super::Running, &ContainerPlan)> {
        let running = self
            .running
            .values()
            .find(|running| running.key.name == name)?;
        let record = self
            .state
            .containers
            .iter()
            .find(|record| record.key == running.key)?;
        Some((running, &record.plan))
    }

    pub(super) fn not_running(&self, name: &str) -> Answer {
        if self
            .state
            .containers
            .iter()
            .any(|container| container.key.name == name)
        {
            Answer::NotStarted(StartError::new(
                Stage::Sandbox,
                format!("container {name:?} is not running"),
            ))
        } else {
            Answer::NoContainer
        }
    }
}

impl Process {
    /// `pid` is an unreaped child of the shim.
    fn open(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid).expect("invariant: a pid is positive");
        let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Self {
            pid,
            pidfd,
            started_at: SystemTime::now(),
        })
    }
}

/// The descriptors to pass to the agent, and what they are.
fn named(
    Streams {
        stdin,
        stdout,
        stderr,
    }: Streams,
) -> (Vec<Stream>, Vec<OwnedFd>) {
    // Only a terminal has no separate stderr.
    let Some(stderr) = stderr else {
        return (vec![Stream::Terminal], vec![stdout]);
    };
    let stdin = stdin.map(|stdin| (Stream::Stdin, stdin));
    stdin
        .into_iter()
        .chain([(Stream::Stdout, stdout), (Stream::Stderr, stderr)])
        .unzip()
}
