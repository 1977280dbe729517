//! `kontiki dev`: a whole cluster as child processes on this machine, removed on Ctrl-C.
//!
//! Servers and agents are ordinary `kontiki server` and `kontiki node-agent` processes with their
//! own directories, ports and bridges, so that any of them can be killed to see what happens. The
//! kubeconfig leads through a proxy in this process, so kubectl keeps working.

mod address;
mod child;
mod directory;
mod layout;
mod view;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures::future::OptionFuture;
use kontiki_admin::failover::Failover;
use kontiki_admin::net;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::address::HeldAddress;
use self::child::Child;
use self::layout::Layout;
use crate::commands::operate::kubeconfig;
use crate::process::signals;

/// Deadline for the cluster to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Number of servers, each with a store member, API server, controllers and scheduler.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub servers: u16,
    /// Number of node agents.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(0..=8))]
    pub agents: u16,
    /// Directory for the cluster's data, kept on exit [default: a temporary directory, removed on
    /// exit].
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// etcd client port of the first server; its peer port and those of other servers follow. 0
    /// picks free ports.
    #[arg(long, default_value_t = 2379)]
    pub client_port: u16,
    /// Kubernetes API port of the first server; those of other servers follow. 0 picks free ports.
    #[arg(long, default_value_t = 6443)]
    pub api_port: u16,
    /// Image to import into every agent: NAME=PATH of a rootfs tar, docker archive or OCI layout.
    /// Repeatable.
    #[arg(long, value_name = "NAME=PATH")]
    pub image: Vec<String>,
    /// Seconds without a heartbeat after which a node becomes NotReady [default: 4, and up to 40
    /// with more than 100 nodes].
    #[arg(long)]
    pub node_grace: Option<u64>,
    /// Output format; `json` prints one object once the cluster is ready.
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    pub output: String,
    /// More flags for each `kontiki server`.
    #[arg(last = true)]
    pub server_flags: Vec<OsString>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    if arguments.agents > 0 && !rustix::process::geteuid().is_root() {
        bail!("node agents need root for namespaces and cgroups: run as root, or use --agents 0");
    }
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        let layout = Layout::new(arguments)?;
        let mut cluster = Cluster {
            layout,
            address: None,
            children: Vec::new(),
        };
        let result = cluster.run(arguments, shutdown).await;
        cluster.stop().await;
        result
    })
}

struct Cluster {
    layout: Layout,
    address: Option<HeldAddress>,
    children: Vec<Child>,
}

impl Cluster {
    async fn run(&mut self, arguments: &Arguments, shutdown: CancellationToken) -> Result<()> {
        let started = Instant::now();
        let up = tokio::select! {
            up = tokio::time::timeout(START_TIMEOUT, self.start(arguments)) => up,
            () = shutdown.cancelled() => return Ok(()),
        };
        match up {
            Ok(result) => result?,
            Err(_) => bail!(
                "the cluster was not ready after {} s; see the logs in {}",
                START_TIMEOUT.as_secs(),
                self.layout.logs().display()
            ),
        }
        let proxy = if arguments.servers > 1 {
            Some(self.bind_proxy().await?)
        } else {
            None
        };
        let (view, controls) = view::bind(&self.layout, arguments.api_port != 0).await?;
        self.print_ready(arguments, &view.link(), started.elapsed());
        tokio::select! {
            () = self.watch(controls, shutdown) => {}
            served = view.serve() => served?,
            Some(()) = OptionFuture::from(proxy.map(Failover::serve)) => {}
        }
        Ok(())
    }

    async fn start(&mut self, arguments: &Arguments) -> Result<()> {
        self.address = self.layout.hold_address()?;
        self.layout.write_keys()?;
        for server in &self.layout.servers {
            self.children.push(Child::spawn(
                &server.name,
                &self.layout.server_arguments(server, arguments),
                &self.layout.logs(),
            )?);
        }
        for agent in &self.layout.agents {
            let arguments = self.layout.agent_arguments(agent, arguments);
            self.children
                .push(Child::spawn(&agent.name, &arguments, &self.layout.logs())?);
        }
        self.await_nodes().await
    }

    /// Makes a proxy for all servers the kubeconfig's current context.
    async fn bind_proxy(&self) -> Result<Failover> {
        let servers = kontiki_admin::kubeconfig::read(Some(&self.layout.kubeconfig()))?;
        let proxy = Failover::bind((Ipv4Addr::LOCALHOST, 0).into(), servers).await?;
        self.layout.write_kubeconfig(Some(proxy.address()))?;
        Ok(proxy)
    }

