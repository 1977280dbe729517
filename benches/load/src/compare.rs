//! Compares two servers by the ratios within pairs of runs, with confidence intervals.

use serde::Serialize;

use crate::measure::Sample;

/// The comparison of two servers under one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    pub load: String,
    /// The numerator of the ratios.
    pub first: String,
    pub second: String,
    pub rows: Vec<Row>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub measure: &'static str,
    pub unit: &'static str,
    /// Medians.
    pub first: f64,
    pub second: f64,
    /// Median of the pairs' ratios, with its confidence interval.
    pub ratio: f64,
    pub low: f64,
    pub high: f64,
    /// The probability that such an interval has the true median.
    pub confidence: f64,
    pub verdict: Verdict,
    pub pairs: usize,
    /// Why the runs cannot tell. Without it, a verdict of `NotShown` means that any difference is
    /// small.
    pub doubt: Option<Doubt>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Doubt {
    #[serde(rename = "too-few-pairs")]
    FewPairs,
    /// The measure is a percentile, and a run had too few samples for it.
    #[serde(rename = "too-few-samples")]
    FewSamples,
    /// The interval includes 1, and also a large difference.
    TooNoisy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Better,
    Worse,
    /// The interval includes 1, or there is a [`Doubt`].
    NotShown,
}

/// A metric of a run.
struct Figure {
    measure: &'static str,
    unit: &'static str,
    higher_is_better: bool,
    of: fn(&Sample) -> Option<f64>,
}

const FIGURES: &[Figure] = &[
    Figure {
        measure: "operations",
        unit: "/s",
        higher_is_better: true,
        of: |run| Some(run.per_second),
    },
    Figure {
        measure: "p50",
        unit: "µs",
        higher_is_better: false,
        of: |run| Some(run.latency_us.p50 as f64),
    },
    Figure {
        measure: "p90",
        unit: "µs",
        higher_is_better: false,
        of: |run| Some(run.latency_us.p90 as f64),
    },
    Figure {
        measure: "p99",
        unit: "µs",
        higher_is_better: false,
        of: |run| Some(run.latency_us.p99 as f64),
    },
    Figure {
        measure: "p99.9",
        unit: "µs",
        higher_is_better: false,
        of: |run| Some(run.latency_us.p999 as f64),
    },
    Figure {
        measure: "max",
        unit: "µs",
        higher_is_better: false,
        of: |run| Some(run.latency_us.max as f64),
    },
    Figure {
        measure: "processor",
        unit: "µs/op",
        higher_is_better: false,
        of: |run| run.cost.map(|cost| cost.cpu_us_per_operation),
    },
    Figure {
        measure: "busiest thread",
        unit: "µs/op",
        higher_is_better: false,
        of: |run| run.cost.map(|cost| cost.busiest_thread_us_per_operation),
    },
    Figure {
        measure: "written",
        unit: "B/op",
        higher_is_better: false,
        of: |run| run.cost.map(|cost| cost.written_bytes_per_operation),
    },
    Figure {
        measure: "memory",
        unit: "MB",
        higher_is_better: false,
        of: |run| run.cost.map(|cost| cost.resident_bytes as f64 / 1e6),
    },
];

/// A difference up to this share is small. Runs of different hours often differ by as much.
pub(crate) const NOISE_MIN: f64 = 0.2;
/// Fewer pairs are not significant.
const PAIRS_MIN: usize = 3;
/// It takes six pairs to reach it.
const CONFIDENCE: f64 = 0.95;

impl Comparison {
    /// The heading of the ratios, with the confidence that all their intervals reach.
    pub(crate) fn ratio_title(&self) -> String {
        let reached = self.rows.iter().map(|row| row.confidence);
        let percent = (100.0 * reached.fold(CONFIDENCE, f64::min)).round();

        let title = format!("{} / {}", self.first, self.second);
        if self.rows.iter().any(|row| row.pairs < PAIRS_MIN) {
            format!("{title} (range; a verdict needs --pairs {PAIRS_MIN})")
        } else {
            format!("{title} ({percent} % confidence interval)")
        }
    }

