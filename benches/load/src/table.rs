//! Prints results as text.

use kontiki_output::{Style, print_styled};

use crate::compare::{Comparison, Row, Verdict, median};
use crate::failover::Trial;
use crate::measure::{Sample, histogram};
use crate::servers::Description;

pub(crate) fn print_servers(servers: &[Description]) {
    for server in servers {
        println!(
            "{:<8} version {} at {}",
            server.name,
            server.version,
            server.endpoints.join(",")
        );
        if let Some(command) = &server.command {
            println!("         {command}");
        }
        if let Some(micros) = server.round_trip_us {
            println!(
                "         {} ms of round trip between the members",
                micros as f64 / 1e3
            );
        }
        if let Some(bytes) = server.idle_bytes {
            println!("         {:.1} MB of memory when idle", bytes as f64 / 1e6);
        }
    }
}

/// Prints the runs of one load.
pub(crate) fn print(samples: &[Sample], comparison: Option<&Comparison>) {
    println!("\n{}", samples[0].load);
    match comparison {
        Some(comparison) => print_comparison(comparison),
        None => samples.iter().for_each(print_alone),
    }

    samples
        .iter()
        .filter_map(Sample::trouble)
        .for_each(|trouble| println!("  {trouble}"));
    let probes: Vec<f64> = samples
        .iter()
        .filter_map(|run| run.fdatasync_us)
        .map(|probe| probe.p50 as f64)
        .collect();
    if !probes.is_empty() {
        println!("  fdatasync: {:.0} µs", median(&probes));
    }
}

fn print_alone(run: &Sample) {
    let latency = run.latency_us;
    println!(
        "  {:.0} /s   p50 {} µs   p90 {} µs   p99 {} µs   p99.9 {} µs   max {} µs",
        run.per_second, latency.p50, latency.p90, latency.p99, latency.p999, latency.max
    );
    if let Some(cost) = run.cost {
        println!(
            "  per operation: {:.0} µs of CPU time ({:.1} on the busiest thread), {:.0} bytes written; {:.1} MB of memory",
            cost.cpu_us_per_operation,
            cost.busiest_thread_us_per_operation,
            cost.written_bytes_per_operation,
            cost.resident_bytes as f64 / 1e6
        );
    }
}

/// With two decimals where one would hide a difference.
pub(crate) fn number(value: f64) -> String {
    format!("{value:.*}", if value < 10.0 { 2 } else { 1 })
}

pub(crate) fn print_comparison(comparison: &Comparison) {
    println!(
        "  {:<20} {:>12} {:>12}   ratio ({} %)",
        "",
        comparison.first,
        comparison.second,
        comparison.confidence_percent()
    );
    for Row {
        measure,
        unit,
        first,
        second,
        ratio,
        low,
        high,
        verdict,
        ..
    } in &comparison.rows
    {
        let (style, text) = match verdict {
            Verdict::Better => (Style::Green, "better"),
            Verdict::Worse => (Style::Red, "worse"),
            Verdict::NotShown => (Style::Plain, "no difference shown"),
        };
        let name = format!("{measure} {unit}");
        let first = number(*first);
        let second = number(*second);
        print!("  {name:<20} {first:>12} {second:>12}   ");
        print_styled(
            format_args!("{ratio:.2} ({low:.2}–{high:.2})  {text}"),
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
    let (gap, watch_gap) = ("gap ms p50 p99 max", "watch gap ms p50 p99 max");
    println!(
        "  {:<8} {:>7} {:>11} {gap:>26} {watch_gap:>26}",
        "", "trials", "new leaders"
    );

    let mut names: Vec<&str> = trials.iter().map(|trial| &*trial.server).collect();
    names.sort_unstable();
    names.dedup();
    for name in names {
        let own: Vec<&Trial> = trials.iter().filter(|trial| trial.server == name).collect();
        let gaps = |of: fn(&Trial) -> u64| {
            let mut gaps = histogram();
            own.iter()
                .for_each(|trial| gaps.saturating_record(of(trial)));
            let ms = |quantile| gaps.value_at_quantile(quantile) as f64 / 1e3;
            format!("{:.0} {:.0} {:.0}", ms(0.5), ms(0.99), ms(1.0))
        };
        let sum = |of: fn(&Trial) -> usize| own.iter().map(|trial| of(trial)).sum::<usize>();
        println!(
            "  {name:<8} {:>7} {:>11} {:>26} {:>26}   {} errors, {} writes lost, {} events lost, {} duplicated",
            own.len(),
            sum(|trial| usize::from(trial.new_leader)),
            gaps(|trial| trial.gap_us),
            gaps(|trial| trial.watch_gap_us),
            sum(|trial| trial.errors),
            sum(|trial| trial.lost_writes),
            sum(|trial| trial.lost_events),
            sum(|trial| trial.doubled_events)
        );
    }
}
