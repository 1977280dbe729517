//! Sections of a report with plots: latency percentiles of every load, latency against load, and
//! acknowledged writes around each failure.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use crate::compare::{Comparison, Verdict};
use crate::failover::Trial;
use crate::measure::{self, Sample};
use crate::report::page::{escaped, paragraph, section};
use crate::units::{grouped, quantity};

const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 260.0;
/// The axis labels take this much space on the left and at the bottom.
const LEFT: f64 = 64.0;
const BOTTOM: f64 = 34.0;
const LABEL_WIDTH: f64 = 52.0;
const COLOURS: [&str; 2] = ["#0b6e99", "#c2571a"];

pub(crate) fn of_loads(all: &[Sample], comparisons: &[Comparison]) -> String {
    let mut html = String::new();
    for load in names(all.iter().map(|run| &*run.load)) {
        let runs: Vec<&Sample> = all.iter().filter(|run| run.load == load).collect();
        let troubles = measure::troubles(&runs).into_iter();

        let mut content: String = troubles.map(|text| paragraph("worse", &text)).collect();
        content += &percentiles(&runs);
        content.extend(
            comparisons
                .iter()
                .find(|it| it.load == load)
                .map(comparison),
        );
        html += &section(load, &content);
    }
    html
}

pub(crate) fn of_faults(all: &[Trial]) -> String {
    let mut html = String::new();
    for trials in all.chunk_by(|one, next| one.fault == next.fault) {
        let fault = trials[0].fault;
        let trials: Vec<&Trial> = trials.iter().collect();

        let note = fault.note().map(|note| paragraph("note", &note));
        let content = note.unwrap_or_default() + &gaps(&trials) + &time_lines(&trials);
        html += &section(&fault.to_string(), &content);
    }
    html
}

/// One server's latency at one rate of a sweep.
pub(crate) struct LatencyAtRate<'a> {
    pub server: &'a str,
    pub rate: u32,
    pub p50_us: f64,
    pub p99_us: f64,
    /// It is not if the benchmark itself was too slow.
    pub is_conclusive: bool,
}

