//! `kontiki bench verify`: checks real clusters of Kontiki or etcd against etcd's guarantees, under
//! faults.
//!
//! A run has many short rounds, each on a new cluster, so that one bug cannot hide the next. In a
//! [`round`], [`clients`] record a history while [`faults`] follow a seeded [`schedule`]. The
//! store's simulator judges its histories with the same checker. The seed repeats the schedule and
//! the mix of requests, but not their timing.
//!
//! The clients use a [`store`] or its Kubernetes [`api`]. Rounds can also run on a cluster that is
//! [`running`] already, or come from files that were [`saved`].

mod api;
mod clients;
mod episode;
mod faults;
mod leaders;
mod overload;
mod recording;
mod round;
mod running;
mod saved;
mod schedule;
mod signs;
mod store;
mod verdict;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kontiki_encodings::duration;
use serde::Serialize;

use self::faults::Fault;
use self::round::Round;
use self::saved::Archive;
use self::store::Workload;
use self::verdict::{Anomaly, Verdict};
use crate::report::figures::Figures;
use crate::report::{self, Report};
use crate::runtime;
use crate::servers::{Description, Program};
use crate::signals::Signals;

/// The flags that mean nothing unless the benchmark starts the clusters.
const FOR_NEW_CLUSTERS: [&str; 8] = [
    "start",
    "etcd_bin",
    "etcd_only",
    "kontiki_bin",
    "apiserver_bin",
    "dir",
    "faults",
    "members",
];
/// With those, the flags that mean nothing for a saved history.
const FOR_RUNS: [&str; 11] = [
    "api",
    "duration",
    "workloads",
    "seed",
    "clients",
    "serializable",
    "save",
    "running",
    "servers",
    "fault",
    "heal",
];

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Start members of Kontiki on this machine, and verify them. This is the default.
    #[arg(long, conflicts_with = "etcd_bin")]
    start: bool,
    /// Verify Kontiki, and then this etcd program.
    #[arg(long, value_name = "FILE")]
    etcd_bin: Option<PathBuf>,
    /// Leave out Kontiki.
    #[arg(long, requires = "etcd_bin", conflicts_with = "kontiki_bin")]
    etcd_only: bool,
    /// Verify this program of Kontiki, such as another release [default: this one].
    #[arg(long, value_name = "FILE")]
    kontiki_bin: Option<PathBuf>,
    /// Verify the Kubernetes API instead of the store.
    #[arg(long, conflicts_with_all = ["workloads", "serializable", "porcupine"])]
    api: bool,
    /// With --api: this kube-apiserver runs beside each member of --etcd-bin.
    #[arg(long, value_name = "FILE", requires_all = ["api", "etcd_bin"])]
    apiserver_bin: Option<PathBuf>,
    /// Data directory of the members [default: the temporary directory].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Length of the schedule of faults. Starts and recovery add to it.
    #[arg(long, default_value = "60s", value_parser = duration::parse)]
    duration: Duration,
    /// Comma-separated faults to inject [default: all that are possible here].
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Comma-separated workloads, which take turns from round to round [default: all].
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Number of members [default: 3, and 1 in every fifth round].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: Option<u8>,
    /// Seed of the first round's faults and requests; each round takes the next [default: random].
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Send serializable reads, but check them as linearizable. Such a run should fail.
    #[arg(long)]
    serializable: bool,
    /// Write the history of each round to this directory, as JSON.
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    /// Check these saved histories, or those in these directories, instead of a cluster.
    #[arg(long, value_name = "PATH", num_args = 1.., conflicts_with_all = FOR_NEW_CLUSTERS, conflicts_with_all = FOR_RUNS)]
    check: Vec<PathBuf>,
    /// Write each history of a store to this directory, as input for Porcupine.
    #[arg(long, value_name = "DIR")]
    porcupine: Option<PathBuf>,
    #[command(flatten)]
    reporting: report::Flags,
    #[command(flatten)]
    running: running::Flags,
}

/// What the JSON has beside the figures.
#[derive(Serialize)]
struct Details<'a> {
    seed: Option<u64>,
    verdicts: Vec<String>,
    anomalies: Vec<&'a Anomaly>,
}

/// A run that is under way. It outlives an interruption, so that finished rounds are reported.
struct Run<'a> {
    report: Report<'a>,
    archive: Archive<'a>,
    /// That of the first round.
    seed: Option<u64>,
    verdicts: Vec<Verdict>,
}

pub(crate) fn run(arguments: &Arguments, version: &str) -> Result<()> {
    if !arguments.check.is_empty() {
        check_saved(arguments, version)
    } else if arguments.running.is_chosen() {
        verify_running(arguments, version)
    } else {
        verify_new(arguments, version)
    }
}

fn verify_new(arguments: &Arguments, version: &str) -> Result<()> {
    let members = arguments.members.map(usize::from);
    let faults = faults::possible(&arguments.faults, members)?;
    let programs = arguments.programs()?;
    let mut run = Run::begin(arguments, version)?;
    let seed = run.choose_seed(arguments);

    let verifying = async {
        for program in &programs {
            let start = Instant::now();
            for plan in schedule::draw(&faults, members, arguments.duration, seed) {
                let round = if arguments.api {
                    api::round(arguments, program, &plan).await?
                } else {
                    store::round(arguments, program, &plan).await?
                };
                run.add(&round, start.elapsed())?;
            }
            run.complete();
        }
        Ok(())
    };
    let verified = runtime()?.block_on(async { Signals::listen()?.interrupt(verifying).await });
    run.finish(verified)
}

