//! Writes what the `prometheus` crate has collected.

use prometheus::proto::{Metric, MetricFamily, MetricType};

use super::{Kind, Page};

impl Page {
    /// Adds a family with its samples, in their order.
    ///
    /// # Panics
    /// For a summary, or a family without a type.
    pub fn add_collected(&mut self, family: &MetricFamily) {
        let kind = match family.get_field_type() {
            MetricType::COUNTER => Kind::Counter,
            MetricType::GAUGE => Kind::Gauge,
            MetricType::HISTOGRAM => Kind::Histogram,
            MetricType::SUMMARY | MetricType::UNTYPED => {
                unreachable!("{}: summaries are not used", family.name())
            }
        };

        self.family_of_kind(family.name(), kind, family.help());
        for metric in family.get_metric() {
            add(self, kind, metric);
        }
    }
}

fn add(page: &mut Page, kind: Kind, metric: &Metric) {
    let labels: Vec<_> = metric
        .get_label()
        .iter()
        .map(|label| (label.name(), label.value()))
        .collect();
    match kind {
        Kind::Counter => page.add(&labels, metric.get_counter().get_value()),
        Kind::Gauge => page.add(&labels, metric.get_gauge().get_value()),
        Kind::Histogram => {
            let histogram = metric.get_histogram();
            // `add_histogram` writes the `+Inf` bucket itself.
            let finite = histogram
                .get_bucket()
                .iter()
                .filter(|bucket| bucket.upper_bound().is_finite());
            let buckets = finite.map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()));
            page.add_histogram(
                &labels,
                buckets,
                histogram.get_sample_sum(),
                histogram.get_sample_count(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus::core::Collector;
    use prometheus::{Histogram, HistogramOpts, IntGaugeVec, Opts};

    use super::*;
    use crate::metrics::Notation;

    #[test]
    fn a_family_has_a_header_and_a_line_for_each_sample() {
        let histogram =
            Histogram::with_opts(HistogramOpts::new("h", "Of\ntwo.").buckets(vec![0.5, 1e6]))
                .unwrap();
        histogram.observe(0.25);
        histogram.observe(2e6);
        let gauges = IntGaugeVec::new(Opts::new("g", "One \"g\"."), &["b", "a"]).unwrap();
        gauges.with_label_values(&["\"\\\n", "x"]).set(3_000_000);
        let expected = "\
# HELP h Of\\ntwo.
# TYPE h histogram
h_bucket{le=\"0.5\"} 1
h_bucket{le=\"1e+06\"} 1
h_bucket{le=\"+Inf\"} 2
h_sum 2.00000025e+06
h_count 2
# HELP g One \"g\".
# TYPE g gauge
g{a=\"x\",b=\"\\\"\\\\\\n\"} 3e+06
";
        let mut page = Page::new(Notation::Go);
        for family in [histogram.collect(), gauges.collect()].concat() {
            page.add_collected(&family);
        }

        assert_eq!(page.into_text(), expected);
    }
}
