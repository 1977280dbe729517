//! The agent's side of its data plane: starts it, keeps it informed, and replaces it if it fails
//! or hangs.

#![allow(clippy::disallowed_methods)]

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kontiki_rules::backoff::Backoff;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::channel::{Channel, Done, Order, Settings};
use super::succession::{self, Predecessor};
use super::{process, staleness};
use crate::config::AgentConfig;
use crate::health::{Health, Part, unless_hung};
use crate::limits::{
    DATA_PLANE_FAILURE_MEMORY, DATA_PLANE_PING_INTERVAL, DATA_PLANE_RESTART_FIRST,
    DATA_PLANE_RESTART_MAX, DATA_PLANE_STALE_AFTER, DATA_PLANE_TIME_PER_CHANGE, PART_HANG_TIMEOUT,
};
use crate::network::desired::{self, Batch, Desired, Port, Served};
use crate::network::services::Backend;
use crate::network::services::routes::GatewayPorts;
use crate::runtime::Runtime;

/// Keeps a data plane running, and informed of what is desired.
pub(crate) struct Supervisor {
    pub(super) desired: Arc<Desired>,
    pub(super) settings: Settings,
    pub(super) run_dir: PathBuf,
    /// Whether the data plane can outlive this agent.
    pub(super) is_separate: bool,
    /// The previous agent's data plane, until the agent's own has taken over.
    pub(super) predecessor: Option<Predecessor>,
    pub(super) health: Health,
    /// When a data plane of this agent has last failed.
    pub(super) failed_at: Option<Instant>,
}

impl Supervisor {
    pub(crate) fn new(
        config: &AgentConfig,
        cluster_domain: &str,
        desired: Arc<Desired>,
        predecessor: Predecessor,
        health: Health,
    ) -> Self {
        for (port, socket) in &predecessor.sockets {
            desired.inherit(port.clone(), socket);
        }

        // The data plane leaves the agent's working directory.
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let trusted = config.ingress_trusted_proxies.iter();
        Self {
            desired,
            settings: Settings {
                bridge: config.bridge.clone(),
                cluster_domain: cluster_domain.to_owned(),
                resolv_conf: config.resolv_conf.as_ref().map(absolute),
                trusted_proxies: trusted.map(ToString::to_string).collect(),
            },
            run_dir: absolute(&config.run_dir),
            is_separate: config.data_plane_arguments.is_some(),
            predecessor: Some(predecessor),
            health,
            failed_at: None,
        }
    }

    /// Returns where the predecessor serves Gateways. The kernel's rules must go on leading there.
    pub(crate) fn inherited_gateways(&self) -> GatewayPorts {
        let sockets = self.predecessor.iter().flat_map(|it| &it.sockets);
        sockets
            .filter_map(|(port, socket)| {
                let Port::Gateway(address, service, number) = port else {
                    return None;
                };
                let backend = Backend {
                    address: *address,
                    port: desired::local_address(socket).ok()?.port(),
                };
                Some(((service.clone(), *number), backend))
            })
            .collect()
    }

    /// Runs one data plane after another, and never returns. The predecessor is relieved once the
    /// desired state is `complete`.
    pub(crate) async fn run(
        mut self,
        runtime: &Runtime,
        config: &AgentConfig,
        complete: &CancellationToken,
    ) {
        let mut delays = Backoff::new(DATA_PLANE_RESTART_FIRST, DATA_PLANE_RESTART_MAX);
        let begun = Instant::now();
        staleness::declare(&self.run_dir, false);
        loop {
            let started = Instant::now();
            let Err(error) = match &config.data_plane_arguments {
                Some(arguments) => self.run_process(runtime, arguments, complete).await,
                None => self.run_in_agent(complete).await,
            };

            if started.elapsed() > DATA_PLANE_RESTART_MAX {
                delays.reset();
            }
            tracing::error!(%error, "the data plane has failed, restarting it");
            self.note_failure(&error);

            // The predecessor gets no changes, but takes this agent's Lease for a sign of life.
            let is_stuck = self.predecessor.is_some() && begun.elapsed() > DATA_PLANE_STALE_AFTER;
            staleness::declare(&self.run_dir, is_stuck && self.desired.has_peers());
            sleep(delays.next_delay()).await;
        }
    }

    /// Reports a failure, unless it is a single crash that the restart repairs.
    fn note_failure(&mut self, error: &io::Error) {
        let previous = self.failed_at.replace(Instant::now());
        let is_repeated = previous.is_some_and(|at| at.elapsed() < DATA_PLANE_FAILURE_MEMORY);
        if is_repeated || !self.health.is_working(Part::DataPlane) {
            self.health.fails(Part::DataPlane, error);
        }
    }

