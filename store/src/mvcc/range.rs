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

use super::cost::{Budget, Heavy};
use super::count;
use super::index::{At, Index};
use super::interval::Interval;
use super::record::{self, Stamp};
use super::selection::{Filter, Located, Rank, Selection};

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
    let Some(bounds) = interval.bounds() else {
        return Ok(Ranged::default());
    };
    let count_all = || count::count(view.index, &interval, at);
    if request.count_only {
        return Ok(Ranged {
            count: as_i64(count_all()),
            ..Ranged::default()
        });
    }

    let selection = selection(at, request);
    let mut kvs = load(view, selection.locate(view.index, bounds))?;
    let loaded = kvs.len();
    // A response counts all keys of its range, also those that are filtered or beyond the limit.
    let count = as_i64(if selection.is_whole(loaded) {
        loaded
    } else {
        count_all()
    });

    kvs.retain(|kv| selection.filter.keeps(kv));
    sort(request, &mut kvs);
    let limit = limit(request).unwrap_or(usize::MAX);
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if kvs.len() < loaded {
        // The caller may keep the answer for long, as the waiter of a lock does.
        kvs.shrink_to(2 * kvs.len());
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

/// Charges [`range`].
pub(super) fn charge(
    index: &Index,
    at: At,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<(), Heavy> {
    let interval = Interval::of(&request.key, &request.range_end);
    let Some(bounds) = interval.bounds() else {
        return Ok(());
    };

    if !request.count_only {
        let selection = selection(at, request);
        if selection.is_whole(selection.charge(index, bounds, budget)?) {
            return Ok(());
        }
    }
    count::charge(index, &interval, at, budget)
}

/// All live keys of an interval, without values if `bare`.
///
/// # Errors
/// As [`range`].
pub fn all(view: View, at: At, interval: &Interval, bare: bool) -> Result<Vec<KeyValue>, Gone> {
    let Some(bounds) = interval.bounds() else {
        return Ok(Vec::new());
    };
    load(view, Selection::all(at, bare).locate(view.index, bounds))
}

/// Reads a single key.
///
/// # Errors
/// As [`range`].
pub fn get(view: View, at: At, key: &Bytes) -> Result<Option<KeyValue>, Gone> {
    Ok(all(view, at, &Interval::single(key.clone()), false)?.pop())
}

/// A negative limit is none, like 0.
fn limit(request: &RangeRequest) -> Option<usize> {
    usize::try_from(request.limit)
        .ok()
        .filter(|limit| *limit > 0)
}

fn selection(at: At, request: &RangeRequest) -> Selection {
    let bare = request.keys_only && request.sort_target() != SortTarget::Value;
    let all = Selection {
        filter: Filter::of(request),
        ..Selection::all(at, bare)
    };
    let Some(limit) = limit(request) else {
        return all;
    };

    let rank = match request.sort_target() {
        // As in etcd, a sort target without an order or a filter sorts only the first keys.
        _ if request.sort_order() == SortOrder::None && !has_filter(request) => Rank::Key,
        SortTarget::Key => Rank::Key,
        SortTarget::Version => Rank::Version,
        SortTarget::Create => Rank::Create,
        SortTarget::Mod => Rank::Mod,
        // The index does not know the values.
        SortTarget::Value => return all,
    };
    Selection {
        // One more, to determine `more`.
        keys_max: limit + 1,
        rank,
        descending: request.sort_order() == SortOrder::Descend,
        ..all
    }
}

fn has_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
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

/// As in etcd, a sort target without an order sorts ascending, and ties stay in key order.
fn sort(request: &RangeRequest, kvs: &mut [KeyValue]) {
    let target = request.sort_target();
    let descending = request.sort_order() == SortOrder::Descend;
    if target == SortTarget::Key && !descending {
        return;
    }

    kvs.sort_by(|a, b| {
        let order = compare(target, a, b);
        let order = if descending { order.reverse() } else { order };
        order.then_with(|| a.key.cmp(&b.key))
    });
}

fn compare(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

fn as_i64(count: usize) -> i64 {
    i64::try_from(count).expect("fewer than 2^63 keys")
}
