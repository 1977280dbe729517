//! `kontiki bench`: benchmarks of any etcd v3 server, and of any Kubernetes cluster.
//!
//! [`store`] measures the speed of an etcd v3 server, and [`kubernetes`] that of a cluster.
//! [`verify`] checks guarantees instead, [`live`] a fail-over of the user's own cluster, and
//! [`size`] the upkeep of a large store. All of them end in a [`report`].

#![allow(clippy::disallowed_methods, reason = "a load generator does I/O")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

// A macro is visible only to the modules below it.
#[macro_use]
mod output;

pub mod api_load;
mod clean_up;
mod clock;
mod commands;
mod compare;
mod consent;
mod disk;
mod distance;
mod drive;
mod failover;
mod fault;
mod generator;
mod isolation;
mod kubernetes;
mod live;
mod load;
mod measure;
mod namespace;
pub mod netns;
mod open_loop;
mod operations;
mod plots;
mod progress;
mod quota;
mod report;
mod responses;
mod scrape;
mod servers;
mod signals;
mod size;
mod store;
mod table;
mod tally;
mod threads;
mod timeline;
mod units;
mod verify;
mod watch_stream;
mod watchers;

use std::process::ExitCode;

use anyhow::{Context, Result};
pub use kontiki_etcd_client::access;
use kontiki_etcd_client::connection;
use kontiki_etcd_client::locate::{Choice, Nearby, Source, Store};

use self::access::Access;
use self::report::Missed;

/// Errors exit with 1, and mistakes on the command line with 2.
const EXIT_THRESHOLD_MISSED: u8 = 3;

/// Finds the store of a server on this machine: its endpoint, and the given access with its
/// certificates.
pub type LocalStore<'a> = &'a dyn Fn(Access) -> Result<(String, Access)>;

/// What only the program knows that the benchmarks are a part of.
#[derive(Clone, Copy)]
pub struct Program<'a> {
    pub version: &'a str,
    pub stores: Nearby<'a>,
}

/// `kontiki bench`.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    subcommand: Option<Box<Subcommand>>,
    #[command(flatten)]
    store: Box<store::Arguments>,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Subcommand {
    #[command(flatten)]
    Kubernetes(kubernetes::Benchmark),
    /// Check that a store or a Kubernetes API keeps its guarantees while its members fail.
    Verify(verify::Arguments),
    /// Measure how your own cluster of Kontiki or etcd gets through a fault, such as a pulled plug.
    Failover(live::Arguments),
    /// Fill a new cluster of Kontiki or etcd with gigabytes, and measure its upkeep under load.
    Size(size::Arguments),
}

/// Runs the benchmark, and returns the program's exit code.
pub fn run_in(arguments: &Arguments, program: Program) -> Result<ExitCode> {
    match dispatch(arguments, program) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) if error.is::<Missed>() => {
            eprintln!("kontiki: {error}");
            Ok(ExitCode::from(EXIT_THRESHOLD_MISSED))
        }
        Err(error) => Err(error),
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    run_beside(arguments, &|_| anyhow::bail!("there is no local server"))
}

/// [`run`] on a machine that may have a server of Kontiki.
pub fn run_beside(arguments: &Arguments, local: LocalStore) -> Result<()> {
    let stores = |choice: &Choice, access: &Access| {
        anyhow::ensure!(
            choice.data_dir.is_none() && choice.cluster.is_none(),
            "this program takes neither --data-dir nor --cluster"
        );
        let server = local(access.clone()).ok().map(|(endpoint, access)| {
            let source = Source::Found("the server on this machine".to_owned());
            Store::at(&endpoint, &access, source)
        });
        Ok(server
            .into_iter()
            .chain([Store::at_default_port(access)])
            .collect())
    };

    let program = Program {
        version: env!("CARGO_PKG_VERSION"),
        stores: &stores,
    };
    dispatch(arguments, program)
}

fn dispatch(arguments: &Arguments, program: Program) -> Result<()> {
    match arguments.subcommand.as_deref() {
        None => store::run(&arguments.store, program),
        Some(Subcommand::Kubernetes(benchmark)) => kubernetes::run(benchmark, program.version),
        Some(Subcommand::Verify(verification)) => verify::run(verification, program.version),
        Some(Subcommand::Failover(trial)) => live::run(trial, program),
        Some(Subcommand::Size(size)) => size::run(size, program.version),
    }
}

/// One thread: the load generator competes with the servers for the CPU.
fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}
