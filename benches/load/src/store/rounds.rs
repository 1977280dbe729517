//! Runs the loads, and reports on them.
//!
//! Runs of two servers alternate (A B B A …) and never overlap.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::results::Results;
use super::sweep::{self, Course, Sweep};
use super::{Arguments, attendance, overview};
use crate::compare::Comparison;
use crate::failover::{self, Trial};
use crate::fault::Fault;
use crate::isolation::Isolation;
use crate::load::{self, Kind, Load, Loads};
use crate::measure::Sample;
use crate::progress::Progress;
use crate::report::{Outcome, RUNS_FOR_NOISE, Report};
use crate::servers::{Description, Server, Servers};
use crate::tally::Plan;
use crate::units::FEW_SAMPLES_NOTE;
use crate::{drive, table};

const DURATION: Duration = Duration::from_secs(5);
const WARM_UP: Duration = Duration::from_secs(1);
const PAIRS: u32 = 5;

#[derive(Clone, Copy)]
pub(super) struct Rounds<'a> {
    pub arguments: &'a Arguments,
    pub report: &'a Report<'a>,
    pub loads: &'a Loads,
}

impl Rounds<'_> {
    pub(super) async fn measure(self, servers: &mut Servers) -> Result<()> {
        for which in 0..servers.len() {
            servers.get_mut(which).prefers_follower = self.arguments.follower;
        }
        let mut results = Results {
            servers: servers.describe(),
            ..Results::default()
        };
        self.report.describe(&results.servers);
        attendance::introduce(self.report, &results.servers);
        if self.arguments.implies_all() && self.report.is_text() {
            println!(
                "This runs all loads, for many minutes. The load `overview` takes half a minute."
            );
        }

        // Report partial results when a load fails.
        let measured = self.measure_all(servers, &mut results).await;
        // A member that has failed since explains errors, and changes what the figures mean.
        let present = attendance::check(self.report, servers, &mut results.servers).await;
        let errors = [measured.err(), present.err()].into_iter().flatten();
        let mut errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
        errors.dedup();

        self.report.highlight(&results.findings());
        self.report.finish(Outcome {
            servers: &results.servers,
            figures: results.figures(),
            failures: errors.into_iter().chain(results.failures()).collect(),
            sections: results.sections(),
            details: &results,
        })
    }

    async fn measure_all(self, servers: &mut Servers, results: &mut Results) -> Result<()> {
        // The overview's loads come first in the list.
        let overview_length = if self.loads.has_overview() {
            load::OVERVIEW.len()
        } else {
            0
        };

        // Two servers get the overview's loads like any other loads, with a comparison of each.
        let mut done = 0;
        if self.loads.has_overview() && servers.len() == 1 {
            self.measure_overview(servers.get(0), results).await?;
            done = overview_length;
        }

        for (number, load) in self.loads.iter().enumerate().skip(done) {
            if number > 0 {
                attendance::check(self.report, servers, &mut results.servers).await?;
            }

            let plan = if number < overview_length {
                self.plan(overview::DURATION, overview::WARM_UP)
            } else {
                self.plan(DURATION, WARM_UP)
            };
            match load.kind {
                Kind::Failover(fault) => self.measure_failover(fault, servers, results).await?,
                Kind::Sweep => self.measure_sweep(servers, results).await?,
                _ => self.measure_load(*load, &plan, servers, results).await?,
            }
        }
        Ok(())
    }

    async fn measure_overview(self, server: &Server, results: &mut Results) -> Result<()> {
        let plan = self.plan(overview::DURATION, overview::WARM_UP);
        let runs = self.arguments.runs.unwrap_or(RUNS_FOR_NOISE);
        overview::run(server, &plan, runs, results).await?;

        if self.report.is_text() {
            print!("{}", overview::text(results));
            if results
                .runs
                .iter()
                .any(|run| run.has_too_few_samples_for("p99"))
            {
                println!("{FEW_SAMPLES_NOTE}");
            }
        }
        Ok(())
    }

    async fn measure_sweep(self, servers: &Servers, results: &mut Results) -> Result<()> {
        let arguments = self.arguments;
        let course = Course {
            given_rates: arguments.rate.clone(),
            p99_max: arguments.max_p99.unwrap_or(sweep::P99_MAX),
            runs: self.report.runs(match servers.len() {
                1 => arguments.runs,
                _ => arguments.pairs,
            }),
            plan: self.plan(sweep::DURATION, sweep::WARM_UP),
        };

        let mut found = Sweep::new(course.p99_max);
        let swept = sweep::run(&course, servers, &mut found).await;
        if found.is_empty() {
            return swept;
        }

        if self.report.is_text() {
            print!("{}", found.text());
            if found.has_too_few_samples() {
                println!("{FEW_SAMPLES_NOTE}");
            }
        }
        results.sweep = Some(found);
        swept
    }

    async fn measure_failover(
        self,
        fault: Fault,
        servers: &mut Servers,
        results: &mut Results,
    ) -> Result<()> {
        let trials = if Kind::Failover(fault).needs_isolation() {
            self.fail_isolated(fault, &mut results.servers).await?
        } else {
            self.fail(fault, servers).await?
        };

        if self.report.is_text() {
            table::print_failovers(&trials);
        }
        results.failovers.extend(trials);
        Ok(())
    }

    async fn measure_load(
        self,
        load: Load,
        plan: &Plan,
        servers: &mut Servers,
        results: &mut Results,
    ) -> Result<()> {
        let samples = self.in_turn(load, servers, plan).await?;
        let comparison = (servers.len() == 2).then(|| Comparison::of(&samples));

        if self.report.is_text() {
            table::print(&samples, comparison.as_ref());
        }
        results.runs.extend(samples);
        results.comparisons.extend(comparison);
        Ok(())
    }

    /// Plans the runs of a load. `--duration` and `--warm-up` override the two times.
    fn plan(self, duration: Duration, warm_up: Duration) -> Plan {
        let arguments = self.arguments;
        Plan {
            duration: arguments.duration.unwrap_or(duration),
            warm_up: arguments.warm_up.unwrap_or(warm_up),
            rate: arguments.rate.first().copied(),
            clients: arguments.clients,
            value_bytes: arguments.value_size,
            keys: arguments.keys,
        }
    }

    /// Runs one load: on A alone, or on A and B in the order A B, B A, A B …
    async fn in_turn(self, load: Load, servers: &mut Servers, plan: &Plan) -> Result<Vec<Sample>> {
        let rounds = match servers.len() {
            // Keys are new only in the first round.
            _ if load.kind == Kind::Fill => 1,
            1 => self.report.runs(self.arguments.runs),
            _ => self.arguments.pairs.unwrap_or(PAIRS),
        };

        let mut samples = Vec::new();
        let progress = Progress::new();
        for round in 0..rounds {
            for place in 0..servers.len() {
                let which = (place + round as usize) % servers.len();
                let name = servers.get(which).name();
                progress.show(&format!("{load}: round {} of {rounds}, {name}", round + 1));

                let sample = match load.kind {
                    Kind::Restart => drive::restart(servers.get_mut(which), round).await?,
                    _ => drive::run(load, servers.get(which), plan, round).await?,
                };
                samples.push(successful(sample, servers.get(which))?);
            }
        }

        progress.end();
        Ok(samples)
    }

    /// Fails the leader of each server in turn, `--trials` times.
    async fn fail(self, fault: Fault, servers: &mut Servers) -> Result<Vec<Trial>> {
        let rounds = self.arguments.trials;
        let mut trials = Vec::new();
        let progress = Progress::new();
        for round in 0..rounds {
            for which in 0..servers.len() {
                let server = servers.get_mut(which);
                let name = server.name().to_owned();
                progress.show(&format!("{fault}: trial {} of {rounds}, {name}", round + 1));

                let trial = failover::trial(server, fault, round).await;
                trials.push(trial.with_context(|| format!("{fault} of {name}"))?);
            }
        }

        progress.end();
        Ok(trials)
    }

    /// Runs the trials on new servers, whose members have their own networks or disks. Adds these
    /// servers to `described`.
    async fn fail_isolated(
        self,
        fault: Fault,
        described: &mut Vec<Description>,
    ) -> Result<Vec<Trial>> {
        let isolation = Isolation::for_fault(fault).with_context(|| fault.to_string())?;
        let mut servers = self.arguments.start(isolation).await?;
        let trials = self.fail(fault, &mut servers).await?;

        let mut own = servers.describe();
        for server in &mut own {
            server.only_for = Some(fault);
        }
        if self.report.is_text() {
            println!();
            table::print_servers(&own);
        }
        described.extend(own);

        servers.stop().await?;
        Ok(trials)
    }
}

/// Fails for a run in which no operation has succeeded.
pub(super) fn successful(sample: Sample, server: &Server) -> Result<Sample> {
    if sample.operations == 0 {
        let error = sample.error.as_deref().unwrap_or("no response in time");
        bail!(
            "{} on {}: no operation succeeded: {error}",
            sample.load,
            server.description()
        );
    }
    Ok(sample)
}
