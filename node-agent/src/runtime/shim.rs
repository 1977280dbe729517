//! The shim: a single-threaded process per pod that holds the pod's linux namespaces and starts,
//! monitors and reaps its containers, with or without an agent.
//!
//! It is a member of the pod's network, IPC and UTS namespaces, so children inherit them without
//! `setns`. It stays in the node's mount namespace, because one of its own would keep the node's
//! file systems busy; the pod's mounts are in a separate one (`container::pod_mounts`). An epoll
//! loop serves the agent's connection, a pidfd per container, which unlike SIGCHLD cannot be
//! missed, and the containers' output.

#![allow(clippy::disallowed_methods)]

mod attach;
mod exec;
mod lease;
mod log;
mod pids;
mod running;
mod sandbox;
mod session;
mod zygote;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant, SystemTime};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::process::{WaitId, WaitIdOptions};

use super::cgroup::{self, CgroupDriver};
use super::container;
use super::error::{Stage, StartError};
use super::journal::{Record, ShimState, exit_of, key_of};
use super::lease::{Fence, FencedPod};
use super::limits::{CGROUP_EMPTY_TIMEOUT, LAST_OUTPUT_SIZE_MAX, PIPE_READ_SIZE};
use super::plan::{ContainerKey, ContainerPlan};
use super::protocol::{Answer, Call, Message, Request, VERSION};
use super::sys::{self, SingleThreaded};
use attach::Attachment;
use exec::Exec;
use lease::LeaseWatch;
use running::{Output, Running};
use sandbox::{EmptySandbox, ShimSandbox};
use session::Session;
pub use zygote::shim_main;

const LISTENER: u64 = 0;
const SESSION: u64 = 1;
const LEASE: u64 = 2;
/// Each container owns four consecutive epoll tokens: pidfd, stdout, stderr, unused. So do commands
/// and attachments.
const FIRST_CONTAINER: u64 = 4;

struct Shim {
    proof: SingleThreaded,
    epoll: OwnedFd,
    listener: OwnedFd,
    session: Option<Session>,
    driver: Box<dyn CgroupDriver>,
    empty: Option<EmptySandbox>,
    sandbox: Option<ShimSandbox>,
    /// The lease of an exclusive pod.
    lease: Option<LeaseWatch>,
    state: ShimState,
    /// Keyed by first token.
    running: BTreeMap<u64, Running>,
    execs: BTreeMap<u64, Exec>,
    attachments: BTreeMap<u64, Attachment>,
    next_token: u64,
    /// Number of the pending `RemoveSandbox` request, answered after the last container has exited.
    closing: Option<u64>,
    /// Exits after the last container, as the node's lease has expired.
    is_over: bool,
}

impl Shim {
    fn new(listener: OwnedFd) -> io::Result<Self> {
        sys::close_all_but(listener.as_fd())?;
        rustix::io::ioctl_fionbio(&listener, true)?;
        let proof = SingleThreaded::check()?;

        // Fails only for a process group leader.
        let _ = rustix::process::setsid();
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let _ = rustix::thread::set_name(c"kontiki-shim");

        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(
            &epoll,
            &listener,
            EventData::new_u64(LISTENER),
            EventFlags::IN,
        )?;

        Ok(Self {
            proof,
            epoll,
            listener,
            session: None,
            driver: cgroup::detect()?,
            empty: None,
            sandbox: None,
            lease: None,
            state: ShimState::default(),
            running: BTreeMap::new(),
            execs: BTreeMap::new(),
            attachments: BTreeMap::new(),
            next_token: FIRST_CONTAINER,
            closing: None,
            is_over: false,
        })
    }

    fn run(&mut self) -> io::Result<()> {
        let mut events = Vec::with_capacity(16);
        loop {
            self.kill_overdue();

            let timeout = self.next_deadline().map(|delay| rustix::time::Timespec {
                tv_sec: i64::try_from(delay.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: i64::from(delay.subsec_nanos()),
            });
            match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }

            for event in events.drain(..) {
                self.handle(event.data.u64(), event.flags)?;
            }

            self.reap_orphans();
            if self.close_when_empty() {
                return Ok(());
            }
        }
    }

