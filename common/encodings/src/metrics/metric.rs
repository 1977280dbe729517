//! Counters, gauges and histograms that a module declares as statics, and that a scrape writes to a
//! [`Page`].
//!
//! Each is a vector of the `prometheus` crate, created on first use. What it adds is a limit on the
//! number of series, because users choose some of the label values.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use prometheus::core::Collector as _;
use prometheus::proto::LabelPair;
use prometheus::{CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts};

use super::{Kind, Page};

/// Series of one metric. Samples with further label values are dropped.
const SERIES_MAX: usize = 256;

/// A family of series with `N` labels.
#[derive(Debug)]
pub struct Metric<const N: usize> {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    labels: [&'static str; N],
    bounds: &'static [f64],
    vector: OnceLock<Vector>,
    /// Hashes of the label values that have a series.
    known: Mutex<BTreeSet<u64>>,
}

#[derive(Debug)]
enum Vector {
    Counters(CounterVec),
    Gauges(GaugeVec),
    Histograms(HistogramVec),
}

impl Vector {
    fn write(&self, page: &mut Page) {
        let families = match self {
            Self::Counters(counters) => counters.collect(),
            Self::Gauges(gauges) => gauges.collect(),
            Self::Histograms(histograms) => histograms.collect(),
        };

        for mut family in families {
            family.mut_metric().sort_by(|one, other| {
                let [one, other] =
                    [one, other].map(|series| series.get_label().iter().map(LabelPair::value));
                one.cmp(other)
            });
            page.add_collected(&family);
        }
    }
}

/// `COUNT` bounds, each `factor` times the previous one.
pub const fn exponential<const COUNT: usize>(first: f64, factor: f64) -> [f64; COUNT] {
    let mut bounds = [first; COUNT];
    let mut at = 1;
    while at < COUNT {
        bounds[at] = bounds[at - 1] * factor;
        at += 1;
    }
    bounds
}

impl<const N: usize> Metric<N> {
    pub const fn counter(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
    ) -> Self {
        Self::new(name, help, Kind::Counter, labels, &[])
    }

    pub const fn gauge(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        Self::new(name, help, Kind::Gauge, labels, &[])
    }

    pub const fn histogram(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        bounds: &'static [f64],
    ) -> Self {
        Self::new(name, help, Kind::Histogram, labels, bounds)
    }

    const fn new(
        name: &'static str,
        help: &'static str,
        kind: Kind,
        labels: [&'static str; N],
        bounds: &'static [f64],
    ) -> Self {
        Self {
            name,
            help,
            kind,
            labels,
            bounds,
            vector: OnceLock::new(),
            known: Mutex::new(BTreeSet::new()),
        }
    }

    /// Changes a counter or a gauge. Adding 0 makes a series appear, so that a rate sees its first
    /// increase.
    pub fn add(&self, values: [&str; N], amount: f64) {
        match self.admit(values) {
            Some(Vector::Counters(counters)) => counters.with_label_values(&values).inc_by(amount),
            Some(Vector::Gauges(gauges)) => gauges.with_label_values(&values).add(amount),
            Some(Vector::Histograms(histograms)) => drop(histograms.with_label_values(&values)),
            None => {}
        }
    }

    /// Sets a gauge or a counter.
    pub fn set(&self, values: [&str; N], value: f64) {
        match self.admit(values) {
            Some(Vector::Gauges(gauges)) => gauges.with_label_values(&values).set(value),
            Some(Vector::Counters(counters)) => {
                let counter = counters.with_label_values(&values);
                counter.reset();
                counter.inc_by(value);
            }
            Some(Vector::Histograms(_)) | None => {}
        }
    }

    /// Adds a sample to a histogram.
    pub fn observe(&self, values: [&str; N], sample: f64) {
        if let Some(Vector::Histograms(histograms)) = self.admit(values) {
            histograms.with_label_values(&values).observe(sample);
        }
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.known().clear();
        match self.vector() {
            Vector::Counters(counters) => counters.reset(),
            Vector::Gauges(gauges) => gauges.reset(),
            Vector::Histograms(histograms) => histograms.reset(),
        }
    }

    pub fn write(&self, page: &mut Page) {
        // Without labels, the one series exists from the start.
        if N == 0 {
            self.add([""; N], 0.0);
        }

        self.vector().write(page);
    }

    /// The vector, unless a series for `values` would be one too many.
    fn admit(&self, values: [&str; N]) -> Option<&Vector> {
        let mut hasher = DefaultHasher::new();
        values.hash(&mut hasher);
        let hash = hasher.finish();

        let mut known = self.known();
        if known.len() < SERIES_MAX {
            known.insert(hash);
        }
        known.contains(&hash).then(|| self.vector())
    }

    fn vector(&self) -> &Vector {
        self.vector.get_or_init(|| {
            let options = Opts::new(self.name, self.help);
            let created = match self.kind {
                Kind::Counter => CounterVec::new(options, &self.labels).map(Vector::Counters),
                Kind::Gauge => GaugeVec::new(options, &self.labels).map(Vector::Gauges),
                Kind::Histogram => {
                    let options = HistogramOpts::from(options).buckets(self.bounds.to_vec());
                    HistogramVec::new(options, &self.labels).map(Vector::Histograms)
                }
            };
            created.expect("the names of metrics and labels are valid")
        })
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples<const N: usize>(metric: &Metric<N>) -> Vec<String> {
        let mut page = Page::default();
        metric.write(&mut page);
        page.into_text()
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn a_bucket_includes_its_bound_and_those_below() {
        static WAIT: Metric<0> = Metric::histogram("h", "H", [], &exponential::<2>(1.0, 4.0));
        [1.0, 3.0, 5.0]
            .into_iter()
            .for_each(|sample| WAIT.observe([], sample));
        let expected = [
            r#"h_bucket{le="1"} 1"#,
            r#"h_bucket{le="4"} 2"#,
            r#"h_bucket{le="+Inf"} 3"#,
        ];

        assert_eq!(
            samples(&WAIT),
            [&expected[..], &["h_sum 9", "h_count 3"]].concat()
        );
    }

    #[test]
    fn series_are_sorted_by_their_labels_until_they_are_cleared() {
        let metric = Metric::gauge("g", "G", ["name"]);
        metric.set(["b"], 3.0);
        metric.add(["b"], -1.0);
        metric.add(["a"], 0.0);
        assert_eq!(samples(&metric), [r#"g{name="a"} 0"#, r#"g{name="b"} 2"#]);

        metric.clear();
        assert!(samples(&metric).is_empty());
    }

    #[test]
    fn the_number_of_series_is_limited_and_known_ones_go_on() {
        let metric = Metric::counter("c", "C", ["name"]);
        (0..SERIES_MAX * 2)
            .chain([0])
            .for_each(|number| metric.add([&number.to_string()], 1.0));
        let samples = samples(&metric);
        assert_eq!(
            (samples.len(), samples[0].as_str()),
            (SERIES_MAX, r#"c{name="0"} 2"#)
        );
    }
}
