//! Runs the steps of a benchmark on one cluster, or on two in the order A B, B A, A B …
//!
//! A turn is cleaned up before the next begins, outside any measured time. So is the last one,
//! after an error or a signal too.

use std::panic::AssertUnwindSafe;

use anyhow::{Context as _, Result, anyhow};
use futures::FutureExt as _;
use tokio::task::LocalSet;

use super::clean_up::{self, LABEL, PREFIX};
use super::cluster::Cluster;
use super::results::{self, Line, Results, Run};
use super::turn::{Record, Shrink, Turn, settle};
use super::{Benchmark, Common, Step, scale};
use crate::report::{Outcome, Report};
use crate::signals::Signals;
use crate::table;

struct Driver<'a> {
    common: &'a Common,
    report: &'a Report<'a>,
    /// The value of [`LABEL`].
    owner: String,
    clusters: Vec<Cluster>,
    results: Results,
    /// The cluster that has something to be cleaned up.
    used: Option<usize>,
}

pub(crate) fn run(benchmark: &Benchmark, version: &str) -> Result<()> {
    let common = benchmark.common();
    let steps = benchmark.steps()?;
    let report = Report::begin(&common.reporting, benchmark.name(), version)?;
    // Each watcher has its own connection.
    kontiki_connections::raise_descriptor_limit();
    let mut driver = Driver {
        common,
        report: &report,
        owner: format!("{:08x}", rand::random::<u32>()),
        clusters: Vec::new(),
        results: Results::default(),
        used: None,
    };

    LocalSet::new().block_on(&crate::runtime()?, async {
        let mut signals = Signals::listen()?;
        if common.clean_up {
            return signals.interrupt(driver.clean_up_all()).await;
        }

        report.introduce();
        // Printing panics once the terminal or pipe is closed, and the cluster has to be cleaned up
        // then too.
        let measuring = AssertUnwindSafe(signals.interrupt(driver.measure(&steps))).catch_unwind();
        let measured = measuring
            .await
            .unwrap_or_else(|_| Err(anyhow!("the benchmark has panicked")));

        let cleaned = signals.interrupt(driver.leave()).await;
        let cleaned =
            cleaned.context("objects are left in the cluster; remove them with --clean-up");

        // Report partial results when a load fails.
        let errors = [measured, cleaned].into_iter().filter_map(Result::err);
        report.finish(Outcome {
            servers: &driver.results.servers,
            figures: driver.results.figures(),
            failures: errors.map(|error| format!("{error:#}")).collect(),
            details: &driver.results,
            sections: driver.results.sections(),
        })
    })
}

