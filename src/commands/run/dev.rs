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

use anyhow::{Context, Result};

use self::control::Request;
use self::faults::Fault;
use self::named::{Chosen, Name};
use self::ready::Output;
use self::shape::Shape;
use self::supervisor::{Launch, Mode};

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
    /// List your clusters.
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
    /// Start, thaw and reconnect a server or node again.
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
    /// Such as server-1 or node-2.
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
        Command::Kill(victim) => victim.suffer(Fault::Kill),
        Command::Pause(victim) => victim.suffer(Fault::Pause),
        Command::Partition(victim) => victim.suffer(Fault::Partition),
        Command::Heal { process, cluster } => {
            control::tell(&cluster.find()?, &Request::Heal(process.clone()))
        }
        Command::Envtest { dir } => envtest::prepare(dir),
        Command::Supervise { launch } => supervisor::run(serde_json::from_str(launch)?),
    }?;
    Ok(ExitCode::SUCCESS)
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
    fn suffer(&self, fault: Fault) -> Result<()> {
        control::tell(
            &self.cluster.find()?,
            &Request::Fault(self.process.clone(), fault),
        )
    }
}
