//! `kontiki`: an etcd, a Kubernetes API and the machine that runs your commands, in one program.
//!
//! Each of the [`commands`] parses its arguments, builds a configuration, runs, and drains on
//! SIGTERM. Started as `etcd`, the program is `kontiki store`, and as `kube-apiserver`, the API
//! server for envtest. `kontiki shim` is the
//! single-threaded process that holds a pod's containers; nothing else may run before it.

#![allow(clippy::disallowed_methods, reason = "the program is an edge")]
#![allow(unreachable_pub, reason = "it exports only `main`")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

mod commands;
mod help;
mod process;
mod upgrade;
mod version;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use kontiki_admin::net;

use crate::commands::inspect::{check, history, plan, status, why};
use crate::commands::operate::{
    image, import, kubeconfig, member, recover, reset, rotate, snapshot, token, undo,
};
use crate::commands::run::node_agent::data_plane;
use crate::commands::run::{control, dev, kube_apiserver, node_agent, proxy, server, store, up};
use crate::commands::{completion, man_pages, nearby};
use crate::process::{allocator, config_file, logging, signals, spellings};

/// An etcd, a Kubernetes API and the machine that runs your commands, in one program.
#[derive(Parser)]
#[command(
    name = "kontiki",
    version = version::VERSION,
    about,
    arg_required_else_help = true,
    propagate_version = true
)]
#[command(help_template = help::template())]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a server and a node. One machine is a cluster; three survive the loss of any one. Start
    /// here.
    #[command(disable_help_flag = true)]
    Up(Box<up::Arguments>),
    /// Run a whole cluster on this machine: three servers and two node agents. Ctrl-C stops
    /// everything; `dev start` runs it in the background.
    Dev(Box<dev::Arguments>),
    /// Run a server: a store member with the control plane embedded. It runs no pods.
    #[command(disable_help_flag = true)]
    Server(Box<server::Arguments>),
    /// Run a store member without the control plane. Takes etcd's flags; a symlink named `etcd`
    /// runs this subcommand.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Store(store::Arguments),
    /// Run the control plane alone, on any etcd v3 cluster.
    Control(Box<control::Arguments>),
    /// Run pods on this Linux machine.
    #[command(disable_help_flag = true)]
    NodeAgent(Box<node_agent::Arguments>),
    /// Show the cluster's state, and the command that fixes each problem. Exits with 1 on warnings,
    /// 2 if critical.
    Status(status::Arguments),
    /// List and remove the servers of the cluster.
    Member(member::Arguments),
    /// List local volumes, move one to another node, or restore a copy.
    Volume(crate::commands::operate::volume::Arguments),
    /// Remove Kontiki's pods, links, rules, cgroups and data from this machine.
    Reset(reset::Arguments),
    /// Examine whether this machine can run a cluster, and print the remedy for each problem. In a
    /// cluster, also test the path MTU, the clocks and fsync.
    Check(check::Arguments),
    /// Give kubectl one local address that fails over between the API servers.
    Proxy(proxy::Arguments),
    /// Serve a web view of the cluster on this machine, with the rights of a kubeconfig.
    Ui(crate::commands::run::ui::Arguments),
    /// Show who changed what, with diffs; by default, a cluster keeps 24 hours.
    History(history::Arguments),
    /// Take back a change, a deletion with all that it took along, or all changes of one user. Shows
    /// the diff and asks.
    Undo(undo::Arguments),
    /// Show what applying a manifest would do to objects and pods. Exits with 3 if it would fail or
    /// not fit, and with 5 if your rights do not show whether it fits.
    Plan(plan::Arguments),
    /// Say why an application is broken, and which change came before. For a pod, also where it can run.
    Why(why::Arguments),
    /// Show where the time of a pod's start went.
    #[command(subcommand)]
    Trace(crate::commands::inspect::trace::Arguments),
    /// Create, list and delete the tokens that machines use to join the cluster.
    Token(token::Arguments),
    /// Create, list or revoke kubeconfigs of administrators, users and node agents.
    Kubeconfig(Box<kubeconfig::Arguments>),
    /// Pull, import, export, list and remove images of a node agent.
    Image(image::Arguments),
    /// Measure the cluster at hand in half a minute, or benchmark any etcd v3 server or Kubernetes
    /// cluster. Exits with 3 if a threshold is missed.
    Bench(kontiki_bench::Arguments),
    /// Save, list and restore backups of a cluster: its store and its keys.
    Backup(kontiki_backup::Arguments),
    /// Move a cluster in: replace the control plane of kubeadm, or copy the objects of any cluster.
    /// Begins with a report.
    Import(Box<import::Arguments>),
    /// Make this stopped server the only one of its cluster, after the quorum is lost for good.
    Recover(recover::Arguments),
    /// Replace the cluster's CAs, token key and encryption key without downtime. Also turns
    /// encryption of Secrets on.
    Rotate(rotate::Arguments),
    /// Take a new release through the whole cluster, one machine at a time. A machine that is not
    /// healthy with it returns to the old program.
    Upgrade(commands::operate::upgrade::Arguments),
    /// Do the work of `kontiki upgrade` on one machine.
    #[command(hide = true)]
    UpgradeHelper(upgrade::helper::Arguments),
    /// Save, inspect and restore snapshots of the store.
    Snapshot(snapshot::Arguments),
    /// Print the completion script of a shell.
    Completion(completion::Arguments),
    /// Write a man page for each subcommand.
    #[command(hide = true)]
    ManPages(man_pages::Arguments),
}

