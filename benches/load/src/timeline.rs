//! A verdict, and below it the faults, leaders and the latency of each request of a history on one
//! timeline, as HTML.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use kontiki_history::{History, Outcome, Violation};

use crate::report::page::escaped;

const WIDTH: f64 = 1100.0;
/// Space for the labels.
const LEFT: f64 = 100.0;
const MEMBER_HEIGHT: f64 = 32.0;
/// Latency runs from 100 µs to 10 s.
const LATENCIES: [&str; 6] = ["0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s"];
const DECADE_HEIGHT: f64 = 44.0;
/// Space above the lanes for the labels of marks.
const MARKS_HEIGHT: f64 = 18.0;
/// A mark that is closer to the last label gets none.
const MARK_LABEL_WIDTH: f64 = 40.0;

const LEADER: &str = "#17713a";
const FAULT: &str = "#f0b35b";
const ANSWERED: &str = "#0b6e99";
const FAILED: &str = "#8e44ad";
const VIOLATION: &str = "#b3261e";
const MARK: &str = "#333";

/// What happened to one cluster.
pub(crate) struct Chart<'a> {
    pub title: &'a str,
    pub summary: String,
    pub verdict: String,
    pub has_passed: bool,
    /// The members, and whatever else has faults.
    pub lanes: Vec<String>,
    pub faults: Vec<Band>,
    pub leaders: Vec<Leadership>,
    pub history: &'a History,
    pub violation: Option<&'a Violation>,
}

pub(crate) struct Band {
    pub lane: usize,
    pub label: String,
    pub from: Duration,
    pub until: Duration,
}

/// A time during which a member was the leader.
#[derive(Clone, Copy)]
pub(crate) struct Leadership {
    pub member: usize,
    pub from: Duration,
    pub until: Duration,
}

/// An instant that a line across all lanes shows.
pub(crate) struct Mark {
    pub label: String,
    pub at: Duration,
}

/// The legend calls the bands `band_name`.
pub(crate) fn section(chart: &Chart, band_name: &str, marks: &[Mark]) -> String {
    let class = if chart.has_passed { "better" } else { "worse" };
    let mut html = format!(
        "<section><h2>{}</h2><pre class=\"{class}\">{}</pre>\n<p>{}</p>\n{}<p class=\"note\">",
        escaped(chart.title),
        escaped(&chart.verdict),
        escaped(&chart.summary),
        Timeline::draw(chart, marks)
    );

    for (colour, name) in [
        (LEADER, "leader"),
        (FAULT, band_name),
        (ANSWERED, "answered"),
        (FAILED, "failed"),
        (VIOLATION, "violation"),
    ] {
        let _ = write!(
            html,
            "<span style=\"color:{colour}\">&#9632;</span> {name} &nbsp; "
        );
    }
    html + "each request stands at the time when it was sent</p></section>\n"
}

/// A lane for each member, above the latencies.
struct Timeline {
    svg: String,
    length_s: f64,
    bottom: f64,
}

impl Timeline {
    fn draw(chart: &Chart, marks: &[Mark]) -> String {
        let starts = chart
            .history
            .operations
            .iter()
            .map(|operation| operation.invoked);
        let length_s = starts
            .chain(marks.iter().map(|mark| mark.at))
            .chain(chart.violation.map(|violation| violation.at))
            .chain(chart.faults.iter().map(|fault| fault.until))
            .max()
            .unwrap_or_default()
            .as_secs_f64();
        let lanes = chart.lanes.len() as f64 * MEMBER_HEIGHT;
        let bottom = lanes + 16.0 + (LATENCIES.len() - 1) as f64 * DECADE_HEIGHT;
        let top = if marks.is_empty() { 0.0 } else { -MARKS_HEIGHT };
        let svg = format!(
            "<svg viewBox=\"0 {top} {WIDTH} {}\" width=\"{WIDTH}\" role=\"img\">",
            bottom + 24.0 - top
        );

        let mut timeline = Self {
            svg,
            length_s: length_s.max(1.0),
            bottom,
        };
        timeline.axes();
        timeline.members(chart);
        timeline.latencies(chart);
        timeline.marks(marks);
        timeline.violation(chart);
        timeline.svg + "</svg>"
    }

    fn x(&self, at: Duration) -> f64 {
        LEFT + (at.as_secs_f64() / self.length_s).min(1.0) * (WIDTH - LEFT - 20.0)
    }

    fn y(&self, latency: Duration) -> f64 {
        let decades = (latency.as_secs_f64() / 1e-4)
            .log10()
            .clamp(0.0, (LATENCIES.len() - 1) as f64);
        self.bottom - decades * DECADE_HEIGHT
    }