    /// Waits until every API server responds and reports all nodes as ready.
    async fn await_nodes(&mut self) -> Result<()> {
        loop {
            if let Some(exit) = self.children.iter_mut().find_map(Child::poll_exit) {
                bail!("{exit}; see the logs in {}", self.layout.logs().display());
            }
            match kubeconfig::ready_nodes(&self.layout.kubeconfig(), self.layout.servers.len())
                .await
            {
                Ok(ready) if ready >= self.layout.agents.len() => return Ok(()),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "the Kubernetes API is not ready yet"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn print_ready(&self, arguments: &Arguments, view: &str, took: Duration) {
        let kubeconfig = self.layout.kubeconfig();
        let (etcdctl, files) = (self.layout.etcdctl(), self.layout.store_files());
        if arguments.output == "json" {
            let pid = |name: &str| {
                self.children
                    .iter()
                    .find(|child| child.name() == name)
                    .map(Child::pid)
            };
            let text = |words: Vec<OsString>| {
                Vec::from_iter(words.iter().map(|word| word.display().to_string()))
            };
            let servers = self.layout.servers.iter().map(|s| {
                json!({
                    "name": s.name, "pid": pid(&s.name), "client_url": s.client_url(), "api_url": s.api_url(),
                    "arguments": text(self.layout.server_arguments(s, arguments)),
                })
            });
            let agents = self.layout.agents.iter().map(|a| {
                let words = text(self.layout.agent_arguments(a, arguments));
                json!({"name": a.name, "pid": pid(&a.name), "arguments": words})
            });
            let ready = json!({
                "kubeconfig": kubeconfig,
                "endpoints": self.layout.client_urls(),
                "etcdctl": {
                    "environment": etcdctl, "cacert": files.authority, "cert": files.client, "key": files.client,
                },
                "servers": servers.collect::<Vec<_>>(),
                "agents": agents.collect::<Vec<_>>(),
                "ingress": self.layout.ingress().map(|ports| json!({"http": ports.http_url(), "https": ports.https_url()})),
                "ui": view,
                "logs": self.layout.logs(),
                "ready_ms": u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            });
            println!("{ready}");
            return;
        }
        let bold = |text: String| {
            if std::io::stdout().is_terminal() {
                format!("\x1b[1m{text}\x1b[0m")
            } else {
                text
            }
        };
        let (servers, agents) = (self.layout.servers.len(), self.layout.agents.len());
        println!(
            "{servers} servers and {agents} node agents are ready after {:.1} s.\n",
            took.as_secs_f64()
        );
        println!("  web view    {view}");
        println!("  kubeconfig  {}", kubeconfig.display());
        println!("  etcd        {}", self.layout.client_urls().join(","));
        if let Some(ports) = self.layout.ingress() {
            println!(
                "  ingresses   {} and {}",
                ports.http_url(),
                ports.https_url()
            );
        }
        println!("  logs        {}", self.layout.logs().display());
        for child in &self.children {
            println!("  {:<11} pid {}", child.name(), child.pid());
        }
        println!(
            "\nTry:  {}",
            bold(format!(
                "kubectl --kubeconfig {} get nodes -o wide",
                kubeconfig.display()
            ))
        );
        println!(
            "      {}",
            bold(format!(". {}; etcdctl endpoint status", etcdctl.display()))
        );
        println!(
            "Kill any process with `kill -9 PID` to see how the cluster recovers. Ctrl-C stops and removes everything."
        );
    }

    /// Reports processes that exit, and injects the web view's faults, until `shutdown` or until
    /// none is left.
    async fn watch(&mut self, mut controls: view::Controls, shutdown: CancellationToken) {
        loop {
            controls.publish(&self.children);
            let exits = self.children.iter_mut().map(|child| Box::pin(child.wait()));
            let exit = async { futures::future::select_all(exits).await.0 };
            if self.layout.servers.is_empty() {
                return;
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                message = exit => eprintln!("kontiki: {message}; the others keep running"),
                Some(fault) = controls.faults.recv() => view::carry_out(fault, &mut self.children, &self.layout).await,
            }
            if self.children.iter().all(Child::has_exited) {
                eprintln!("kontiki: no process is left");
                return;
            }
        }
    }

    /// Stops agents first: they remove their pods and report that to the servers.
    async fn stop(&mut self) {
        // Agents report to the servers.
        self.children
            .iter_mut()
            .for_each(|child| child.signal(rustix::process::Signal::CONT));
        let (mut agents, servers): (Vec<&mut Child>, Vec<&mut Child>) = self
            .children
            .iter_mut()
            .partition(|child| child.name().starts_with("node-"));
        futures::future::join_all(agents.iter_mut().map(|agent| agent.stop())).await;
        // Pods outlive an agent that was killed, so remove them here.
        for agent in agents.into_iter().filter(|agent| !agent.has_succeeded()) {
            agent
                .run_again(&["--only-remove-pods"], &self.layout.logs())
                .await;
        }
        futures::future::join_all(servers.into_iter().map(Child::stop)).await;
        if let Err(error) = self.layout.remove() {
            eprintln!("kontiki: {error:#}");
        }
    }
}
