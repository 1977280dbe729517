//! Writes Prometheus' text format, as `expfmt/text_create.go` in `prometheus/common` defines it.
//!
//! The `prometheus` crate does the counting, but its encoder writes 2147483648 where tools made for
//! etcd expect 2.147483648e+09. Values that are only read at a scrape go straight to a [`Page`].

mod collected;
mod metric;
pub mod standard;

use std::fmt::Write as _;

pub use metric::{Metric, exponential};

/// How very large and very small numbers are written. Prometheus reads both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Notation {
    /// `2097152`
    #[default]
    Decimal,
    /// `2.097152e+06`, as Go's client writes them.
    Go,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A page of metrics. Each sample belongs to the family that was started last.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
    notation: Notation,
    family: String,
    timestamp_ms: Option<i64>,
}

impl Page {
    pub fn new(notation: Notation) -> Self {
        Self {
            notation,
            ..Self::default()
        }
    }

    /// Starts a counter if the name ends in `_total`, and a gauge otherwise.
    pub fn family(&mut self, name: &str, help: &str) -> &mut Self {
        self.family_of_kind(
            name,
            if name.ends_with("_total") {
                Kind::Counter
            } else {
                Kind::Gauge
            },
            help,
        )
    }

    pub fn family_of_kind(&mut self, name: &str, kind: Kind, help: &str) -> &mut Self {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };

        self.push(&["# HELP ", name, " "]);
        self.escaped(help, false);
        self.push(&["\n# TYPE ", name, " ", kind, "\n"]);
        name.clone_into(&mut self.family);
        self
    }

    /// Sets the Unix time of the samples that follow.
    pub fn set_timestamp_ms(&mut self, timestamp_ms: Option<i64>) {
        self.timestamp_ms = timestamp_ms;
    }

    /// Adds a sample of a counter or a gauge.
    pub fn add(&mut self, labels: &[(&str, &str)], value: f64) {
        self.sample("", labels, None, value);
    }

    /// `buckets` are the finite upper bounds, each with its cumulative count.
    pub fn add_histogram(
        &mut self,
        labels: &[(&str, &str)],
        buckets: impl Iterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        for (bound, below) in buckets.chain([(f64::INFINITY, count)]) {
            self.sample("_bucket", labels, Some(bound), below as f64);
        }
        self.sample("_sum", labels, None, sum);
        self.sample("_count", labels, None, count as f64);
    }

    /// Copies the families whose names have one of the `prefixes` from another page.
    pub fn add_families(&mut self, text: &str, prefixes: &[&str]) {
        for line in text.lines() {
            let name = line
                .strip_prefix("# HELP ")
                .or(line.strip_prefix("# TYPE "))
                .unwrap_or(line);
            if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                self.push(&[line, "\n"]);
            }
        }
    }

    pub fn into_text(self) -> String {
        self.text
    }

    fn sample(&mut self, suffix: &str, labels: &[(&str, &str)], bound: Option<f64>, value: f64) {
        self.text.extend([self.family.as_str(), suffix]);

        let mut separator = "{";
        for (name, value) in labels {
            self.push(&[separator, name, "=\""]);
            self.escaped(value, true);
            self.push(&["\""]);
            separator = ",";
        }
        if let Some(bound) = bound {
            self.push(&[separator, "le=\""]);
            self.number(bound);
            self.push(&["\""]);
            separator = ",";
        }

        self.push(&[if separator == "," { "} " } else { " " }]);
        self.number(value);
        if let Some(timestamp_ms) = self.timestamp_ms {
            self.push(&[" ", &timestamp_ms.to_string()]);
        }
        self.push(&["\n"]);
    }

    fn push(&mut self, pieces: &[&str]) {
        self.text.extend(pieces.iter().copied());
    }

    fn escaped(&mut self, text: &str, in_quotes: bool) {
        for c in text.chars() {
            match c {
                '\\' => self.text.push_str("\\\\"),
                '\n' => self.text.push_str("\\n"),
                '"' if in_quotes => self.text.push_str("\\\""),
                _ => self.text.push(c),
            }
        }
    }

    /// Writes the shortest text that parses back to the same number. Go's
    /// `strconv.FormatFloat(number, 'g', -1, 64)` has an exponent below -4 and from 6 on. Zero has
    /// no sign.
    fn number(&mut self, number: f64) {
        if !number.is_finite() {
            return self.push(&[match number {
                f64::INFINITY => "+Inf",
                f64::NEG_INFINITY => "-Inf",
                _ => "NaN",
            }]);
        }

        let number = if number == 0.0 { 0.0 } else { number };
        let scientific = format!("{number:e}");
        let (digits, exponent) = scientific
            .split_once('e')
            .expect("`{:e}` writes an exponent");
        let exponent: i32 = exponent.parse().expect("an exponent is an integer");

        let written = match (self.notation, exponent) {
            (Notation::Decimal, _) | (Notation::Go, -4..6) => write!(self.text, "{number}"),
            (Notation::Go, _) => {
                let sign = if exponent < 0 { '-' } else { '+' };
                write!(self.text, "{digits}e{sign}{:02}", exponent.abs())
            }
        };
        written.expect("writing to a string cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(number: f64, expected: &str) {
        let mut page = Page::new(Notation::Go);
        page.number(number);
        assert_eq!(page.text, expected);
    }

    #[test]
    fn numbers_are_formatted_as_in_go() {
        check(0.0, "0");
        check(-0.0, "0");
        check(-1.0, "-1");
        check(0.25, "0.25");
        check(0.0001, "0.0001");
        check(0.00001, "1e-05");
        check(0.000_012_5, "1.25e-05");
        check(999_999.0, "999999");
        check(999_999.5, "999999.5");
        check(1e6, "1e+06");
        check(-1_234_567.0, "-1.234567e+06");
        check(2_147_483_648.0, "2.147483648e+09");
        check(1_782_900_000.25, "1.78290000025e+09");
        check(u64::MAX as f64, "1.8446744073709552e+19");
        check(1e100, "1e+100");
        check(0.1 + 0.2, "0.30000000000000004");
        check(f64::INFINITY, "+Inf");
        check(f64::NEG_INFINITY, "-Inf");
        check(f64::NAN, "NaN");
    }

    #[test]
    fn the_name_decides_the_kind_and_a_timestamp_follows_the_value() {
        let mut page = Page::default();
        page.set_timestamp_ms(Some(7));
        page.family("a_total", "A").add(&[("b", "c")], 2_097_152.0);
        page.set_timestamp_ms(None);
        page.family("d", "D").add(&[], 0.5);
        let expected = "\
# HELP a_total A
# TYPE a_total counter
a_total{b=\"c\"} 2097152 7
# HELP d D
# TYPE d gauge
d 0.5
";

        assert_eq!(page.into_text(), expected);
    }
}
