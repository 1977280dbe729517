//! Sums up the rounds of one program: each kind of violation, and what was not tried.
//!
//! It keeps no history, so a run of hours takes no more memory than a round.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use clap::ValueEnum as _;
use serde::Serialize;

use super::faults::Fault;
use super::round::{Cluster, Counts, Round};
use crate::report::figures::{Figures, Measure};
use crate::report::page;
use crate::servers::Description;

/// The page draws so many rounds, and after them only those with a new anomaly.
const ROUNDS_DRAWN: usize = 5;

pub(super) struct Verdict {
    /// As in the first round.
    pub server: Description,
    /// Whether all rounds of the schedule have run.
    pub is_complete: bool,
    pub anomalies: Vec<Anomaly>,
    /// The timelines, as HTML.
    pub sections: String,
    /// Whether the benchmark has started the clusters, and so has chosen the faults.
    pub is_started: bool,
    rounds: usize,
    /// The rounds in which the clients have noticed nothing of `--fault`.
    unseen_faults: usize,
    counts: Counts,
    injected: BTreeSet<Fault>,
}

/// One kind of violation, with its first occurrence.
#[derive(Serialize)]
pub(super) struct Anomaly {
    pub server: String,
    pub anomaly: String,
    /// The seeds of the rounds that had it.
    pub seeds: Vec<u64>,
    /// From the start of the first round to the end of the one that had it.
    pub found_after_s: u64,
    pub explanation: String,
}

impl Verdict {
    /// The round is still to be added.
    pub(super) fn new(first: &Round) -> Self {
        Self {
            server: first.server.clone(),
            is_complete: false,
            anomalies: Vec::new(),
            sections: String::new(),
            is_started: matches!(first.cluster, Cluster::Started),
            rounds: 0,
            unseen_faults: 0,
            counts: Counts::default(),
            injected: BTreeSet::new(),
        }
    }

    /// Checks the round, and returns a line about it. `ended_after` counts from the start of the
    /// first round.
    pub(super) fn add(&mut self, round: &Round, ended_after: Duration) -> String {
        let findings = round.findings();
        self.rounds += 1;
        self.unseen_faults += usize::from(round.has_unseen_fault());
        self.counts += round.counts();
        self.injected.extend(round.hits().map(|it| it.fault));

        let known = self.anomalies.len();
        for finding in &findings {
            let mut anomalies = self.anomalies.iter_mut();
            match anomalies.find(|known| known.anomaly == finding.anomaly) {
                Some(known) => known.seeds.push(round.seed),
                None => self.anomalies.push(Anomaly {
                    server: self.server.name.clone(),
                    anomaly: finding.anomaly.clone(),
                    seeds: vec![round.seed],
                    found_after_s: ended_after.as_secs(),
                    explanation: finding.explanation.clone(),
                }),
            }
        }

        let title = format!("{}, seed {}", self.server.name, round.seed);
        if self.rounds <= ROUNDS_DRAWN || self.anomalies.len() > known {
            self.sections += &round.section(&title, &findings);
        }

        let mut faults: Vec<Fault> = round.faults.iter().map(|it| it.fault).collect();
        faults.dedup();
        let outcome = match &findings[..] {
            [] => "no violation".to_owned(),
            all => joined(all.iter().map(|finding| &finding.anomaly)),
        };
        let faults = match &round.cluster {
            Cluster::Started => joined(faults),
            Cluster::Running(Some(_)) => "--fault".to_owned(),
            Cluster::Running(None) => "no fault".to_owned(),
        };
        format!("{title} ({}; {faults}): {outcome}", round.setting)
    }

    pub(super) fn summary(&self) -> String {
        let build = self.server.build.escape_debug();
        let mut text = format!("{build}: rounds: {}, {}", self.rounds, self.counts);

        let all = Fault::value_variants().iter();
        let missing: Vec<&Fault> = all.filter(|it| !self.injected.contains(it)).collect();
        if self.is_started && !missing.is_empty() {
            let _ = write!(text, "\nnot injected: {}", joined(missing));
        }
        text
    }

    /// In lines, with the offending operations.
    pub(super) fn text(&self) -> String {
        let failed = |anomaly: &Anomaly| {
            format!(
                "FAILED: {}\n  anomaly {}, in {} of {} rounds, first with seed {} after {} s",
                anomaly.explanation,
                anomaly.anomaly,
                anomaly.seeds.len(),
                self.rounds,
                anomaly.seeds[0],
                anomaly.found_after_s,
            )
        };
        match (&self.anomalies[..], self.is_complete) {
            ([], true) if self.counts.faults == 0 => "passed, but no fault was injected".to_owned(),
            ([], true) if self.unseen_faults > 0 => format!(
                "passed, but no fault was seen in {} of {} rounds: --fault caused no unknown outcome, pause, \
                 slowdown or change of leader",
                self.unseen_faults, self.rounds
            ),
            ([], true) => "passed".to_owned(),
            ([], false) => "unfinished: the rounds that ran had no violation".to_owned(),
            (all, _) => all.iter().map(failed).collect::<Vec<_>>().join("\n"),
        }
    }

    /// What leads the page, as HTML.
    pub(super) fn lead(&self) -> String {
        let has_passed = self.is_complete && self.anomalies.is_empty();
        let class = if has_passed { "better" } else { "worse" };
        let verdict = page::escaped(&self.text());
        let summary = page::paragraph("", &self.summary().replace('\n', "; "));

        let content = format!("<pre class=\"{class}\">{verdict}</pre>\n{summary}");
        page::section(&self.server.name, &content)
    }

    /// A line for the error message, unless no round has failed.
    pub(super) fn failure(&self) -> Option<String> {
        let seed = self.anomalies.first()?.seeds[0];
        let anomalies = joined(self.anomalies.iter().map(|it| &it.anomaly));
        let name = &self.server.name;
        Some(format!("{name} failed with seed {seed}: {anomalies}"))
    }

    pub(super) fn add_figures(&self, figures: &mut Figures) {
        for (measure, count) in [
            (Measure::gain("rounds", ""), self.rounds),
            (Measure::gain("faults", ""), self.counts.faults),
            (Measure::gain("operations", ""), self.counts.operations),
            (Measure::gain("answered", ""), self.counts.answered),
            (Measure::cost("unknown", ""), self.counts.unknown),
            (Measure::gain("watches", ""), self.counts.watches),
        ] {
            figures.add(&self.server.name, "verify", measure, count as f64);
        }
    }
}

fn joined(words: impl IntoIterator<Item = impl ToString>) -> String {
    let words: Vec<String> = words.into_iter().map(|word| word.to_string()).collect();
    words.join(", ")
}
