//! `kontiki bench` without a subcommand: loads on any etcd v3 server, alone or against a second
//! server.
//!
//! This file has the command line, and finds or starts the servers. [`rounds`] runs the loads, and
//! [`overview`] the few that answer "how fast is my cluster?", and [`sweep`] one at rising rates.
//! CPU time, bytes written and memory are measured only for servers that the benchmark starts.

mod attendance;
mod bottleneck;
mod evidence;
mod overview;
mod results;
mod rounds;
mod sweep;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_encodings::duration;
use kontiki_etcd_client::locate::{Choice, Source, Store};

use self::rounds::Rounds;
use crate::access::Access;
use crate::fault::Fault;
use crate::isolation::Isolation;
use crate::load::{self, Kind, Loads};
use crate::report::{self, Report};
use crate::servers::{Server, Servers};
use crate::signals::Signals;
use crate::{Program, clean_up, consent, runtime};

/// Time for the puts of interrupted clients to take effect, so that the clean-up finds them.
const STRAGGLER_TIME: Duration = Duration::from_millis(300);
/// Far more than one thread can send. Each operation that is never sent still takes time to count.
const RATE_MAX: i64 = 10_000_000;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Loads to run, such as `put` or `put:64` for 64 clients; see --list [default: `overview`;
    /// `all` with --start, --endpoints, --vs or --etcd-bin].
    loads: Vec<String>,
    /// List the available loads and exit.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    store: Choice,
    /// Comma-separated client URLs of a second server to compare with the first.
    #[arg(long, value_name = "URLS", conflicts_with = "etcd_bin", value_parser = urls)]
    vs: Option<String>,
    /// Start three members of Kontiki and three of this etcd program on this machine, and compare
    /// them.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "cluster"])]
    etcd_bin: Option<PathBuf>,
    /// Start three members of Kontiki on this machine, and measure them.
    #[arg(long, conflicts_with_all = ["vs", "etcd_bin", "data_dir", "cluster"])]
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
    /// Do not ask before loading a cluster that no flag names. Only a terminal is asked.
    #[arg(short, long)]
    yes: bool,
    /// Pairs of runs per comparison [default: 5; in the sweep 1, or 3 with --baseline].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: Option<u32>,
    /// Runs of each load on a single server [default: 1; 3 in the overview and with --baseline].
    #[arg(long, conflicts_with_all = ["vs", "etcd_bin"], value_parser = clap::value_parser!(u32).range(1..))]
    runs: Option<u32>,
    /// Measured time of each run [default: 5s; 1200ms in the overview; 3s in the sweep].
    #[arg(long, value_parser = duration::parse)]
    duration: Option<Duration>,
    /// Warm-up time of each run, which is not measured [default: 1s; 200ms in the overview;
    /// 500ms in the sweep].
    #[arg(long, value_parser = duration::parse)]
    warm_up: Option<Duration>,
    /// Number of concurrent clients, instead of each load's default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    clients: Option<u32>,
    /// Open loop: start this many operations per second regardless of responses, and measure
    /// latency from when each was due. The load `sweep` takes several, such as 500,1000,2000
    /// [default there: doubling from 250 until the server gives out].
    #[arg(long, value_name = "PER_SECOND", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=RATE_MAX))]
    rate: Vec<u32>,
    /// The p99 of writes and of events for which the load `sweep` finds the highest rate [default:
    /// 50ms].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    max_p99: Option<Duration>,
    /// Number of leader failures per kind of fault.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Size of values in bytes.
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Number of keys that the load `fill` puts.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    #[command(flatten)]
    reporting: report::Flags,
    #[command(flatten)]
    access: Access,
}

pub(crate) fn run(arguments: &Arguments, program: Program) -> Result<()> {
    if arguments.list {
        print!("{}", load::list());
        return Ok(());
    }

    // Fail before the first load rather than in the middle.
    let loads = arguments.loads()?;
    let report = Report::begin(&arguments.reporting, "store", program.version)?;
    report.expect_figures(&results::possible_figures(
        &loads,
        arguments.clients,
        &arguments.rate,
        arguments.may_start_servers(&loads),
    ))?;

    let rounds = Rounds {
        arguments,
        report: &report,
        loads: &loads,
    };
    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        match signals.interrupt(arguments.find(&loads, program)).await? {
            Some(store) => measure_running(rounds, &store, &mut signals).await,
            None => signals.interrupt(measure_started(rounds)).await,
        }
    })
}

/// Refuses the path of a program, which is easily passed to the wrong one of two flags.
fn urls(text: &str) -> Result<String> {
    ensure!(
        text.contains(':') && !Path::new(text).is_file(),
        "it takes URLs, such as http://127.0.0.1:2379; to start a program, pass its path to --etcd-bin"
    );
    Ok(text.to_owned())
}

impl Arguments {
    fn starts_servers(&self) -> bool {
        self.start || self.etcd_bin.is_some()
    }

    /// The overview starts its own servers if it finds none.
    fn may_start_servers(&self, loads: &Loads) -> bool {
        let is_named = consent::is_named(&self.store) || self.vs.is_some();
        self.starts_servers() || (loads.has_overview() && !is_named)
    }

    /// Whether all loads run although none is named. Scripts that use these flags rely on it.
    fn implies_all(&self) -> bool {
        let names_servers = self.store.endpoints.is_some() || self.vs.is_some();
        self.loads.is_empty() && (self.starts_servers() || names_servers)
    }