impl Driver<'_> {
    async fn clean_up_all(&self) -> Result<()> {
        for kubeconfig in self.common.kubeconfig.iter().chain(&self.common.vs) {
            let cluster = Cluster::at("A", kubeconfig, &[]).await?;
            eprintln!(
                "{} loses all objects with the label {LABEL}",
                cluster.description.endpoints[0]
            );
            clean_up::run(&cluster.client, None).await?;
        }
        Ok(())
    }

    async fn measure(&mut self, steps: &[Step<'_>]) -> Result<()> {
        self.connect(steps).await?;
        let rounds = if self.is_alone() {
            self.report.runs(self.common.runs)
        } else {
            self.common.pairs
        };

        for step in steps {
            let first = self.results.runs.len();
            for round in 0..rounds {
                self.renew_cluster_for(*step).await?;
                for place in 0..self.clusters.len() {
                    let which = (place + round as usize) % self.clusters.len();
                    self.turn(*step, which, round).await?;
                }
            }
            self.compare(first);
        }
        Ok(())
    }

    /// Beside another cluster ours is not replaced, because the other cannot be.
    async fn renew_cluster_for(&mut self, step: Step<'_>) -> Result<()> {
        let is_used = !self.results.runs.is_empty();
        if is_used && step.wants_new_cluster() && self.is_alone() && self.clusters[0].is_own() {
            self.used = None;
            self.clusters.clear();
            self.clusters
                .push(Cluster::start(&step.flags(true)?).await?);
        }
        Ok(())
    }

    async fn connect(&mut self, steps: &[Step<'_>]) -> Result<()> {
        let Common {
            kubeconfig,
            pids,
            vs,
            vs_pids,
            ..
        } = self.common;
        let second = match vs {
            Some(vs) => Some(Cluster::at("B", vs, vs_pids).await?),
            None => None,
        };
        self.clusters.push(match kubeconfig {
            Some(kubeconfig) => Cluster::at("A", kubeconfig, pids).await?,
            None => Cluster::start(&steps[0].flags(vs.is_none())?).await?,
        });
        self.clusters.extend(second);

        self.results.servers = self
            .clusters
            .iter()
            .map(|cluster| cluster.description.clone())
            .collect();
        self.report.describe(&self.results.servers);

        for cluster in self.clusters.iter().filter(|cluster| !cluster.is_own()) {
            let (url, owner) = (&cluster.description.endpoints[0], &self.owner);
            eprintln!(
                "{url} gets namespaces and other objects with the label {LABEL}={owner}, removed after each load:"
            );
            steps
                .iter()
                .for_each(|step| eprintln!("  {}", step.announcement()));
            if self.common.shrink > 1 {
                eprintln!("  --shrink reduces these numbers");
            }
        }
        Ok(())
    }

    async fn turn(&mut self, step: Step<'_>, which: usize, round: u32) -> Result<()> {
        if let Some(used) = self.used {
            self.clean_up().await?;
            settle(&self.clusters[used], Shrink(self.common.shrink)).await?;
        }

        // Set before the run, so that an interrupted turn is cleaned up too.
        self.used = Some(which);
        let cluster = &self.clusters[which];
        let load = step.name();
        let server = cluster.name().to_owned();
        let context = format!("{load} on {server}");
        let turn = Turn {
            cluster,
            client: &cluster.client,
            name: format!("{PREFIX}{}-{}", self.owner, self.results.runs.len()),
            owner: &self.owner,
            shrink: Shrink(self.common.shrink),
            run: Record::default(),
            is_printing: self.is_printing() && self.is_alone(),
            is_alone: self.is_alone(),
        };
        turn.run.0.replace(Run {
            load,
            server,
            round,
            ..Run::default()
        });

        let done = step.run(&turn).await;
        if let Step::Scale(scale::Load::Growth, ..) = step {
            self.report_growth(&turn);
        }

        let run = turn.run.0.borrow().clone();
        if turn.is_printing || (self.is_printing() && done.is_err()) {
            run.print_faults();
        }
        self.results.runs.push(run);
        done.context(context)
    }

    /// Compares the time per pod with that of the first size, on the same cluster and in the same
    /// round.
    fn report_growth(&self, turn: &Turn<'_>) {
        let run = turn.run.0.borrow().clone();
        let is_like = |other: &&Run| {
            (&other.load, &other.server, other.round) == (&run.load, &run.server, run.round)
        };
        if let Some(first) = self.results.runs.iter().find(is_like) {
            let figures = ["each", "CPU each"]
                .into_iter()
                .filter_map(|measure| results::growth(&run, first, measure));
            turn.report("time per pod against the first size", figures);
        }
    }

    /// Compares the runs from `first` on.
    fn compare(&mut self, first: usize) {
        let [a, b] = &self.clusters[..] else { return };
        let runs = &self.results.runs[first..];
        let comparisons = results::compare(runs, [a.name(), b.name()]);
        if self.is_printing() {
            for comparison in &comparisons {
                println!("\n{}", comparison.load);
                table::print_comparison(comparison);
            }

            let is_compared = |line: &&Line| {
                comparisons
                    .iter()
                    .any(|comparison| comparison.load == line.what)
            };
            for run in runs {
                for line in run.results.iter().filter(|line| !is_compared(line)) {
                    Line {
                        what: format!("  {}: {}", run.server, line.what),
                        ..line.clone()
                    }
                    .print();
                }
                run.print_faults();
            }
        }
        self.results.comparisons.extend(comparisons);
    }

    async fn clean_up(&mut self) -> Result<()> {
        if let Some(cluster) = self.used.map(|which| &self.clusters[which]) {
            let cleaned = clean_up::run(&cluster.client, Some(&self.owner)).await;
            cleaned.with_context(|| format!("cannot clean up {}", cluster.name()))?;
        }
        self.used = None;
        Ok(())
    }

    /// Cleans up, unless the cluster ends with the benchmark anyway.
    async fn leave(&mut self) -> Result<()> {
        self.used = self.used.filter(|which| !self.clusters[*which].is_own());
        self.clean_up().await
    }

    fn is_alone(&self) -> bool {
        self.common.vs.is_none()
    }

    fn is_printing(&self) -> bool {
        self.report.is_text()
    }
}
