//! Tells the findings: as text and as figures.
//!
//! A loaded cluster has dozens of short gaps around the few that matter. So the text merges gaps
//! that overlap, lists the longest, and counts the rest. The JSON has them all.

use std::fmt::Write as _;

use kontiki_rules::text::escaped;

use super::findings::{Findings, Verdict};
use super::gaps::{APPLICATION, EVENTS, GAP_LISTED_MIN, Gap, READS, WRITES};
use super::latency::{Latency, Phase};
use super::losses::Losses;
use crate::report::figures::{Figures, Measure, PossibleFigure};
use crate::table;
use crate::units::quantity;

const OUTAGES_LISTED_MAX: usize = 5;

const LONGEST_GAP: Measure = Measure::cost("longest-gap", "s");
const FAILED: Measure = Measure::cost("failed", "");
const CHANGES: Measure = Measure::cost("changes", "");
const GAP: Measure = Measure::cost("gap", "s");
const LATENCIES: [Measure; 3] = [
    Measure::cost("p50", "s"),
    Measure::cost("p99", "s"),
    Measure::cost("max", "s"),
];
const REQUESTS: &str = "requests";
const FOLLOWERS: &str = "followers";
const LEADER: &str = "leader";
const FAULT: &str = "fault";

/// The columns of the table of latencies. Those from [`LATENCY_WORDS`] on hold numbers.
const LATENCY_TITLES: [&str; 8] = ["through", "", "", "answered", "failed", "p50", "p99", "max"];
pub(super) const LATENCY_WORDS: usize = 3;

/// Returns the figures that a run can have.
pub(super) fn possible_figures(members: &[String], has_application: bool) -> Vec<PossibleFigure> {
    let mut all = [WRITES, READS, EVENTS].map(|of| (of, LONGEST_GAP)).to_vec();
    all.extend([
        (REQUESTS, FAILED),
        (FOLLOWERS, FAILED),
        (LEADER, CHANGES),
        (FAULT, GAP),
    ]);
    if has_application {
        all.extend([(APPLICATION, LONGEST_GAP), (APPLICATION, FAILED)]);
    }
    let mut all: Vec<_> = all
        .into_iter()
        .map(|(of, measure)| measure.possible_for(subject(of)))
        .collect();

    all.extend(
        members
            .iter()
            .map(|name| FAILED.possible_for(&member_subject(name))),
    );
    for of in [WRITES, READS] {
        for phase in Phase::ALL {
            all.extend(LATENCIES.map(|measure| measure.possible_for(&phase_subject(of, phase))));
        }
    }
    all
}

/// The prefix keeps a member from taking the name of another figure.
fn member_subject(name: &str) -> String {
    format!("member {name}")
}

fn phase_subject(of: &str, phase: Phase) -> String {
    format!("{of} {phase}")
}

impl Latency {
    /// In the order of [`LATENCIES`].
    fn values_s(&self) -> [Option<f64>; 3] {
        [self.p50_s, self.p99_s, self.max_s]
    }

    fn cells(&self) -> [String; 8] {
        let shown = |value_s: Option<f64>| value_s.map_or("-".to_owned(), |it| quantity(it, "s"));
        let [p50, p99, max] = self.values_s().map(shown);
        [
            self.member.as_deref().unwrap_or("all").to_owned(),
            self.of.to_owned(),
            self.phase.to_string(),
            self.answered.to_string(),
            self.failed.to_string(),
            p50,
            p99,
            max,
        ]
    }
}

fn subject(of: &str) -> &str {
    of.trim_start_matches("the ")
}

/// A line of the text about something that has happened at one time.
struct Line {
    at_s: f64,
    text: String,
}

/// What the text says about gaps.
struct GapLines {
    listed: Vec<Line>,
    /// The sentence that counts the gaps which are not listed.
    remark: Option<String>,
}

/// Gaps of the whole cluster that overlap.
struct Outage<'a> {
    from_s: f64,
    until_s: f64,
    gaps: Vec<&'a Gap>,
}

impl Outage<'_> {
    fn length_s(&self) -> f64 {
        self.until_s - self.from_s
    }

    fn longest_gap_s(&self) -> f64 {
        self.gaps.iter().map(|gap| gap.length_s).fold(0.0, f64::max)
    }

    fn text(&self) -> String {
        let mut parts = Vec::new();
        for of in [WRITES, READS, EVENTS, APPLICATION] {
            let own = self.gaps.iter().filter(|gap| gap.of == of);
            let longest = own.max_by(|one, other| one.length_s.total_cmp(&other.length_s));
            parts.extend(longest.map(|gap| gap_text(gap)));
        }
        format!("gap of {}", parts.join(", "))
    }
}

