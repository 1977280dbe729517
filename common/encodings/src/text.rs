//! Text files as editors and shells save them.

use std::io;

/// Decodes UTF-8, or UTF-16 after a byte order mark, which is what PowerShell's `>` writes. The
/// mark is dropped.
///
/// # Errors
/// `InvalidData` for any other encoding.
pub fn decode(bytes: impl AsRef<[u8]>) -> io::Result<String> {
    let text = match bytes.as_ref() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => utf8(rest),
    };
    text.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// [`decode`] for formats whose parsers take bytes, such as PEM. What is no such text stays as it
/// is.
pub fn unmarked(bytes: Vec<u8>) -> Vec<u8> {
    decode(&bytes).map_or(bytes, String::into_bytes)
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    // UTF-16 without a mark is often valid UTF-8, with a NUL in every other byte.
    let wrong = match std::str::from_utf8(bytes) {
        Ok(text) => match text.find('\0') {
            Some(at) => at,
            None => return Ok(text.to_owned()),
        },
        Err(error) => error.valid_up_to(),
    };

    let line = bytes[..wrong].split(|byte| *byte == b'\n').count();
    Err(format!("line {line} is not text in UTF-8"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text
        .ok()
        .filter(|text| odd.is_empty() && !text.contains('\0'));
    text.ok_or_else(|| {
        "starts with the byte order mark of UTF-16, but is not text in UTF-16".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        let marked = "\u{feff}é: 🚣\r\n";
        let utf16 =
            |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for file in [
            "é: 🚣\r\n".into(),
            marked.into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(file).unwrap(), "é: 🚣\r\n");
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        assert_eq!(
            decode(b"a\ncaf\xe9\n").unwrap_err().to_string(),
            "line 2 is not text in UTF-8"
        );
        assert_eq!(unmarked(b"caf\xe9".to_vec()), b"caf\xe9");
        assert_eq!(
            decode(b"a\0:\0").unwrap_err().to_string(),
            "line 1 is not text in UTF-8"
        );

        for file in [
            &b"\xff\xfea"[..],
            b"\xff\xfe\x00\xd8",
            b"\xff\xfe\0\0a\0\0\0",
        ] {
            assert!(
                decode(file)
                    .unwrap_err()
                    .to_string()
                    .ends_with("not text in UTF-16"),
                "{file:?}"
            );
        }
    }
}