    async fn run_process(
        &mut self,
        runtime: &Runtime,
        arguments: &[String],
        complete: &CancellationToken,
    ) -> io::Result<Infallible> {
        let (own, other) = UnixStream::pair()?;
        let mut child = spawn(runtime, arguments, other).await?;
        // A child that shared the agent's standard error would keep a pipeline open after the
        // agent's end.
        let log = child.stderr.take().expect("invariant: stderr is piped");
        tokio::spawn(relay_log(log));

        if let Some(pid) = child.id()
            && let Err(error) = runtime.move_beside_shims(pid).await
        {
            tracing::warn!(%error, "the data plane stays in the agent's cgroup");
        }

        let Err(error) = self.inform(Channel::new(own), complete).await;
        child.kill().await?;
        let status = child.wait().await?;
        Err(io::Error::other(format!("{error} ({status})")))
    }

    /// Runs the data plane as a future of the agent, for a program that cannot start it as a process.
    async fn run_in_agent(&mut self, complete: &CancellationToken) -> io::Result<Infallible> {
        let (own, other) = UnixStream::pair()?;
        tokio::select! {
            failed = self.inform(Channel::new(own), complete) => failed,
            ended = Box::pin(process::serve(Channel::new(other))) => {
                ended.and(Err(io::ErrorKind::UnexpectedEof.into()))
            }
        }
    }

    /// Sends the desired state, and then each change of it.
    pub(super) async fn inform(
        &mut self,
        mut channel: Channel,
        complete: &CancellationToken,
    ) -> io::Result<Infallible> {
        channel
            .send(&Order::Start(self.settings.clone()), None)
            .await?;
        self.desired.resend_all();

        let started = Instant::now();
        let mut has_taken_over = false;
        let mut pinged_at = started;
        loop {
            // The token is read first, so that the batch has all that was set before completion.
            let is_complete = complete.is_cancelled();
            let batch = self.desired.take_batch();
            let changes = u32::try_from(batch.len()).unwrap_or(u32::MAX);
            if changes > 0 || pinged_at.elapsed() >= DATA_PLANE_PING_INTERVAL {
                let timeout = PART_HANG_TIMEOUT + DATA_PLANE_TIME_PER_CHANGE * changes;
                answered_within(timeout, send(&mut channel, batch)).await?;
                pinged_at = Instant::now();
            }

            if is_complete && !has_taken_over {
                answered_within(PART_HANG_TIMEOUT, self.take_over(&mut channel)).await?;
                has_taken_over = true;
            }

            // After a failure, a data plane must last a while, or a crash loop would look healthy.
            let is_steady =
                self.failed_at.is_none() || started.elapsed() > DATA_PLANE_FAILURE_MEMORY;
            if has_taken_over && is_steady {
                self.health.works(Part::DataPlane);
            }

            let ping_at = pinged_at + DATA_PLANE_PING_INTERVAL;
            tokio::select! {
                () = self.desired.changed() => {}
                () = tokio::time::sleep_until(ping_at) => {}
                () = complete.cancelled(), if !has_taken_over => {}
                () = channel.closed() => return Err(io::Error::other("it has ended")),
            }
        }
    }

    async fn take_over(&mut self, channel: &mut Channel) -> io::Result<()> {
        if self.is_separate {
            ask(channel, &Order::TakeOver(self.run_dir.clone())).await?;
        } else {
            succession::dismiss(&self.run_dir);
        }
        self.predecessor = None;
        staleness::declare(&self.run_dir, false);
        Ok(())
    }
}

/// Starts the data plane from the shims' copy of the program, so that the program's file can be
/// overwritten meanwhile.
async fn spawn(runtime: &Runtime, arguments: &[String], agent: UnixStream) -> io::Result<Child> {
    Command::new(runtime.sealed_program().await?)
        .arg0("kontiki")
        .args(arguments)
        .stdin(OwnedFd::from(agent.into_std()?))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
}

/// Copies the data plane's log to the agent's, in whole lines, because the agent writes there too.
async fn relay_log(log: ChildStderr) {
    let mut log = BufReader::new(log);
    let mut output = tokio::io::stderr();
    let mut line = Vec::new();

    while let Ok(1..) = log.read_until(b'\n', &mut line).await {
        let _ = output.write_all(&line).await;
        line.clear();
    }
}

async fn answered_within(
    timeout: Duration,
    exchange: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let hangs = || io::Error::other(format!("it has not answered for {} s", timeout.as_secs()));
    unless_hung(timeout, exchange).await.ok_or_else(hangs)?
}

/// Sends a batch, and waits until the data plane has carried it out.
async fn send(channel: &mut Channel, batch: Batch) -> io::Result<()> {
    for change in &batch.objects {
        let json = change.object.as_deref().map(|object| object.json());
        let order = Order::Object(change.group.clone(), change.name.clone(), json);
        channel.send(&order, None).await?;
    }

    for (port, served) in &batch.ports {
        match served {
            Some(Served { job, socket }) => {
                let order = Order::Serve(port.clone(), job.clone());
                channel.send(&order, socket.as_deref()).await?;
            }
            None => channel.send(&Order::Close(port.clone()), None).await?,
        }
    }
    ask(channel, &Order::Commit).await
}

/// Sends an order, and waits for its answer.
async fn ask(channel: &mut Channel, order: &Order) -> io::Result<()> {
    channel.send(order, None).await?;
    channel.receive::<Done>().await.map(drop)
}
