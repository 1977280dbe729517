//! Limits on figures, such as `put:1/p99<10ms`, for CI.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde::Serialize;

use super::figures::{Figure, PossibleFigure};
use crate::units;

const FORM: &str = "write FIGURE<LIMIT or FIGURE>LIMIT, such as 'put:1/p99<10ms', in quotes";

#[derive(Clone, Debug)]
pub(super) struct Threshold {
    /// The threshold as the user has written it.
    text: String,
    /// The names of the figures that it limits. Each `*` stands for any text.
    pattern: String,
    relation: Relation,
    limit: Limit,
}

#[derive(Clone, Debug)]
enum Limit {
    Absolute {
        number: f64,
        unit: String,
    },
    /// The limit is a multiple of the same figure in the baseline.
    Relative {
        factor: f64,
    },
}

#[derive(Clone, Copy, Debug)]
enum Relation {
    Below,
    AtMost,
    Above,
    AtLeast,
}

/// One threshold on one figure.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    pub threshold: String,
    pub passed: bool,
    pub finding: String,
}

impl FromStr for Threshold {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        ensure!(
            text.matches(['<', '>']).count() <= 1,
            "this is more than one limit: repeat --threshold for each"
        );

        let relations = [
            ("<=", Relation::AtMost),
            (">=", Relation::AtLeast),
            ("<", Relation::Below),
            (">", Relation::Above),
        ];
        let split = |(sign, relation)| Some((text.split_once(sign)?, relation));
        let Some(((pattern, limit), relation)) = relations.into_iter().find_map(split) else {
            bail!(FORM);
        };
        ensure!(!pattern.trim().is_empty(), FORM);

        Ok(Self {
            text: text.trim().to_owned(),
            pattern: pattern.trim().to_lowercase(),
            relation,
            limit: Limit::parse(limit)?,
        })
    }
}

impl Limit {
    /// Parses a number with its unit, as the benchmark prints it, `baseline`, or `NUMBER*baseline`.
    fn parse(text: &str) -> Result<Self> {
        let text = text.replace(char::is_whitespace, "");
        if text == "baseline" {
            return Ok(Self::Relative { factor: 1.0 });
        }

        let unit = text.trim_start_matches(|it: char| it.is_ascii_digit() || ".,".contains(it));
        let digits = &text[..text.len() - unit.len()];
        ensure!(
            units::has_only_thousands_commas(digits),
            "a comma in {digits} does not separate thousands: write a fraction with a point"
        );

        let number = digits.replace(',', "").parse().ok().context(FORM)?;
        Ok(match unit {
            "*baseline" => Self::Relative { factor: number },
            unit => Self::Absolute {
                number,
                unit: unit.to_owned(),
            },
        })
    }
}

impl Threshold {
    pub(super) fn is_relative(&self) -> bool {
        matches!(self.limit, Limit::Relative { .. })
    }

    /// Fails unless the threshold names one of the possible figures, in a unit that fits.
    pub(super) fn ensure_fits(&self, possible: &[PossibleFigure]) -> Result<()> {
        let matching: Vec<_> = possible
            .iter()
            .filter(|figure| matches(&self.pattern, &figure.name))
            .collect();
        if matching.is_empty() {
            let names = possible.iter().map(|figure| figure.name.as_str());
            bail!("--threshold '{self}': {}", no_such_figure(names));
        }

        if let Limit::Absolute { number, unit } = &self.limit {
            for figure in matching {
                if let Err(error) = convert(*number, unit, &figure.name, figure.unit) {
                    bail!("--threshold '{self}': {error}");
                }
            }
        }
        Ok(())
    }

    /// Checks each figure that the threshold names. A threshold that cannot be checked is missed,
    /// or a typo would turn it off.
    pub(super) fn check(&self, figures: &[Figure], baseline: &[Figure]) -> Vec<Check> {
        let check = |passed, finding| Check {
            threshold: self.text.clone(),
            passed,
            finding,
        };
        let judge = |figure: &Figure| match self.limit(figure, baseline) {
            Ok(limit) => check(self.relation.holds(figure.value, limit), finding(figure)),
            Err(error) => check(false, error.to_string()),
        };

        let matching = figures
            .iter()
            .filter(|figure| matches(&self.pattern, &figure.name));
        let checks: Vec<Check> = matching.map(judge).collect();
        if checks.is_empty() {
            let names = figures.iter().map(|figure| figure.name.as_str());
            let mut finding = no_such_figure(names);
            if self.pattern.ends_with("/p99") {
                finding += "; a p99 is left out if it has too few samples";
            }
            return vec![check(false, finding)];
        }
        checks
    }

