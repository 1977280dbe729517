//! Reads the results of criterion and `kontiki bench`, and reads and writes the history.
//!
//! Searches for keys instead of parsing JSON, because xtask has no dependencies and both formats
//! are pinned.

/// A measured value.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    pub name: String,
    pub median: f64,
    pub unit: &'static str,
}

impl Figure {
    /// A line of the history. Names contain no quotes.
    pub fn line(&self, time: u64, commit: &str) -> String {
        let Self { name, median, unit } = self;
        format!(
            r#"{{"time":{time},"commit":"{commit}","name":"{name}","median":{median},"unit":"{unit}"}}"#
        )
    }

    /// The last one with this name.
    pub fn before(&self, history: &str) -> Option<f64> {
        let mark = format!("\"name\":\"{}\",", self.name);
        history
            .lines()
            .rev()
            .find_map(|line| number(after(line, &mark)?, "\"median\":"))
    }
}

/// Reads the two files of a benchmark.
pub fn from_criterion(benchmark: &str, estimates: &str) -> Option<Figure> {
    let name = string(benchmark, "\"full_id\":")?.to_owned();
    // Criterion does not record the unit.
    let unit = if name.starts_with("allocations/") {
        "allocations"
    } else {
        "ns"
    };

    Some(Figure {
        name,
        median: number(after(estimates, "\"median\":")?, "\"point_estimate\":")?,
        unit,
    })
}

/// Reads Kontiki's throughput and median latency under each load, and its gap after each fault:
/// medians of all rounds.
pub fn from_kontiki_bench(results: &str) -> Vec<Figure> {
    let mut series: Vec<(String, &'static str, Vec<f64>)> = Vec::new();
    let mut note = |name: String, value: Option<f64>, unit| match series
        .iter_mut()
        .find(|known| known.0 == name)
    {
        Some((_, _, values)) => values.extend(value),
        None => series.extend(value.map(|value| (name, unit, vec![value]))),
    };

    let is_ours = |record: &&str| string(record, "\"server\":") == Some("kontiki");
    for run in results.split("\"load\":").skip(1).filter(is_ours) {
        let (Some(load), Some(rate)) = (string(run, ""), number(run, "\"per_second\":")) else {
            continue;
        };
        note(format!("{load} rate"), Some(rate), "/s");
        note(load.to_owned(), number(run, "\"p50\":"), "µs");
    }

    for trial in results.split("\"fault\":").skip(1).filter(is_ours) {
        let Some(fault) = string(trial, "") else {
            continue;
        };
        note(
            format!("leader-{fault} gap"),
            number(trial, "\"gap_us\":"),
            "µs",
        );
    }

    let figure = |(name, unit, values)| Figure {
        name: format!("kontiki bench/{name}"),
        median: median(values),
        unit,
    };
    series.into_iter().map(figure).collect()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 {
        values[middle]
    } else {
        (values[middle - 1] + values[middle]) / 2.0
    }
}

/// Everything after `mark`.
pub fn after<'a>(text: &'a str, mark: &str) -> Option<&'a str> {
    text.split_once(mark).map(|(_, rest)| rest)
}

fn string<'a>(text: &'a str, mark: &str) -> Option<&'a str> {
    after(text, mark)?
        .trim_start()
        .strip_prefix('"')?
        .split('"')
        .next()
}

fn number(text: &str, mark: &str) -> Option<f64> {
    after(text, mark)?
        .trim_start()
        .split([',', '}', '\n'])
        .next()?
        .trim()
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figure(name: &str, median: f64, unit: &'static str) -> Figure {
        Figure {
            name: name.to_owned(),
            median,
            unit,
        }
    }

    #[test]
    fn criterions_median_is_read() {
        let benchmark = r#"{"group_id":"range/one","function_id":null,"full_id":"range/one","title":"range/one"}"#;
        let estimates = r#"{"mean":{"point_estimate":9.5},"median":{"confidence_interval":{"confidence_level":0.95,
            "lower_bound":1.0,"upper_bound":2.0},"point_estimate":1.25,"standard_error":0.01}}"#;
        assert_eq!(
            from_criterion(benchmark, estimates),
            Some(figure("range/one", 1.25, "ns"))
        );
        assert_eq!(from_criterion("", estimates), None);
    }

    #[test]
    fn runs_and_gaps_of_kontiki_bench_are_read() {
        let results = r#"{
  "runs": [
    { "load": "put:64", "server": "kontiki", "per_second": 1234.5, "latency_us": { "p50": 51, "p90": 90 }, "cost": null },
    { "load": "get:64", "server": "etcd", "per_second": 1.0, "latency_us": { "p50": 900 } },
    { "load": "get:64", "server": "kontiki", "per_second": 8000.0, "latency_us": { "p50": 8 } },
    { "load": "get:64", "server": "kontiki", "per_second": 10000.0, "latency_us": { "p50": 6 } }
  ],
  "failovers": [
    { "fault": "kill", "server": "kontiki", "gap_us": 300, "watch_gap_us": 1 },
    { "fault": "kill", "server": "kontiki", "gap_us": 100, "watch_gap_us": 1 }
  ]
}"#;
        let expected = [
            figure("kontiki bench/put:64 rate", 1234.5, "/s"),
            figure("kontiki bench/put:64", 51.0, "µs"),
            figure("kontiki bench/get:64 rate", 9000.0, "/s"),
            figure("kontiki bench/get:64", 7.0, "µs"),
            figure("kontiki bench/leader-kill gap", 200.0, "µs"),
        ];
        assert_eq!(from_kontiki_bench(results), expected);
    }
}
