//! `kontiki dev`: a whole cluster as child processes on this machine.
//!
//! Servers and agents are ordinary `kontiki server` and `kontiki node-agent` processes with their
//! own directories, ports and bridges, so that any of them can be killed to see what happens. One
//! [`supervisor`] process owns them. Plain `kontiki dev` is that process; `start` and `run` launch
//! it in the background, and the other subcommands talk to it through its [`control`] socket.

mod address;
mod caller;
mod child;
mod contexts;
mod control;
mod directory;
mod envtest;
mod faults;
mod layout;
mod leader;
mod load;
mod logs;
mod named;
mod one_command;
mod ports;
mod ready;
mod rootless;
mod shape;
mod supervisor;
mod view;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_encodings::duration;
use kontiki_node_agent::runtime::Impairment;

use self::control::Request;
pub use self::directory::is_cluster;
use self::faults::Fault;
use self::named::{Chosen, Name};
pub use self::named::{VARIABLE, describe, describe_context};
use self::ready::Output;
pub use self::ready::Ready;
use self::shape::Shape;
use self::supervisor::{Launch, Mode};

/// More is a partition to every timeout.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// What every IPv4 host must accept.
const MTU_MIN: i64 = 576;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Directory for the cluster's data, kept on exit [default: a temporary directory, removed on
    /// exit].
    #[arg(long)]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    start: Start,
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct Start {
    #[command(flatten)]
    shape: Shape,
    /// Output format; `json` prints one object once the cluster is ready.
    #[arg(long, default_value = "text")]
    output: Output,
    /// More flags for each `kontiki server`.
    #[arg(last = true)]
    server_flags: Vec<OsString>,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Start a cluster in the background, and add its context to your kubeconfig. It remembers its
    /// data and flags until it is deleted.
    Start {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        start: Start,
    },
    /// List your clusters, with their states and faults.
    #[command(visible_alias = "status")]
    List {
        /// Output format.
        #[arg(long, default_value = "text")]
        output: Output,
    },
    /// Stop a cluster and its pods, and keep its data.
    Stop(Name),
    /// Stop a cluster, and remove its data and its context.
    Delete(Name),
    /// Print the logs of a cluster's servers and agents.
    Logs(logs::Arguments),
    /// Give an image to all nodes. It replaces an earlier one of the same name.
    Load(load::Arguments),
    /// Kill a server, or a node with its pods.
    Kill(Victim),
    /// Freeze a server, or a node with its pods.
    Pause(Victim),
    /// Drop all packets between a server, or a node with its pods, and the rest.
    Partition(Victim),
    /// Delay the packets to and from a server, or a node with its pods.
    Delay {
        #[command(flatten)]
        victim: Victim,
        /// In each direction, up to 10s.
        #[arg(default_value = "100ms", value_parser = delay)]
        duration: Duration,
    },
    /// Drop random packets to and from a server, or a node with its pods.
    Loss {
        #[command(flatten)]
        victim: Victim,
        /// In each direction, from 1 to 100.
        #[arg(default_value_t = 10, value_parser = percent)]
        percent: u8,
    },
    /// Silently drop large packets to and from a server, or a node with its pods.
    Mtu {
        #[command(flatten)]
        victim: Victim,
        /// The largest IP packet that passes.
        #[arg(default_value_t = 1300, value_parser = clap::value_parser!(u16).range(MTU_MIN..))]
        bytes: u16,
    },
    /// Make the next write of a server's log hang, while the server keeps running.
    StallDisk {
        /// Such as server-1, or `leader`.
        server: String,
        #[command(flatten)]
        cluster: Chosen,
    },
    /// End all faults of a server or node, and start it if it was killed.
    Heal {
        /// Such as server-1 or node-2 [default: all].
        process: Option<String>,
        #[command(flatten)]
        cluster: Chosen,
    },
    /// Start a cluster, run a command with its KUBECONFIG, remove the cluster, and exit as the
    /// command did.
    Run(one_command::Arguments),
    /// Make a directory for KUBEBUILDER_ASSETS, with which controller-runtime's envtest runs
    /// Kontiki.
    Envtest {
        /// It is created if it is missing.
        dir: PathBuf,
    },
    /// The background process of `start` and `run`.
    #[command(hide = true)]
    Supervise {
        /// What to run, as JSON.
        launch: String,
    },
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct Victim {
    /// Such as server-1 or node-2, or `leader` for the server that leads the store.
    process: String,
    #[command(flatten)]
    cluster: Chosen,
}

pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let Some(command) = &arguments.command else {
        return in_foreground(arguments).map(|()| ExitCode::SUCCESS);
    };

    match command {
        Command::Run(arguments) => return one_command::run(arguments),
        Command::Start { name, start } => named::start(name, start.shape(), start.output),
        Command::List { output } => named::list(*output),
        Command::Stop(name) => named::stop(name),
        Command::Delete(name) => named::delete(name),
        Command::Logs(arguments) => logs::run(arguments),
        Command::Load(arguments) => load::run(arguments),
        Command::Kill(victim) => victim.inject(Fault::Kill),
        Command::Pause(victim) => victim.inject(Fault::Pause),
        Command::Partition(victim) => victim.inject(Fault::Partition),
        Command::Delay { victim, duration } => {
            victim.inject(Fault::Impair(Impairment::Delay(*duration)))
        }
        Command::Loss { victim, percent } => {
            victim.inject(Fault::Impair(Impairment::Loss { percent: *percent }))
        }
        Command::Mtu { victim, bytes } => {
            victim.inject(Fault::Impair(Impairment::Mtu { bytes: *bytes }))
        }
        Command::StallDisk { server, cluster } => inject(cluster, server, Fault::StallDisk),
        Command::Heal { process, cluster } => {
            control::tell(&cluster.find()?, &Request::Heal(process.clone()))
        }
        Command::Envtest { dir } => envtest::prepare(dir),
        Command::Supervise { launch } => supervisor::run(serde_json::from_str(launch)?),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn delay(text: &str) -> Result<Duration> {
    let delay = duration::parse(text).map_err(anyhow::Error::msg)?;
    ensure!(
        !delay.is_zero() && delay <= DELAY_MAX,
        "it must be above 0, and at most {DELAY_MAX:?}"
    );
    Ok(delay)
}

fn percent(text: &str) -> Result<u8> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    number
        .filter(|number| (1..=100).contains(number))
        .context("it must be a whole number from 1 to 100")
}

fn in_foreground(
    Arguments {
        data_dir, start, ..
    }: &Arguments,
) -> Result<()> {
    let kept = data_dir
        .as_ref()
        .map(std::path::absolute)
        .transpose()
        .context("--data-dir")?;
    supervisor::run(Launch {
        mode: Mode::Foreground(start.output),
        is_temporary: kept.is_none(),
        root: kept.unwrap_or_else(directory::temporary),
        shape: start.shape(),
    })
}

impl Start {
    fn shape(&self) -> Shape {
        let mut shape = self.shape.clone();
        shape.server_flag.extend_from_slice(&self.server_flags);
        shape
    }
}

impl Victim {
    fn inject(&self, fault: Fault) -> Result<()> {
        inject(&self.cluster, &self.process, fault)
    }
}

fn inject(cluster: &Chosen, process: &str, fault: Fault) -> Result<()> {
    let root = cluster.find()?;
    let process = if process == leader::NAME {
        let leader = leader::find(&control::ask(&root, &Request::Describe)?)?;
        eprintln!("The leader is {leader}.");
        leader
    } else {
        process.to_owned()
    };
    control::tell(&root, &Request::Fault(process, fault))
}
