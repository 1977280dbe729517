//! What the loads have measured, as details and as figures of the report.

use serde::Serialize;

use super::bottleneck::Bottleneck;
use super::sweep::{self, Sweep};
use crate::compare::Comparison;
use crate::failover::Trial;
use crate::load::{Kind, Load, Loads};
use crate::measure::Sample;
use crate::plots;
use crate::report::figures::{Figures, Measure, PossibleFigure};
use crate::report::page;
use crate::servers::Description;

#[derive(Default, Serialize)]
pub(super) struct Results {
    /// The report lists the servers itself, so the details leave them out.
    #[serde(skip)]
    pub servers: Vec<Description>,
    pub runs: Vec<Sample>,
    pub comparisons: Vec<Comparison>,
    pub failovers: Vec<Trial>,
    /// Only the overview finds the bottleneck.
    pub bottleneck: Option<Bottleneck>,
    pub sweep: Option<Sweep>,
}

/// A measure, and how to take it from a run or a trial.
type Reading<T> = (Measure, fn(&T) -> Option<f64>);

const OF_CLIENTS: &[Reading<Sample>] = &[
    (Measure::gain("rate", "/s"), |run| Some(run.per_second)),
    (Measure::cost("p50", "µs"), |run| {
        Some(run.latency_us.p50 as f64)
    }),
    (Measure::cost("p90", "µs"), |run| {
        Some(run.latency_us.p90 as f64)
    }),
    (Measure::cost("p99", "µs"), |run| {
        Some(run.latency_us.p99 as f64)
    }),
    (Measure::cost("p99.9", "µs"), |run| {
        Some(run.latency_us.p999 as f64)
    }),
    (Measure::cost("max", "µs"), |run| {
        Some(run.latency_us.max as f64)
    }),
];

/// These are known only for servers that the benchmark has started.
const OF_MEMBERS: &[Reading<Sample>] = &[
    (Measure::cost("cpu", "µs/op"), |run| {
        Some(run.cost?.cpu_us_per_operation)
    }),
    (Measure::cost("busiest-thread", "µs/op"), |run| {
        Some(run.cost?.busiest_thread_us_per_operation)
    }),
    (Measure::cost("written", "B/op"), |run| {
        Some(run.cost?.written_bytes_per_operation)
    }),
    (Measure::cost("memory", "B"), |run| {
        Some(run.cost?.resident_bytes as f64)
    }),
];

const OF_A_TRIAL: &[Reading<Trial>] = &[
    (Measure::cost("gap", "µs"), |trial| {
        Some(trial.gap_us as f64)
    }),
    (Measure::cost("watch-gap", "µs"), |trial| {
        Some(trial.watch_gap_us as f64)
    }),
];

/// The longest gap and the errors are measures of all trials together.
const LONGEST_GAP: Measure = Measure::cost("longest-gap", "µs");
const ERRORS: Measure = Measure::cost("errors", "");

/// Returns the figures that these loads can have.
pub(super) fn possible_figures(
    loads: &Loads,
    clients: Option<u32>,
    rates: &[u32],
    may_start_servers: bool,
) -> Vec<PossibleFigure> {
    let of_members = if may_start_servers { OF_MEMBERS } else { &[] };

    let mut possible = Vec::new();
    for load in loads.iter() {
        let measures: Vec<Measure> = match load.kind {
            Kind::Failover(_) => {
                let each = OF_A_TRIAL.iter().map(|(measure, _)| *measure);
                each.chain([LONGEST_GAP, ERRORS]).collect()
            }
            Kind::Sweep => {
                possible.extend(sweep::possible_figures(rates));
                continue;
            }
            _ => OF_CLIENTS
                .iter()
                .chain(of_members)
                .map(|(measure, _)| *measure)
                .collect(),
        };
        let clients = match load.kind {
            Kind::Restart => 1,
            _ => clients.unwrap_or(load.clients),
        };

        let subject = Load { clients, ..*load }.to_string();
        possible.extend(measures.iter().map(|it| it.possible_for(&subject)));
    }
    possible
}

/// Returns the measures that a run has on any server.
pub(super) fn measures_of_clients() -> impl Iterator<Item = Measure> {
    OF_CLIENTS.iter().map(|(measure, _)| *measure)
}

pub(super) fn add_run(figures: &mut Figures, run: &Sample) {
    add(figures, &run.server, &run.load, OF_CLIENTS, run);
    add(figures, &run.server, &run.load, OF_MEMBERS, run);

    for measure in measures_of_clients().filter(|it| run.has_too_few_samples_for(it.name)) {
        figures.mark_few_samples(&run.server, &run.load, measure);
    }
}

impl Results {
    pub(super) fn figures(&self) -> Figures {
        let mut figures = Figures::default();
        for run in &self.runs {
            add_run(&mut figures, run);
        }
        if let Some(sweep) = &self.sweep {
            sweep.add_figures(&mut figures);
        }

        for trials in self.series() {
            let server = &trials[0].server;
            let fault = trials[0].fault.to_string();
            for trial in &trials {
                add(&mut figures, server, &fault, OF_A_TRIAL, trial);
            }

            let longest = trials.iter().map(|trial| trial.gap_us).max().unwrap_or(0);
            let errors: usize = trials.iter().map(|trial| trial.errors).sum();
            figures.add(server, &fault, LONGEST_GAP, longest as f64);
            figures.add(server, &fault, ERRORS, errors as f64);
        }
        figures
    }

    /// Groups the trials by their fault and server. No group is empty.
    fn series(&self) -> Vec<Vec<&Trial>> {
        let mut series: Vec<Vec<&Trial>> = Vec::new();
        for trial in &self.failovers {
            let is_like =
                |first: &Trial| first.fault == trial.fault && first.server == trial.server;
            match series.iter_mut().find(|trials| is_like(trials[0])) {
                Some(trials) => trials.push(trial),
                None => series.push(vec![trial]),
            }
        }
        series
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        let troubled = self.runs.iter().filter(|run| run.errors > 0).count();
        if troubled > 0 {
            let all = self.runs.len();
            failures.push(format!(
                "{troubled} of {all} runs had errors, which their latencies leave out"
            ));
        }

        if let Some(troubled @ 1..) = self.sweep.as_ref().map(Sweep::steps_with_errors) {
            failures.push(format!("the sweep had errors at {troubled} of its rates"));
        }

        let is_lossy =
            |trial: &&Trial| trial.lost_writes + trial.lost_events + trial.doubled_events > 0;
        let lossy = self.failovers.iter().filter(is_lossy).count();
        if lossy > 0 {
            failures.push(format!(
                "{lossy} trials lost writes, or lost or repeated events"
            ));
        }
        failures
    }

    /// Returns the page's sections with conclusions.
    pub(super) fn findings(&self) -> String {
        let mut html = String::new();
        if let Some(bottleneck) = &self.bottleneck {
            let lines = bottleneck.lines();
            let paragraphs: String = lines.iter().map(|line| page::paragraph("", line)).collect();
            html += &page::section("Likely bottleneck", &paragraphs);
        }
        html.extend(self.sweep.as_ref().map(Sweep::html));
        html
    }

    pub(super) fn sections(&self) -> String {
        plots::of_loads(&self.runs, &self.comparisons) + &plots::of_faults(&self.failovers)
    }
}

fn add<T>(figures: &mut Figures, server: &str, subject: &str, readings: &[Reading<T>], from: &T) {
    for (measure, read) in readings {
        if let Some(value) = read(from) {
            figures.add(server, subject, *measure, value);
        }
    }
}
