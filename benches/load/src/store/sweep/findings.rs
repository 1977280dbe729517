//! Judges each rate of a sweep, and finds the highest one that a server has kept.

use std::time::Duration;

use serde::Serialize;

use super::Course;
use crate::compare::median;
use crate::measure::{Sample, micros};
use crate::report::figures::{Figures, Measure, PossibleFigure};
use crate::store::results;

/// With its rate, each of these is the subject of figures, as in `sweep-write:500/p99`.
pub(super) const WRITE: &str = "sweep-write";
pub(super) const WATCH: &str = "sweep-watch";
const SUBJECT: &str = "sweep";
/// It is 0 if no rate was kept.
const HIGHEST_RATE: Measure = Measure::gain("highest-rate", "/s");

#[derive(Serialize)]
pub(in crate::store) struct Sweep {
    pub(super) max_p99_us: u64,
    /// In the order of their rates.
    pub(super) steps: Vec<Step>,
    /// There is one for each server.
    pub(super) limits: Vec<Limit>,
}

/// The runs of one server at one rate.
#[derive(Serialize)]
pub(super) struct Step {
    pub server: String,
    pub rate: u32,
    pub verdict: Verdict,
    /// What has gone wrong, if more than the latency has.
    pub reason: Option<String>,
    pub runs: Vec<Run>,
}

