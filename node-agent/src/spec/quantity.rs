//! Quantities (`100m`, `64Mi`, `1e3`) as the integers that the agent computes with.

use kontiki_rules::quantity::Quantity;

/// The quantity in units of `divisor`, rounded up and capped. `None` if either is not a quantity or
/// the divisor is not positive.
pub(crate) fn divided(quantity: &str, divisor: &str) -> Option<i64> {
    Quantity::parse(quantity)
        .ok()?
        .divided(Quantity::parse(divisor).ok()?)
}

/// Thousandths, rounded up, for CPU.
pub(crate) fn milli(quantity: &str) -> Option<i64> {
    Quantity::parse(quantity).ok().map(Quantity::millis)
}

/// Whole units, rounded up, for bytes.
pub(crate) fn units(quantity: &str) -> Option<i64> {
    Quantity::parse(quantity).ok().map(Quantity::units)
}

/// A number of bytes with the largest binary suffix that keeps it exact.
pub(crate) fn binary(bytes: u64) -> String {
    shortest(bytes, 1024, ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"])
}

/// The same with decimal suffixes, for what is counted.
pub(crate) fn decimal(count: u64) -> String {
    shortest(count, 1000, ["k", "M", "G", "T", "P", "E"])
}

fn shortest(mut amount: u64, step: u64, suffixes: [&str; 6]) -> String {
    let mut suffix = "";
    for next in suffixes {
        if amount == 0 || !amount.is_multiple_of(step) {
            break;
        }
        amount /= step;
        suffix = next;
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
        for text in [
            "8Ei",
            "9223372036854775808",
            "1e400",
            "1e2147483647",
            "99999999999999999999E",
        ] {
            assert_eq!(
                (units(text), milli(text)),
                (Some(i64::MAX), Some(i64::MAX)),
                "{text}"
            );
        }
        for text in ["0.1n", "0.0000000001", "1e-400", "0.1u"] {
            assert_eq!((units(text), milli(text)), (Some(1), Some(1)), "{text}");
        }
        assert_eq!(units("0e400"), Some(0));
    }

    #[test]
    fn invalid_quantities_are_rejected() {
        for text in ["", "abc", "1Q", "1.2.3", "1e", "--1"] {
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
        let cases = [
            (0, "0"),
            (1000, "1000"),
            (1536, "1536"),
            (3 << 10, "3Ki"),
            (100 << 20, "100Mi"),
            (1 << 60, "1Ei"),
        ];
        for (bytes, expected) in cases {
            assert_eq!(binary(bytes), expected);
        }
        assert_eq!(
            [0, 999, 1500, 32_000].map(decimal),
            ["0", "999", "1500", "32k"]
        );
    }
}
