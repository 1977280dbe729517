//! `kontiki bench`: benchmarks any etcd v3 server, alone or against a second one.
//!
//! Runs of the two servers alternate (A B B A …) and never overlap. A difference is reported only
//! if the confidence interval of the paired ratios excludes 1. CPU time, bytes written and memory
//! are measured only for servers that the benchmark starts itself, with `--start` or `--etcd-bin`.
//!
//! [`kubernetes`] does the same for Kubernetes clusters. [`verify`] checks guarantees instead of
//! speed, and [`live`] a fail-over of the user's own cluster.

#![allow(clippy::disallowed_methods, reason = "a load generator does I/O")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

mod clean_up;
mod clock;
mod compare;
mod disk;
mod distance;
mod drive;
mod failover;
mod fault;
mod isolation;
mod kubernetes;
mod live;
mod load;
mod measure;
mod namespace;
pub mod netns;
mod operations;
mod report;
mod responses;
mod servers;
mod size;
mod table;
mod tally;
mod threads;
mod timeline;
mod verify;
mod watch_stream;
mod watchers;

pub use kontiki_etcd_client::access;
use kontiki_etcd_client::connection;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_encodings::duration;
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::access::Access;
use self::compare::Comparison;
use self::failover::Trial;
use self::isolation::Isolation;
use self::load::{Kind, Load, Loads};
use self::measure::Sample;
use self::servers::{Server, Servers};
use crate::fault::Fault;

/// Only the debug profile has debug assertions, and it optimises neither Kontiki nor RocksDB.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);
const NOT_OPTIMISED: &str =
    "this is an unoptimised build, several times slower than a release: build with --release";
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:2379";
const ENDPOINTS_VARIABLE: &str = "ETCDCTL_ENDPOINTS";
/// Time for the puts of interrupted clients to take effect, so that the clean-up finds them.
const STRAGGLER_TIME: Duration = Duration::from_millis(300);

/// Finds the store of a server on this machine: its endpoint, and the given access with its
/// certificates.
pub type LocalStore<'a> = &'a dyn Fn(Access) -> Result<(String, Access)>;

/// `kontiki bench`.
#[allow(rustdoc::bare_urls, reason = "these comments are the help text")]
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    subcommand: Option<Box<Subcommand>>,
    /// Loads to run, such as `put` or `put:64` for 64 clients; see --list [default: all].
    loads: Vec<String>,
    /// List the available loads and exit.
    #[arg(long)]
    list: bool,
    /// Comma-separated client URLs of the server to measure [default: ETCDCTL_ENDPOINTS for named
    /// loads, or else http://127.0.0.1:2379].
    #[arg(long, value_name = "URLS")]
    endpoints: Option<String>,
    /// Comma-separated client URLs of a second server to compare with the first.
    #[arg(long, value_name = "URLS", conflicts_with = "etcd_bin")]
    vs: Option<String>,
    /// Start three members of Kontiki and three of this etcd program on this machine, and compare
    /// them.
    #[arg(long, value_name = "FILE")]
    etcd_bin: Option<PathBuf>,
    /// Start three members of Kontiki on this machine, and measure them.
    #[arg(long, conflicts_with_all = ["vs", "etcd_bin"])]
    start: bool,
    /// Data directory of the members that are started; determines the disk under test [default: the
    /// temporary directory].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Delay the traffic between the members that are started by this much there and back, such as
    /// 200ms.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    round_trip: Option<Duration>,
    /// Connect a single client to a follower instead of the leader.
    #[arg(long)]
    follower: bool,
    /// Leave the keys of the loads on the server, below bench/.
    #[arg(long, conflicts_with_all = ["start", "etcd_bin"])]
    keep_keys: bool,
    /// Pairs of runs per comparison.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Measured time of each run.
    #[arg(long, default_value = "5s", value_parser = duration::parse)]
    duration: Duration,
    /// Warm-up time of each run, which is not measured.
    #[arg(long, default_value = "1s", value_parser = duration::parse)]
    warm_up: Duration,
    /// Number of concurrent clients, instead of each load's default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    clients: Option<u32>,
    /// Open loop: start this many operations per second regardless of responses, and measure
    /// latency from when each was due.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of leader failures per kind of fault.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Size of values in bytes.
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Number of keys that the load `fill` puts.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Write an HTML page with plots to this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Output format.
    #[arg(short = 'o', long, default_value = "table")]
    output: Output,
    #[command(flatten)]
    access: Access,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Subcommand {
    #[command(flatten)]
    Kubernetes(kubernetes::Benchmark),
    /// Check that a new cluster of Kontiki or etcd keeps etcd's guarantees while its members fail.
    Verify(verify::Arguments),
    /// Measure how your own cluster of Kontiki or etcd gets through a fault, such as a pulled plug.
    Failover(live::Arguments),
    /// Fill a new cluster of Kontiki or etcd with gigabytes, and measure its upkeep under load.
    Size(size::Arguments),
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    Table,
    Json,
}

