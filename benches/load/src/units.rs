//! Numbers with units: as people read them, and as they write them in thresholds.

/// The units of each dimension are in ascending order.
const UNITS: [Unit; 7] = [
    Unit::new("µs", Dimension::Time, 1e-6),
    Unit::new("ms", Dimension::Time, 1e-3),
    Unit::new("s", Dimension::Time, 1.0),
    Unit::new("B", Dimension::Size, 1.0),
    Unit::new("kB", Dimension::Size, 1e3),
    Unit::new("MB", Dimension::Size, 1e6),
    Unit::new("GB", Dimension::Size, 1e9),
];
/// Three digits round up to the next unit from here on.
const ROUNDS_TO_ONE: f64 = 0.9995;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dimension {
    Time,
    Size,
}

#[derive(Clone, Copy)]
struct Unit {
    name: &'static str,
    dimension: Dimension,
    /// The unit's size in seconds or bytes.
    factor: f64,
}

/// Formats a value with three significant digits, in the largest unit that leaves a digit before
/// the point.
pub(crate) fn quantity(value: f64, unit: &str) -> String {
    let (base, per) = split(unit);
    let Some(given) = Unit::named(base) else {
        let space = if base.is_empty() { "" } else { " " };
        return format!("{}{space}{unit}", number(value));
    };

    if value == 0.0 {
        return format!("0 {unit}");
    }

    let amount = value * given.factor;
    let shown = Unit::fitting(given.dimension, amount);
    format!("{} {}{per}", number(amount / shown.factor), shown.name)
}

pub(crate) fn time(micros: f64) -> String {
    quantity(micros, "µs")
}

/// Like [`quantity`], but a count stays exact: one lost write among many must not be rounded away.
pub(crate) fn exact_or_quantity(value: f64, unit: &str) -> String {
    if unit.is_empty() && value.fract() == 0.0 {
        grouped(value)
    } else {
        quantity(value, unit)
    }
}

/// Converts `value` from one unit to another, if both measure the same thing. `from` may leave out
/// what follows the slash.
pub(crate) fn convert(value: f64, from: &str, to: &str) -> Option<f64> {
    let (from, from_per) = split(from);
    let (to, to_per) = split(to);
    if !from_per.is_empty() && from_per != to_per {
        return None;
    }

    // The Greek letter looks like the micro sign.
    let from = if ["us", "\u{3bc}s"].contains(&from) {
        "µs"
    } else {
        from
    };
    match (Unit::named(from), Unit::named(to)) {
        (Some(old), Some(new)) if old.dimension == new.dimension => {
            Some(value * (old.factor / new.factor))
        }
        (None, None) if to.replace(' ', "").starts_with(from) => Some(value),
        _ => None,
    }
}

/// Whether all commas of a number stand where [`quantity`] would print them.
pub(crate) fn has_only_thousands_commas(number: &str) -> bool {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_grouped = || {
        let value = whole.replace(',', "").parse();
        value.is_ok_and(|value| grouped(value) == whole)
    };
    !fraction.contains(',') && (!whole.contains(',') || is_grouped())
}

/// Splits a unit such as `B/op` before its slash.
fn split(unit: &str) -> (&str, &str) {
    unit.split_at(unit.find('/').unwrap_or(unit.len()))
}

impl Unit {
    const fn new(name: &'static str, dimension: Dimension, factor: f64) -> Self {
        Self {
            name,
            dimension,
            factor,
        }
    }

    fn named(name: &str) -> Option<Self> {
        UNITS.into_iter().find(|unit| unit.name == name)
    }

    /// Returns the largest unit of which `amount` is at least one, or else the smallest unit.
    fn fitting(dimension: Dimension, amount: f64) -> Self {
        let mut units = UNITS.into_iter().filter(|unit| unit.dimension == dimension);
        let smallest = units.next().expect("each dimension has a unit");
        let largest = units.rfind(|unit| amount / unit.factor >= ROUNDS_TO_ONE);
        largest.unwrap_or(smallest)
    }
}

/// Formats a number with three significant digits.
fn number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_owned(),
        size if size < 9.995 => format!("{value:.2}"),
        size if size < 99.95 => format!("{value:.1}"),
        size => {
            let step = 10_f64.powf(size.log10().floor() - 2.0).max(1.0);
            grouped((value / step).round() * step)
        }
    }
}

/// Formats a whole number with commas between its thousands.
pub(crate) fn grouped(whole: f64) -> String {
    let mut digits = format!("{whole:.0}");
    let first = usize::from(whole < 0.0) + 1;
    for place in (first..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(place, ',');
    }
    digits
}

/// Explains the mark on a percentile with too few samples.
pub(crate) const FEW_SAMPLES_NOTE: &str = "* From too few samples: p90 needs 30, p99 300, and p99.9 3,000. A longer --duration gives more.";

/// Adds the mark that [`FEW_SAMPLES_NOTE`] explains.
pub(crate) fn marked(text: String, has_too_few_samples: bool) -> String {
    if has_too_few_samples {
        text + "*"
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantity_has_three_digits_and_a_fitting_unit() {
        for (value, unit, expected) in [
            (118_399.0, "µs", "118 ms"),
            (628.0, "µs", "628 µs"),
            (999.7, "µs", "1.00 ms"),
            (0.0456, "s", "45.6 ms"),
            (1500.0, "s", "1,500 s"),
            (0.0, "µs", "0 µs"),
            (12_937.0, "/s", "12,900/s"),
            (1_234_567.0, "/s", "1,230,000/s"),
            (2540.0, "B/op", "2.54 kB/op"),
            (1540.0, "MB", "1.54 GB"),
            (2.7, "% of a core", "2.70 % of a core"),
        ] {
            assert_eq!(quantity(value, unit), expected);
        }
        assert_eq!(exact_or_quantity(12_937.0, ""), "12,937");
    }

    #[test]
    fn only_units_of_one_dimension_convert() {
        assert_eq!(convert(2.0, "s", "ms"), Some(2000.0));
        assert_eq!(convert(7.0, "us", "µs/op"), Some(7.0));
        assert_eq!(convert(1.0, "GB", "MB"), Some(1000.0));
        assert_eq!(convert(5.0, "", "/s"), Some(5.0));
        assert_eq!(convert(5.0, "%", "% of a core"), Some(5.0));

        for (from, to) in [
            ("", "µs"),
            ("MB", "µs"),
            ("ms", "/s"),
            ("/s", ""),
            ("x", ""),
        ] {
            assert_eq!(convert(1.0, from, to), None, "{from} to {to}");
        }
    }
}
