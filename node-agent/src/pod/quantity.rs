//! Parses Kubernetes quantities (`100m`, `64Mi`, `1e3`) into integers.
//!
//! As upstream, amounts are rounded up to billionths and capped at 2^63 - 1 units.

const NANO: i128 = 1_000_000_000;
const NANOS_MAX: i128 = i64::MAX as i128 * NANO;
/// More digits are rejected: an exact value below 2^63 never needs them.
const DIGITS_MAX: usize = 38;

/// The value in billionths; `None` if the text is not a quantity.
fn nanos(text: &str) -> Option<i128> {
    let (is_negative, unsigned) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let number_end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
    let (number, suffix) = unsigned.split_at(number_end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}");
    if digits.len() > DIGITS_MAX {
        return None;
    }
    // Fails without digits, and for a second point.
    let mantissa: i128 = digits.parse().ok()?;
    let (factor, exponent) = scale(suffix)?;
    let shift = exponent.checked_add(9)?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let exact = mantissa.checked_mul(factor).and_then(|scaled| shift_decimal(scaled, shift));
    let nanos = exact.map_or(NANOS_MAX, |nanos| nanos.min(NANOS_MAX));
    Some(if is_negative { -nanos } else { nanos })
}

/// Factor and decimal exponent of a suffix.
fn scale(suffix: &str) -> Option<(i128, i32)> {
    Some(match suffix {
        "n" => (1, -9),
        "u" => (1, -6),
        "m" => (1, -3),
        "" => (1, 0),
        "k" => (1, 3),
        "M" => (1, 6),
        "G" => (1, 9),
        "T" => (1, 12),
        "P" => (1, 15),
        "E" => (1, 18),
        "Ki" => (1 << 10, 0),
        "Mi" => (1 << 20, 0),
        "Gi" => (1 << 30, 0),
        "Ti" => (1 << 40, 0),
        "Pi" => (1 << 50, 0),
        "Ei" => (1 << 60, 0),
        _ => (1, suffix.strip_prefix(['e', 'E'])?.parse().ok()?),
    })
}

/// `value * 10^shift`, rounded up; `None` on overflow.
fn shift_decimal(value: i128, shift: i32) -> Option<i128> {
    match 10_i128.checked_pow(shift.unsigned_abs()) {
        _ if value == 0 => Some(0),
        Some(power) if shift >= 0 => value.checked_mul(power),
        Some(power) => Some(divide_up(value, power)),
        None if shift >= 0 => None,
        None => Some(1),
    }
}

fn divide_up(value: i128, by: i128) -> i128 {
    value.div_euclid(by) + i128::from(value.rem_euclid(by) != 0)
}

/// The quantity in units of `divisor`, rounded up and capped. `None` if either is not a quantity or the divisor is not positive.
pub fn divided(quantity: &str, divisor: &str) -> Option<i64> {
    let divisor = nanos(divisor)?;
    if divisor <= 0 {
        return None;
    }
    let quotient = divide_up(nanos(quantity)?, divisor);
    Some(i64::try_from(quotient).unwrap_or(if quotient > 0 { i64::MAX } else { i64::MIN }))
}

/// Thousandths, rounded up, for CPU.
pub fn milli(quantity: &str) -> Option<i64> {
    divided(quantity, "1m")
}

/// Whole units, rounded up, for bytes.
pub fn units(quantity: &str) -> Option<i64> {
    divided(quantity, "1")
}

/// A number of bytes with the largest binary suffix that keeps it exact.
pub fn binary(bytes: u64) -> String {
    shortest(bytes, 1024, ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"])
}

/// The same with decimal suffixes, for what is counted.
pub fn decimal(count: u64) -> String {
    shortest(count, 1000, ["k", "M", "G", "T", "P", "E"])
}

fn shortest(mut amount: u64, step: u64, suffixes: [&str; 6]) -> String {
    let mut suffix = "";
    for next in suffixes {
        if amount == 0 || !amount.is_multiple_of(step) {
            break;
        }
        (amount, suffix) = (amount / step, next);
    }
    format!("{amount}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_notations_are_parsed() {
        let cases = [
            ("100m", 100),
            ("1", 1000),
            ("0.5", 500),
            ("1500u", 2),
            ("2k", 2_000_000),
            ("1e3", 1_000_000),
            ("1Ki", 1_024_000),
        ];
        for (text, expected) in cases {
            assert_eq!(milli(text), Some(expected), "{text}");
        }
        assert_eq!(units("64Mi"), Some(64 << 20));
        assert_eq!(units("1.5Gi"), Some(3 << 29));
        assert_eq!(units("100m"), Some(1));
        assert_eq!(units("128974848000m"), Some(128_974_848));
    }

    #[test]
    fn large_quantities_are_capped_and_small_ones_rounded_up() {
        for text in ["8Ei", "9223372036854775808", "1e400", "99999999999999999999E"] {
            assert_eq!((units(text), milli(text)), (Some(i64::MAX), Some(i64::MAX)), "{text}");
        }
        for text in ["0.1n", "0.0000000001", "1e-400", "0.1u"] {
            assert_eq!((units(text), milli(text)), (Some(1), Some(1)), "{text}");
        }
        assert_eq!(units("0e400"), Some(0));
    }

    #[test]
    fn invalid_quantities_are_rejected() {
        for text in ["", "abc", "1Q", "1.2.3", "e3", "--1"] {
            assert_eq!(units(text), None, "{text}");
        }
    }

    #[test]
    fn division_rounds_up() {
        assert_eq!(divided("1", "1"), Some(1));
        assert_eq!(divided("1001m", "1"), Some(2));
        assert_eq!(divided("64Mi", "1Mi"), Some(64));
        assert_eq!(divided("1", "0"), None);
    }

    #[test]
    fn amounts_are_written_exactly() {
        let cases =
            [(0, "0"), (1000, "1000"), (1536, "1536"), (3 << 10, "3Ki"), (100 << 20, "100Mi"), (1 << 60, "1Ei")];
        for (bytes, expected) in cases {
            assert_eq!(binary(bytes), expected);
        }
        assert_eq!([0, 999, 1500, 32_000].map(decimal), ["0", "999", "1500", "32k"]);
    }
}
