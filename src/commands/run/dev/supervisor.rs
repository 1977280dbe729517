//! The process that owns a development cluster: it starts servers and agents, serves the proxy, the
//! web view and the control socket, and removes everything at its end.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use futures::future::{OptionFuture, join_all, select_all};
use kontiki_admin::failover::Failover;
use kontiki_admin::net;
use kontiki_node_agent::io::file_system;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::address::HeldAddress;
use super::child::{self, Child};
use super::control::{self, Call, Request};
use super::faults::Faults;
use super::layout::Layout;
use super::ports::Ports;
use super::ready::{Output, Ready, say};
use super::rootless::{self, Rootless};
use super::shape::{Record, Shape};
use super::{caller, directory, load, view};
use crate::commands::operate::kubeconfig;
use crate::process::signals;

/// Deadline for the cluster to become ready, once the images are imported.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CLIENT_PORT: u16 = 2379;
const API_PORT: u16 = 6443;

#[derive(Debug, Serialize, Deserialize)]
pub struct Launch {
    pub mode: Mode,
    pub root: PathBuf,
    /// The directory is removed at the end.
    pub is_temporary: bool,
    pub shape: Shape,
}

impl Launch {
    /// The start goes on all the same, because the store and the API need no pods.
    fn obstacle_to_pods(&self) -> Option<String> {
        let setting = match self.mode {
            _ if self.is_temporary => "TMPDIR=/mnt",
            Mode::Named(_) => "XDG_STATE_HOME=/mnt",
            Mode::Foreground(_) | Mode::OneCommand => "--data-dir /mnt/kontiki",
        };

        let obstacle = file_system::obstacle(&self.root)?;
        Some(format!(
            "no pod can start: {obstacle}. Mount a volume on /mnt, or run `mount -t tmpfs tmpfs /mnt`. \
             Then start a cluster with {setting}"
        ))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Mode {
    Foreground(Output),
    /// The supervisor of `start` outlives its parent.
    Named(String),
    /// The supervisor of `run` ends with its parent.
    OneCommand,
}

/// Runs the supervisor as another process, and returns it when the cluster is ready.
pub fn spawn(launch: &Launch) -> Result<(std::process::Child, Ready)> {
    directory::claim(&launch.root)?;
    let path = launch.root.join("logs/dev.log");
    let log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    // Opened now, because a temporary directory is gone after a failure.
    let said = File::open(&path)?;

    let mut supervisor = Command::new(std::env::current_exe()?)
        .args(["dev", "supervise", &serde_json::to_string(launch)?])
        .env(signals::PARENT_VARIABLE, std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("cannot start the cluster's supervisor")?;

    loop {
        if let Ok(ready) = control::ask(&launch.root, &Request::Describe) {
            return Ok((supervisor, ready));
        }
        if supervisor.try_wait()?.is_some() {
            bail!(child::last_error(said).unwrap_or_else(|| "the cluster was stopped".to_owned()));
        }
        std::thread::sleep(control::POLL_INTERVAL);
    }
}

pub fn run(mut launch: Launch) -> Result<()> {
    let started = Instant::now();
    let has_root = rustix::process::geteuid().is_root();
    if !has_root && launch.shape.agents != Some(0) {
        rootless::ask_for_cgroup();
    }
    detach(&launch.mode)?;

    directory::claim(&launch.root)?;
    control::lock(&launch.root)?;
    let result = plan(&mut launch, has_root).and_then(|record| {
        let is_rootless = !has_root && record.shape.agent_count() > 0;
        let rootless = is_rootless
            .then(|| Rootless::enter(&launch.root, &record.ports))
            .transpose()?;
        net::current_thread()?.block_on(supervise(&launch, &record, rootless, started))
    });

    if launch.is_temporary {
        directory::remove(&launch.root).unwrap_or_else(|error| say(format_args!("{error:#}")));
        return result;
    }
    result.map_err(|error| {
        anyhow!(
            "{error:#}; the logs are in {}",
            launch.root.join("logs").display()
        )
    })
}

/// Leaves the terminal of a command that does not stay.
fn detach(mode: &Mode) -> Result<()> {
    if let Mode::OneCommand = mode {
        signals::end_with_parent()?;
    }
    if !matches!(mode, Mode::Foreground(_)) {
        rustix::process::setsid().context("cannot leave the terminal")?;
    }
    Ok(())
}

/// Decides on shape and ports, from the flags and from what the cluster remembers.
fn plan(
    Launch {
        mode, root, shape, ..
    }: &mut Launch,
    has_root: bool,
) -> Result<Record> {
    let kept = Record::read(root)?;
    if kept.as_ref().is_some_and(|kept| kept.has_root != has_root) {
        let how = if has_root { "without" } else { "with" };
        bail!(
            "the cluster in {} was made {how} root, and only runs that way",
            root.display()
        );
    }
    shape.fit(root, kept.as_ref())?;

    if matches!(mode, Mode::Foreground(_)) && kept.is_none() {
        shape.client_port.get_or_insert(CLIENT_PORT);
        shape.api_port.get_or_insert(API_PORT);
    }
    let is_for_people = !matches!(mode, Mode::OneCommand) && shape.api_port != Some(0);
    let ports = Ports::choose(shape, kept.as_ref().map(|kept| &kept.ports), is_for_people)?;

    // The nodes keep the images.
    let shape = Shape {
        image: Vec::new(),
        ..shape.clone()
    };
    Ok(Record {
        shape,
        ports,
        has_root,
    })
}

async fn supervise(
    launch: &Launch,
    record: &Record,
    mut rootless: Option<Rootless>,
    started: Instant,
) -> Result<()> {
    let shutdown = signals::shutdown()?;
    let hangup = signals::hangup()?;
    let on_hangup = shutdown.clone();
    tokio::spawn(async move {
        hangup.await;
        on_hangup.cancel();
    });

    let calls = control::serve(&launch.root, shutdown.clone())?;
    if let Some(rootless) = &mut rootless {
        rootless.forward_ports()?;
    }

    let layout = Layout::new(launch, record, rootless.as_ref());
    let mut notes = rootless.as_ref().map(Rootless::notes).unwrap_or_default();
    if !layout.agents.is_empty() {
        notes.extend(launch.obstacle_to_pods());
    }

    let mut cluster = Cluster {
        // Plain `kontiki dev` stays in the cgroup of whoever runs it.
        faults: Faults::new(!matches!(launch.mode, Mode::Foreground(_))),
        layout,
        address: None,
        children: Vec::new(),
        notes,
    };

    let result = shutdown
        .run_until_cancelled(cluster.run(launch, record, calls, started))
        .await;
    cluster.stop().await;
    result.unwrap_or(Ok(()))
}

struct Cluster {
    layout: Layout,
    address: Option<HeldAddress>,
    children: Vec<Child>,
    faults: Faults,
    notes: Vec<String>,
}

impl Cluster {
    async fn run(
        &mut self,
        launch: &Launch,
        record: &Record,
        mut calls: mpsc::Receiver<Call>,
        started: Instant,
    ) -> Result<()> {
        self.start(&launch.shape).await?;
        let proxy = OptionFuture::from(
            (self.layout.servers.len() > 1).then(|| self.bind_proxy(record.ports.proxy)),
        )
        .await
        .transpose()?;
        self.layout
            .write_kubeconfig(proxy.as_ref().map(Failover::address), true)?;
        caller::give(&record.write(&launch.root)?)?;
        let (view, mut controls) = view::bind(&self.layout, record.ports.view).await?;

        let link = view.links();
        let took = started.elapsed();
        if let Mode::Foreground(output) = launch.mode {
            let kubectl = format!(
                "kubectl --kubeconfig {}",
                self.layout.kubeconfig().display()
            );
            let last = "Kill any process with `kill -9 PID` to see how the cluster recovers. Ctrl-C stops and removes everything.";
            self.describe(&link(), took).print(output, &kubectl, last);
        }

        let watch = async {
            // In the background, `heal` can bring all of them back.
            while !matches!(launch.mode, Mode::Foreground(_))
                || !self.children.iter().all(Child::has_exited)
            {
                controls.publish(&self.children);
                let exits =
                    select_all(self.children.iter_mut().map(|child| Box::pin(child.wait())));
                tokio::select! {
                    exit = async { exits.await.0 } => say(format_args!("{exit}; the others keep running")),
                    Some(fault) = controls.faults.recv() => view::carry_out(fault, &mut self.children).await,
                    Some(call) = calls.recv() => self.answer(call, &link(), took).await,
                }
            }
            say("no process is left");
        };

        tokio::select! {
            () = watch => Ok(()),
            served = view.serve() => served,
            Some(()) = OptionFuture::from(proxy.map(Failover::serve)) => Ok(()),
        }
    }

    async fn start(&mut self, shape: &Shape) -> Result<()> {
        self.address = self.layout.hold_address()?;
        self.layout.write_keys()?;

        for server in &self.layout.servers {
            let program = self
                .layout
                .server_program(server, self.faults.cgroup_for(&server.name));
            self.children.push(Child::spawn(program)?);
        }

        // While the servers elect a leader.
        self.notes
            .extend(load::at_start(self.layout.agent_dirs(), shape.image.clone()).await?);
        for agent in &self.layout.agents {
            let program = self
                .layout
                .agent_program(agent, self.faults.cgroup_for(&agent.name));
            self.children.push(Child::spawn(program)?);
        }

        match tokio::time::timeout(START_TIMEOUT, self.await_nodes()).await {
            Ok(result) => result,
            Err(_) => {
                let said = self
                    .children
                    .iter()
                    .map(|child| format!("\n{}: {}", child.name(), child.last_error()));
                bail!(
                    "the cluster was not ready after {} s{}",
                    START_TIMEOUT.as_secs(),
                    said.collect::<String>()
                )
            }
        }
    }

    /// Waits until every API server responds and reports all nodes as ready.
    async fn await_nodes(&mut self) -> Result<()> {
        let path = self.layout.kubeconfig();
        let layout = &self.layout;
        let ready = async {
            loop {
                match kubeconfig::ready_nodes(&path, layout.servers.len()).await {
                    Ok(ready) if ready >= layout.agents.len() => return,
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "the Kubernetes API is not ready yet"),
                }
                tokio::time::sleep(READY_POLL_INTERVAL).await;
            }
        };

        // Also during a request: another program may hold a server's port and never answer.
        let exits = select_all(self.children.iter_mut().map(|child| Box::pin(child.wait())));
        let (exit, index) = tokio::select! {
            () = ready => return Ok(()),
            (exit, index, _) = exits => (exit, index),
        };
        bail!("{exit}: {}", self.children[index].last_error())
    }

    /// With it, kubectl keeps working when a server dies.
    async fn bind_proxy(&self, port: u16) -> Result<Failover> {
        let servers = kontiki_admin::kubeconfig::read(Some(&self.layout.kubeconfig()))?;
        Failover::bind((Ipv4Addr::LOCALHOST, port).into(), servers).await
    }

    async fn answer(&mut self, (request, answer): Call, link: &str, took: Duration) {
        let result = match request {
            Request::Describe => Ok(json!(self.describe(link, took))),
            Request::Stop => unreachable!("the control socket answers it"),
            Request::Load(image) => {
                // A large image must not hold up other commands.
                let loading = load::into_all(self.layout.agent_dirs(), image);
                tokio::spawn(async { answer.send(loading.await.map(Value::from)).is_ok() });
                return;
            }
            Request::Fault(name, fault) => self
                .faults
                .inject(fault, &name, &mut self.children, &self.layout)
                .await
                .map(Value::from),
            Request::Heal(name) => self
                .faults
                .heal(name.as_deref(), &mut self.children, &self.layout)
                .await
                .map(Value::from),
        };
        // Whoever has asked may be gone.
        let _ = answer.send(result);
    }

    fn describe(&self, link: &str, took: Duration) -> Ready {
        let processes = self.children.iter().map(|child| {
            child.describe(
                self.faults.is_partitioned(child.name()),
                self.faults.impairments(child.name()),
            )
        });
        Ready {
            ui: link.to_owned(),
            ready_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            notes: self.notes.clone(),
            ..self.layout.describe(processes.collect())
        }
    }

    /// Stops agents first: they remove their pods and report that to the servers.
    async fn stop(&mut self) {
        self.faults.release(&mut self.children, &self.layout);

        let (mut agents, servers): (Vec<&mut Child>, Vec<&mut Child>) = self
            .children
            .iter_mut()
            .partition(|child| self.layout.agent(child.name()).is_some());
        join_all(agents.iter_mut().map(|agent| agent.stop())).await;
        // Pods outlive an agent that was killed.
        for agent in agents.into_iter().filter(|agent| !agent.has_succeeded()) {
            agent.remove_pods().await;
        }
        join_all(servers.into_iter().map(Child::stop)).await;

        self.layout
            .remove_run_dir()
            .unwrap_or_else(|error| say(format_args!("{error:#}")));
    }
}