/// Draws the p99 and the p50 of each server against the rate. The points ascend in their rates.
pub(crate) fn against_load(series: &str, points: &[LatencyAtRate<'_>], p99_max_us: f64) -> String {
    let rates = || points.iter().map(|point| f64::from(point.rate));
    let slowest = points
        .iter()
        .map(|point| point.p99_us)
        .fold(p99_max_us, f64::max);
    let fastest = points
        .iter()
        .map(|point| point.p50_us)
        .fold(p99_max_us, f64::min);
    let mut plot = Plot::new(
        Axis::logarithmic(
            rates().fold(f64::INFINITY, f64::min) / 1.2,
            rates().fold(1.0, f64::max) * 1.2,
        ),
        Axis::logarithmic(fastest.max(1.0) * 0.7, slowest.max(1.0) * 1.5),
    );

    // Rates that the user has chosen can be too close for a label each.
    let mut free_from = 0.0;
    for rate in rates() {
        let x = plot.at(rate, plot.y.low).x;
        if x >= free_from {
            plot.mark_x(rate, &format!("{}/s", grouped(rate)));
            free_from = x + LABEL_WIDTH;
        }
    }
    for mark in ticks(plot.y) {
        plot.mark_y(mark, &time(mark));
    }
    plot.limit(p99_max_us);

    let servers = names(points.iter().map(|point| point.server));
    for server in &servers {
        let own = || points.iter().filter(|point| point.server == *server);
        let colour = colour(&servers, server);
        plot.line(own().map(|point| (point.rate.into(), point.p99_us)), colour);
        plot.dashed_line(own().map(|point| (point.rate.into(), point.p50_us)), colour);
        for point in own() {
            let fill = if point.is_conclusive { colour } else { "#fff" };
            plot.circle(point.rate.into(), point.p99_us, colour, fill);
        }
    }

    let mut note = format!("{series} latency by puts per second: p99, and p50 dashed");
    if points.iter().any(|point| !point.is_conclusive) {
        note += "; at a hollow point, the benchmark itself was too slow";
    }
    plot.end(&servers, &note)
}

/// A plot with two axes.
struct Plot {
    svg: String,
    x: Axis,
    y: Axis,
}

#[derive(Clone, Copy)]
struct Axis {
    low: f64,
    high: f64,
    logarithmic: bool,
}

/// A place in the picture, in the coordinates of SVG.
struct Pixel {
    x: f64,
    y: f64,
}

impl Axis {
    fn linear(low: f64, high: f64) -> Self {
        Self {
            low,
            high,
            logarithmic: false,
        }
    }

    fn logarithmic(low: f64, high: f64) -> Self {
        Self {
            low,
            high,
            logarithmic: true,
        }
    }

    /// Returns a value's position on the axis, from 0 to 1.
    fn position(&self, value: f64) -> f64 {
        let scale = |value: f64| {
            if self.logarithmic {
                value.max(f64::MIN_POSITIVE).ln()
            } else {
                value
            }
        };
        let low = scale(self.low);
        let high = scale(self.high);
        ((scale(value) - low) / (high - low)).clamp(0.0, 1.0)
    }
}

/// Ticks of a logarithmic axis: powers of ten, and on short axes their multiples by 2 and 5.
fn ticks(axis: Axis) -> impl Iterator<Item = f64> {
    let decades = (axis.high / axis.low).log10();
    let steps: &[f64] = if decades > 2.5 {
        &[1.0]
    } else {
        &[1.0, 2.0, 5.0]
    };
    let powers = (axis.low.log10().floor() as i32..=axis.high.log10().ceil() as i32)
        .map(|power| 10_f64.powi(power));
    powers
        .flat_map(|power| steps.iter().map(move |step| step * power))
        .filter(move |mark| (axis.low..=axis.high).contains(mark))
}

impl Plot {
    fn new(x: Axis, y: Axis) -> Self {
        Self {
            svg: format!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" role=\"img\">"),
            x,
            y,
        }
    }

    fn at(&self, x: f64, y: f64) -> Pixel {
        let width = WIDTH - LEFT - 10.0;
        let height = HEIGHT - BOTTOM - 10.0;
        Pixel {
            x: LEFT + self.x.position(x) * width,
            y: 10.0 + (1.0 - self.y.position(y)) * height,
        }
    }

    fn mark_x(&mut self, value: f64, text: &str) {
        let Pixel { x, y } = self.at(value, self.y.low);
        // Keep the last label inside the picture.
        let (anchor, label_x) = if x > WIDTH - 30.0 {
            ("end", WIDTH - 2.0)
        } else {
            ("middle", x)
        };
        let _ = write!(
            self.svg,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"10\" y2=\"{y:.1}\"/>"
        );
        let _ = write!(
            self.svg,
            "<text x=\"{label_x:.1}\" y=\"{:.1}\" text-anchor=\"{anchor}\">{text}</text>",
            y + 16.0
        );
    }

    fn mark_y(&mut self, value: f64, text: &str) {
        let Pixel { x, y } = self.at(self.x.low, value);
        let right = WIDTH - 10.0;
        let _ = write!(
            self.svg,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{right}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>"
        );
        let _ = write!(
            self.svg,
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>",
            x - 6.0,
            y + 4.0
        );
    }

    fn line(&mut self, points: impl Iterator<Item = (f64, f64)>, colour: &str) {
        let coordinates: Vec<String> = points
            .map(|(x, y)| {
                let pixel = self.at(x, y);
                format!("{:.1},{:.1}", pixel.x, pixel.y)
            })
            .collect();
        let _ = write!(
            self.svg,
            "<polyline fill=\"none\" stroke=\"{colour}\" stroke-opacity=\".75\" stroke-width=\"1.6\" points=\"{}\"/>",
            coordinates.join(" ")
        );
    }

    fn dashed_line(&mut self, points: impl Iterator<Item = (f64, f64)>, colour: &str) {
        self.svg += "<g stroke-dasharray=\"4 4\">";
        self.line(points, colour);
        self.svg += "</g>";
    }

    /// Draws a level across the plot.
    fn limit(&mut self, value: f64) {
        self.line(
            [(self.x.low, value), (self.x.high, value)].into_iter(),
            "#555",
        );
        let Pixel { x, y } = self.at(self.x.low, value);
        let _ = write!(
            self.svg,
            "<text x=\"{:.1}\" y=\"{:.1}\">limit: {}</text>",
            x + 4.0,
            y - 4.0,
            time(value)
        );
    }

    fn circle(&mut self, x: f64, y: f64, colour: &str, fill: &str) {
        let Pixel { x, y } = self.at(x, y);
        let _ = write!(
            self.svg,
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" stroke=\"{colour}\" fill=\"{fill}\"/>"
        );
    }

    fn dot(&mut self, x: f64, y: f64, colour: &str) {
        let Pixel { x, y } = self.at(x, y);
        let _ = write!(
            self.svg,
            "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"1\" height=\"4\" fill=\"{colour}\"/>",
            y - 2.0
        );
    }

    fn end(mut self, servers: &[&str], note: &str) -> String {
        self.svg.push_str("</svg><p class=\"note\">");
        for (server, colour) in servers.iter().zip(COLOURS) {
            let _ = write!(
                self.svg,
                "<span style=\"color:{colour}\">&#9632; {}</span> &nbsp; ",
                escaped(server)
            );
        }
        let _ = writeln!(self.svg, "{note}</p>");
        self.svg
    }
}

/// Returns each name once, in the order of first appearance.
fn names<'a>(all: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names = Vec::new();
    for name in all {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn colour(names: &[&str], name: &str) -> &'static str {
    COLOURS[names.iter().position(|known| *known == name).unwrap_or(0) % COLOURS.len()]
}