    fn loads(&self) -> Result<Loads> {
        for (flag, time) in [("--duration", self.duration), ("--max-p99", self.max_p99)] {
            ensure!(time != Some(Duration::ZERO), "{flag} must be more than 0");
        }

        let owned = self.starts_servers();
        ensure!(
            owned || self.round_trip.is_none(),
            "--round-trip needs --start or --etcd-bin"
        );
        let possible = |fault: Fault| {
            let is_relayed = fault == Fault::Partition && self.round_trip.is_some();
            ensure!(!is_relayed, "{fault} does not work with --round-trip");
            fault.ensure_possible(owned)
        };

        let default = if self.implies_all() {
            load::ALL_NAME
        } else {
            load::OVERVIEW_NAME
        };
        let default = [default.to_owned()];
        let words = if self.loads.is_empty() {
            &default[..]
        } else {
            &self.loads
        };
        let loads = Loads::select(words, |kind| match kind {
            Kind::Failover(fault) => possible(fault).is_ok(),
            Kind::Restart => owned,
            _ => true,
        })?;

        loads.faults().try_for_each(possible)?;
        ensure!(
            !loads.has_overview() || (self.clients.is_none() && self.rate.is_empty()),
            "the overview has its own clients and rates: for --clients or --rate, name a load, such as `put`"
        );

        let sweeps = loads.iter().filter(|load| load.kind == Kind::Sweep).count();
        ensure!(sweeps <= 1, "name the load `sweep` only once");
        ensure!(
            sweeps == 1 || self.max_p99.is_none(),
            "--max-p99 is for the load `sweep`; for other loads, use --threshold '*/p99<10ms'"
        );
        ensure!(
            self.rate.len() <= 1 || sweeps == loads.iter().count(),
            "only the load `sweep` takes several rates; write a single rate without commas"
        );
        Ok(loads)
    }

    /// Finds the store to measure. Returns `None` if the benchmark is to start its own servers.
    async fn find(&self, loads: &Loads, program: Program<'_>) -> Result<Option<Store>> {
        if self.starts_servers() {
            return Ok(None);
        }

        if loads.has_overview() && self.vs.is_none() {
            let found = self.store.find(&self.access, program.stores).await?;
            if found.is_none() {
                eprintln!(
                    "No store runs on this machine, so this measures three new members. For your own cluster, run \
                     it on a server.\n"
                );
            }
            return Ok(found);
        }

        let store = self.store.require(&self.access, program.stores).await?;
        if self.implies_all() && !matches!(store.source, Source::Flag | Source::DefaultPort) {
            bail!(
                "all loads together put over a million keys into {}: name a load, such as `put:1` (see --list), or \
                 the server with --endpoints",
                store.endpoints.join(",")
            );
        }
        Ok(Some(store))
    }

    async fn start(&self, isolation: Isolation) -> Result<Servers> {
        let dir = self.dir.as_deref();
        let mut servers =
            Servers::start(isolation, dir, self.etcd_bin.as_deref(), self.round_trip).await?;
        for which in 0..servers.len() {
            servers.get_mut(which).call_roll().await?;
        }
        Ok(servers)
    }
}

async fn measure_started(rounds: Rounds<'_>) -> Result<()> {
    rounds.report.introduce();
    // Release 0.5.0 accepts these flags together, so they are not refused.
    if rounds.arguments.store.endpoints.is_some() {
        let warning = "--endpoints is ignored: --start and --etcd-bin measure new members";
        rounds.report.warn(warning.to_owned());
    }

    let is_shared = rounds.loads.iter().any(|load| !load.kind.needs_isolation());
    let mut servers = if is_shared {
        rounds.arguments.start(Isolation::Shared).await?
    } else {
        Servers::running(Vec::new())
    };

    let measured = rounds.measure(&mut servers).await;
    let stopped = servers.stop().await;
    measured.and(stopped)
}

/// Measures a store that is already running, and removes the loads' keys from it. That also happens
/// after a signal; a second signal ends the clean-up.
async fn measure_running(rounds: Rounds<'_>, store: &Store, signals: &mut Signals) -> Result<()> {
    let arguments = rounds.arguments;
    if !arguments.yes && !consent::is_named(&arguments.store) {
        signals.interrupt(consent::ask(store)).await?;
    }

    let mut servers = vec![signals.interrupt(Server::serving_at("A", store)).await?];
    if let Some(vs) = &arguments.vs {
        let second = Store::at(vs, &arguments.access, Source::Flag);
        signals.interrupt(second.check()).await?;
        servers.push(signals.interrupt(Server::serving_at("B", &second)).await?);
    }
    let mut servers = Servers::running(servers);

    rounds.report.introduce();
    let measured = signals.interrupt(rounds.measure(&mut servers)).await;
    if measured.is_err() {
        tokio::time::sleep(STRAGGLER_TIME).await;
    }

    if !arguments.keep_keys {
        for server in servers.iter() {
            let cleaning = clean_up::after(rounds.loads, server);
            if let Err(error) = signals.interrupt(cleaning).await {
                eprintln!(
                    "warning: cannot remove the keys below bench/ from {}: {error:#}",
                    server.description()
                );
            }
        }
    }
    measured
}