fn verify_running(arguments: &Arguments, version: &str) -> Result<()> {
    let mut run = Run::begin(arguments, version)?;
    let seed = run.choose_seed(arguments);

    let verified = runtime()?.block_on(running::verify(arguments, seed, &mut run));
    run.finish(verified)
}

fn check_saved(arguments: &Arguments, version: &str) -> Result<()> {
    let files = saved::find(&arguments.check)?;
    let mut run = Run::begin(arguments, version)?;

    let checked = files.iter().try_for_each(|file| {
        let (round, ended_after) = saved::read(file)?;
        let is_of_other_server = |verdict: &Verdict| {
            verdict.server.name != round.server.name || verdict.server.build != round.server.build
        };
        if run.verdicts.last().is_some_and(is_of_other_server) {
            run.complete();
        }
        run.add(&round, ended_after)
    });
    if checked.is_ok() {
        run.complete();
    }
    run.finish(checked)
}

impl Arguments {
    fn programs(&self) -> Result<Vec<Program>> {
        let kontiki = match &self.kontiki_bin {
            _ if self.etcd_only => None,
            Some(path) => Some(Program::kontiki(path)),
            None => Some(Program::own()?),
        };
        let etcd = self.etcd_bin.as_deref().map(Program::etcd);
        if !self.api {
            ensure!(self.apiserver_bin.is_none(), "--apiserver-bin needs --api");
            return Ok(kontiki.into_iter().chain(etcd).collect());
        }

        let upstream = match (etcd, &self.apiserver_bin) {
            (Some(etcd), Some(path)) => Some(etcd.with_kube_apiserver(path)),
            (Some(_), None) => {
                bail!("etcd serves no Kubernetes API: --api with --etcd-bin needs --apiserver-bin")
            }
            (None, _) => None,
        };
        let kontiki = kontiki.map(Program::with_embedded_api);
        Ok(kontiki.into_iter().chain(upstream).collect())
    }
}

impl<'a> Run<'a> {
    fn begin(arguments: &'a Arguments, version: &str) -> Result<Self> {
        let report = Report::begin(&arguments.reporting, "verify", version)?;
        let archive = Archive::open(arguments.save.as_deref(), arguments.porcupine.as_deref())?;
        report.introduce();
        Ok(Self {
            report,
            archive,
            seed: None,
            verdicts: Vec::new(),
        })
    }

    fn choose_seed(&mut self, arguments: &Arguments) -> u64 {
        let seed = arguments.seed.unwrap_or_else(schedule::random_seed);
        self.report.say(format_args!("seed {seed}"));
        *self.seed.insert(seed)
    }

    /// Checks the round, and adds it to the verdict that is open, or else to a new one.
    fn add(&mut self, round: &Round, ended_after: Duration) -> Result<()> {
        // First, so that a history on which the checker crashes is kept.
        let archived = self.archive.add(round, ended_after);

        self.seed.get_or_insert(round.seed);
        if self.verdicts.last().is_none_or(|last| last.is_complete) {
            self.verdicts.push(Verdict::new(round));
        }
        let verdict = self.verdicts.last_mut().expect("a verdict is open");
        self.report.say(verdict.add(round, ended_after));
        archived
    }

    /// Closes the verdict, which has all its rounds.
    fn complete(&mut self) {
        if let Some(verdict) = self.verdicts.last_mut() {
            verdict.is_complete = true;
        }
    }

    fn finish(self, verified: Result<()>) -> Result<()> {
        let verdicts = &self.verdicts;
        let mut figures = Figures::default();
        for verdict in verdicts {
            verdict.add_figures(&mut figures);
            self.report
                .say(format_args!("\n{}\n{}", verdict.summary(), verdict.text()));
        }
        if verdicts
            .iter()
            .any(|it| it.is_started && !it.anomalies.is_empty())
        {
            let seconds = schedule::ROUND_MAX.as_secs();
            self.report.say(format_args!(
                "\nTo repeat a round, keep the other flags, and pass its --seed with --duration {seconds}s."
            ));
        }

        let error = verified.err().map(|error| format!("{error:#}"));
        let failures = verdicts.iter().filter_map(Verdict::failure).chain(error);
        let servers: Vec<Description> = verdicts.iter().map(|it| it.server.clone()).collect();
        let leads = verdicts.iter().map(Verdict::lead);
        let timelines = verdicts.iter().map(|it| it.sections.clone());

        self.report.finish(report::Outcome {
            servers: &servers,
            figures,
            failures: failures.collect(),
            details: Details {
                seed: self.seed,
                verdicts: verdicts.iter().map(Verdict::text).collect(),
                anomalies: verdicts.iter().flat_map(|it| &it.anomalies).collect(),
            },
            sections: leads.chain(timelines).collect(),
        })
    }
}
