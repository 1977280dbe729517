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
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'1'..=b'9', ..] if unsigned.contains('_') => (10, unsigned),
        _ => return None,
    };

    // An underscore stands between two digits, or between the prefix and a digit.
    let has_stray_underscore = digits.ends_with('_') || digits.contains("__");
    // `from_str_radix` would accept a second sign.
    if has_stray_underscore || digits.contains('+') {
        return None;
    }

    let magnitude = u64::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    let sign = if text.starts_with('-') { "-" } else { "" };
    Some(format!("{sign}{magnitude}"))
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
            "", "12", "010", "0x", "0x+1", "0b2", "_1", "1_", "1__0", "1_a",
        ] {
            assert_eq!(decimal(text), None, "{text}");
        }
    }
}
