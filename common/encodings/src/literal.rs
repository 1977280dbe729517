//! Booleans and integers as Go's `strconv` reads them, and with it the flags of etcd and Kubernetes.

/// Accepts what `strconv.ParseBool` accepts.
pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Rewrites an integer with a prefix such as `0x`, or with underscores, in plain decimal digits.
/// Returns `None` for any other text.
///
/// Go also reads `010` as octal. Kontiki has always read it as ten, so it is left alone.
pub fn decimal(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = match Digits::after_prefix(unsigned) {
        Some(digits) => digits,
        None if unsigned.contains('_') && !unsigned.starts_with(['0', '_']) => Digits {
            radix: 10,
            text: unsigned,
        },
        None => return None,
    };

    // An underscore stands between two digits, or between the prefix and a digit.
    if digits.text.ends_with('_') || digits.text.contains("__") {
        return None;
    }
    let plain = Digits {
        text: &digits.text.replace('_', ""),
        ..digits
    };

    let sign = if text.starts_with('-') { "-" } else { "" };
    Some(format!("{sign}{}", plain.value()?))
}

/// The digits of an integer, without its sign and prefix.
#[derive(Clone, Copy)]
pub(crate) struct Digits<'a> {
    pub(crate) radix: u32,
    pub(crate) text: &'a str,
}

impl<'a> Digits<'a> {
    /// Returns the digits after `0x`, `0o` or `0b`, or `None` if `unsigned` has no such prefix.
    pub(crate) fn after_prefix(unsigned: &'a str) -> Option<Self> {
        let (prefix, text) = unsigned.split_at_checked(2)?;
        let radix = match prefix {
            "0x" | "0X" => 16,
            "0o" | "0O" => 8,
            "0b" | "0B" => 2,
            _ => return None,
        };
        Some(Self { radix, text })
    }

    /// Returns `None` if a character is no digit of the radix, or the number is too large.
    pub(crate) fn value(self) -> Option<u64> {
        // `from_str_radix` would accept a second sign.
        if self.text.starts_with('+') {
            return None;
        }
        u64::from_str_radix(self.text, self.radix).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_and_underscores_are_read_as_by_go() {
        let cases = [
            ("0x10", "16"),
            ("0X_fF", "255"),
            ("-0b11", "-3"),
            ("+0o17", "15"),
            ("1_000_000", "1000000"),
        ];

        for (text, expected) in cases {
            assert_eq!(decimal(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn plain_and_malformed_integers_are_not_rewritten() {
        for text in [
            "", "12", "010", "0_1", "0x", "0x+1", "0x_+1", "0b2", "_1", "1_", "1__0", "1_a",
            "++1_0",
        ] {
            assert_eq!(decimal(text), None, "{text}");
        }
    }
}