    fn handle(&mut self, token: u64, flags: EventFlags) -> io::Result<()> {
        match token {
            LISTENER => self.accept(),
            SESSION => {
                self.serve(flags);
                Ok(())
            }
            LEASE => self.check_lease(),
            // Without its two low bits, a token is the first of its owner's four.
            token if self.running.contains_key(&(token & !3)) => self.handle_container(token),
            token if self.execs.contains_key(&(token & !3)) => self.handle_exec(token),
            token => {
                self.handle_attachment(token, flags);
                Ok(())
            }
        }
    }

    /// Accepts a new agent, which replaces the previous one.
    fn accept(&mut self) -> io::Result<()> {
        let socket =
            match rustix::net::accept_with(&self.listener, rustix::net::SocketFlags::CLOEXEC) {
                Ok(socket) => socket,
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::CONNABORTED) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
        rustix::io::ioctl_fionbio(&socket, true)?;

        // Closing the old socket removes it from the epoll set.
        self.disconnect();
        epoll::add(
            &self.epoll,
            &socket,
            EventData::new_u64(SESSION),
            EventFlags::IN,
        )?;
        self.session = Some(Session::new(socket));
        Ok(())
    }

    fn serve(&mut self, flags: EventFlags) {
        let Some(session) = &mut self.session else {
            return;
        };

        let mut requests = Vec::new();
        let mut alive = true;
        if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) {
            alive = session.read(&mut requests);
        }

        for request in requests {
            self.answer(request);
        }