    /// Compares the runs of one load. Each round has one run of either server.
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let first = samples[0].server.clone();
        let (mut own, mut other): (Vec<&Sample>, Vec<&Sample>) =
            samples.iter().partition(|run| run.server == first);
        own.sort_by_key(|run| run.round);
        other.sort_by_key(|run| run.round);

        let second = other
            .first()
            .map_or_else(String::new, |run| run.server.clone());
        let rows = FIGURES
            .iter()
            .filter_map(|figure| figure.row(&own, &other))
            .collect();
        Self {
            load: samples[0].load.clone(),
            first,
            second,
            rows,
        }
    }
}

impl Figure {
    fn row(&self, own: &[&Sample], other: &[&Sample]) -> Option<Row> {
        let figures = |runs: &[&Sample]| {
            runs.iter()
                .map(|run| (self.of)(run))
                .collect::<Option<Vec<f64>>>()
        };
        let mut row = Row::of(
            self.measure,
            self.unit,
            self.higher_is_better,
            &figures(own)?,
            &figures(other)?,
        )?;

        let mut runs = own.iter().chain(other);
        if runs.any(|run| run.has_too_few_samples_for(self.measure)) {
            row.verdict = Verdict::NotShown;
            row.doubt = Some(Doubt::FewSamples);
        }
        Some(row)
    }
}

impl Row {
    /// Compares the values of two servers, which are in the order of their rounds. `None` if there
    /// is no ratio.
    pub(crate) fn of(
        measure: &'static str,
        unit: &'static str,
        higher_is_better: bool,
        own: &[f64],
        other: &[f64],
    ) -> Option<Self> {
        let ratios: Vec<f64> = own
            .iter()
            .zip(other)
            .filter(|(_, b)| **b > 0.0)
            .map(|(a, b)| a / b)
            .collect();
        if ratios.is_empty() {
            return None;
        }

        let (low, high, confidence) = interval(&ratios);
        let verdict = match (ratios.len() >= PAIRS_MIN, low > 1.0, high < 1.0) {
            (true, true, _) if higher_is_better => Verdict::Better,
            (true, true, _) => Verdict::Worse,
            (true, _, true) if higher_is_better => Verdict::Worse,
            (true, _, true) => Verdict::Better,
            _ => Verdict::NotShown,
        };
        let is_small = low >= 1.0 - NOISE_MIN && high <= 1.0 + NOISE_MIN;
        let doubt = match verdict {
            Verdict::NotShown if ratios.len() < PAIRS_MIN => Some(Doubt::FewPairs),
            Verdict::NotShown if !is_small => Some(Doubt::TooNoisy),
            Verdict::Better | Verdict::Worse | Verdict::NotShown => None,
        };

        Some(Self {
            measure,
            unit,
            first: median(own),
            second: median(other),
            ratio: median(&ratios),
            low,
            high,
            confidence,
            verdict,
            pairs: ratios.len(),
            doubt,
        })
    }

    pub(crate) fn verdict_text(&self) -> &'static str {
        match (self.verdict, self.doubt) {
            (Verdict::Better, _) => "better",
            (Verdict::Worse, _) => "worse",
            (Verdict::NotShown, Some(Doubt::FewPairs)) => "too few pairs to tell",
            (Verdict::NotShown, Some(Doubt::FewSamples)) => "too few samples to tell",
            (Verdict::NotShown, Some(Doubt::TooNoisy)) => "too noisy to tell",
            (Verdict::NotShown, None) => "within the noise",
        }
    }
}

pub(crate) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() % 2 {
        0 => f64::midpoint(values[middle - 1], values[middle]),
        _ => values[middle],
    }
}

