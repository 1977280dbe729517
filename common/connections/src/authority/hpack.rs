//! Finds a literal `:authority` in a header block (RFC 7541), and overwrites it in place.

use http::uri::Authority;

use crate::hpack::{IS_HUFFMAN, Literal, Walker};

const NAME: &[u8] = b":authority";
/// The index of `:authority` in the static table.
const NAME_INDEX: usize = 1;

/// The Huffman code is canonical, so the symbols of each length define it (appendix B). No longer
/// code is that of a character in a host name.
const SYMBOLS_BY_LENGTH: [&[u8]; 13] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// Overwrites an invalid `:authority` with as many plain letters as it has bytes, and tells whether
/// it has.
///
/// Clients use the Huffman code only to shorten a value. So our table's entry is no larger than
/// theirs, and outlives it.
pub(super) fn repair_authority(block: &mut [u8]) -> bool {
    let Some(value) = authority(block) else {
        return false;
    };
    if decode(&value, block).is_some_and(|text| Authority::try_from(text).is_ok()) {
        return false;
    }

    block[value.head] &= !IS_HUFFMAN;
    block[value.bytes].fill(b'x');
    true
}

/// The value of the block's first literal `:authority`.
fn authority(block: &[u8]) -> Option<Literal> {
    let mut walker = Walker::default();
    let mut rest = block;
    loop {
        let field = walker.next_field(&mut rest)?;
        // No client that needs the repair sends such a number.
        if walker.has_long_integer {
            return None;
        }

        let is_authority = match field.name_index {
            0 => decode(&field.name, block).as_deref() == Some(NAME),
            index => index == NAME_INDEX,
        };
        if is_authority {
            return Some(field.value);
        }
    }
}

fn decode(literal: &Literal, block: &[u8]) -> Option<Vec<u8>> {
    let bytes = &block[literal.bytes.clone()];
    if literal.is_huffman {
        decode_huffman(bytes)
    } else {
        Some(bytes.to_vec())
    }
}

/// Returns `None` if the text has a symbol beyond [`SYMBOLS_BY_LENGTH`].
fn decode_huffman(bytes: &[u8]) -> Option<Vec<u8>> {
    let bits = bytes
        .iter()
        .flat_map(|byte| (0..8).rev().map(move |bit| usize::from((byte >> bit) & 1)));
    let mut text = Vec::new();

    // `rank` is the code's distance from the first one of its length.
    let mut length = 0;
    let mut rank = 0;
    for bit in bits {
        let symbols = SYMBOLS_BY_LENGTH.get(length)?;
        rank = 2 * rank + bit;
        match symbols.get(rank) {
            Some(symbol) => {
                text.push(*symbol);
                length = 0;
                rank = 0;
            }
            None => {
                length += 1;
                rank -= symbols.len();
            }
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each with its Huffman code, and whether `h2` refuses them.
    const VALUES: [(&str, &[u8], bool); 5] = [
        (
            "#initially=[a:1]",
            b"\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\x8e\xe0\x7f\xf9",
            true,
        ),
        ("http://a:1", b"\x9d\x29\xae\xe3\x0c\x0e\xe0\x7f", true),
        (
            "[::1]:2379",
            b"\xff\xdd\xcb\x81\xff\xe5\xc1\x32\xeb\xff",
            false,
        ),
        ("localhost", b"\xa0\xe4\x1d\x13\x9d\x09", false),
        ("Az_-~.9", b"\x87\xdc\x4b\x7f\xf5\x77\xff", false),
    ];

    #[test]
    fn only_invalid_values_are_overwritten() {
        // A size update, `:method: POST` and `:path: /A`, then the name by its index or in full.
        for name in [
            &b"\x3f\xe1\x1f\x83\x44\x02/A\x41"[..],
            b"\x11",
            b"\x40\x0a:authority",
        ] {
            let block = |flag: u8, value: &[u8]| {
                [name, &[flag | value.len() as u8], value, b"\x86"].concat()
            };
            for (text, code, is_invalid) in VALUES {
                assert_eq!(decode_huffman(code).unwrap(), text.as_bytes());
                for (flag, value) in [(IS_HUFFMAN, code), (0, text.as_bytes())] {
                    let mut repaired = block(flag, value);
                    assert_eq!(repair_authority(&mut repaired), is_invalid, "{text}");
                    let expected = if is_invalid {
                        block(0, &vec![b'x'; value.len()])
                    } else {
                        block(flag, value)
                    };
                    assert_eq!(repaired, expected, "{text}");
                }
            }
        }
    }

    #[test]
    fn a_long_list_of_endpoints_is_overwritten() {
        let mut block = [&b"\x41\x7f\xad\x01"[..], &[b'/'; 300]].concat();
        assert!(repair_authority(&mut block));
        assert_eq!(block[4..], [b'x'; 300]);
    }
}
