//! Answers "how fast is my cluster?" in half a minute, on one screen.
//!
//! Each round runs every load briefly, so that a slow moment of the machine shows as noise of all
//! figures, and not as the result of one load. The [`evidence`] beside the writes tells what
//! they have waited for.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Result;

use super::bottleneck::Bottleneck;
use super::evidence::{self, Seen};
use super::results::Results;
use super::rounds::successful;
use crate::load::{Kind, Load, OVERVIEW};
use crate::measure::{self, Sample};
use crate::progress::Progress;
use crate::report::figures::Figure;
use crate::servers::Server;
use crate::tally::Plan;
use crate::{drive, table};

pub(super) const DURATION: Duration = Duration::from_millis(1200);
pub(super) const WARM_UP: Duration = Duration::from_millis(200);

const BAR_WIDTH: usize = 18;

pub(super) async fn run(
    server: &Server,
    plan: &Plan,
    runs: u32,
    results: &mut Results,
) -> Result<()> {
    let cores_at_rest = evidence::cores_at_rest(server).await;
    let mut alone = Seen::default();
    let mut crowded = Seen::default();
    let progress = Progress::new();
    let steps = runs as usize * OVERVIEW.len();

    for round in 0..runs {
        if !progress.is_shown() {
            eprintln!("round {} of {runs}", round + 1);
        }
        for (number, load) in OVERVIEW.into_iter().enumerate() {
            let step = round as usize * OVERVIEW.len() + number;
            progress.show(&progress_line(step, steps, plan, load));

            let running = drive::run(load, server, plan, round);
            let sample = match (load.kind, load.clients) {
                (Kind::Put, 1) => alone.observe(server, running).await,
                (Kind::Put, _) => crowded.observe(server, running).await,
                _ => running.await,
            };
            let sample = sample
                .and_then(|sample| successful(sample, server))
                .inspect_err(|_| progress.end())?;
            results.runs.push(sample);
        }
    }
    progress.end();

    let evidence = evidence::of(server, &alone, &crowded, cores_at_rest).await;
    results.bottleneck = Some(Bottleneck::of(evidence));
    Ok(())
}

fn progress_line(step: usize, steps: usize, plan: &Plan, load: Load) -> String {
    let bar = "#".repeat(BAR_WIDTH * step / steps);
    let left_s = (plan.warm_up + plan.duration).as_secs_f64() * (steps - step) as f64;
    format!("[{bar:.<BAR_WIDTH$}] {left_s:2.0} s left: {}", title(load))
}

fn title(load: Load) -> String {
    let (what, who) = match load.kind {
        Kind::Put => ("Write", "client"),
        Kind::Get => ("Read", "client"),
        _ => ("Watch", "watcher"),
    };
    let plural = if load.clients == 1 { "" } else { "s" };
    format!("{what}, {} {who}{plural}", load.clients)
}

pub(super) fn text(results: &Results) -> String {
    let figures = results.figures();
    let row = |load: Load| {
        let figure = |measure: &str| figures.get(&format!("{load}/{measure}"));
        let text = |measure: &str| figure(measure).map(Figure::marked_text).unwrap_or_default();
        let noise = figure("p50").map(Figure::noise_text).unwrap_or_default();
        [
            title(load),
            text("rate"),
            text("p50"),
            noise,
            text("p99"),
            load.to_string(),
        ]
    };
    let titles = ["", "rate", "p50", "noise", "p99", "load"].map(str::to_owned);

    let rows = [titles].into_iter().chain(OVERVIEW.map(row));
    let mut text = format!("\n{}\n", table::columns(rows, 1..5));
    let runs: Vec<&Sample> = results.runs.iter().collect();
    for trouble in measure::troubles(&runs) {
        let _ = writeln!(text, "{trouble}");
    }
    for line in results.bottleneck.iter().flat_map(Bottleneck::lines) {
        let _ = writeln!(text, "{line}");
    }
    text
}