/// All results, as printed by `--output json`.
#[derive(Serialize)]
struct Results {
    /// Whether this program, and with it every member that it starts, is a release build.
    optimised: bool,
    servers: Vec<servers::Description>,
    runs: Vec<Sample>,
    comparisons: Vec<Comparison>,
    failovers: Vec<Trial>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    run_beside(arguments, &|access| {
        Ok((DEFAULT_ENDPOINT.to_owned(), access))
    })
}

/// [`run`] on a machine that may have a server of Kontiki.
pub fn run_beside(arguments: &Arguments, local: LocalStore) -> Result<()> {
    match arguments.subcommand.as_deref() {
        Some(Subcommand::Kubernetes(benchmark)) => return kubernetes::run(benchmark),
        Some(Subcommand::Verify(verification)) => return verify::run(verification),
        Some(Subcommand::Failover(trial)) => return live::run(trial, local),
        Some(Subcommand::Size(size)) => return size::run(size),
        None => {}
    }
    if arguments.list {
        print!("{}", load::list());
        return Ok(());
    }

    let owned = arguments.start || arguments.etcd_bin.is_some();
    ensure!(
        owned || arguments.round_trip.is_none(),
        "--round-trip needs --start or --etcd-bin"
    );
    let possible = |fault: Fault| {
        let is_relayed = fault == Fault::Partition && arguments.round_trip.is_some();
        ensure!(!is_relayed, "{fault} does not work with --round-trip");
        fault.ensure_possible(owned)
    };
    let loads = Loads::select(&arguments.loads, |kind| match kind {
        Kind::Failover(fault) => possible(fault).is_ok(),
        Kind::Restart => owned,
        _ => true,
    })?;

    // Fail before the first load rather than in the middle.
    loads.faults().try_for_each(possible)?;
    let endpoints = if owned {
        None
    } else {
        Some(arguments.chosen_endpoints()?)
    };
    label_build(arguments.output);

    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        match endpoints {
            Some(endpoints) => measure_running(arguments, &loads, &endpoints, &mut signals).await,
            None => signals.interrupt(measure_started(arguments, &loads)).await,
        }
    })
}

impl Arguments {
    fn chosen_endpoints(&self) -> Result<String> {
        match (&self.endpoints, endpoints_from_environment()) {
            (Some(given), _) => Ok(given.clone()),
            (None, Some(found)) if self.loads.is_empty() => bail!(
                "{ENDPOINTS_VARIABLE} names {found}, and all loads together put over a million keys there: name a \
                 load, such as `put:1` (see --list), or the server with --endpoints, or use --start"
            ),
            (None, found) => Ok(found.unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned())),
        }
    }
}

fn endpoints_from_environment() -> Option<String> {
    std::env::var(ENDPOINTS_VARIABLE)
        .ok()
        .filter(|endpoints| !endpoints.is_empty())
}

/// The label goes where the table goes, so that it stays with figures that are saved to a file.
fn label_build(output: Output) {
    match output {
        _ if IS_OPTIMISED => {}
        Output::Table => println!("warning: {NOT_OPTIMISED}\n"),
        Output::Json => eprintln!("warning: {NOT_OPTIMISED}"),
    }
}

