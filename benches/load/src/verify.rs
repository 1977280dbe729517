//! `kontiki bench verify`: checks a real cluster of Kontiki or etcd against etcd's guarantees,
//! under faults.
//!
//! [`clients`] record a history while [`faults`] follow a seeded [`schedule`]. The store's
//! simulator judges its histories with the same checker. The seed repeats the schedule and the mix
//! of requests, but not their timing.

mod clients;
mod faults;
mod schedule;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum as _;
use kontiki_encodings::duration;
use kontiki_history::{History, Outcome, Violation};
use serde::Serialize;

use self::clients::Clients;
use self::faults::{Fault, Injected};
use crate::report::figures::{Figures, Measure};
use crate::report::{self, Report};
use crate::runtime;
use crate::servers::{Description, Servers};
use crate::signals::Signals;
use crate::timeline::{self, Band, Chart, Leadership};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Start three members of Kontiki on this machine, and verify them. This is the default.
    #[arg(long, conflicts_with = "etcd_bin")]
    start: bool,
    /// Verify three members of Kontiki, and then three of this etcd program.
    #[arg(long, value_name = "FILE")]
    etcd_bin: Option<PathBuf>,
    /// Data directory of the members [default: the temporary directory].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Length of the schedule of faults. Recovery adds to it.
    #[arg(long, default_value = "60s", value_parser = duration::parse)]
    duration: Duration,
    /// Comma-separated faults to inject [default: all that are possible here].
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Seed of the faults and the requests [default: random].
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

/// What happened to one cluster.
struct Run {
    server: Description,
    history: History,
    faults: Vec<Injected>,
    leaders: Vec<Leadership>,
    violation: Option<Violation>,
    /// Why the run ended early, such as a cluster that did not serve again.
    error: Option<anyhow::Error>,
}

/// What the JSON has beside the figures.
#[derive(Serialize)]
struct Details {
    seed: u64,
    verdicts: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments, version: &str) -> Result<()> {
    let faults = possible(&arguments.faults)?;
    let report = Report::begin(&arguments.reporting, "verify", version)?;
    let seed = arguments
        .seed
        .unwrap_or_else(|| rand::random::<u32>().into());
    report.introduce();
    report.say(format_args!("seed {seed}"));

    // A cluster that is done is reported even if the next one does not start.
    let mut runs = Vec::new();
    let verified = runtime()?.block_on(async {
        let verifying = verify_all(arguments, &report, &faults, seed, &mut runs);
        Signals::listen()?.interrupt(verifying).await
    });

    let failed = runs.iter().filter(|run| !run.passed());
    let failed = failed.map(|run| format!("{} failed with seed {seed}", run.server.name));
    let error = verified.err().map(|error| format!("{error:#}"));
    let servers: Vec<Description> = runs.iter().map(|run| run.server.clone()).collect();
    let charts: Vec<Chart> = runs.iter().map(Run::chart).collect();

    report.finish(report::Outcome {
        servers: &servers,
        figures: figures(&runs),
        failures: failed.chain(error).collect(),
        details: Details {
            seed,
            verdicts: runs
                .iter()
                .map(|run| run.verdict().trim_end().to_owned())
                .collect(),
        },
        sections: report::page::paragraph("note", &format!("Seed {seed}"))
            + &timeline::sections(&charts),
    })
}

fn figures(runs: &[Run]) -> Figures {
    let mut figures = Figures::default();
    for run in runs {
        for (measure, count) in [
            (Measure::gain("faults", ""), run.faults.len()),
            (
                Measure::gain("operations", ""),
                run.history.operations.len(),
            ),
            (Measure::gain("answered", ""), run.answered()),
            (Measure::cost("unknown", ""), run.unknown()),
            (Measure::gain("watches", ""), run.history.watches.len()),
        ] {
            figures.add(&run.server.name, "verify", measure, count as f64);
        }
    }
    figures
}

