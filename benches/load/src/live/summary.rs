//! Tells the findings: as text, as figures, and as a timeline.
//!
//! A loaded cluster has dozens of short gaps around the few that matter. So the text merges gaps
//! that overlap, lists the longest, and counts the rest. The JSON has them all.

use std::fmt::Write as _;
use std::time::Duration;

use super::findings::{APPLICATION, EVENTS, Findings, GAP_LISTED_MIN, Gap, Losses, READS, WRITES};
use crate::report::figures::{Figures, Measure, PossibleFigure};
use crate::timeline::{Band, Chart, Leadership};
use crate::units::quantity;

const OUTAGES_LISTED_MAX: usize = 5;

const LONGEST_GAP: Measure = Measure::cost("longest-gap", "s");
const FAILED: Measure = Measure::cost("failed", "");
const CHANGES: Measure = Measure::cost("changes", "");
const REQUESTS: &str = "requests";
const LEADER: &str = "leader";

/// Returns the figures that a run can have.
pub(super) fn possible_figures(has_application: bool) -> Vec<PossibleFigure> {
    let mut all = [WRITES, READS, EVENTS].map(|of| (of, LONGEST_GAP)).to_vec();
    all.extend([(REQUESTS, FAILED), (LEADER, CHANGES)]);
    if has_application {
        all.extend([(APPLICATION, LONGEST_GAP), (APPLICATION, FAILED)]);
    }

    all.into_iter()
        .map(|(of, measure)| measure.possible_for(subject(of)))
        .collect()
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
        let GapLines { listed, remark } = gap_lines(&self.gaps, &self.members);
        let commands = self.commands.iter().map(|step| Line {
            at_s: step.at_s,
            text: step.name.to_owned(),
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
        let faults = self
            .gaps
            .iter()
            .map(|gap| Band {
                lane: self.lane_of(gap, &mut lanes),
                label: self.label_of(gap),
                from: Duration::from_secs_f64(gap.from_s),
                until: Duration::from_secs_f64(gap.from_s + gap.length_s),
            })
            .collect();

        Chart {
            title: "Timeline",
            summary: String::new(),
            verdict: self.text(),
            has_passed: self.failures.is_empty(),
            lanes,
            faults,
            leaders: self.leaderships(),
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

    /// Labels only the longest gap of its kind, because labels of all gaps would cover each other.
    fn label_of(&self, gap: &Gap) -> String {
        let is_longer = |other: &Gap| {
            other.of == gap.of && other.member == gap.member && other.length_s > gap.length_s
        };

        if self.gaps.iter().any(is_longer) {
            return String::new();
        }
        format!("gap of {}", quantity(gap.length_s, "s"))
    }

    /// A member leads until the next election, or the end of the run.
    fn leaderships(&self) -> Vec<Leadership> {
        let later = self.leaders.iter().skip(1);
        let ends_s = later.map(|next| next.at_s).chain([self.seconds]);

        self.leaders
            .iter()
            .zip(ends_s)
            .filter_map(|(election, until_s)| {
                Some(Leadership {
                    member: self.member_lane(&election.leader)?,
                    from: Duration::from_secs_f64(election.at_s),
                    until: Duration::from_secs_f64(until_s.max(election.at_s)),
                })
            })
            .collect()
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