fn gap_text(gap: &Gap) -> String {
    let mut text = format!("{} in {}", quantity(gap.length_s, "s"), gap.of);
    if let Some(member) = &gap.member {
        let _ = write!(text, " through {member}");
    }
    if gap.is_open {
        text += " until the end";
    }
    text
}

/// Merges `gaps`, which are in the order of their starts. The longest outage comes first.
fn outages(gaps: &[Gap]) -> Vec<Outage<'_>> {
    let mut outages: Vec<Outage> = Vec::new();
    for gap in gaps.iter().filter(|gap| gap.member.is_none()) {
        let until_s = gap.until_s();
        match outages.last_mut().filter(|last| gap.from_s < last.until_s) {
            Some(last) => {
                last.until_s = last.until_s.max(until_s);
                last.gaps.push(gap);
            }
            None => outages.push(Outage {
                from_s: gap.from_s,
                until_s,
                gaps: vec![gap],
            }),
        }
    }

    outages.sort_by(|one, other| other.longest_gap_s().total_cmp(&one.longest_gap_s()));
    outages
}

fn gap_lines(gaps: &[Gap], members: &[String]) -> GapLines {
    let outages = outages(gaps);
    let (listed, rest) = outages.split_at(outages.len().min(OUTAGES_LISTED_MAX));
    let mut lines: Vec<_> = listed
        .iter()
        .map(|outage| Line {
            at_s: outage.from_s,
            text: outage.text(),
        })
        .collect();

    // Every gap of the cluster is also a gap of each member, so only a longer gap is news.
    let longest = |member: Option<&String>| {
        let own = gaps
            .iter()
            .filter(|gap| gap.of == WRITES && gap.member.as_ref() == member);
        own.max_by(|one, other| one.length_s.total_cmp(&other.length_s))
    };
    let notable_s = longest(None).map_or(0.0, |gap| gap.length_s) + GAP_LISTED_MIN.as_secs_f64();
    for gap in members.iter().filter_map(|member| longest(Some(member))) {
        if gap.length_s > notable_s {
            lines.push(Line {
                at_s: gap.from_s,
                text: format!("gap of {}", gap_text(gap)),
            });
        }
    }

    let remark = rest.first().map(|longest| {
        let sum_s = rest.iter().map(Outage::length_s).sum();
        format!(
            "shorter gaps: {}, of at most {} each and {} in all",
            rest.len(),
            quantity(longest.longest_gap_s(), "s"),
            quantity(sum_s, "s")
        )
    });
    GapLines {
        listed: lines,
        remark,
    }
}

impl Findings {
    pub(super) fn figures(&self, server: &str) -> Figures {
        let mut figures = Figures::default();
        let mut add = |of: &str, measure, value| figures.add(server, subject(of), measure, value);
        for (of, length_s) in self.longest_gaps() {
            add(of, LONGEST_GAP, length_s);
        }

        if self.application_requests > 0 {
            add(APPLICATION, FAILED, self.application_errors as f64);
        }
        add(REQUESTS, FAILED, self.errors as f64);
        add(FOLLOWERS, FAILED, self.follower_errors as f64);
        for own in &self.requests_by_member {
            add(&member_subject(&own.member), FAILED, own.errors as f64);
        }

        add(LEADER, CHANGES, self.leader_changes() as f64);
        for fault in &self.faults {
            add(FAULT, GAP, fault.longest_gap_s);
        }

        for row in self.latency.iter().filter(|row| row.member.is_none()) {
            for (measure, value_s) in LATENCIES.into_iter().zip(row.values_s()) {
                if let Some(value_s) = value_s {
                    add(&phase_subject(row.of, row.phase), measure, value_s);
                }
            }
        }
        figures
    }

    fn longest_gaps(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let longest = |of| Some((of, *self.longest_gap_s.get(of)?));
        [WRITES, READS, EVENTS, APPLICATION]
            .into_iter()
            .filter_map(longest)
    }

    fn leader_changes(&self) -> usize {
        self.leaders.len().saturating_sub(1)
    }

    /// A terminal shows the end, so the verdict comes last.
    pub(super) fn text(&self) -> String {
        let latency = table::columns(self.latency_table(), LATENCY_WORDS..LATENCY_TITLES.len());
        format!(
            "{}\n{latency}\n{}{}",
            self.course(),
            self.totals(),
            self.conclusion()
        )
    }

    /// The first row has the titles.
    pub(super) fn latency_table(&self) -> impl Iterator<Item = [String; 8]> {
        let rows = self.latency.iter().map(Latency::cells);
        std::iter::once(LATENCY_TITLES.map(str::to_owned)).chain(rows)
    }