/// The ends and the confidence of the sign test's interval for the median: the narrowest that
/// reaches [`CONFIDENCE`], or else the whole range. A bootstrap is too narrow for so few values.
pub(crate) fn interval(ratios: &[f64]) -> (f64, f64, f64) {
    let mut sorted = ratios.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();

    // The probability that exactly `below` ratios are below the median. As a logarithm, it does not
    // underflow.
    let mut log_probability = -(count as f64);
    let mut confidence = 1.0 - 2.0 * log_probability.exp2();
    let mut trimmed = 0;
    for below in 1..count / 2 {
        log_probability += ((count + 1 - below) as f64 / below as f64).log2();
        let narrower = confidence - 2.0 * log_probability.exp2();
        if narrower < CONFIDENCE {
            break;
        }
        confidence = narrower;
        trimmed = below;
    }
    (sorted[trimmed], sorted[count - 1 - trimmed], confidence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::{Latency, histogram};

    fn run(server: &str, round: u32, per_second: f64, p50: u64) -> Sample {
        let mut latency = histogram();
        latency.record(p50).unwrap();
        Sample {
            load: "put:1".to_owned(),
            server: server.to_owned(),
            round,
            operations: 1,
            errors: 0,
            error: None,
            gap_us: 0,
            seconds: 1.0,
            per_second,
            latency_us: Latency::of(&latency),
            curve: Vec::new(),
            cost: None,
            fdatasync_us: None,
            load_average: 0.0,
            open_loop: None,
        }
    }

    fn verdicts(pairs: &[(f64, f64)]) -> Vec<(&'static str, Verdict)> {
        let mut samples = Vec::new();
        for (round, (own, other)) in (0..).zip(pairs) {
            samples.push(run("a", round, *own, 1_000_000 / *own as u64));
            samples.push(run("b", round, *other, 1_000_000 / *other as u64));
        }
        let rows = Comparison::of(&samples).rows;
        rows.iter()
            .filter(|row| ["operations", "p50"].contains(&row.measure))
            .map(|r| (r.measure, r.verdict))
            .collect()
    }

    #[test]
    fn only_significant_differences_are_reported() {
        let faster = [
            (200.0, 100.0),
            (210.0, 100.0),
            (190.0, 100.0),
            (205.0, 101.0),
            (195.0, 99.0),
        ];
        assert_eq!(
            verdicts(&faster),
            [("operations", Verdict::Better), ("p50", Verdict::Better)]
        );
        let slower = faster.map(|(a, b)| (b, a));
        assert_eq!(
            verdicts(&slower),
            [("operations", Verdict::Worse), ("p50", Verdict::Worse)]
        );
        let same = [
            (100.0, 110.0),
            (110.0, 100.0),
            (105.0, 100.0),
            (95.0, 100.0),
            (100.0, 101.0),
        ];
        assert_eq!(
            verdicts(&same),
            [
                ("operations", Verdict::NotShown),
                ("p50", Verdict::NotShown)
            ]
        );
        assert_eq!(
            verdicts(&faster[..2])[0].1,
            Verdict::NotShown,
            "two pairs are not significant"
        );
    }

    #[test]
    fn a_wide_interval_is_not_called_noise() {
        let text = |own: &[f64]| {
            Row::of("p50", "µs", false, own, &[100.0; 3])
                .unwrap()
                .verdict_text()
        };

        assert_eq!(text(&[95.0, 101.0, 110.0]), "within the noise");
        assert_eq!(text(&[20.0, 25.0, 110.0]), "too noisy to tell");
    }

    #[test]
    fn the_interval_is_the_narrowest_with_enough_confidence() {
        for (pairs, expected) in [(3, "1-3 0.750"), (7, "1-7 0.984"), (20, "6-15 0.959")] {
            let ratios: Vec<f64> = (1..=pairs).rev().map(f64::from).collect();
            let (low, high, confidence) = interval(&ratios);
            assert_eq!(format!("{low}-{high} {confidence:.3}"), expected);
        }
    }

    #[test]
    fn ratios_are_computed_within_pairs() {
        // The machine was twice as fast for both in the second half.
        let pairs: Vec<Sample> = [(100.0, 50.0), (100.0, 50.0), (200.0, 100.0), (200.0, 100.0)]
            .iter()
            .zip(0..)
            .flat_map(|((a, b), round)| [run("a", round, *a, 1), run("b", round, *b, 1)])
            .collect();
        let row = Comparison::of(&pairs).rows.remove(0);
        assert_eq!((row.ratio, row.low, row.high), (2.0, 2.0, 2.0));
    }
}
