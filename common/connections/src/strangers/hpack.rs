//! Counts the fields of header blocks (RFC 7541) as their bytes arrive, without decoding them.

/// The dynamic table has 4096 bytes, and an entry takes at least 32.
pub(super) const TABLE_ENTRIES_MAX: u64 = 128;
/// The static table starts with the pseudo-headers.
const LAST_PSEUDO_INDEX: usize = 14;
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The seven bits of `:` in the Huffman code.
const HUFFMAN_COLON: u8 = 0b101_1100;

#[derive(Debug, Default)]
pub(super) struct Fields {
    next: Next,
    /// Whether the current field is inserted into the table.
    is_inserted: bool,
    is_pseudo: bool,
    is_huffman: bool,
    /// A bit for each entry of the dynamic table, the newest lowest: whether it is a pseudo-header.
    table: u128,
}

#[derive(Clone, Copy, Debug, Default)]
enum Next {
    #[default]
    Field,
    Length(Text),
    /// The rest of an integer that does not fit its prefix.
    Digits {
        of: Integer,
        value: usize,
        shift: u32,
    },
    /// A name of this length begins.
    NameStart(usize),
    /// This many bytes of a text are left.
    Text(Text, usize),
}

#[derive(Clone, Copy, Debug)]
enum Integer {
    /// The index of a whole field, or a new size of the table.
    Alone,
    NameIndex,
    Length(Text),
}

#[derive(Clone, Copy, Debug)]
enum Text {
    Name,
    Value,
}

impl Fields {
    /// A new block starts.
    pub(super) fn restart(&mut self) {
        self.next = Next::Field;
    }

    /// Returns how many fields start in `bytes`. Calls `inserted` for each one that enters the
    /// dynamic table, with whether it is a pseudo-header.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut inserted: impl FnMut(bool)) -> usize {
        let mut count = 0;
        loop {
            let mut used = 1;
            self.next = match (self.next, bytes.first()) {
                (Next::Text(Text::Name, 0), _) => {
                    used = 0;
                    Next::Length(Text::Value)
                }
                (Next::Text(Text::Value, 0), _) => {
                    if self.is_inserted {
                        self.table = (self.table << 1) | u128::from(self.is_pseudo);
                        inserted(self.is_pseudo);
                    }
                    used = 0;
                    Next::Field
                }
                (_, None) => return count,
                (Next::Text(text, left), Some(_)) => {
                    used = left.min(bytes.len());
                    Next::Text(text, left - used)
                }
                (Next::Field, Some(&byte)) => {
                    count += 1;
                    self.begin_field(byte)
                }
                (Next::Length(text), Some(&byte)) => {
                    self.is_huffman = byte >= 0x80;
                    self.begin_integer(Integer::Length(text), byte, 0x7f)
                }
                (Next::Digits { of, value, shift }, Some(&byte)) => {
                    let value = value.saturating_add(usize::from(byte & 0x7f) << shift);
                    // h2 refuses longer integers.
                    let shift = (shift + 7).min(28);
                    match byte {
                        0x80.. => Next::Digits { of, value, shift },
                        _ => self.end_integer(of, value),
                    }
                }
                (Next::NameStart(length), Some(&byte)) => {
                    self.is_pseudo = if self.is_huffman {
                        byte >> 1 == HUFFMAN_COLON
                    } else {
                        byte == b':'
                    };
                    Next::Text(Text::Name, length - 1)
                }
            };
            bytes = &bytes[used..];
        }
    }

    fn begin_field(&mut self, byte: u8) -> Next {
        self.is_inserted = matches!(byte, 0x40..0x80);
        self.is_pseudo = false;

        // RFC 7541, section 6: indexed, literal with indexing, table size update, other literals.
        let (of, mask) = match byte {
            0x80.. => (Integer::Alone, 0x7f),
            0x40.. => (Integer::NameIndex, 0x3f),
            0x20.. => (Integer::Alone, 0x1f),
            _ => (Integer::NameIndex, 0x0f),
        };
        self.begin_integer(of, byte, mask)
    }

    fn begin_integer(&mut self, of: Integer, byte: u8, mask: u8) -> Next {
        let value = usize::from(byte & mask);
        if byte & mask == mask {
            Next::Digits {
                of,
                value,
                shift: 0,
            }
        } else {
            self.end_integer(of, value)
        }
    }

    fn end_integer(&mut self, of: Integer, value: usize) -> Next {
        match (of, value) {
            (Integer::Alone, _) => Next::Field,
            (Integer::NameIndex, 0) => Next::Length(Text::Name),
            (Integer::NameIndex, index) => {
                self.is_pseudo = match index.checked_sub(FIRST_DYNAMIC_INDEX) {
                    Some(age) => age < TABLE_ENTRIES_MAX as usize && (self.table >> age) & 1 == 1,
                    None => index <= LAST_PSEUDO_INDEX,
                };
                Next::Length(Text::Value)
            }
            (Integer::Length(Text::Name), 1..) => Next::NameStart(value),
            (Integer::Length(text), _) => Next::Text(text, value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of fields, and for each inserted one whether it is a pseudo-header.
    fn scan(block: &[u8]) -> (usize, Vec<bool>) {
        let mut fields = Fields::default();
        let mut inserted = Vec::new();
        let count = block
            .chunks(1)
            .map(|byte| fields.scan(byte, |is_pseudo| inserted.push(is_pseudo)))
            .sum();
        (count, inserted)
    }

    #[test]
    fn a_long_string_is_one_field() {
        let block = [b"\0\x01x\x7f\xad\x01", &[0x90; 300][..], b"\x90"].concat();
        assert_eq!(scan(&block), (2, vec![]));
    }

    #[test]
    fn pseudo_headers_are_recognized_however_they_are_named() {
        let block = [
            &b"\x44\x01/"[..],
            b"\x40\x05:path\x01/",
            b"\x40\x84\xb9\x58\xd3\x3f\x01/",
            b"\x40\x01x\0",
            // By the names of the last entry, and of the third from last.
            b"\x7e\0",
            b"\x7f\x01\x01/",
        ];
        let inserted = vec![true, true, true, false, false, true];
        assert_eq!(scan(&block.concat()), (6, inserted));
    }
}