    /// Returns the limit for a figure, in the figure's unit.
    fn limit(&self, figure: &Figure, baseline: &[Figure]) -> Result<f64> {
        let name = &figure.name;
        match &self.limit {
            Limit::Absolute { number, unit } => convert(*number, unit, name, &figure.unit),
            Limit::Relative { factor } => match baseline.iter().find(|it| it.name == *name) {
                Some(before) => Ok(factor * before.value),
                None => bail!("the baseline has no {name}"),
            },
        }
    }
}

fn finding(figure: &Figure) -> String {
    let doubt = if figure.too_few_samples {
        ", from too few samples"
    } else {
        ""
    };
    format!("{} is {}{doubt}", figure.name, figure.text())
}

/// Converts a limit from the unit in which it is `written` to the `unit` of the figure `name`.
fn convert(number: f64, written: &str, name: &str, unit: &str) -> Result<f64> {
    units::convert(number, written, unit).ok_or_else(|| match unit {
        "" => anyhow!("{name} is a count, so its limit has no unit"),
        _ if written.is_empty() => anyhow!("the limit of {name} needs a unit like {unit}"),
        _ => anyhow!("{name} is measured in a unit like {unit}, not in {written:?}"),
    })
}

fn no_such_figure<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    format!("there is no such figure, only [{}]", names.join(", "))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let Some(tail) = name.strip_prefix(start) else {
        return false;
    };
    (0..=tail.len()).any(|skip| tail.get(skip..).is_some_and(|tail| matches(rest, tail)))
}

impl Relation {
    fn holds(self, value: f64, limit: f64) -> bool {
        match self {
            Self::Below => value < limit,
            Self::AtMost => value <= limit,
            Self::Above => value > limit,
            Self::AtLeast => value >= limit,
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.threshold, self.finding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::figures::{Measure, example};

    fn checked(text: &str) -> Vec<Check> {
        let p99 = Measure::cost("p99", "µs");
        let figures = [
            example("put:1", p99, &[4000.0]),
            example("get:1", p99, &[900.0]),
            example("put:1", Measure::gain("rate", "/s"), &[500.0]),
            example("put:1", Measure::cost("errors", ""), &[0.0]),
        ];
        let baseline = [example("put:1", p99, &[3000.0])];
        text.parse::<Threshold>()
            .unwrap()
            .check(&figures, &baseline)
    }

    #[test]
    fn a_threshold_holds_each_figure_that_it_names() {
        for (text, expected) in [
            ("put:1/p99<5ms", &[true][..]),
            (" PUT:1/p99 < 3.9 ms ", &[false]),
            ("*/p99<1000us", &[false, true]),
            ("put:1/rate>500", &[false]),
            ("put:1/rate>=500/s", &[true]),
            ("put:1/rate>1,000/s", &[false]),
            ("put:1/p99<1,130.5\u{a0}ms", &[true]),
            ("put:1/p99<3,999\u{3bc}s", &[false]),
            ("put:*/errors<=0", &[true]),
            ("put:1/p99<1.5*baseline", &[true]),
            ("put:1/p99<=baseline", &[false]),
        ] {
            let passed: Vec<bool> = checked(text).iter().map(|check| check.passed).collect();
            assert_eq!(passed, expected, "{text}");
        }
    }

    #[test]
    fn a_threshold_that_cannot_be_checked_is_missed() {
        for (text, expected) in [
            ("put:1/p98<5ms", "no such figure, only [put:1/p99, "),
            ("put:1/p99<5", "needs a unit like µs"),
            ("put:1/rate>1ms", "a unit like /s, not in \"ms\""),
            ("put:1/errors<1ms", "is a count"),
            ("get:1/p99<2*baseline", "the baseline has no get:1/p99"),
        ] {
            let check = checked(text).remove(0);
            assert!(!check.passed && check.finding.contains(expected), "{check}");
        }
    }

    #[test]
    fn a_misplaced_comma_is_named() {
        for (text, expected) in [
            ("a<1,5ms", "a comma in 1,5 "),
            ("a<0,500ms", "a comma in 0,500 "),
            ("a<1.000,500ms", "a comma in 1.000,500 "),
            ("a<1ms,b>=2", "more than one limit"),
        ] {
            let error = text.parse::<Threshold>().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_threshold_without_a_name_a_sign_or_a_number_is_refused() {
        for text in [
            "put:1/p99",
            "<5ms",
            "put:1/p99<",
            "put:1/p99<fast",
            "a<1.2.3ms",
        ] {
            let error = text.parse::<Threshold>().unwrap_err();
            assert_eq!(error.to_string(), FORM, "{text}");
        }
    }
}