/// One thread: the load generator competes with the servers for the CPU.
fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}

/// The signals that end a benchmark.
struct Signals {
    interrupt: Signal,
    hang_up: Signal,
    terminate: Signal,
}

impl Signals {
    fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: listen(SignalKind::hangup())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    /// Drops the future at the next signal, which stops everything that it started.
    async fn interrupt<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            done = work => done,
            _ = self.interrupt.recv() => bail!("interrupted"),
            _ = self.hang_up.recv() => bail!("the terminal was closed"),
            _ = self.terminate.recv() => bail!("terminated"),
        }
    }
}

async fn measure_started(arguments: &Arguments, loads: &Loads) -> Result<()> {
    let shared = loads.iter().any(|load| !load.kind.needs_isolation());
    let mut servers = if shared {
        start(arguments, Isolation::Shared).await?
    } else {
        Servers::running(Vec::new())
    };

    let measured = measure(arguments, loads, &mut servers).await;
    let stopped = servers.stop().await;
    measured.and(stopped)
}

/// Cleans up after a signal too; a second one ends that.
async fn measure_running(
    arguments: &Arguments,
    loads: &Loads,
    endpoints: &str,
    signals: &mut Signals,
) -> Result<()> {
    let mut servers = vec![
        signals
            .interrupt(Server::at("A", endpoints, &arguments.access))
            .await?,
    ];
    if let Some(vs) = &arguments.vs {
        servers.push(
            signals
                .interrupt(Server::at("B", vs, &arguments.access))
                .await?,
        );
    }
    let mut servers = Servers::running(servers);

    let measured = signals
        .interrupt(measure(arguments, loads, &mut servers))
        .await;
    if measured.is_err() {
        tokio::time::sleep(STRAGGLER_TIME).await;
    }

    if !arguments.keep_keys {
        for server in servers.iter() {
            if let Err(error) = signals.interrupt(clean_up::after(loads, server)).await {
                eprintln!(
                    "warning: cannot remove the keys below bench/ from {}: {error:#}",
                    server.name()
                );
            }
        }
    }
    measured
}

async fn measure(arguments: &Arguments, loads: &Loads, servers: &mut Servers) -> Result<()> {
    for which in 0..servers.len() {
        servers.get_mut(which).prefers_follower = arguments.follower;
    }

    let mut results = Results {
        optimised: IS_OPTIMISED,
        servers: servers.describe(),
        runs: Vec::new(),
        comparisons: Vec::new(),
        failovers: Vec::new(),
    };
    let table = arguments.output == Output::Table;
    if table {
        table::print_servers(&results.servers);
    }

    // Report partial results when a load fails.
    let measured = measure_all(arguments, loads, servers, &mut results).await;
    if let Some(dir) = &arguments.report {
        let page = report::write(dir, &results)
            .with_context(|| format!("cannot write to {}", dir.display()))?;
        eprintln!("{}", page.display());
    }
    if !table {
        println!("{}", serde_json::to_string_pretty(&results)?);
    }
    measured?;

    let troubled = results.runs.iter().filter(|run| run.errors > 0).count();
    ensure!(
        troubled == 0,
        "{troubled} of {} runs had errors, which their latencies leave out",
        results.runs.len()
    );

    let is_lossy =
        |trial: &&Trial| trial.lost_writes + trial.lost_events + trial.doubled_events > 0;
    let lossy = results.failovers.iter().filter(is_lossy).count();
    ensure!(
        lossy == 0,
        "{lossy} trials lost writes, or lost or repeated events"
    );
    Ok(())
}