pub fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|first| first == "shim") {
        kontiki_node_agent::runtime::shim_main();
    }

    // Only a process with one thread can enter a user namespace.
    if arguments.get(1).is_none_or(|first| first != "dev") {
        allocator::purge_in_background();
    }
    let code = run(arguments);
    logging::flush();
    code
}

fn run(mut arguments: Vec<OsString>) -> ExitCode {
    if kube_apiserver::is_called(&arguments) {
        return exit_code(kube_apiserver::run(arguments).map(|()| ExitCode::SUCCESS));
    }

    if arguments
        .get(1)
        .is_some_and(|first| first == data_plane::COMMAND)
    {
        return exit_code(data_plane::run(arguments.get(2)).map(|()| ExitCode::SUCCESS));
    }

    let named_etcd = net::is_named_etcd(&arguments);
    if named_etcd
        || arguments
            .get(1)
            .is_some_and(|first| first == "store" || first == "server")
    {
        allocator::disable_huge_pages();
    }
    if named_etcd {
        arguments.insert(1, "store".into());
    }

    let serves_clients = |first: &OsString| {
        ["store", "server", "control"]
            .iter()
            .any(|command| first == command)
    };
    if named_etcd || arguments.get(1).is_some_and(serves_clients) {
        kontiki_connections::raise_descriptor_limit();
    }

    let arguments = match complete(arguments) {
        Ok(arguments) => arguments,
        Err(error) => {
            print_error(&error);
            return ExitCode::from(2);
        }
    };

    let command = match Arguments::try_parse_from(arguments) {
        Ok(arguments) => arguments.command,
        // It may quote a token.
        Err(error) if error.use_stderr() => {
            eprint!("{}", error.render());
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };

    kontiki_admin::kubeconfig::find_dev_with(nearby::dev_kubeconfig);
    let result = match command {
        Command::Up(arguments) => up::run(&arguments),
        Command::Status(arguments) => return status::run(&arguments),
        Command::Member(arguments) => member::run(&arguments),
        Command::Volume(arguments) => crate::commands::operate::volume::run(&arguments),
        Command::Reset(arguments) => reset::run(&arguments),
        Command::Dev(arguments) => return exit_code(dev::run(&arguments)),
        Command::Server(arguments) => server::run(&arguments),
        Command::Store(arguments) => {
            return store::main(
                &arguments,
                if named_etcd { "etcd" } else { "kontiki store" },
            );
        }
        Command::Control(arguments) => control::run(&arguments),
        Command::NodeAgent(arguments) => node_agent::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Proxy(arguments) => proxy::run(&arguments),
        Command::Ui(arguments) => crate::commands::run::ui::run(&arguments),
        Command::History(arguments) => history::run(&arguments),
        Command::Undo(arguments) => undo::run(&arguments),
        Command::Plan(arguments) => return plan::run(&arguments),
        Command::Trace(arguments) => crate::commands::inspect::trace::run(&arguments),
        Command::Why(arguments) => why::run(&arguments),
        Command::Token(arguments) => token::run(&arguments),
        Command::Kubeconfig(arguments) => kubeconfig::run(&arguments),
        Command::Image(arguments) => image::run(&arguments),
        Command::Bench(arguments) => {
            let program = kontiki_bench::Program {
                version: version::VERSION,
                stores: &nearby::stores,
            };
            return exit_code(kontiki_bench::run_in(&arguments, program));
        }
        Command::Backup(arguments) => {
            kontiki_backup::run(&arguments, node_agent::has_foreign_credentials)
        }
        Command::Import(arguments) => import::run(&arguments, &check_server_config),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Rotate(arguments) => rotate::run(&arguments),
        Command::Upgrade(arguments) => commands::operate::upgrade::run(&arguments),
        Command::UpgradeHelper(arguments) => {
            upgrade::helper::run(&arguments, commands::operate::upgrade::is_needed_for_quorum)
        }
        Command::Snapshot(arguments) => snapshot::run(&arguments),
        Command::Completion(arguments) => {
            completion::run(&arguments);
            Ok(())
        }
        Command::ManPages(arguments) => man_pages::run(&arguments),
    };

    exit_code(result.and_then(|()| {
        if signals::is_restarting() {
            Err(signals::execute_again())
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }))
}

/// The command line as clap takes it, with the entries of the configuration file.
fn complete(words: Vec<OsString>) -> anyhow::Result<Vec<OsString>> {
    let program = Arguments::command();

    let words = spellings::names(words, &program);
    let words = config_file::expand(words, Arguments::command)?;

    // The log is not set up yet, because the flags choose its format.
    let warn = |warning| eprintln!("kontiki: warning: {warning}");
    Ok(spellings::values(words, &program, warn))
}

/// Fails if `kontiki server` would refuse this configuration file.
fn check_server_config(file: &Path) -> anyhow::Result<()> {
    let words = [
        "kontiki".as_ref(),
        "server".as_ref(),
        "--config".as_ref(),
        file,
    ];
    let words = words.map(OsString::from).to_vec();

    match Arguments::try_parse_from(complete(words)?)?.command {
        Command::Server(arguments) => arguments.check_settings(),
        _ => unreachable!("the words name `server`"),
    }
}

fn exit_code(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        print_error(&error);
        ExitCode::FAILURE
    })
}

fn print_error(error: &anyhow::Error) {
    // After the log lines that led to it.
    logging::flush();
    eprintln!("kontiki: {error:#}");
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn flags_of_all_subcommands_are_consistent() {
        super::Arguments::command().debug_assert();
    }
}
