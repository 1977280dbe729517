//! Reads the few Prometheus metrics that describe a server's build and its waits.

use std::collections::BTreeMap;

pub(crate) const ROUND_TRIP_METRIC: &str = "etcd_network_peer_round_trip_time_seconds";

/// One page of `/metrics`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrape(BTreeMap<String, f64>);

/// The observations of one histogram.
#[derive(Debug, Default)]
pub(crate) struct Distribution {
    /// The value of the label that tells it from the histogram's other distributions.
    label: Option<String>,
    buckets: Vec<Bucket>,
    sum: f64,
    count: f64,
}

/// The number of observations that do not exceed a bound.
#[derive(Debug)]
struct Bucket {
    bound: f64,
    count: f64,
}

/// One sample of a metric.
struct Series<'a> {
    /// The labels as the page has them, in their braces.
    labels: &'a str,
    value: f64,
}

impl Scrape {
    pub(crate) fn parse(text: &str) -> Self {
        let sample = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        };
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        Self(samples.filter_map(sample).collect())
    }

    /// Returns what the counters and histograms have gained since `before`.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let gain = |(series, value): (&String, &f64)| {
            (series.clone(), value - before.0.get(series).unwrap_or(&0.0))
        };
        Self(self.0.iter().map(gain).collect())
    }

    /// Names the program behind an etcd endpoint that reports this version.
    pub(crate) fn store_build(&self, version: &str) -> String {
        if let Some(build) = self.kontiki_build() {
            build
        } else if self.label("etcd_server_go_version", "server_go_version") == Some("none") {
            "Kontiki 0.4.0 or older".to_owned()
        } else if self
            .label("etcd_server_version", "server_version")
            .is_some()
        {
            format!("etcd {version}")
        } else {
            format!("a server with the API of etcd {version}")
        }
    }

    pub(crate) fn kontiki_build(&self) -> Option<String> {
        let version = self.label("kontiki_build_info", "version")?;
        let is_optimised = self.label("kontiki_build_info", "optimised") != Some("false");
        let remark = if is_optimised { "" } else { " (unoptimised)" };
        Some(format!("Kontiki {version}{remark}"))
    }

    /// Returns the value of a metric without labels.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the round trips of the probes that this peer has answered, if there are any.
    pub(crate) fn round_trips_to(&self, peer: u64) -> Option<Distribution> {
        let label = Some(format!("{peer:x}"));
        let all = self.distributions(ROUND_TRIP_METRIC, "To");
        all.into_iter().find(|found| found.label == label)
    }

    /// Returns the IDs of the peers to which this member is connected.
    pub(crate) fn active_peers(&self) -> impl Iterator<Item = u64> {
        self.family("etcd_network_active_peers")
            .filter(|series| series.value > 0.0)
            .filter_map(|series| u64::from_str_radix(series.label("Remote")?, 16).ok())
    }

    fn label(&self, name: &str, label: &str) -> Option<&str> {
        self.family(name).next()?.label(label)
    }

    /// Returns a histogram's distribution for each value of the label `by`, unless it is empty.
    pub(crate) fn distributions(&self, name: &str, by: &str) -> Vec<Distribution> {
        let mut all: BTreeMap<Option<&str>, Distribution> = BTreeMap::new();
        for series in self.family(&format!("{name}_sum")) {
            all.entry(series.label(by)).or_default().sum = series.value;
        }
        for series in self.family(&format!("{name}_count")) {
            all.entry(series.label(by)).or_default().count = series.value;
        }
        for series in self.family(&format!("{name}_bucket")) {
            let distribution = all.entry(series.label(by)).or_default();
            distribution.buckets.extend(series.bucket());
        }

        let labelled = |(label, found): (Option<&str>, Distribution)| Distribution {
            label: label.map(str::to_owned),
            ..found
        };
        all.into_iter()
            .map(labelled)
            .filter(|found| found.count > 0.0)
            .collect()
    }

    /// Returns all series of the metric `name`.
    fn family<'a>(&'a self, name: &str) -> impl Iterator<Item = Series<'a>> {
        self.0.iter().filter_map(move |(key, &value)| {
            let labels = key.strip_prefix(name)?;
            (labels.is_empty() || labels.starts_with('{')).then_some(Series { labels, value })
        })
    }
}

impl<'a> Series<'a> {
    /// Returns a label's value. None of the labels that are read here has a comma or an escape.
    fn label(&self, name: &str) -> Option<&'a str> {
        let mut pairs = self
            .labels
            .split(['{', ',', '}'])
            .filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(key, _)| *key == name)?;
        Some(value.trim_matches('"'))
    }

    fn bucket(&self) -> Option<Bucket> {
        Some(Bucket {
            bound: self.label("le")?.parse().ok()?,
            count: self.value,
        })
    }
}

impl Distribution {
    /// Estimates a quantile. Buckets double in size, so the mean is a better estimate than a bound,
    /// unless outliers have pushed the mean beyond the quantile's bucket.
    pub(crate) fn typical(&self, quantile: f64) -> f64 {
        let mean = self.sum / self.count;
        self.buckets
            .iter()
            .filter(|bucket| bucket.count >= quantile * self.count)
            .map(|bucket| bucket.bound)
            .fold(mean, f64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_build_is_named_as_exactly_as_the_metrics_allow() {
        for (text, expected) in [
            (
                r#"kontiki_build_info{optimised="true",version="1.0.0+ab"} 1"#,
                "Kontiki 1.0.0+ab",
            ),
            (
                r#"kontiki_build_info{optimised="false",version="1.0.0"} 1"#,
                "Kontiki 1.0.0 (unoptimised)",
            ),
            (
                r#"etcd_server_go_version{server_go_version="none"} 1"#,
                "Kontiki 0.4.0 or older",
            ),
            (
                r#"etcd_server_version{server_version="3.7.4"} 1"#,
                "etcd 3.7.4",
            ),
            ("<html>", "a server with the API of etcd 3.7.4"),
        ] {
            assert_eq!(Scrape::parse(text).store_build("3.7.4"), expected);
        }
    }

    #[test]
    fn an_outlier_does_not_move_the_typical_value_beyond_its_bucket() {
        let page = |[fast, all]: [u32; 2], sum: f64| {
            Scrape::parse(&format!(
                "# HELP wait_sum 1\n\
                 wait_bucket{{To=\"a\",le=\"0.002\"}} {fast}\nwait_bucket{{To=\"a\",le=\"+Inf\"}} {all}\n\
                 wait_sum{{To=\"a\"}} {sum}\nwait_count{{To=\"a\"}} {all}\nwait_count{{To=\"b\"}} 0\n"
            ))
        };
        let typical = |scrape: &Scrape| -> Vec<f64> {
            let all = scrape.distributions("wait", "To");
            all.iter().map(|found| found.typical(0.5)).collect()
        };

        let calm = page([10, 10], 0.015);
        assert_eq!(typical(&calm), [0.0015]);
        assert_eq!(typical(&page([19, 20], 3.0).since(&calm)), [0.002]);
    }
}