        if let Some(session) = &mut self.session {
            alive &= session.flush(&self.epoll, SESSION);
        }
        if !alive {
            self.disconnect();
        }
    }

    /// Forgets the agent and its clients. Their commands continue.
    fn disconnect(&mut self) {
        self.session = None;
        self.execs.values_mut().for_each(|exec| exec.session = None);
        let attached: Vec<u64> = self.attachments.keys().copied().collect();
        attached.into_iter().for_each(|token| self.detach(token));
    }

    fn answer(&mut self, Request { number, call }: Request) {
        let answer = match call {
            Call::Hello { .. } => {
                let pid = rustix::process::getpid()
                    .as_raw_nonzero()
                    .get()
                    .cast_unsigned();
                let state = Box::new(self.state.clone());
                self.send(&Message::Reply {
                    number,
                    answer: Answer::Hello {
                        version: VERSION,
                        pid,
                        state,
                    },
                });
                return self.resend_exits();
            }
            // The reply follows once all containers have exited.
            Call::RemoveSandbox => {
                self.closing = Some(number);
                self.kill_all();
                return;
            }
            Call::CreateSandbox(request) => self
                .create_sandbox(&request)
                .unwrap_or_else(|error| Answer::Failed(error.to_string())),
            Call::ConfigureNetwork(addresses) => done(super::network::configure_pod(&addresses)),
            Call::CompleteSandbox { request, sandbox } => self
                .complete_sandbox(*request, sandbox)
                .unwrap_or_else(|error| Answer::Failed(error.to_string())),
            Call::StartContainer(plan) => match self.start(*plan) {
                Ok(started) => Answer::Started(started),
                Err(error) => Answer::NotStarted(error),
            },
            Call::Signal { container, signal } => {
                self.on_running(&container, |running, _| running.signal(signal))
            }
            Call::Stop {
                container,
                grace_ms,
            } => self.on_running(&container, |running, driver| {
                running.stop(Duration::from_millis(grace_ms), driver)
            }),
            Call::Kill { container } => {
                self.on_running(&container, |running, driver| running.kill(driver))
            }
            Call::RemoveContainer { container } => done(self.remove(&container)),
            Call::Acknowledge { container } => {
                self.record(Record::Acknowledged { key: container });
                Answer::Done
            }
            Call::Exec {
                container,
                argv,
                stdin,
                tty,
            } => match self.exec(number, &container, &argv, stdin, tty) {
                // On success, `exec` and `attach` send their own reply, with descriptors.
                Ok(()) => return,
                Err(answer) => answer,
            },
            Call::Attach { container, stdin } => match self.attach(number, &container, stdin) {
                Ok(()) => return,
                Err(answer) => answer,
            },
            Call::EndSession { session } => {
                self.end_session(session);
                Answer::Done
            }
        };

        self.send(&Message::Reply { number, answer });
    }

    fn end_session(&mut self, session: u64) {
        if let Some(exec) = self
            .execs
            .values()
            .find(|exec| exec.session == Some(session))
        {
            exec.kill();
        }
        let attached = self
            .attachments
            .iter()
            .find(|(_, attachment)| attachment.session == session);
        if let Some(token) = attached.map(|(token, _)| *token) {
            self.detach(token);
        }
    }

    fn send(&mut self, message: &Message) {
        self.send_with(message, Vec::new());
    }

    fn send_with(&mut self, message: &Message, descriptors: Vec<OwnedFd>) {
        if let Some(session) = &mut self.session {
            session.queue(message, descriptors);
            if !session.flush(&self.epoll, SESSION) {
                self.disconnect();
            }
        }
    }

    fn resend_exits(&mut self) {
        let exits: Vec<Message> = self
            .state
            .unacknowledged()
            .map(|(key, exit)| Message::Exited {
                container: key.clone(),
                exit: exit.clone(),
            })
            .collect();
        exits.iter().for_each(|message| self.send(message));
    }

    /// Updates the state and the journal. A full disk must not harm a running pod: the journal is
    /// read only if the shim dies, and catches up with the next record.
    fn record(&mut self, record: Record) {
        if let Some(sandbox) = &mut self.sandbox
            && let Err(error) = sandbox.journal.append(&record)
        {
            warn(format_args!("cannot write the journal yet: {error}"));
        }
        self.state.apply(record);
    }

    fn watch_lease(&mut self, request: &super::protocol::CreateSandbox) -> io::Result<()> {
        let Some(period) = request.plan.lease_period else {
            return Ok(());
        };

        let plan = &request.plan;
        let pod = FencedPod {
            uid: plan.pod_uid.clone(),
            namespace: plan.namespace.clone(),
            name: plan.name.clone(),
        };
        let lease = LeaseWatch::new(
            request.lease.clone(),
            Fence::new(period, plan.fence_delay),
            pod,
        )?;

        epoll::add(
            &self.epoll,
            &lease.timer,
            EventData::new_u64(LEASE),
            EventFlags::IN,
        )?;
        self.lease = Some(lease);
        self.check_lease()
    }

    /// Ends the pod for good if the cluster may start it on another node from now on.
    fn check_lease(&mut self) -> io::Result<()> {
        let Some(mut lease) = self.lease.take() else {
            return Ok(());
        };
        if lease.is_current()? {
            self.lease = Some(lease);
            return Ok(());
        }

        self.is_over = true;
        self.kill_all();
        warn(format_args!("the node's lease has expired: ending the pod"));
        if let Err(error) = lease.report() {
            warn(format_args!("cannot tell the agent why: {error}"));
        }
        Ok(())
    }

    fn start(&mut self, plan: ContainerPlan) -> Result<super::plan::Started, StartError> {
        let no_sandbox = || StartError::new(Stage::Sandbox, "the pod has no sandbox");
        if self.closing.is_some() || self.is_over {
            return Err(no_sandbox());
        }
        let sandbox = self.sandbox.as_ref().ok_or_else(no_sandbox)?;
        if self
            .running
            .values()
            .any(|running| running.key.name == plan.name)
        {
            return Err(StartError::new(
                Stage::Plan,
                format!("container {:?} is already running", plan.name),
            ));
        }

        let key = key_of(&sandbox.pod_uid, &plan);
        let cgroup = sandbox.cgroup.join(&plan.id);
        let log = log::LogFile::open(&plan.log_path, plan.log_limits).map_err(|error| {
            StartError::io(
                Stage::Stdio,
                format!("cannot open {}", plan.log_path.display()),
                &error,
            )
        })?;

        let pids = self.pids_for(&plan, sandbox)?;
        let mounts = &sandbox.mounts;
        let driver = self.driver.as_ref();
        let oci_runtime = sandbox.oci_runtime.as_deref();
        let launch = container::Launch {
            plan: &plan,
            mounts,
            driver,
            cgroup: &cgroup,
            pids: &pids,
            oci_runtime,
        };
        let launched = container::launch(&self.proof, &launch)?;
        // Thaws the containers that share the PID namespace.
        drop(pids);
        launched
            .warnings
            .iter()
            .for_each(|warning| warn(format_args!("{}: {warning}", plan.name)));

        let started = launched.started;
        let stop_signal = running::parse_signal(&plan.stop_signal);
        let token = self.next_token;
        // The two low bits of a token tell the pidfd, stdout and stderr apart.
        self.next_token += 4;
        let running = Running::new(key.clone(), launched, log, cgroup, stop_signal);

        if let Err(error) = running.register(&self.epoll, token) {
            // It must not keep running: the agent deletes the writable layer after a failed start.
            let _ = cgroup::kill_and_remove(
                self.driver.as_ref(),
                &running.cgroup,
                CGROUP_EMPTY_TIMEOUT,
            );
            return Err(StartError::io(
                Stage::Stdio,
                "cannot monitor the container",
                &error,
            ));
        }

        self.record(Record::Started {
            key,
            plan: Box::new(plan),
            started,
        });
        self.running.insert(token, running);
        Ok(started)
    }

    fn on_running(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Running, &dyn CgroupDriver) -> io::Result<()>,
    ) -> Answer {
        if let Some(running) = self
            .running
            .values_mut()
            .find(|running| running.key.name == name)
        {
            return done(act(running, self.driver.as_ref()));
        }

        // Signalling or stopping an exited container succeeds.
        if self
            .state
            .containers
            .iter()
            .any(|container| container.key.name == name)
        {
            Answer::Done
        } else {
            Answer::NoContainer
        }
    }

    fn handle_container(&mut self, token: u64) -> io::Result<()> {
        let first = token & !3;
        match token & 3 {
            0 => return self.finish(first),
            1 => drop(self.pump(first, Output::Stdout)),
            _ => drop(self.pump(first, Output::Stderr)),
        }
        Ok(())
    }

    /// Copies one buffer of a container's output to its log and to the attached clients. Returns
    /// its length, or `None` if there is no more.
    fn pump(&mut self, container: u64, output: Output) -> Option<usize> {
        let mut buffer = [0u8; PIPE_READ_SIZE];
        let length =
            self.running
                .get_mut(&container)?
                .pump(output, &mut buffer, SystemTime::now())?;
        self.copy_output(container, output, &buffer[..length]);
        Some(length)
    }

    /// Reaps the container's first process and records the exit. The kernel has killed the rest of
    /// its PID namespace.
    fn finish(&mut self, token: u64) -> io::Result<()> {
        let Some(running) = self.running.get(&token) else {
            return Ok(());
        };

        let status =
            rustix::process::waitid(WaitId::PidFd(running.pidfd.as_fd()), WaitIdOptions::EXITED)?;
        let status = status.expect("invariant: a readable pidfd means that the process has exited");
        let finished_at = SystemTime::now();
        let oom = self.driver.oom_kills(&running.cgroup) > 0;

        // In the node's PID namespace (`hostPID`) other processes of the container survive.
        let _ = self.driver.kill(&running.cgroup);
        // Bounded, because a process outside the cgroup may hold the pipe and keep writing.
        for output in [Output::Stdout, Output::Stderr] {
            let mut total = 0;
            while total < LAST_OUTPUT_SIZE_MAX
                && let Some(length) = self.pump(token, output)
            {
                total += length;
            }
        }

        let mut running = self
            .running
            .remove(&token)
            .expect("invariant: nothing above removes the container");
        running.finish_log(finished_at);
        // Fails while processes are still dying. `remove` tries again.
        let _ = self.driver.remove_once(&running.cgroup);

        let exit = exit_of(
            status.exit_status(),
            status.terminating_signal(),
            oom,
            running.started.started_at,
            finished_at,
        );
        let key = running.key.clone();
        self.record(Record::Exited {
            key: key.clone(),
            exit: exit.clone(),
        });
        self.end_attachments(token, &exit);
        self.send(&Message::Exited {
            container: key,
            exit,
        });
        Ok(())
    }

    fn remove(&mut self, container: &ContainerKey) -> io::Result<()> {
        if self
            .running
            .values()
            .any(|running| running.key == *container)
        {
            return Err(io::Error::other("the container is still running"));
        }

        if let Some(sandbox) = &self.sandbox {
            let cgroup = sandbox.cgroup.join(&container.id);
            cgroup::kill_and_remove(self.driver.as_ref(), &cgroup, Duration::from_secs(1))?;
        }
        self.record(Record::Removed {
            key: container.clone(),
        });

        // Or a crash loop would fill `/run`.
        if let Some(ShimSandbox {
            journal,
            journal_path,
            ..
        }) = &mut self.sandbox
            && let Err(error) = journal.compact(journal_path, self.state.clone())
        {
            warn(format_args!("cannot compact the journal: {error}"));
        }
        Ok(())
    }

    fn kill_all(&mut self) {
        for running in self.running.values() {
            if let Err(error) = running.kill(self.driver.as_ref()) {
                warn(format_args!("cannot kill {}: {error}", running.key.name));
            }
        }
    }

    fn kill_overdue(&mut self) {
        let now = Instant::now();
        for running in self
            .running
            .values_mut()
            .filter(|running| running.kill_at.is_some_and(|at| at <= now))
        {
            running.kill_at = None;
            let _ = running.kill(self.driver.as_ref());
        }

        for exec in self
            .execs
            .values_mut()
            .filter(|exec| exec.deadline().is_some_and(|at| at <= now))
        {
            exec.give_up();
        }
    }

    fn next_deadline(&self) -> Option<Duration> {
        let kills = self.running.values().filter_map(|running| running.kill_at);
        let next = kills
            .chain(self.execs.values().filter_map(Exec::deadline))
            .min()?;
        Some(next.saturating_duration_since(Instant::now()))
    }

    /// Reaps orphans of containers in the node's PID namespace, which the shim adopts as subreaper.
    /// Its own children are reaped in [`finish`](Self::finish) and
    /// [`finish_exec`](Self::finish_exec).
    fn reap_orphans(&self) {
        // A starting exec has children that it does not know yet, and a helper that it waits for.
        if self.execs.values().any(|exec| exec.deadline().is_some()) {
            return;
        }

        while let Some(pid) = sys::peek_ended_child() {
            let ours = self
                .running
                .values()
                .any(|running| running.started.pid == pid)
                || self.execs.values().any(|exec| exec.pid() == Some(pid));
            // The peek would return this child again, so the rest waits until it is reaped.
            if ours {
                return;
            }

            let Some(pid) = i32::try_from(pid)
                .ok()
                .and_then(rustix::process::Pid::from_raw)
            else {
                return;
            };
            let _ = rustix::process::waitid(
                WaitId::Pid(pid),
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
            );
        }
    }

    /// Returns whether the shim should exit now.
    fn close_when_empty(&mut self) -> bool {
        let is_abandoned = self.sandbox.is_none() && self.session.is_none();
        if is_abandoned || (self.is_over && self.running.is_empty()) {
            return true;
        }

        let number = match self.closing {
            Some(number) if self.running.is_empty() => number,
            _ => return false,
        };
        self.send(&Message::Reply {
            number,
            answer: Answer::Done,
        });
        true
    }
}

/// Writes to the shim's log. `eprintln!` would panic when the disk is full.
fn warn(message: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "shim: {message}");
}

fn done(result: io::Result<()>) -> Answer {
    match result {
        Ok(()) => Answer::Done,
        Err(error) => Answer::Failed(error.to_string()),
    }
}
