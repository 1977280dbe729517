//! Range reads with all of etcd's options, over the index and the stored records.
//!
//! A range reads the state at a single revision. Versions at or below it never change, so the index
//! is walked in short slices between which the writer can proceed. If compaction removes a version
//! meanwhile, the read fails with [`Gone`], and the caller decides whether to retry at a newer
//! revision.

use std::cmp::Ordering;

use bytes::Bytes;
use kontiki_api::etcdserverpb::RangeRequest;
use kontiki_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kontiki_api::mvccpb::KeyValue;
use parking_lot::RwLock;

use super::index::{At, Found, Index, Located, Walk};
use super::interval::Interval;
use super::record::{self, Stamp};

/// Storage of records.
pub trait Records {
    /// The records with these stamps, in the same order; `None` if one has been removed.
    fn load(&self, stamps: &[Stamp]) -> Option<Vec<Bytes>>;
}

/// The index and the records it points to.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub index: &'a RwLock<Index>,
    pub records: &'a dyn Records,
}

/// A record was compacted away after the index was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ranged {
    pub kvs: Vec<KeyValue>,
    pub more: bool,
    pub count: i64,
}

/// # Errors
/// [`Gone`] when compaction has overtaken `at`.
pub fn range(view: View, at: At, request: &RangeRequest) -> Result<Ranged, Gone> {
    let interval = Interval::of(&request.key, &request.range_end);
    let Some((start, end)) = interval.bounds() else {
        return Ok(Ranged::default());
    };

    // A negative limit is none, like 0.
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let shape = Shape::of(request);
    let counted = view.index.read().count(&interval, at);
    if request.count_only
        && let Some(count) = counted
    {
        return Ok(Ranged {
            count: as_i64(count),
            ..Ranged::default()
        });
    }

    let walk = Walk {
        end,
        at,
        bare: request.keys_only && shape.target != SortTarget::Value,
        limit: if request.count_only {
            0
        } else {
            fetched_max(request)
        },
        count_all: counted.is_none(),
    };
    let found = walk_all(view, start, walk);
    let count = as_i64(counted.unwrap_or(found.count));

    let mut kvs = load(view, found.located)?;
    kvs.retain(|kv| shape.keeps(kv));
    shape.sort(&mut kvs);
    let more = limit > 0 && kvs.len() > limit;
    if more {
        kvs.truncate(limit);
    }

    if request.keys_only {
        // The leases stay, as in etcd 3.6. That etcd 3.7 drops them is an open bug there.
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }

    Ok(Ranged {
        kvs,
        more: more && !(planted!(LastPageLost) && count == request.limit + 1),
        count,
    })
}

/// The keys that a range reads: one more than its limit, to determine `more`. Filters and sorting
/// need all keys first.
pub(super) fn fetched_max(request: &RangeRequest) -> usize {
    match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 && !Shape::of(request).wants_all => limit + 1,
        _ => usize::MAX,
    }
}

/// All live keys of an interval, without values if `bare`.
///
/// # Errors
/// As [`range`].
pub fn all(view: View, at: At, interval: &Interval, bare: bool) -> Result<Vec<KeyValue>, Gone> {
    let Some((start, end)) = interval.bounds() else {
        return Ok(Vec::new());
    };
    let walk = Walk {
        end,
        at,
        bare,
        limit: usize::MAX,
        count_all: false,
    };
    load(view, walk_all(view, start, walk).located)
}

/// Reads a single key.
///
/// # Errors
/// As [`range`].
pub fn get(view: View, at: At, key: &Bytes) -> Result<Option<KeyValue>, Gone> {
    Ok(all(view, at, &Interval::single(key.clone()), false)?.pop())
}

fn walk_all(view: View, start: &[u8], walk: Walk) -> Found {
    let mut found = Found::default();
    let mut next = view.index.read().walk(start, walk, &mut found);
    while let Some(from) = next {
        next = view.index.read().walk(&from, walk, &mut found);
    }
    found
}

fn load(view: View, located: Vec<Located>) -> Result<Vec<KeyValue>, Gone> {
    // One batched read for all records that the index does not have.
    let stamps: Vec<Stamp> = located
        .iter()
        .filter_map(|located| match located {
            Located::Stored(stamp) => Some(*stamp),
            Located::Cached(_) | Located::Bare(_) => None,
        })
        .collect();
    let stored = if stamps.is_empty() {
        Vec::new()
    } else {
        view.records.load(&stamps).ok_or(Gone)?
    };

    let mut stored = stored.into_iter();
    let kvs = located.into_iter().map(|located| match located {
        Located::Cached(record) => record::decode_own(record),
        Located::Bare(kv) => kv,
        Located::Stored(_) => record::decode_own(stored.next().expect("one record per stamp")),
    });
    Ok(kvs.collect())
}

/// The options for filtering and sorting.
struct Shape<'a> {
    request: &'a RangeRequest,
    order: SortOrder,
    target: SortTarget,
    wants_all: bool,
}

impl<'a> Shape<'a> {
    fn of(request: &'a RangeRequest) -> Self {
        let filtered = request.min_mod_revision != 0
            || request.max_mod_revision != 0
            || request.min_create_revision != 0
            || request.max_create_revision != 0;
        let order = request.sort_order();
        let target = request.sort_target();
        let reads_in_key_order = matches!(
            (order, target),
            (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key)
        );
        Self {
            request,
            order,
            target,
            wants_all: filtered || !reads_in_key_order,
        }
    }

    fn keeps(&self, kv: &KeyValue) -> bool {
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(
            kv.mod_revision,
            self.request.min_mod_revision,
            self.request.max_mod_revision,
        ) && within(
            kv.create_revision,
            self.request.min_create_revision,
            self.request.max_create_revision,
        )
    }

    /// As in etcd, a sort target without an order sorts ascending, but only the keys within the
    /// limit.
    fn sort(&self, kvs: &mut [KeyValue]) {
        let descending = match (self.order, self.target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => return,
            (SortOrder::None | SortOrder::Ascend, _) => false,
            (SortOrder::Descend, _) => true,
        };
        kvs.sort_by(|a, b| {
            let order = self.compare(a, b);
            if descending { order.reverse() } else { order }
        });
    }

    fn compare(&self, a: &KeyValue, b: &KeyValue) -> Ordering {
        match self.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        }
    }
}

fn as_i64(count: usize) -> i64 {
    i64::try_from(count).expect("fewer than 2^63 keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_in_key_order_reads_only_its_own_keys() {
        let fetched = |order: SortOrder, target: SortTarget| {
            fetched_max(&RangeRequest {
                limit: 10,
                sort_order: order.into(),
                sort_target: target.into(),
                ..RangeRequest::default()
            })
        };
        assert_eq!(fetched(SortOrder::Ascend, SortTarget::Key), 11);
        assert_eq!(fetched(SortOrder::Descend, SortTarget::Key), usize::MAX);
        assert_eq!(fetched(SortOrder::Ascend, SortTarget::Mod), usize::MAX);
    }
}
