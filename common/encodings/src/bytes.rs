//! Bytes as Go's JSON encodes them: standard base64 with padding.

use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine as _, alphabet};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Decodes base64. Like Go, it ignores line breaks, which the program `base64` prints, and the
/// unused bits of the last character.
///
/// # Errors
/// The reason, in Go's words.
pub fn decode(text: &str) -> Result<Vec<u8>, String> {
    let symbols = || {
        text.bytes()
            .enumerate()
            .filter(|(_, byte)| !matches!(byte, b'\r' | b'\n'))
    };
    let joined: Vec<u8> = symbols().map(|(_, byte)| byte).collect();

    BASE64.decode(&joined).map_err(|error| {
        let symbol = match error {
            DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => {
                at
            }
            DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => joined.len() / 4 * 4,
        };
        let offset = symbols()
            .nth(symbol)
            .map_or(text.len(), |(offset, _)| offset);
        format!("illegal base64 data at input byte {offset}")
    })
}

/// The canonical form: one line.
pub fn encode(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_unused_bits_are_ignored() {
        for text in [
            "b25lIHR3bw==",
            "b25l\nIHR3bw==\n",
            "\r\nb25lIH\r\nR3bw=\n=",
            "b25lIHR3bx==",
        ] {
            assert_eq!(decode(text).unwrap(), b"one two", "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_offset_in_the_text() {
        for (text, offset) in [
            ("b25l\nI?R3", 6),
            ("b25l IHR3", 4),
            ("b25l\nbw", 5),
            ("b2-l", 2),
        ] {
            assert_eq!(
                decode(text),
                Err(format!("illegal base64 data at input byte {offset}")),
                "{text:?}"
            );
        }
    }
}
