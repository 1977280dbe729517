//! Tells the findings: as text, as figures, and as a timeline.
//!
//! A loaded cluster has dozens of short gaps around the few that matter. So the text merges gaps
//! that overlap, lists the longest, and counts the rest. The JSON has them all.

use std::fmt::Write as _;
use std::time::Duration;

use super::findings::{APPLICATION, EVENTS, Findings, GAP_LISTED_MIN, Gap, Losses, READS, WRITES};
use crate::report::figures::{Figures, Measure};
use crate::timeline::{Band, Chart, Leadership};
use crate::units::quantity;

const OUTAGES_LISTED_MAX: usize = 5;

const LONGEST_GAP: Measure = Measure::cost("longest-gap", "s");
const FAILED: Measure = Measure::cost("failed", "");
const CHANGES: Measure = Measure::cost("changes", "");
const REQUESTS: &str = "requests";
const LEADER: &str = "leader";

/// The names and units of the figures of a run.
pub(super) fn possible_figures(has_application: bool) -> Vec<(String, &'static str)> {
    let mut all = [WRITES, READS, EVENTS].map(|of| (of, LONGEST_GAP)).to_vec();
    all.extend([(REQUESTS, FAILED), (LEADER, CHANGES)]);
    if has_application {
        all.extend([(APPLICATION, LONGEST_GAP), (APPLICATION, FAILED)]);
    }

    let named = |(of, measure): (&str, Measure)| (measure.name_for(subject(of)), measure.unit);
    all.into_iter().map(named).collect()
}

fn subject(of: &str) -> &str {
    of.trim_start_matches("the ")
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

/// `gaps` are in the order of their starts. Returns the longest outage first.
fn outages(gaps: &[Gap]) -> Vec<Outage<'_>> {
    let mut outages: Vec<Outage> = Vec::new();
    for gap in gaps.iter().filter(|gap| gap.member.is_none()) {
        let until_s = gap.from_s + gap.length_s;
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

/// The lines about gaps, each with its time, and one about those that are left out.
fn gap_lines(gaps: &[Gap], members: &[String]) -> (Vec<(f64, String)>, Option<String>) {
    let outages = outages(gaps);
    let (listed, rest) = outages.split_at(outages.len().min(OUTAGES_LISTED_MAX));
    let mut lines: Vec<_> = listed
        .iter()
        .map(|outage| (outage.from_s, outage.text()))
        .collect();

    // Every gap of the cluster is also one of each member.
    let longest = |member: Option<&String>| {
        let own = gaps
            .iter()
            .filter(|gap| gap.of == WRITES && gap.member.as_ref() == member);
        own.max_by(|one, other| one.length_s.total_cmp(&other.length_s))
    };
    let notable_s = longest(None).map_or(0.0, |gap| gap.length_s) + GAP_LISTED_MIN.as_secs_f64();
    for gap in members.iter().filter_map(|member| longest(Some(member))) {
        if gap.length_s > notable_s {
            lines.push((gap.from_s, format!("gap of {}", gap_text(gap))));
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
    (lines, remark)
}

impl Findings {
    pub(super) fn figures(&self, server: &str) -> Figures {
        let mut figures = Figures::default();
        let mut add = |of, measure, value| figures.add(server, subject(of), measure, value);
        for (of, length_s) in self.longest_gaps() {
            add(of, LONGEST_GAP, length_s);
        }

        if self.application_requests > 0 {
            add(APPLICATION, FAILED, self.application_errors as f64);
        }
        add(REQUESTS, FAILED, self.errors as f64);
        add(LEADER, CHANGES, self.leader_changes() as f64);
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

    pub(super) fn text(&self) -> String {
        let (mut lines, remark) = gap_lines(&self.gaps, &self.members);
        lines.extend(
            self.commands
                .iter()
                .map(|step| (step.at_s, step.name.to_owned())),
        );
        for election in &self.leaders {
            let line = format!("{} leads in term {}", election.leader, election.term);
            lines.push((election.at_s, line));
        }
        lines.sort_by(|one, other| one.0.total_cmp(&other.0));

        let timed = |(at_s, what): &(f64, String)| format!("{at_s:8.3} s  {what}\n");
        let mut text: String = lines.iter().map(timed).collect();

        let named = |(of, length_s)| format!("{of} {}", quantity(length_s, "s"));
        let longest: Vec<String> = self.longest_gaps().map(named).collect();
        let _ = writeln!(text, "\nlongest gap: {}", longest.join(", "));
        text.extend(remark.map(|remark| remark + "\n"));

        text + &self.counts() + &self.verdict_text()
    }

    fn counts(&self) -> String {
        let mut text = format!("changes of leader: {}\n", self.leader_changes());
        let _ = writeln!(
            text,
            "requests: {}, of which {} failed",
            self.requests, self.errors
        );
        if self.application_requests > 0 {
            let _ = writeln!(
                text,
                "requests to the application: {}, of which {} failed",
                self.application_requests, self.application_errors
            );
        }
        if let Some(error) = &self.first_error {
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
        let mut text = format!("verdict: {}\n", self.verdict);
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

    pub(super) fn chart(&self) -> Chart<'_> {
        let mut lanes = self.members.clone();
        let lane = |name: &String| self.members.iter().position(|member| member == name);
        let mut faults = Vec::new();
        for gap in &self.gaps {
            let lane = gap.member.as_ref().and_then(lane).unwrap_or_else(|| {
                lanes
                    .iter()
                    .position(|lane| lane == gap.of)
                    .unwrap_or_else(|| {
                        lanes.push(gap.of.to_owned());
                        lanes.len() - 1
                    })
            });
            let [from, until] =
                [gap.from_s, gap.from_s + gap.length_s].map(Duration::from_secs_f64);

            // Labels of all gaps would cover each other.
            let is_longer = |other: &Gap| {
                (other.of, &other.member) == (gap.of, &gap.member) && other.length_s > gap.length_s
            };
            let label = if self.gaps.iter().any(is_longer) {
                String::new()
            } else {
                format!("gap of {}", quantity(gap.length_s, "s"))
            };
            faults.push(Band {
                lane,
                label,
                from,
                until,
            });
        }

        let ends = self
            .leaders
            .iter()
            .skip(1)
            .map(|next| next.at_s)
            .chain([self.seconds]);
        let leaders = self
            .leaders
            .iter()
            .zip(ends)
            .filter_map(|(election, until_s)| {
                let [from, until] =
                    [election.at_s, until_s.max(election.at_s)].map(Duration::from_secs_f64);
                Some(Leadership {
                    member: lane(&election.leader)?,
                    from,
                    until,
                })
            });

        Chart {
            title: "Timeline",
            summary: String::new(),
            verdict: self.text(),
            has_passed: self.failures.is_empty(),
            lanes,
            faults,
            leaders: leaders.collect(),
            history: &self.history,
            violation: self.violation.as_ref(),
        }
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

        let (lines, remark) = gap_lines(&gaps, &members);

        assert_eq!(lines.len(), OUTAGES_LISTED_MAX + 1);
        assert_eq!(
            lines[0],
            (6.0, "gap of 900 ms in writes, 900 ms in reads".to_owned())
        );
        assert_eq!(lines[5].1, "gap of 5.00 s in writes through b");
        assert_eq!(
            remark.unwrap(),
            "shorter gaps: 7, of at most 250 ms each and 1.75 s in all"
        );
    }
}
