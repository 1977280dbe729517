//! Tells the findings as HTML: the verdict, the timeline, and the table of latencies.

use std::fmt::Write as _;
use std::time::Duration;

use super::findings::Findings;
use super::gaps::Gap;
use super::observations::Election;
use super::summary::LATENCY_WORDS;
use crate::report::page::{escaped, paragraph, section};
use crate::timeline::{self, Band, Chart, Leadership, Mark};
use crate::units::quantity;

const PHASES: &str = "A fault lasts from the start of --fault to the end of --heal or of its round; \
    without commands, from the first sign of trouble to the last. \"During\" has the requests that \
    were under way in that time. Failed requests have no latency.";

pub(super) fn sections(findings: &Findings) -> String {
    let marks = findings.commands.iter().map(|step| Mark {
        label: format!("--{}", step.name),
        at: Duration::from_secs_f64(step.at_s),
    });
    let marks: Vec<Mark> = marks.collect();
    let course = format!("{}\n{}", findings.totals(), findings.course());

    timeline::section(&findings.chart(), "gap", &marks)
        + &section("Summary", &format!("<pre>{}</pre>", escaped(&course)))
        + &section("Latency", &latency_table(findings))
}

fn latency_table(findings: &Findings) -> String {
    let mut html = String::from("<table>");
    for (row, cells) in findings.latency_table().enumerate() {
        let tag = if row == 0 { "th" } else { "td" };
        html += "<tr>";
        for (column, cell) in cells.iter().enumerate() {
            let class = if column < LATENCY_WORDS { "words" } else { "" };
            let _ = write!(html, "<{tag} class=\"{class}\">{}</{tag}>", escaped(cell));
        }
        html += "</tr>\n";
    }
    html + "</table>\n" + &paragraph("note", PHASES)
}

impl Findings {
    fn chart(&self) -> Chart<'_> {
        let mut lanes = self.members.clone();
        let gaps = self
            .gaps
            .iter()
            .map(|gap| Band {
                lane: self.lane_of(gap, &mut lanes),
                label: self.label_of(gap),
                from: Duration::from_secs_f64(gap.from_s),
                until: Duration::from_secs_f64(gap.until_s()),
            })
            .collect();
        let leaders = self.leaders.iter().flat_map(|it| self.leaderships(it));

        let rate = self.load.rate;
        let size = self
            .load
            .value_size
            .map(|bytes| format!(" of {}", quantity(bytes.into(), "B")));
        let size = size.unwrap_or_default();
        Chart {
            title: "Verdict",
            summary: format!(
                "Each member was to get {rate} writes{size} and as many reads a second."
            ),
            verdict: self.conclusion(),
            has_passed: self.failures.is_empty(),
            lanes,
            faults: gaps,
            leaders: leaders.collect(),
            history: &self.history,
            violation: self.violation.as_ref(),
        }
    }

    /// Returns the lane of the gap's member. Any other gap has the lane of what it interrupts,
    /// which is added to `lanes` at its first use.
    fn lane_of(&self, gap: &Gap, lanes: &mut Vec<String>) -> usize {
        let of_member = gap.member.as_ref().and_then(|name| self.member_lane(name));
        let known = of_member.or_else(|| lanes.iter().position(|lane| lane == gap.of));

        known.unwrap_or_else(|| {
            lanes.push(gap.of.to_owned());
            lanes.len() - 1
        })
    }

    fn member_lane(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|member| member == name)
    }

    /// Labels only an open gap and the longest of its kind, because more labels would cover each
    /// other.
    fn label_of(&self, gap: &Gap) -> String {
        let is_longer = |other: &Gap| {
            other.of == gap.of && other.member == gap.member && other.length_s > gap.length_s
        };

        let length = quantity(gap.length_s, "s");
        if gap.is_open {
            format!("gap of {length}, still open")
        } else if self.gaps.iter().any(is_longer) {
            String::new()
        } else {
            format!("gap of {length}")
        }
    }

    /// A member is drawn as the leader while some member names it, and writes succeed. Followers
    /// name a dead leader until they time out.
    fn leaderships(&self, election: &Election) -> Vec<Leadership> {
        let Some(member) = self.member_lane(&election.leader) else {
            return Vec::new();
        };
        let end_s = election.until_s.min(self.seconds);

        let mut spans = Vec::new();
        let mut add = |from_s: f64, until_s: f64| {
            if from_s < until_s {
                spans.push(Leadership {
                    member,
                    from: Duration::from_secs_f64(from_s),
                    until: Duration::from_secs_f64(until_s),
                });
            }
        };

        let mut from_s = election.at_s;
        for gap in self.gaps.iter().filter(|gap| gap.stops_all_writes()) {
            add(from_s, gap.from_s.min(end_s));
            from_s = from_s.max(gap.until_s());
        }
        add(from_s, end_s);
        spans
    }
}
