//! Finds the literal fields of a header block (RFC 7541) as its bytes arrive, without decoding or
//! keeping them.
//!
//! [`crate::authority`] uses it to find a value, and [`crate::strangers`] to count what h2 will
//! hold. It refuses nothing: h2 reads the same bytes afterwards, and judges them.

use std::ops::Range;

/// The flag in the first byte of a string that has the Huffman code.
pub(crate) const IS_HUFFMAN: u8 = 0x80;
/// The shift of an integer's fourth digit. Three digits hold the length of any ordinary frame.
const LONG_INTEGER_SHIFT: u32 = 21;
/// h2 refuses integers with more digits.
const SHIFT_MAX: u32 = 28;

/// A field whose value is spelt out in the block.
#[derive(Debug, Default)]
pub(crate) struct Field {
    /// Whether the field enters the dynamic table.
    pub(crate) is_inserted: bool,
    /// The index of the name in the tables; 0 if `name` has it.
    pub(crate) name_index: usize,
    pub(crate) name: Literal,
    pub(crate) value: Literal,
}

/// The place of a string, in bytes from the start of its block.
#[derive(Debug, Default)]
pub(crate) struct Literal {
    /// The byte that has [`IS_HUFFMAN`], and starts the length.
    pub(crate) head: usize,
    pub(crate) bytes: Range<usize>,
    pub(crate) is_huffman: bool,
    /// A copy of the string's first byte, for callers that do not keep the block.
    pub(crate) first_byte: Option<u8>,
}

/// A position in one block.
#[derive(Debug, Default)]
pub(crate) struct Walker {
    next: Next,
    offset: usize,
    field: Field,
    /// How many fields have started, including indexed ones and size updates.
    pub(crate) started: usize,
    /// Whether an integer so far had more than three digits after its prefix.
    pub(crate) has_long_integer: bool,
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

impl Walker {
    /// Consumes `bytes` up to the end of the next literal field. Returns `None` if they end
    /// earlier; the next call then continues that field.
    pub(crate) fn next_field(&mut self, bytes: &mut &[u8]) -> Option<Field> {
        loop {
            let (next, used) = match self.next {
                Next::Field => (self.begin_field(*bytes.first()?), 1),
                Next::Length(text) => (self.begin_text(text, *bytes.first()?), 1),
                Next::Digits { of, value, shift } => {
                    (self.add_digit(of, value, shift, *bytes.first()?), 1)
                }
                Next::Text(Text::Name, 0) => (Next::Length(Text::Value), 0),
                Next::Text(Text::Value, 0) => {
                    self.next = Next::Field;
                    return Some(std::mem::take(&mut self.field));
                }
                Next::Text(text, left) => {
                    self.literal(text).first_byte.get_or_insert(*bytes.first()?);
                    let used = left.min(bytes.len());
                    (Next::Text(text, left - used), used)
                }
            };

            self.next = next;
            self.offset += used;
            *bytes = &bytes[used..];
        }
    }

    fn begin_field(&mut self, byte: u8) -> Next {
        self.started += 1;
        self.field.is_inserted = matches!(byte, 0x40..0x80);

        // Section 6: indexed, literal with indexing, table size update, other literals.
        let (of, mask) = match byte {
            0x80.. => (Integer::Alone, 0x7f),
            0x40.. => (Integer::NameIndex, 0x3f),
            0x20.. => (Integer::Alone, 0x1f),
            _ => (Integer::NameIndex, 0x0f),
        };
        self.begin_integer(of, byte, mask)
    }

    fn begin_text(&mut self, text: Text, byte: u8) -> Next {
        self.literal(text).head = self.offset;
        self.literal(text).is_huffman = byte & IS_HUFFMAN != 0;
        self.begin_integer(Integer::Length(text), byte, 0x7f)
    }

    /// Section 5.1: a prefix with all bits set is followed by digits of seven bits, lowest first.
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

    fn add_digit(&mut self, of: Integer, value: usize, shift: u32, byte: u8) -> Next {
        self.has_long_integer |= shift >= LONG_INTEGER_SHIFT;

        let value = value.saturating_add(usize::from(byte & 0x7f) << shift);
        let shift = (shift + 7).min(SHIFT_MAX);
        match byte {
            0x80.. => Next::Digits { of, value, shift },
            _ => self.end_integer(of, value),
        }
    }

    /// `self.offset` is still at the integer's last byte.
    fn end_integer(&mut self, of: Integer, value: usize) -> Next {
        match (of, value) {
            (Integer::Alone, _) => Next::Field,
            (Integer::NameIndex, 0) => Next::Length(Text::Name),
            (Integer::NameIndex, index) => {
                self.field.name_index = index;
                Next::Length(Text::Value)
            }
            (Integer::Length(text), length) => {
                let start = self.offset + 1;
                self.literal(text).bytes = start..start.saturating_add(length);
                Next::Text(text, length)
            }
        }
    }

    fn literal(&mut self, text: Text) -> &mut Literal {
        match text {
            Text::Name => &mut self.field.name,
            Text::Value => &mut self.field.value,
        }
    }
}
