//! Prints results as text.

use std::ops::Range;

use kontiki_output::{Style, print_styled};

use crate::compare::{Comparison, Verdict, median};
use crate::failover::Trial;
use crate::measure::{self, Sample};
use crate::servers::Description;
use crate::units::{FEW_SAMPLES_NOTE, marked, quantity, time};

/// Indented lines with aligned cells. The columns in `numeric` are aligned to the right.
pub(crate) fn columns<const N: usize>(
    rows: impl IntoIterator<Item = [String; N]>,
    numeric: Range<usize>,
) -> String {
    let rows: Vec<[String; N]> = rows.into_iter().collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();

    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = width(column).unwrap_or(0);
            line += &if numeric.contains(&column) {
                format!("   {cell:>width$}")
            } else {
                format!("  {cell:<width$}")
            };
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}

pub(crate) fn print_servers(servers: &[Description]) {
    for server in servers {
        let mut line = match servers.len() {
            1 => format!("Measuring {server}"),
            _ => format!("{}: {server}", server.name),
        };
        if let Some(micros) = server.round_trip_us {
            line += &format!(", with members {} apart", time(micros as f64));
        }
        if let Some(bytes) = server.idle_bytes {
            line += &format!("; {} when idle", quantity(bytes as f64, "B"));
        }
        println!("{line}");
    }
}

/// Prints the runs of one load.
pub(crate) fn print(samples: &[Sample], comparison: Option<&Comparison>) {
    println!("\n{}", samples[0].load);
    match comparison {
        Some(comparison) => print_comparison(comparison),
        None => samples.iter().for_each(print_alone),
    }

    // A comparison says so in its verdicts.
    let is_marked = |run: &Sample| run.has_too_few_samples_for("p99.9");
    if comparison.is_none() && samples.iter().any(is_marked) {
        println!("  {FEW_SAMPLES_NOTE}");
    }

    let runs: Vec<&Sample> = samples.iter().collect();
    for trouble in measure::troubles(&runs) {
        println!("  {trouble}");
    }

    let probes: Vec<f64> = samples
        .iter()
        .filter_map(|run| run.fdatasync_us)
        .map(|probe| probe.p50 as f64)
        .collect();
    if !probes.is_empty() {
        println!("  fdatasync: {}", time(median(&probes)));
    }
}

fn print_alone(run: &Sample) {
    let latency = run.latency_us;
    let all = [
        ("p50", latency.p50),
        ("p90", latency.p90),
        ("p99", latency.p99),
        ("p99.9", latency.p999),
        ("max", latency.max),
    ];
    let latencies = all.map(|(name, micros)| {
        let text = format!("{name} {}", time(micros as f64));
        marked(text, run.has_too_few_samples_for(name))
    });
    let rate = quantity(run.per_second, "/s");
    println!("  {rate}   {}", latencies.join("   "));

    if let Some(cost) = run.cost {
        println!(
            "  per operation: {} of CPU time ({} on the busiest thread), {} written; {} of memory",
            time(cost.cpu_us_per_operation),
            time(cost.busiest_thread_us_per_operation),
            quantity(cost.written_bytes_per_operation, "B"),
            quantity(cost.resident_bytes as f64, "B")
        );
    }
}

pub(crate) fn print_comparison(comparison: &Comparison) {
    let Comparison { first, second, .. } = comparison;
    println!(
        "  {:<16} {first:>12} {second:>12}   {}",
        "",
        comparison.ratio_title()
    );

    for row in &comparison.rows {
        let style = match row.verdict {
            Verdict::Better => Style::Green,
            Verdict::Worse => Style::Red,
            Verdict::NotShown => Style::Plain,
        };
        let [first, second] = [row.first, row.second].map(|value| quantity(value, row.unit));
        print!("  {:<16} {first:>12} {second:>12}   ", row.measure);
        print_styled(
            format_args!(
                "{:.2} ({:.2}–{:.2})  {}",
                row.ratio,
                row.low,
                row.high,
                row.verdict_text()
            ),
            |_| style,
        );
        println!();
    }
}

/// Prints the trials of one fault.
pub(crate) fn print_failovers(trials: &[Trial]) {
    println!("\n{}", trials[0].fault);
    if let Some(note) = trials[0].fault.note() {
        println!("  {note}");
    }

    let mut names: Vec<&str> = trials.iter().map(|trial| &*trial.server).collect();
    names.sort_unstable();
    names.dedup();
    let row = |name| failover_row(name, trials);

    let titles = [
        "",
        "new leaders",
        "gap",
        "longest",
        "watch gap",
        "longest",
        "",
    ]
    .map(str::to_owned);
    print!(
        "{}",
        columns([titles].into_iter().chain(names.into_iter().map(row)), 1..6)
    );
}

/// Sums up the trials of the server `name`.
fn failover_row(name: &str, trials: &[Trial]) -> [String; 7] {
    let own: Vec<&Trial> = trials.iter().filter(|trial| trial.server == name).collect();
    let gaps = |of: fn(&Trial) -> u64| {
        let gaps: Vec<f64> = own.iter().map(|trial| of(trial) as f64).collect();
        [median(&gaps), gaps.iter().copied().fold(0.0, f64::max)].map(time)
    };
    let sum = |of: fn(&Trial) -> usize| own.iter().map(|trial| of(trial)).sum::<usize>();

    let [gap, longest_gap] = gaps(|trial| trial.gap_us);
    let [watch_gap, longest_watch_gap] = gaps(|trial| trial.watch_gap_us);
    let harm = format!(
        "{} errors, {} writes lost, {} events lost, {} duplicated",
        sum(|trial| trial.errors),
        sum(|trial| trial.lost_writes),
        sum(|trial| trial.lost_events),
        sum(|trial| trial.doubled_events)
    );
    let leaders = format!(
        "{} of {}",
        sum(|trial| usize::from(trial.new_leader)),
        own.len()
    );
    [
        name.to_owned(),
        leaders,
        gap,
        longest_gap,
        watch_gap,
        longest_watch_gap,
        harm,
    ]
}
