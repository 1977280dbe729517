//! Counts the fields of header blocks (RFC 7541) as their bytes arrive, without decoding them.

use crate::hpack::{Field, Walker};

/// The dynamic table has 4096 bytes, and an entry takes at least 32.
pub(super) const TABLE_ENTRIES_MAX: u64 = 128;
/// The static table starts with the pseudo-headers.
const LAST_PSEUDO_INDEX: usize = 14;
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The seven bits of `:` in the Huffman code.
const HUFFMAN_COLON: u8 = 0b101_1100;

/// Follows the header blocks of one connection.
#[derive(Debug, Default)]
pub(super) struct Fields {
    walker: Walker,
    /// A bit for each entry of the dynamic table, the newest lowest: whether it is a pseudo-header.
    table: u128,
}

impl Fields {
    /// Starts a new block, even if the last one ended within a field.
    pub(super) fn restart(&mut self) {
        self.walker = Walker::default();
    }

    /// Returns how many fields start in `bytes`. Calls `inserted` for each one that enters the
    /// dynamic table, with whether it is a pseudo-header.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut inserted: impl FnMut(bool)) -> usize {
        let started_before = self.walker.started;
        while let Some(field) = self.walker.next_field(&mut bytes) {
            if field.is_inserted {
                let is_pseudo = self.is_pseudo(&field);
                self.table = (self.table << 1) | u128::from(is_pseudo);
                inserted(is_pseudo);
            }
        }
        self.walker.started - started_before
    }

    fn is_pseudo(&self, field: &Field) -> bool {
        match field.name_index {
            0 => match field.name.first_byte {
                Some(byte) if field.name.is_huffman => byte >> 1 == HUFFMAN_COLON,
                byte => byte == Some(b':'),
            },
            index @ 1..FIRST_DYNAMIC_INDEX => index <= LAST_PSEUDO_INDEX,
            index => {
                let age = index - FIRST_DYNAMIC_INDEX;
                age < TABLE_ENTRIES_MAX as usize && (self.table >> age) & 1 == 1
            }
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
