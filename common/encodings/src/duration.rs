//! Go's text form of durations: `1h2m3.5s`, `250ms`.

use std::fmt::Write;
use std::time::Duration;

/// The magnitude of the most negative duration.
const MAGNITUDE_MAX: i128 = 1 << 63;

const UNITS: &[(&str, u64)] = &[
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Refuses negative durations, which no flag accepts.
///
/// # Errors
/// As [`parse_nanos`].
pub fn parse(text: &str) -> Result<Duration, String> {
    u64::try_from(parse_nanos(text)?)
        .map(Duration::from_nanos)
        .map_err(|_| invalid(text))
}

/// Accepts what Go's `time.ParseDuration` accepts, with the same result.
///
/// # Errors
/// The reason, in Go's words.
pub fn parse_nanos(text: &str) -> Result<i64, String> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }

    let mut total = 0;
    loop {
        let (nanos, after) = term(rest, text)?;
        total += nanos;
        if total > MAGNITUDE_MAX {
            return Err(invalid(text));
        }
        if after.is_empty() {
            return i64::try_from(sign * total).map_err(|_| invalid(text));
        }
        rest = after;
    }
}

/// The nanoseconds of the number and unit at the start of `rest`, and what follows them. Errors
/// name `text`.
fn term<'a>(rest: &'a str, text: &str) -> Result<(i128, &'a str), String> {
    let (whole, rest) = split_digits(rest);
    let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), split_digits);
    if whole.is_empty() && fraction.is_empty() {
        return Err(invalid(text));
    }
    let whole = whole
        .bytes()
        .try_fold(0, append_digit)
        .ok_or_else(|| invalid(text))?;

    let (unit, rest) = rest.split_at(
        rest.find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(rest.len()),
    );
    if unit.is_empty() {
        return Err(format!("missing unit in duration {text:?}"));
    }
    let known = UNITS.iter().find(|(name, _)| *name == unit);
    let &(_, unit_ns) =
        known.ok_or_else(|| format!("unknown unit {unit:?} in duration {text:?}"))?;

    Ok((
        whole * i128::from(unit_ns) + fraction_nanos(fraction, unit_ns),
        rest,
    ))
}

/// Converts a fraction in floating point, because exact arithmetic can differ from Go's result by a
/// nanosecond. Surplus digits are ignored.
fn fraction_nanos(digits: &str, unit_ns: u64) -> i128 {
    let mut numerator = 0;
    let mut denominator = 1.0;
    for digit in digits.bytes() {
        let Some(longer) = append_digit(numerator, digit) else {
            break;
        };
        numerator = longer;
        denominator *= 10.0;
    }
    (numerator as f64 * (unit_ns as f64 / denominator)) as i128
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(
        text.find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len()),
    )
}

fn append_digit(number: i128, digit: u8) -> Option<i128> {
    Some(number * 10 + i128::from(digit - b'0')).filter(|number| *number <= MAGNITUDE_MAX)
}

fn invalid(text: &str) -> String {
    format!("invalid duration {text:?}")
}

/// `10m0s`, `1.5s`, `250ms`, `0s`.
pub fn format(duration: Duration) -> String {
    let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let fraction = |unit: u64, name: &str| format!("{}{name}", nanoseconds as f64 / unit as f64);
    match nanoseconds {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanoseconds}ns"),
        1_000..1_000_000 => fraction(1_000, "µs"),
        1_000_000..1_000_000_000 => fraction(1_000_000, "ms"),
        _ => {
            let minutes = nanoseconds / 60_000_000_000;
            let left = nanoseconds % 60_000_000_000;
            let mut text = String::new();
            // Writing to a string cannot fail.
            if minutes >= 60 {
                let _ = write!(text, "{}h", minutes / 60);
            }
            if minutes > 0 {
                let _ = write!(text, "{}m", minutes % 60);
            }
            let _ = write!(text, "{}s", left as f64 / 1e9);
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_from_go_round_trip() {
        for (text, nanoseconds) in [
            ("10m0s", 600_000_000_000),
            ("1h2m3.5s", 3_723_500_000_000),
            ("250ms", 250_000_000),
            ("1.5s", 1_500_000_000),
            ("2h0m0s", 7_200_000_000_000),
            ("100µs", 100_000),
            ("7ns", 7),
            ("0s", 0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_nanos(nanoseconds)), "{text}");
            assert_eq!(format(Duration::from_nanos(nanoseconds)), text);
        }

        assert_eq!(parse("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        assert_eq!(parse("600000000000ns"), Ok(Duration::from_secs(600)));
        assert_eq!(
            parse("9223372036854775807ns").map(|d| d.as_nanos()),
            Ok(9_223_372_036_854_775_807)
        );
    }

    #[test]
    fn signs_and_fractions_are_read_as_in_go() {
        for (text, nanoseconds) in [
            ("-1.5h", -5_400_000_000_000),
            ("+.5s", 500_000_000),
            ("5.s", 5_000_000_000),
            ("-0", 0),
            ("1μs1h", 3_600_000_001_000),
            ("1.001s", 1_001_000_000),
            ("0.3333333333333333333333h", 1_200_000_000_000),
            ("-9223372036854775808ns", i64::MIN),
        ] {
            assert_eq!(parse_nanos(text), Ok(nanoseconds), "{text}");
        }
        for text in ["-", "--1s", ".s", "-9223372036854775809ns"] {
            assert_eq!(parse_nanos(text), Err(invalid(text)));
        }
    }

    #[test]
    fn invalid_durations_are_refused() {
        for text in ["", "m", "-5s", "+", "9223372036854775808ns", "99999999999h"] {
            assert_eq!(parse(text), Err(invalid(text)));
        }
        for text in ["5x", "1s-1s", "1 s"] {
            assert!(
                parse(text).unwrap_err().starts_with("unknown unit"),
                "{text}"
            );
        }

        assert!(parse("1.2.3s").unwrap_err().starts_with("missing unit"));
        assert_eq!(parse("5").unwrap_err(), "missing unit in duration \"5\"");
        assert_eq!(
            parse("5x").unwrap_err(),
            "unknown unit \"x\" in duration \"5x\""
        );
    }
}
