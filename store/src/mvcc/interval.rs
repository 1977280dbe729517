//! The key range of a request.

use std::ops::Bound;

use bytes::Bytes;

/// The keys selected by `key` and `range_end`, by etcd's rules: without an end it is a single key,
/// an end of one zero byte is unbounded, and an end that is not above the key makes an empty range,
/// which is not an error.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Interval {
    start: Bytes,
    end: End,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum End {
    /// The interval has only `start` itself.
    Single,
    Before(Bytes),
    Unbounded,
}

impl Interval {
    pub fn of(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => End::Single,
            [0] => End::Unbounded,
            _ => End::Before(range_end.clone()),
        };
        // A key of one zero byte with an unbounded end selects all keys, since only the empty key
        // sorts below it, and that is invalid.
        Self {
            start: key.clone(),
            end,
        }
    }

    pub fn single(key: Bytes) -> Self {
        Self {
            start: key,
            end: End::Single,
        }
    }

    /// The key, if this is a single one.
    pub fn as_single(&self) -> Option<&Bytes> {
        matches!(self.end, End::Single).then_some(&self.start)
    }

    pub fn start(&self) -> &Bytes {
        &self.start
    }

    pub fn is_empty(&self) -> bool {
        matches!(&self.end, End::Before(end) if *end <= self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Single => key == self.start.as_ref(),
            End::Before(end) => self.start.as_ref() <= key && key < end.as_ref(),
            End::Unbounded => self.start.as_ref() <= key,
        }
    }

    /// The first key and the upper bound; `None` if the range is empty.
    pub fn bounds(&self) -> Option<(&[u8], Bound<&[u8]>)> {
        if self.is_empty() {
            return None;
        }
        let end = match &self.end {
            End::Single => Bound::Included(self.start.as_ref()),
            End::Before(end) => Bound::Excluded(end.as_ref()),
            End::Unbounded => Bound::Unbounded,
        };
        Some((self.start.as_ref(), end))
    }
}
