//! The key ranges that a role may read and write.
//!
//! The permissions of a role are merged into sorted, disjoint ranges, so that one binary search
//! finds the range around a key. A user's roles are combined only during a check. Merged for each
//! user, a shared role would be copied for all its users, at every change.

use bytes::Bytes;

use crate::mvcc::steps;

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
        steps::note();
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

    /// The span that includes `key`.
    fn around(&self, key: &[u8]) -> Option<&Span> {
        steps::note();
        let after = self.0.partition_point(|span| span.start.as_ref() <= key);
        let span = &self.0[after.checked_sub(1)?];
        span.end
            .as_deref()
            .is_none_or(|end| key < end)
            .then_some(span)
    }
}

/// Whether the unions together include every key of the range. An empty range counts as its first
/// key.
pub fn cover<'a>(
    unions: impl Iterator<Item = &'a Union> + Clone,
    key: &[u8],
    range_end: &[u8],
) -> bool {
    // Adjacent spans of several roles may cover a range together.
    let mut next = key;
    loop {
        let Some(span) = unions.clone().find_map(|union| union.around(next)) else {
            return false;
        };
        match &span.end {
            Some(end) if range_end == [0] || end.as_ref() < range_end => next = end,
            // Also for a single key, whose `range_end` is empty.
            _ => return true,
        }
    }
}

/// Whether the unions include every key of a set, of which `first_from` returns the first key that
/// is not less than its argument. The keys within one span are skipped together.
pub fn cover_set<'a>(
    unions: impl Iterator<Item = &'a Union> + Clone,
    first_from: impl Fn(&[u8]) -> Option<Bytes>,
) -> bool {
    let mut next = first_from(&[]);
    while let Some(key) = next {
        let Some(span) = unions.clone().find_map(|union| union.around(&key)) else {
            return false;
        };
        next = span.end.as_deref().and_then(&first_from);
    }
    true
}

/// The merged permissions of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    pub read: Union,
    pub write: Union,
}