    /// The commands, gaps and elections in their order.
    pub(super) fn course(&self) -> String {
        let listed = gap_lines(&self.gaps, &self.members).listed;
        let commands = self.commands.iter().map(|step| Line {
            at_s: step.at_s,
            text: step.name.to_string(),
        });
        let elections = self.leaders.iter().map(|election| Line {
            at_s: election.at_s,
            text: format!("{} leads in term {}", election.leader, election.term),
        });
        let mut lines: Vec<Line> = listed
            .into_iter()
            .chain(commands)
            .chain(elections)
            .collect();
        lines.sort_by(|one, other| one.at_s.total_cmp(&other.at_s));

        let mut text = String::new();
        for line in lines {
            let _ = writeln!(text, "{:8.3} s  {}", line.at_s, line.text);
        }
        text
    }

    pub(super) fn totals(&self) -> String {
        let named = |(of, length_s)| format!("{of} {}", quantity(length_s, "s"));
        let longest: Vec<String> = self.longest_gaps().map(named).collect();
        let mut text = format!("longest gap: {}\n", longest.join(", "));

        if self.faults.len() > 1 {
            let each = self.faults.iter().map(|it| quantity(it.longest_gap_s, "s"));
            let each: Vec<String> = each.collect();
            let _ = writeln!(text, "gap in writes of each fault: {}", each.join(", "));
        }
        let remark = gap_lines(&self.gaps, &self.members).remark;
        text.extend(remark.map(|remark| remark + "\n"));

        text + &self.counts() + &self.verdict_text()
    }

    /// Whether the run has passed, and what limits that. Thresholds are judged later.
    pub(super) fn conclusion(&self) -> String {
        let mut text = String::new();
        if self.failures.is_empty() {
            text += "passed its checks: nothing was lost or repeated, and the cluster serves at the end\n";
        }
        for failure in &self.failures {
            let _ = writeln!(text, "FAILED: {}", escaped(failure));
        }
        for caveat in &self.caveats {
            let _ = writeln!(text, "note: {}", escaped(caveat));
        }
        text
    }

    fn counts(&self) -> String {
        let mut text = format!("changes of leader: {}\n", self.leader_changes());
        let _ = writeln!(
            text,
            "requests: {}, of which {} failed",
            self.requests, self.errors
        );
        for own in &self.requests_by_member {
            if let Some(error) = &own.first_error {
                let _ = writeln!(
                    text,
                    "  through {}: {} of {}; the first was {}",
                    own.member,
                    own.errors,
                    own.requests,
                    error.escape_debug()
                );
            }
        }
        if self.application_requests > 0 {
            let _ = writeln!(
                text,
                "requests to the application: {}, of which {} failed",
                self.application_requests, self.application_errors
            );
        }
        if let Some(error) = self.first_error.as_ref().filter(|_| self.errors == 0) {
            let _ = writeln!(text, "first error: {}", error.escape_debug());
        }

        let Losses {
            lost_writes,
            repeated_writes,
            lost_events,
            repeated_events,
        } = self.losses;
        let _ = writeln!(
            text,
            "writes: {lost_writes} lost, {repeated_writes} repeated"
        );
        let _ = writeln!(
            text,
            "events: {lost_events} lost, {repeated_events} repeated"
        );
        text
    }

    fn verdict_text(&self) -> String {
        let verdict = match self.verdict {
            Verdict::Linearizable => "linearizable",
            Verdict::Violated => "violated",
            Verdict::Unknown => "unknown",
        };
        let mut text = format!("verdict: {verdict}\n");
        if let Some(violation) = &self.violation {
            let _ = writeln!(
                text,
                "  {violation}\n  Revisions count only this run's writes."
            );
            for index in &violation.operations {
                let _ = writeln!(text, "  #{index} {}", self.history.operations[*index]);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(of: &'static str, member: Option<&str>, from_s: f64, length_s: f64) -> Gap {
        Gap {
            of,
            member: member.map(str::to_owned),
            from_s,
            length_s,
            is_open: false,
        }
    }

    #[test]
    fn the_gaps_that_matter_are_listed_and_the_others_counted() {
        let members = ["a".to_owned(), "b".to_owned()];
        let mut gaps = Vec::new();
        for second in 0..12 {
            let length_s = if second == 6 { 0.9 } else { 0.25 };
            let kinds = [(WRITES, None), (READS, None), (WRITES, Some("a"))];
            gaps.extend(kinds.map(|(of, member)| gap(of, member, second.into(), length_s)));
        }
        gaps.push(gap(WRITES, Some("b"), 6.0, 5.0));

        let GapLines { listed, remark } = gap_lines(&gaps, &members);

        assert_eq!(listed.len(), OUTAGES_LISTED_MAX + 1);
        assert_eq!(listed[0].at_s, 6.0);
        assert_eq!(listed[0].text, "gap of 900 ms in writes, 900 ms in reads");
        assert_eq!(listed[5].text, "gap of 5.00 s in writes through b");
        assert_eq!(
            remark.unwrap(),
            "shorter gaps: 7, of at most 250 ms each and 1.75 s in all"
        );
    }
}
