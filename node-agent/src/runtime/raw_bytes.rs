//! Carries bytes that are not UTF-8 in the argv and environment of a plan, which is JSON.
//!
//! Such a byte is written as a NUL and two hexadecimal digits. No argument or variable can contain
//! a NUL, so every valid text stands for itself, also in the journals of older shims.

use std::fmt::Write as _;

pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(&chunk.valid().replace('\0', "\x0000"));
        chunk
            .invalid()
            .iter()
            .for_each(|byte| _ = write!(text, "\0{byte:02x}"));
    }
    text
}

/// A NUL that stands for no other byte stays, so that the start of the process fails.
pub(super) fn decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('\0');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escaped = part
            .split_at_checked(2)
            .and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        let (byte, rest) = escaped
            .filter(|(byte, _)| !byte.is_ascii())
            .unwrap_or((0, part));
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    bytes
}

/// Replaces such bytes by U+FFFD, for OCI runtimes and older shims, which take only text.
pub(super) fn lossy(texts: &[String]) -> Vec<String> {
    texts
        .iter()
        .map(|text| String::from_utf8_lossy(&decode(text)).into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn bytes_round_trip(bytes in proptest::collection::vec(1..=u8::MAX, 0..20)) {
            assert_eq!(decode(&encode(&bytes)), bytes);
        }
    }

    #[test]
    fn a_nul_stays_a_nul() {
        for text in [
            encode(b"\0fc"),
            "\0".to_owned(),
            "\x0041".to_owned(),
            "\0a\u{e9}".to_owned(),
        ] {
            assert_eq!(decode(&text)[0], 0, "{text:?}");
        }
    }
}
