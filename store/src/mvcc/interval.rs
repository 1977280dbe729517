//! The key range of a request.

use std::ops::Bound;

use bytes::Bytes;

use super::steps;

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

/// The first key and the upper bound of a range.
pub type Bounds<'a> = (&'a [u8], Bound<&'a [u8]>);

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
        steps::note();
        match &self.end {
            End::Single => key == self.start.as_ref(),
            End::Before(end) => self.start.as_ref() <= key && key < end.as_ref(),
            End::Unbounded => self.start.as_ref() <= key,
        }
    }

    /// Whether `other` lies within this range. A single key covers only itself.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.contains(&other.start)
            && match (&self.end, &other.end) {
                (End::Unbounded, _) | (_, End::Single) => true,
                (End::Before(end), End::Before(other)) => other <= end,
                (End::Single, _) | (_, End::Unbounded) => false,
            }
    }

    /// The size of the start and the end.
    pub(crate) fn key_bytes(&self) -> usize {
        match &self.end {
            End::Before(end) => self.start.len() + end.len(),
            End::Single | End::Unbounded => self.start.len(),
        }
    }

    /// A copy that does not keep the buffer of a request alive.
    pub(crate) fn copied(&self) -> Self {
        let end = match &self.end {
            End::Before(end) => End::Before(Bytes::copy_from_slice(end)),
            End::Single | End::Unbounded => self.end.clone(),
        };
        Self {
            start: Bytes::copy_from_slice(&self.start),
            end,
        }
    }

    /// `None` if the range is empty.
    pub fn bounds(&self) -> Option<Bounds<'_>> {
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