#[derive(Serialize)]
pub(super) struct Run {
    pub writes: Sample,
    pub events: Sample,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    /// Writes and events have kept the p99, at the full rate and without errors.
    Kept,
    Missed,
    /// The benchmark itself was too slow, so the step says nothing about the server.
    Inconclusive,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Limit {
    pub server: String,
    /// The highest rate that was kept before the first miss.
    pub highest_rate: Option<u32>,
    /// The step above that rate. Without one, the sweep has not found the server's limit.
    pub next: Option<Attempt>,
    /// A rate that the server has kept after its first miss, which may have been a hiccup.
    pub kept_above: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Attempt {
    pub rate: u32,
    pub verdict: Verdict,
}

pub(in crate::store) fn possible_figures(given_rates: &[u32]) -> Vec<PossibleFigure> {
    let mut possible = vec![HIGHEST_RATE.possible_for(SUBJECT)];
    for rate in super::rates(given_rates) {
        for series in [WRITE, WATCH] {
            let subject = format!("{series}:{rate}");
            possible.extend(results::measures_of_clients().map(|it| it.possible_for(&subject)));
        }
    }
    possible
}

impl Sweep {
    pub(in crate::store) fn new(p99_max: Duration) -> Self {
        Self {
            max_p99_us: micros(p99_max),
            steps: Vec::new(),
            limits: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, step: Step) {
        let server = step.server.clone();
        self.steps.push(step);

        let attempts: Vec<Attempt> = self.steps_of(&server).map(Step::attempt).collect();
        let limit = Limit::of(&server, &attempts);
        match self.limits.iter_mut().find(|known| known.server == server) {
            Some(known) => *known = limit,
            None => self.limits.push(limit),
        }
    }

    pub(super) fn steps_of(&self, server: &str) -> impl DoubleEndedIterator<Item = &Step> {
        self.steps.iter().filter(move |step| step.server == server)
    }

    /// Whether higher rates are pointless. A single miss of the p99 may be a hiccup.
    pub(super) fn has_given_out(&self, server: &str) -> bool {
        let mut latest = self.steps_of(server).rev();
        let is_miss = |step: &&Step| step.verdict != Verdict::Kept;
        let last = latest.next().filter(is_miss);
        last.is_some_and(|last| !last.has_kept_rate() || latest.next().filter(is_miss).is_some())
    }

    /// The number of rates at which requests have failed.
    pub(in crate::store) fn steps_with_errors(&self) -> usize {
        let has_errors = |step: &&Step| step.samples().any(|sample| sample.errors > 0);
        self.steps.iter().filter(has_errors).count()
    }

    pub(in crate::store) fn add_figures(&self, figures: &mut Figures) {
        for limit in &self.limits {
            let rate = limit.highest_rate.unwrap_or(0);
            figures.add(&limit.server, SUBJECT, HIGHEST_RATE, rate.into());
        }

        let runs = || self.steps.iter().flat_map(|step| &step.runs);
        let writes = runs().map(|run| &run.writes);
        for sample in writes.chain(runs().map(|run| &run.events)) {
            results::add_run(figures, sample);
        }
    }
}

impl Step {
    pub(super) fn of(server: &str, rate: u32, runs: Vec<Run>, course: &Course) -> Self {
        let mut step = Self {
            server: server.to_owned(),
            rate,
            verdict: Verdict::Kept,
            reason: None,
            runs,
        };

        let write_p99_us = step.median(|run| run.writes.latency_us.p99 as f64);
        let watch_p99_us = step.median(|run| run.events.latency_us.p99 as f64);
        let is_fast = write_p99_us.max(watch_p99_us) <= micros(course.p99_max) as f64;
        let errors = step.samples().find_map(Sample::errors_text);

        if errors.is_some() {
            step.verdict = Verdict::Missed;
            step.reason = errors;
        } else if !is_fast || !step.has_kept_rate() {
            let own_fault = step.own_fault(course);
            step.verdict = match own_fault {
                Some(_) => Verdict::Inconclusive,
                None => Verdict::Missed,
            };
            step.reason = own_fault
                .or_else(|| (!step.has_kept_rate()).then(|| "fell behind the rate".to_owned()));
        }
        step
    }

    pub(super) fn median(&self, of: impl Fn(&Run) -> f64) -> f64 {
        median(&self.runs.iter().map(of).collect::<Vec<f64>>())
    }

    pub(super) fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.runs.iter().flat_map(|run| [&run.writes, &run.events])
    }

    /// Whether most runs have.
    fn has_kept_rate(&self) -> bool {
        let has_kept = |run: &&Run| run.writes.open_loop.is_some_and(|it| it.kept_rate);
        2 * self.runs.iter().filter(has_kept).count() > self.runs.len()
    }

    /// Says why the benchmark is to blame, if it is in at least half of the runs.
    fn own_fault(&self, course: &Course) -> Option<String> {
        // By Little's law, so many puts are under way if each takes as long as it may.
        let needed = f64::from(self.rate) * course.p99_max.as_secs_f64();
        if let Some(clients) = course.plan.clients
            && f64::from(clients) < needed
            && !self.has_kept_rate()
        {
            return Some(format!(
                "the benchmark's clients could not keep the rate: that may take --clients {}",
                needed.ceil()
            ));
        }

        let of_run = |run: &Run| {
            let p99_us = run.writes.latency_us.p99.max(run.events.latency_us.p99);
            run.writes.open_loop?.own_fault(p99_us)
        };
        let mut faults: Vec<String> = self.runs.iter().filter_map(of_run).collect();
        (2 * faults.len() >= self.runs.len()).then(|| faults.remove(0))
    }

    fn attempt(&self) -> Attempt {
        Attempt {
            rate: self.rate,
            verdict: self.verdict,
        }
    }
}

impl Limit {
    /// The attempts are in the order of their rates.
    fn of(server: &str, attempts: &[Attempt]) -> Self {
        let is_kept = |it: &Attempt| it.verdict == Verdict::Kept;
        let first_miss = attempts.iter().position(|it| it.verdict == Verdict::Missed);
        let before_miss = &attempts[..first_miss.unwrap_or(attempts.len())];
        let highest = before_miss.iter().rposition(is_kept);
        let (up_to_highest, above) = attempts.split_at(highest.map_or(0, |place| place + 1));

        Self {
            server: server.to_owned(),
            highest_rate: up_to_highest.last().map(|it| it.rate),
            next: above.first().copied(),
            kept_above: above.iter().rfind(|it| is_kept(it)).map(|it| it.rate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Inconclusive, Kept, Missed};
    use super::*;

    #[test]
    fn the_limit_says_what_is_known_and_no_more() {
        for (verdicts, expected) in [
            (&[Kept, Kept, Missed][..], "2/s; it misses 3/s."),
            (
                &[Kept, Kept],
                "2/s, the highest that was tried, so the limit was not found.",
            ),
            (&[Missed, Missed], "none; it misses even 1/s."),
            (
                &[Kept, Inconclusive],
                "1/s or more; at 2/s, the benchmark itself was too slow.",
            ),
            (
                &[Inconclusive],
                "unknown; at 1/s, the benchmark itself was too slow.",
            ),
            (
                &[Kept, Missed, Kept],
                "1/s; it misses 2/s. It keeps 3/s again, so this is too noisy to rely on.",
            ),
        ] {
            let attempts = (1..)
                .zip(verdicts)
                .map(|(rate, &verdict)| Attempt { rate, verdict });
            let limit = Limit::of("a", &attempts.collect::<Vec<_>>());
            assert_eq!(limit.text(), expected);
        }
    }
}
