//! The key ranges that a user may read and write.
//!
//! The grants of all roles of a user are merged into sorted, disjoint ranges, so that one binary
//! search decides whether a requested range is covered. They are rebuilt when a role or the user
//! changes.

use bytes::Bytes;

/// The keys from `start` up to but excluding `end`; unbounded if there is no end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    start: Bytes,
    end: Option<Bytes>,
}

impl Span {
    /// Takes `key` and `range_end` as a range request does: an empty end selects one key, an end of
    /// one zero byte is unbounded.
    pub fn of(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            [] => {
                // The next key in byte order.
                let mut next = Vec::with_capacity(key.len() + 1);
                next.extend_from_slice(key);
                next.push(0);
                Some(Bytes::from(next))
            }
            [0] => None,
            _ => Some(Bytes::copy_from_slice(range_end)),
        };
        Self {
            start: Bytes::copy_from_slice(key),
            end,
        }
    }
}

/// Whether a permission can be granted on this range: it has a key, and its end, if any, is above
/// the key.
pub fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

/// A set of keys as disjoint ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Union(Vec<Span>);

impl Union {
    pub fn of(mut spans: Vec<Span>) -> Self {
        spans.sort();
        let mut merged: Vec<Span> = Vec::with_capacity(spans.len());
        for span in spans {
            let Some(last) = merged.last_mut() else {
                merged.push(span);
                continue;
            };
            // An unbounded span includes all that start later.
            let Some(end) = &last.end else { break };
            if span.start > *end {
                merged.push(span);
            } else if span.end.as_ref().is_none_or(|other| other > end) {
                last.end = span.end;
            }
        }
        Self(merged)
    }

    /// Whether every key of the range is included. An empty range counts as its first key.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        // Spans that touch were merged, so a covered range lies within a single one.
        let after = self.0.partition_point(|span| span.start.as_ref() <= key);
        let Some(span) = after.checked_sub(1).map(|index| &self.0[index]) else {
            return false;
        };

        let Some(end) = &span.end else { return true };
        match range_end {
            [0] => false,
            // Also a single key, whose `range_end` is empty.
            range_end if range_end <= key => end.as_ref() > key,
            range_end => end.as_ref() >= range_end,
        }
    }
}

/// The combined grants of a user's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    pub read: Union,
    pub write: Union,
}
