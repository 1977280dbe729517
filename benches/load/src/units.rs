//! Numbers with units: as people read them, and as they write them in thresholds.

const TIMES: &[(&str, f64)] = &[("µs", 1e-6), ("ms", 1e-3), ("s", 1.0)];
const SIZES: &[(&str, f64)] = &[("B", 1.0), ("kB", 1e3), ("MB", 1e6), ("GB", 1e9)];
/// Three digits round up to the next unit from here on.
const ROUNDS_TO_ONE: f64 = 0.9995;

/// With three significant digits, in the largest unit that leaves a digit before the point.
pub(crate) fn quantity(value: f64, unit: &str) -> String {
    let (base, per) = split(unit);
    let Some((scale, factor)) = scale_of(base) else {
        let space = if base.is_empty() { "" } else { " " };
        return format!("{}{space}{unit}", number(value));
    };

    if value == 0.0 {
        return format!("0 {unit}");
    }

    let amount = value * factor;
    let fitting = scale
        .iter()
        .rfind(|(_, factor)| amount / factor >= ROUNDS_TO_ONE);
    let (name, factor) = fitting.unwrap_or(&scale[0]);
    format!("{} {name}{per}", number(amount / factor))
}

pub(crate) fn time(micros: f64) -> String {
    quantity(micros, "µs")
}

/// A count stays exact: one lost write among many must not be rounded away.
pub(crate) fn exact_or_quantity(value: f64, unit: &str) -> String {
    if unit.is_empty() && value.fract() == 0.0 {
        grouped(value)
    } else {
        quantity(value, unit)
    }
}

/// `value` of the unit `from` in the unit `to`, if both measure the same. `from` may leave out what
/// follows the slash.
pub(crate) fn convert(value: f64, from: &str, to: &str) -> Option<f64> {
    let (from, from_per) = split(from);
    let (to, to_per) = split(to);
    if !from_per.is_empty() && from_per != to_per {
        return None;
    }

    let from = if from == "us" { "µs" } else { from };
    match (scale_of(from), scale_of(to)) {
        (Some((one, from)), Some((other, to))) if one == other => Some(value * (from / to)),
        (None, None) if to.starts_with(from) => Some(value),
        _ => None,
    }
}

fn split(unit: &str) -> (&str, &str) {
    unit.split_at(unit.find('/').unwrap_or(unit.len()))
}

fn scale_of(unit: &str) -> Option<(&'static [(&'static str, f64)], f64)> {
    [TIMES, SIZES].into_iter().find_map(|scale| {
        let (_, factor) = scale.iter().find(|(name, _)| *name == unit)?;
        Some((scale, *factor))
    })
}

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

fn grouped(whole: f64) -> String {
    let mut digits = format!("{whole:.0}");
    let first = usize::from(whole < 0.0) + 1;
    for place in (first..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(place, ',');
    }
    digits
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