/// Refuses an impossible fault that was asked for, and warns of one that is only part of the
/// default.
fn possible(chosen: &[Fault]) -> Result<Vec<Fault>> {
    if !chosen.is_empty() {
        chosen
            .iter()
            .try_for_each(|fault| fault.ensure_possible())?;
        return Ok(chosen.to_vec());
    }

    let mut faults = Vec::new();
    for fault in Fault::value_variants() {
        match fault.ensure_possible() {
            Ok(()) => faults.push(*fault),
            Err(error) => eprintln!("warning: leaving out a fault: {error:#}"),
        }
    }
    Ok(faults)
}

async fn verify_all(
    arguments: &Arguments,
    report: &Report<'_>,
    faults: &[Fault],
    seed: u64,
    runs: &mut Vec<Run>,
) -> Result<()> {
    for etcd in std::iter::once(None).chain(arguments.etcd_bin.as_deref().map(Some)) {
        let servers =
            Servers::start_one(faults::isolation(faults)?, arguments.dir.as_deref(), etcd).await?;
        let run = verify(servers, arguments, faults, seed).await?;
        report.say(format_args!(
            "\n{}\n{}",
            run.summary(),
            run.verdict().trim_end()
        ));
        runs.push(run);
    }
    Ok(())
}

async fn verify(
    mut servers: Servers,
    arguments: &Arguments,
    faults: &[Fault],
    seed: u64,
) -> Result<Run> {
    let server = servers.describe().remove(0);
    let mut clients = Clients::start(
        &server.endpoints,
        arguments.clients,
        arguments.serializable,
        seed,
    )
    .await?;

    let mut injected = Vec::new();
    let served = async {
        for episode in schedule::draw(faults, server.endpoints.len(), arguments.duration, seed) {
            faults::play(&episode, servers.get_mut(0), &mut clients, &mut injected).await?;
        }
        clients.settle().await
    };
    // The history is checked even if the run has failed.
    let error = served.await.err();

    let (history, leaders) = clients.stop().await;
    servers.stop().await?;
    let violation = kontiki_history::check(&history).err();
    Ok(Run {
        server,
        history,
        faults: injected,
        leaders,
        violation,
        error,
    })
}

impl Run {
    fn passed(&self) -> bool {
        self.violation.is_none() && self.error.is_none()
    }

    fn chart(&self) -> Chart<'_> {
        let band = |&Injected {
                        fault,
                        member,
                        from,
                        until,
                    }: &Injected| Band {
            lane: member,
            label: fault.to_string(),
            from,
            until,
        };
        Chart {
            title: &self.server.name,
            summary: self.summary(),
            verdict: self.verdict(),
            has_passed: self.passed(),
            lanes: (0..self.server.endpoints.len())
                .map(|member| format!("member {member}"))
                .collect(),
            faults: self.faults.iter().map(band).collect(),
            leaders: self.leaders.clone(),
            history: &self.history,
            violation: self.violation.as_ref(),
        }
    }

    fn answered(&self) -> usize {
        let outcomes = self
            .history
            .operations
            .iter()
            .map(|operation| &operation.outcome);
        outcomes
            .filter(|outcome| matches!(outcome, Outcome::Done(_)))
            .count()
    }

    fn unknown(&self) -> usize {
        let outcomes = self
            .history
            .operations
            .iter()
            .map(|operation| &operation.outcome);
        outcomes.filter(|outcome| outcome.is_unknown()).count()
    }

    fn summary(&self) -> String {
        format!(
            "{}: faults: {}, operations: {} ({} answered, {} of unknown outcome), watches: {}",
            self.server.build.escape_debug(),
            self.faults.len(),
            self.history.operations.len(),
            self.answered(),
            self.unknown(),
            self.history.watches.len(),
        )
    }

    /// In lines, with the offending operations.
    fn verdict(&self) -> String {
        let mut text = String::from(if self.passed() { "passed\n" } else { "" });
        if let Some(violation) = &self.violation {
            let _ = writeln!(text, "FAILED: {violation}");
            for index in &violation.operations {
                let _ = writeln!(text, "  #{index} {}", self.history.operations[*index]);
            }
        }
        if let Some(error) = &self.error {
            let _ = writeln!(text, "FAILED: {error:#}");
        }
        text
    }
}
