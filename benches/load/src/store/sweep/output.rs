//! A sweep as text, and as a section of the page.

use std::fmt::Write as _;

use super::findings::{Attempt, Limit, Run, Step, Sweep, Verdict};
use crate::measure::Sample;
use crate::plots::{self, LatencyAtRate};
use crate::report::page::{escaped, paragraph, section};
use crate::table;
use crate::units::{FEW_SAMPLES_NOTE, grouped, marked, quantity, time};

const TITLES: [&str; 8] = [
    "",
    "rate",
    "reached",
    "write p50",
    "write p99",
    "watch p50",
    "watch p99",
    "",
];

/// Picks the writes or the events of a run.
type Series = fn(&Run) -> &Sample;
const WRITES: Series = |run| &run.writes;
const EVENTS: Series = |run| &run.events;

impl Sweep {
    pub(in crate::store) fn text(&self) -> String {
        let rows = self.steps_by_server().map(|step| self.cells(step));
        let rows = [TITLES.map(str::to_owned)].into_iter().chain(rows);
        format!(
            "\nsweep\n{}\n{}\n",
            table::columns(rows, 1..7),
            self.conclusions().join("\n")
        )
    }

    pub(in crate::store) fn html(&self) -> String {
        let conclusions = self.conclusions();
        let mut html: String = conclusions.iter().map(|line| paragraph("", line)).collect();
        html += &self.plot("write", WRITES);
        html += &self.plot("watch", EVENTS);

        html += "<table><tr>";
        html.extend(TITLES.map(|title| format!("<th>{title}</th>")));
        html += "</tr>\n";
        for step in self.steps_by_server() {
            let class = match step.verdict {
                Verdict::Kept => "",
                Verdict::Missed => "worse",
                Verdict::Inconclusive => "not-shown",
            };
            let [figures @ .., verdict] = self.cells(step).map(|cell| escaped(&cell));
            let _ = writeln!(
                html,
                "<tr class=\"{class}\"><td>{}</td><td class=\"words\">{verdict}</td></tr>",
                figures.join("</td><td>")
            );
        }
        html += "</table>\n";

        if self.has_too_few_samples() {
            html += &paragraph("note", FEW_SAMPLES_NOTE);
        }
        section("Latency against load", &html)
    }

    pub(in crate::store) fn has_too_few_samples(&self) -> bool {
        let mut samples = self.steps.iter().flat_map(Step::samples);
        samples.any(|sample| sample.has_too_few_samples_for("p99"))
    }

    pub(in crate::store) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    fn steps_by_server(&self) -> impl Iterator<Item = &Step> {
        self.limits
            .iter()
            .flat_map(|limit| self.steps_of(&limit.server))
    }

    fn conclusions(&self) -> Vec<String> {
        let p99 = time(self.max_p99_us as f64);
        let conclusion = |limit: &Limit| {
            let whose = match self.limits.len() {
                1 => String::new(),
                _ => format!(" of {}", limit.server),
            };
            format!(
                "Highest rate{whose} with a p99 of at most {p99}: {}",
                limit.text()
            )
        };
        self.limits.iter().map(conclusion).collect()
    }

    fn cells(&self, step: &Step) -> [String; 8] {
        let p50 = |series: Series| time(step.median(|run| series(run).latency_us.p50 as f64));
        let p99 = |series: Series| {
            let text = time(step.median(|run| series(run).latency_us.p99 as f64));
            marked(
                text,
                step.runs
                    .iter()
                    .any(|run| series(run).has_too_few_samples_for("p99")),
            )
        };

        let word = match step.verdict {
            Verdict::Kept => "kept",
            Verdict::Missed => "missed",
            Verdict::Inconclusive => "inconclusive",
        };
        let verdict = match &step.reason {
            Some(reason) => format!("{word}: {reason}"),
            None => word.to_owned(),
        };

        let server = if self.limits.len() > 1 {
            &*step.server
        } else {
            ""
        };
        [
            server.to_owned(),
            per_second(step.rate),
            quantity(step.median(|run| run.writes.per_second), "/s"),
            p50(WRITES),
            p99(WRITES),
            p50(EVENTS),
            p99(EVENTS),
            verdict,
        ]
    }

    fn plot(&self, name: &str, series: Series) -> String {
        let points: Vec<LatencyAtRate> = self
            .steps
            .iter()
            .map(|step| LatencyAtRate {
                server: &step.server,
                rate: step.rate,
                p50_us: step.median(|run| series(run).latency_us.p50 as f64),
                p99_us: step.median(|run| series(run).latency_us.p99 as f64),
                is_conclusive: step.verdict != Verdict::Inconclusive,
            })
            .collect();
        plots::against_load(name, &points, self.max_p99_us as f64)
    }
}

impl Limit {
    pub(super) fn text(&self) -> String {
        let highest = self.highest_rate.map(per_second);
        let mut text = match (highest, self.next) {
            (Some(highest), None) => {
                format!("{highest}, the highest that was tried, so the limit was not found.")
            }
            (
                highest,
                Some(Attempt {
                    rate,
                    verdict: Verdict::Inconclusive,
                }),
            ) => {
                let known = highest.map_or("unknown".to_owned(), |rate| rate + " or more");
                format!(
                    "{known}; at {}, the benchmark itself was too slow.",
                    per_second(rate)
                )
            }
            (Some(highest), Some(next)) => {
                format!("{highest}; it misses {}.", per_second(next.rate))
            }
            (None, Some(next)) => format!("none; it misses even {}.", per_second(next.rate)),
            (None, None) => unreachable!("a limit comes from at least one step"),
        };

        if let Some(rate) = self.kept_above.map(per_second) {
            let _ = write!(
                text,
                " It keeps {rate} again, so this is too noisy to rely on."
            );
        }
        text
    }
}

/// A rate that was asked for is exact.
fn per_second(rate: u32) -> String {
    format!("{}/s", grouped(rate.into()))
}