async fn measure_all(
    arguments: &Arguments,
    loads: &Loads,
    servers: &mut Servers,
    results: &mut Results,
) -> Result<()> {
    let table = arguments.output == Output::Table;
    let plan = crate::tally::Plan {
        duration: arguments.duration,
        warm_up: arguments.warm_up,
        rate: arguments.rate,
        clients: arguments.clients,
        value_bytes: arguments.value_size,
        keys: arguments.keys,
    };

    for load in loads.iter() {
        if let Kind::Failover(fault) = load.kind {
            let trials = if load.kind.needs_isolation() {
                let (servers, trials) = fail_isolated(arguments, fault).await?;
                if table {
                    println!();
                    table::print_servers(&servers);
                }
                results.servers.extend(servers);
                trials
            } else {
                fail(arguments, fault, servers).await?
            };
            if table {
                table::print_failovers(&trials);
            }
            results.failovers.extend(trials);
            continue;
        }

        let samples = in_turn(arguments, *load, servers, &plan).await?;
        let comparison = (servers.len() == 2).then(|| Comparison::of(&samples));
        if table {
            table::print(&samples, comparison.as_ref());
        }
        results.runs.extend(samples);
        results.comparisons.extend(comparison);
    }
    Ok(())
}

/// Fails the leader of each server in turn, `--trials` times.
async fn fail(arguments: &Arguments, fault: Fault, servers: &mut Servers) -> Result<Vec<Trial>> {
    let mut trials = Vec::new();
    let progress = Progress::new();
    for round in 0..arguments.trials {
        for which in 0..servers.len() {
            let server = servers.get_mut(which);
            progress.show(&format!(
                "{fault}: trial {} of {}, {}",
                round + 1,
                arguments.trials,
                server.name()
            ));
            let trial = failover::trial(server, fault, round).await;
            trials
                .push(trial.with_context(|| format!("{fault} of {}", servers.get(which).name()))?);
        }
    }

    progress.end();
    Ok(trials)
}

/// Runs the trials on members with their own networks or disks.
async fn fail_isolated(
    arguments: &Arguments,
    fault: Fault,
) -> Result<(Vec<servers::Description>, Vec<Trial>)> {
    let isolation = Isolation::for_fault(fault).with_context(|| fault.to_string())?;
    let mut servers = start(arguments, isolation).await?;
    let trials = fail(arguments, fault, &mut servers).await?;

    let mut described = servers.describe();
    described
        .iter_mut()
        .for_each(|server| server.only_for = Some(fault));
    servers.stop().await?;
    Ok((described, trials))
}

async fn start(arguments: &Arguments, isolation: Isolation) -> Result<Servers> {
    Servers::start(
        isolation,
        arguments.dir.as_deref(),
        arguments.etcd_bin.as_deref(),
        arguments.round_trip,
    )
    .await
}

/// Runs one load: on A alone, or on A and B in the order A B, B A, A B …
async fn in_turn(
    arguments: &Arguments,
    load: Load,
    servers: &mut Servers,
    plan: &crate::tally::Plan,
) -> Result<Vec<Sample>> {
    // Keys are new only in the first round.
    let rounds = if servers.len() == 2 && load.kind != Kind::Fill {
        arguments.pairs
    } else {
        1
    };

    let mut samples = Vec::new();
    let progress = Progress::new();
    for round in 0..rounds {
        let mut order: Vec<usize> = (0..servers.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }

        for which in order {
            let server = servers.get(which);
            progress.show(&format!(
                "{load}: round {} of {rounds}, {}",
                round + 1,
                server.name()
            ));

            let sample = match load.kind {
                Kind::Restart => drive::restart(servers.get_mut(which), round).await?,
                _ => drive::run(load, servers.get(which), plan, round).await?,
            };

            let server = servers.get(which);
            if sample.operations == 0 {
                let error = sample.error.as_deref().unwrap_or("no response in time");
                bail!(
                    "{load} on {}: no operation succeeded: {error}",
                    server.name()
                );
            }
            samples.push(sample);
        }
    }

    progress.end();
    ensure!(!samples.is_empty(), "{load}: no results");
    Ok(samples)
}

/// A progress line, updated in place; only on a terminal.
struct Progress(bool);

impl Progress {
    fn new() -> Self {
        Self(std::io::stderr().is_terminal())
    }

    fn show(&self, text: &str) {
        if self.0 {
            kontiki_output::show_progress(text);
        }
    }

    fn end(&self) {
        if self.0 {
            kontiki_output::show_progress("");
        }
    }
}