/// Latency by percentile, one line per run, on a scale that stretches the highest percentiles.
fn percentiles(runs: &[&Sample]) -> String {
    let values = || {
        runs.iter()
            .flat_map(|run| &run.curve)
            .map(|(_, value)| *value as f64)
    };
    let low = values().fold(f64::INFINITY, f64::min).max(1.0);
    let high = values().fold(1.0, f64::max);

    // The x axis has the percentage of slower operations, from all down to one in ten thousand.
    let mut plot = Plot::new(
        Axis::logarithmic(100.0, 0.01),
        Axis::logarithmic(low * 0.8, high * 1.2),
    );
    for (left, text) in [
        (50.0, "50 %"),
        (10.0, "90 %"),
        (1.0, "99 %"),
        (0.1, "99.9 %"),
        (0.01, "99.99 %"),
    ] {
        plot.mark_x(left, text);
    }
    for mark in ticks(plot.y) {
        plot.mark_y(mark, &time(mark));
    }

    let servers = names(runs.iter().map(|run| &*run.server));
    for run in runs {
        let points = run
            .curve
            .iter()
            .map(|(percentile, value)| (100.0 - percentile, *value as f64));
        plot.line(points, colour(&servers, &run.server));
    }
    plot.end(&servers, "latency by percentile, one line per run")
}

/// Formats the time at a tick, which is round and needs no fixed number of digits.
fn time(micros: f64) -> String {
    match micros {
        micros if micros >= 1e6 => format!("{} s", micros / 1e6),
        micros if micros >= 1e3 => format!("{} ms", micros / 1e3),
        micros => format!("{micros} µs"),
    }
}

pub(crate) fn comparison(comparison: &Comparison) -> String {
    let first = escaped(&comparison.first);
    let second = escaped(&comparison.second);
    let title = escaped(&comparison.ratio_title());
    let mut html = format!(
        "<table><tr><th></th><th>{first}</th><th>{second}</th><th colspan=\"3\">{title}</th></tr>"
    );

    for row in &comparison.rows {
        let class = match row.verdict {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::NotShown => "not-shown",
        };
        let [first, second] = [row.first, row.second].map(|value| quantity(value, row.unit));
        let _ = write!(
            html,
            "<tr class=\"{class}\"><td>{}</td><td>{first}</td><td>{second}</td><td>{:.2}</td>\
             <td>{:.2}–{:.2}</td><td class=\"words\">{}</td></tr>",
            row.measure,
            row.ratio,
            row.low,
            row.high,
            row.verdict_text()
        );
    }
    html + "</table>\n"
}

/// Cumulative distribution of the gaps.
fn gaps(trials: &[&Trial]) -> String {
    let ms = |trial: &Trial| trial.gap_us as f64 / 1e3;
    let longest = trials.iter().map(|trial| ms(trial)).fold(10.0, f64::max);

    let mut plot = Plot::new(
        Axis::logarithmic(1.0, longest * 1.2),
        Axis::linear(0.0, 1.0),
    );
    for (share, text) in [(0.0, "0 %"), (0.5, "50 %"), (1.0, "100 %")] {
        plot.mark_y(share, text);
    }
    for mark in ticks(plot.x) {
        plot.mark_x(mark, &time(mark * 1e3));
    }

    let servers = names(trials.iter().map(|trial| &*trial.server));
    for server in &servers {
        let mut own: Vec<f64> = trials
            .iter()
            .filter(|trial| trial.server == *server)
            .map(|trial| ms(trial))
            .collect();
        own.sort_by(f64::total_cmp);
        let count = own.len() as f64;
        let steps = own
            .iter()
            .enumerate()
            .map(|(i, gap)| (*gap, (i + 1) as f64 / count));
        plot.line(
            std::iter::once((own[0], 0.0)).chain(steps),
            colour(&servers, server),
        );
    }
    plot.end(
        &servers,
        "share of trials with a gap in acknowledged writes of at most this",
    )
}

/// Acknowledged writes around the failure, one row per trial.
fn time_lines(trials: &[&Trial]) -> String {
    const SHOWN_MS: RangeInclusive<f64> = -250.0..=2500.0;

    let mut plot = Plot::new(
        Axis::linear(*SHOWN_MS.start(), *SHOWN_MS.end()),
        Axis::linear(trials.len() as f64, -1.0),
    );
    for (at, text) in [
        (0.0, "failure"),
        (500.0, "0.5 s"),
        (1000.0, "1 s"),
        (1500.0, "1.5 s"),
        (2000.0, "2 s"),
    ] {
        plot.mark_x(at, text);
    }

    let servers = names(trials.iter().map(|trial| &*trial.server));
    let mut sorted = trials.to_vec();
    sorted.sort_by_key(|trial| servers.iter().position(|name| *name == trial.server));
    for (row, trial) in sorted.iter().enumerate() {
        // One mark per 10 ms.
        let mut marks: Vec<i64> = trial
            .acknowledged_at_ms
            .iter()
            .map(|at| (at / 10.0).floor() as i64)
            .collect();
        marks.dedup();

        let times_ms = marks.iter().map(|mark| *mark as f64 * 10.0);
        for at in times_ms.filter(|at| SHOWN_MS.contains(at)) {
            plot.dot(at, row as f64, colour(&servers, &trial.server));
        }
    }
    plot.end(
        &servers,
        "acknowledged writes around the failure, one row per trial",
    )
}
