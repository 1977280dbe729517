//! Counters, gauges and histograms that a module declares as statics, and that a scrape writes to a
//! [`Page`].
//!
//! A sample finds its series by a hash of the label values, so only the first one allocates.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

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
    series: Mutex<BTreeMap<u64, Series<N>>>,
}

#[derive(Debug)]
struct Series<const N: usize> {
    values: [String; N],
    /// The value, or the sum of a histogram.
    total: f64,
    /// Not cumulative. The last one is for samples above all bounds.
    buckets: Vec<u64>,
}

/// `COUNT` bounds, each `factor` times the previous one.
#[must_use]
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
    #[must_use]
    pub const fn counter(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
    ) -> Self {
        Self {
            name,
            help,
            kind: Kind::Counter,
            labels,
            bounds: &[],
            series: Mutex::new(BTreeMap::new()),
        }
    }

    #[must_use]
    pub const fn gauge(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        Self {
            name,
            help,
            kind: Kind::Gauge,
            labels,
            bounds: &[],
            series: Mutex::new(BTreeMap::new()),
        }
    }

    #[must_use]
    pub const fn histogram(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        bounds: &'static [f64],
    ) -> Self {
        Self {
            name,
            help,
            kind: Kind::Histogram,
            labels,
            bounds,
            series: Mutex::new(BTreeMap::new()),
        }
    }

    /// Changes a counter or a gauge. Adding 0 makes a series appear, so that a rate sees its first
    /// increase.
    pub fn add(&self, values: [&str; N], amount: f64) {
        self.update(values, |series| series.total += amount);
    }

    pub fn set(&self, values: [&str; N], value: f64) {
        self.update(values, |series| series.total = value);
    }

    /// Adds a sample to a histogram.
    pub fn observe(&self, values: [&str; N], sample: f64) {
        let bucket = self.bounds.partition_point(|bound| *bound < sample);
        self.update(values, |series| {
            series.total += sample;
            series.buckets[bucket] += 1;
        });
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.lock().clear();
    }

    pub fn write(&self, page: &mut Page) {
        page.family_of_kind(self.name, self.kind, self.help);
        if N == 0 {
            self.update([""; N], |_| {});
        }
        let all = self.lock();
        let mut sorted = Vec::from_iter(all.values());
        sorted.sort_by_key(|series| &series.values);
        for Series {
            values,
            total,
            buckets,
        } in sorted
        {
            let labels = Vec::from_iter(
                self.labels
                    .into_iter()
                    .zip(values.iter().map(String::as_str)),
            );
            match self.kind {
                Kind::Counter | Kind::Gauge => page.add(&labels, *total),
                Kind::Histogram => {
                    let cumulative = buckets.iter().scan(0, |below, count| {
                        *below += count;
                        Some(*below)
                    });
                    let bounded = self.bounds.iter().copied().zip(cumulative);
                    page.add_histogram(&labels, bounded, *total, buckets.iter().sum());
                }
            }
        }
    }

    fn update(&self, values: [&str; N], change: impl FnOnce(&mut Series<N>)) {
        let mut hasher = DefaultHasher::new();
        values.hash(&mut hasher);
        let hash = hasher.finish();
        let mut all = self.lock();
        if all.len() >= SERIES_MAX && !all.contains_key(&hash) {
            return;
        }
        let new = || Series {
            values: values.map(str::to_owned),
            total: 0.0,
            buckets: vec![0; self.bounds.len() + 1],
        };
        change(all.entry(hash).or_insert_with(new));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Series<N>>> {
        self.series.lock().unwrap_or_else(PoisonError::into_inner)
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
