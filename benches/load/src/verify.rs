//! `kontiki bench verify`: checks real clusters of Kontiki or etcd against etcd's guarantees, under
//! faults.
//!
//! A run has many short rounds, each on a new cluster, so that one bug cannot hide the next. In a
//! [`round`], [`clients`] record a history while [`faults`] follow a seeded [`schedule`]. The
//! store's simulator judges its histories with the same checker. The seed repeats the schedule and
//! the mix of requests, but not their timing.

mod api;
mod clients;
mod episode;
mod faults;
mod leaders;
mod recording;
mod round;
mod schedule;
mod store;
mod verdict;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kontiki_encodings::duration;
use serde::Serialize;

use self::faults::Fault;
use self::round::Round;
use self::schedule::Plan;
use self::store::Workload;
use self::verdict::{Anomaly, Verdict};
use crate::report::figures::Figures;
use crate::report::{self, Report};
use crate::runtime;
use crate::servers::{Description, Program};
use crate::signals::Signals;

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
    #[arg(long, conflicts_with_all = ["workloads", "serializable"])]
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
    #[command(flatten)]
    reporting: report::Flags,
}

/// What the JSON has beside the figures.
#[derive(Serialize)]
struct Details<'a> {
    seed: u64,
    verdicts: Vec<String>,
    anomalies: Vec<&'a Anomaly>,
}

/// A run that is under way. It outlives an interruption, so that finished rounds are reported.
struct Run<'a> {
    report: Report<'a>,
    seed: u64,
    verdicts: Vec<Verdict>,
}

pub(crate) fn run(arguments: &Arguments, version: &str) -> Result<()> {
    let members = arguments.members.map(usize::from);
    let faults = faults::possible(&arguments.faults, members)?;
    let programs = arguments.programs()?;

    let seed = arguments.seed.unwrap_or_else(schedule::random_seed);
    let mut run = Run {
        report: Report::begin(&arguments.reporting, "verify", version)?,
        seed,
        verdicts: Vec::new(),
    };
    run.report.introduce();
    run.report.say(format_args!("seed {seed}"));

    let verifying = async {
        for program in &programs {
            let plans = schedule::draw(&faults, members, arguments.duration, seed);
            run.verify(plans, async |plan| {
                if arguments.api {
                    api::round(arguments, program, plan).await
                } else {
                    store::round(arguments, program, plan).await
                }
            })
            .await?;
        }
        Ok(())
    };
    let verified = runtime()?.block_on(async { Signals::listen()?.interrupt(verifying).await });
    run.finish(verified)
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

impl Run<'_> {
    /// Plays the rounds of one program, and adds its verdict.
    async fn verify(
        &mut self,
        plans: impl Iterator<Item = Plan>,
        play: impl AsyncFn(&Plan) -> Result<Round>,
    ) -> Result<()> {
        let start = Instant::now();
        let own = self.verdicts.len();
        for plan in plans {
            let round = play(&plan).await?;
            if self.verdicts.len() == own {
                self.verdicts
                    .push(Verdict::new(round.server.clone(), start));
            }
            self.report.say(self.verdicts[own].add(&round));
        }

        self.verdicts[own].is_complete = true;
        Ok(())
    }

    fn finish(self, verified: Result<()>) -> Result<()> {
        let verdicts = &self.verdicts;
        let mut figures = Figures::default();
        for verdict in verdicts {
            verdict.add_figures(&mut figures);
            self.report
                .say(format_args!("\n{}\n{}", verdict.summary(), verdict.text()));
        }
        if verdicts.iter().any(|verdict| !verdict.anomalies.is_empty()) {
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