    fn axes(&mut self) {
        let steps = [1, 2, 5, 10, 30, 60, 300, 1800];
        let step = steps
            .into_iter()
            .find(|step| self.length_s / *step as f64 <= 16.0)
            .unwrap_or(7200);
        for second in (0..=self.length_s as u64).step_by(step) {
            let x = self.x(Duration::from_secs(second));
            self.rectangle((x, 0.0), (1.0, self.bottom), "#e5e5e5");
            self.text((x, self.bottom + 16.0), "middle", &format!("{second} s"));
        }

        for (decade, label) in LATENCIES.iter().enumerate() {
            let y = self.bottom - decade as f64 * DECADE_HEIGHT;
            self.rectangle((LEFT, y), (WIDTH - LEFT - 20.0, 1.0), "#e5e5e5");
            self.text((LEFT - 6.0, y + 4.0), "end", label);
        }
    }

    fn members(&mut self, chart: &Chart) {
        let top = |member: usize| member as f64 * MEMBER_HEIGHT;
        for (member, name) in chart.lanes.iter().enumerate() {
            self.text((LEFT - 6.0, top(member) + 16.0), "end", name);
        }

        // As a group, so that the shades of bands that overlap do not add up.
        self.svg += "<g opacity=\"0.15\">";
        for fault in &chart.faults {
            let x = self.x(fault.from);
            self.rectangle((x, 0.0), (self.x(fault.until) - x, self.bottom), FAULT);
        }
        self.svg += "</g>";

        for fault in &chart.faults {
            let x = self.x(fault.from);
            let width = self.x(fault.until) - x;
            self.rectangle((x, top(fault.lane) + 2.0), (width, 16.0), FAULT);
        }
        // Above all bands, since a label can be longer than its own.
        for fault in chart.faults.iter().filter(|fault| !fault.label.is_empty()) {
            let x = self.x(fault.from) + 2.0;
            self.text((x, top(fault.lane) + 14.0), "start", &fault.label);
        }

        for leader in &chart.leaders {
            let x = self.x(leader.from);
            let width = self.x(leader.until) - self.x(leader.from);
            self.rectangle((x, top(leader.member) + 20.0), (width, 6.0), LEADER);
        }
    }

    /// One mark for all requests that fall on the same spot, which bounds the size of the page.
    fn latencies(&mut self, chart: &Chart) {
        let spots = chart.history.operations.iter().map(|operation| {
            let x = self.x(operation.invoked);
            let y = self.y(operation.completed - operation.invoked);
            (
                !matches!(operation.outcome, Outcome::Done(_)),
                x as u32 / 2 * 2,
                y as u32 / 2 * 2,
            )
        });
        for (failed, x, y) in spots.collect::<BTreeSet<_>>() {
            self.rectangle(
                (x.into(), y.into()),
                (2.0, 2.0),
                if failed { FAILED } else { ANSWERED },
            );
        }
    }

    fn marks(&mut self, marks: &[Mark]) {
        let mut free_from = 0.0;
        for mark in marks {
            let x = self.x(mark.at);
            self.rectangle((x, -4.0), (1.0, self.bottom + 4.0), MARK);
            if x >= free_from {
                self.text((x, -7.0), "middle", &mark.label);
                free_from = x + MARK_LABEL_WIDTH;
            }
        }
    }

    fn violation(&mut self, chart: &Chart) {
        let Some(violation) = chart.violation else {
            return;
        };
        self.rectangle((self.x(violation.at), 0.0), (1.5, self.bottom), VIOLATION);
        for index in &violation.operations {
            let operation = &chart.history.operations[*index];
            let x = self.x(operation.invoked);
            let y = self.y(operation.completed - operation.invoked);
            let title = escaped(&format!("#{index} {operation}"));
            let _ = write!(
                self.svg,
                "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"5\" fill=\"{VIOLATION}\"><title>{title}</title></circle>"
            );
        }
    }

    fn rectangle(&mut self, (x, y): (f64, f64), (width, height): (f64, f64), colour: &str) {
        let _ = write!(
            self.svg,
            "<rect x=\"{x:.1}\" y=\"{y:.0}\" width=\"{width:.1}\" height=\"{height:.0}\" fill=\"{colour}\"/>"
        );
    }

    fn text(&mut self, (x, y): (f64, f64), anchor: &str, text: &str) {
        let _ = write!(
            self.svg,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{}</text>",
            escaped(text)
        );
    }
}
