//! Writes that take effect together.

use super::Family;

/// Keys and values share one buffer, so that a write allocates nothing.
#[derive(Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    family: Family,
    key_length: usize,
    /// `None` for a deletion.
    value_length: Option<usize>,
}

impl Batch {
    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.writes.push(Write {
            family,
            key_length: key.len(),
            value_length: Some(value.len()),
        });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.writes.push(Write {
            family,
            key_length: key.len(),
            value_length: None,
        });
        self.bytes.extend_from_slice(key);
    }

    /// About as much as a database needs for it.
    pub fn size_in_bytes(&self) -> usize {
        const FRAMING: usize = 12;
        self.bytes.len() + FRAMING * (self.writes.len() + 1)
    }

    /// Family, key and value of each write, in order. A deletion has no value.
    pub(super) fn writes(&self) -> impl Iterator<Item = (Family, &[u8], Option<&[u8]>)> {
        let mut rest = self.bytes.as_slice();
        let mut take = move |length| {
            rest.split_off(..length)
                .expect("the buffer holds every write")
        };
        self.writes.iter().map(move |write| {
            (
                write.family,
                take(write.key_length),
                write.value_length.map(&mut take),
            )
        })
    }
}
