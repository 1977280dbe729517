//! What the loads have measured, and its comparison between two clusters.

use serde::Serialize;

use crate::compare::{Comparison, Row};
use crate::plots;
use crate::report::figures::{Figures, Measure};
use crate::report::page;
use crate::servers::Description;
use crate::units::quantity;

#[derive(Default, Serialize)]
pub(crate) struct Results {
    /// The report has them.
    #[serde(skip)]
    pub servers: Vec<Description>,
    pub runs: Vec<Run>,
    pub comparisons: Vec<Comparison>,
}

/// One run of one load on one cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Run {
    pub load: String,
    pub server: String,
    pub round: u32,
    pub results: Vec<Line>,
    /// Requests that failed.
    pub errors: u64,
    /// The first error.
    pub error: Option<String>,
    /// Simulated nodes that were found dead although they sent heartbeats; `None` if the load has
    /// no nodes.
    pub nodes_declared_dead: Option<u32>,
}

/// The figures about one thing that a load does.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    pub what: String,
    pub figures: Vec<Figure>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Figure {
    pub measure: &'static str,
    pub unit: &'static str,
    pub value: f64,
    #[serde(skip)]
    higher_is_better: bool,
}

impl Figure {
    /// Less is better.
    pub(crate) fn cost(measure: &'static str, value: f64, unit: &'static str) -> Self {
        Self {
            measure,
            unit,
            value,
            higher_is_better: false,
        }
    }

    /// More is better.
    pub(crate) fn gain(measure: &'static str, value: f64, unit: &'static str) -> Self {
        Self {
            measure,
            unit,
            value,
            higher_is_better: true,
        }
    }

    pub(crate) fn rate(measure: &'static str, per_second: f64) -> Self {
        Self::gain(measure, per_second, "/s")
    }
}

impl Results {
    pub(crate) fn figures(&self) -> Figures {
        let mut figures = Figures::default();
        for run in &self.runs {
            for line in &run.results {
                for figure in &line.figures {
                    let measure = if figure.higher_is_better {
                        Measure::gain
                    } else {
                        Measure::cost
                    };
                    figures.add(
                        &run.server,
                        &line.what,
                        measure(figure.measure, figure.unit),
                        figure.value,
                    );
                }
            }
        }

        // These are sums, so that one bad run among good ones shows.
        for runs in self.runs.chunk_by(|one, next| one.load == next.load) {
            for server in &self.servers {
                let own = || runs.iter().filter(|run| run.server == server.name);
                let errors: u64 = own().map(|run| run.errors).sum();
                let load = &runs[0].load;
                figures.add(
                    &server.name,
                    load,
                    Measure::cost("errors", ""),
                    errors as f64,
                );

                if let Some(dead) = own()
                    .filter_map(|run| run.nodes_declared_dead)
                    .reduce(u32::saturating_add)
                {
                    figures.add(
                        &server.name,
                        load,
                        Measure::cost("dead nodes", ""),
                        dead.into(),
                    );
                }
            }
        }
        figures
    }

    pub(crate) fn sections(&self) -> String {
        let section = |comparison: &Comparison| {
            page::section(&comparison.load, &plots::comparison(comparison))
        };
        self.comparisons.iter().map(section).collect()
    }
}

impl Line {
    pub(crate) fn print(&self) {
        let text =
            |figure: &Figure| format!("{} {}", figure.measure, quantity(figure.value, figure.unit));
        println!(
            "{:<46} {}",
            self.what,
            self.figures.iter().map(text).collect::<Vec<_>>().join(", ")
        );
    }
}

impl Run {
    fn value(&self, what: &str, measure: &str) -> Option<f64> {
        let line = self.results.iter().find(|line| line.what == what)?;
        Some(
            line.figures
                .iter()
                .find(|figure| figure.measure == measure)?
                .value,
        )
    }

    /// Prints what went wrong, and for simulated nodes also that nothing did.
    pub(crate) fn print_faults(&self) {
        let run = format!("{}, round {}", self.server, self.round + 1);
        if let Some(error) = &self.error {
            println!("  {run}: {} errors, the first: {error}", self.errors);
        }
        if let Some(dead) = self.nodes_declared_dead {
            println!("  {run}: {dead} nodes falsely declared dead");
        }
    }
}

/// Compares the runs of one load, line by line. A figure that only one cluster has is left out.
pub(crate) fn compare(runs: &[Run], [first, second]: [&str; 2]) -> Vec<Comparison> {
    let values = |server: &str, line: &Line, figure: &Figure| -> Option<Vec<f64>> {
        runs.iter()
            .filter(|run| run.server == server)
            .map(|run| run.value(&line.what, figure.measure))
            .collect()
    };
    let row = |line: &Line, figure: &Figure| {
        let own = values(first, line, figure)?;
        let other = values(second, line, figure)?;
        Row::of(
            figure.measure,
            figure.unit,
            figure.higher_is_better,
            &own,
            &other,
        )
    };
    let comparison = |line: &Line| Comparison {
        load: line.what.clone(),
        first: first.to_owned(),
        second: second.to_owned(),
        rows: line
            .figures
            .iter()
            .filter_map(|figure| row(line, figure))
            .collect(),
    };
    let lines = runs.iter().take(1).flat_map(|run| &run.results);
    lines
        .map(comparison)
        .filter(|comparison| !comparison.rows.is_empty())
        .collect()
}

/// The figure `measure` of a run, as a multiple of the same in a run of a smaller size.
pub(crate) fn growth(run: &Run, smaller: &Run, measure: &'static str) -> Option<Figure> {
    let value = |run: &Run| {
        run.results
            .iter()
            .find_map(|line| run.value(&line.what, measure))
    };
    Some(Figure::cost(measure, value(run)? / value(smaller)?, "×"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::Verdict;

    fn run(server: &str, figures: &[Figure]) -> Run {
        let results = vec![Line {
            what: "create".to_owned(),
            figures: figures.to_vec(),
        }];
        Run {
            server: server.to_owned(),
            results,
            ..Run::default()
        }
    }

    #[test]
    fn figures_that_both_clusters_have_are_compared_in_their_own_direction() {
        let fast = [
            Figure::rate("rate", 400.0),
            Figure::cost("p50", 2.0, "ms"),
            Figure::cost("CPU", 1.0, "µs"),
        ];
        let slow = [Figure::rate("rate", 100.0), Figure::cost("p50", 8.0, "ms")];
        let runs = ["a", "b", "b", "a", "a", "b"]
            .map(|name| run(name, if name == "a" { &fast } else { &slow }));
        let rows = compare(&runs, ["a", "b"]).remove(0).rows;
        let rows = Vec::from_iter(rows.iter().map(|row| (row.measure, row.ratio, row.verdict)));
        assert_eq!(
            rows,
            [
                ("rate", 4.0, Verdict::Better),
                ("p50", 0.25, Verdict::Better)
            ]
        );
        assert_eq!(growth(&runs[1], &runs[0], "p50").unwrap().value, 4.0);
    }
}
