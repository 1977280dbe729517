//! Validates requests without looking at the state, before they are proposed, so that the log holds
//! only valid commands.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use pb::request_op::Request;

use crate::error::StoreError;
use crate::mvcc::interval::Interval;

/// # Errors
/// `EmptyKey`, `InvalidSortOption`.
pub fn range(request: &pb::RangeRequest) -> Result<(), StoreError> {
    if request.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    let known_order = pb::range_request::SortOrder::try_from(request.sort_order).is_ok();
    let known_target = pb::range_request::SortTarget::try_from(request.sort_target).is_ok();
    if known_order && known_target {
        Ok(())
    } else {
        Err(StoreError::InvalidSortOption)
    }
}

/// # Errors
/// `EmptyKey`, `ValueProvided`, `LeaseProvided`.
pub fn put(request: &pb::PutRequest) -> Result<(), StoreError> {
    if request.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(StoreError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(StoreError::LeaseProvided);
    }
    Ok(())
}

/// # Errors
/// `EmptyKey`.
pub fn delete_range(request: &pb::DeleteRangeRequest) -> Result<(), StoreError> {
    if request.key.is_empty() {
        Err(StoreError::EmptyKey)
    } else {
        Ok(())
    }
}

/// # Errors
/// `TooManyOps`, `EmptyKey`, `KeyNotFound` (an operation without a request), `DuplicateKey` and
/// those of the operations.
pub fn txn(request: &pb::TxnRequest, max_ops: usize) -> Result<(), StoreError> {
    txn_shape(request, max_ops)?;
    duplicates(&request.success)?;
    duplicates(&request.failure)?;
    Ok(())
}

/// Whether a transaction consists only of top-level ranges and can bypass the log. Like etcd, it
/// treats any nested transaction as a write.
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether all operations are serializable ranges, which any member can serve from its local state.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn txn_shape(request: &pb::TxnRequest, max_ops: usize) -> Result<(), StoreError> {
    let ops = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    if ops > max_ops {
        return Err(StoreError::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(StoreError::EmptyKey);
    }

    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(body)) => range(body)?,
            Some(Request::RequestPut(body)) => put(body)?,
            Some(Request::RequestDeleteRange(body)) => delete_range(body)?,
            // Nested transactions share their parent's limit, which also bounds the depth.
            Some(Request::RequestTxn(body)) => txn_shape(body, max_ops - ops)?,
            None => return Err(StoreError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that may be put and the intervals that may be deleted.
#[derive(Default)]
struct Changes {
    puts: BTreeSet<Bytes>,
    /// By their starts. None covers another, so their ends are in order too.
    deletes: BTreeMap<Bytes, Interval>,
}

impl Changes {
    /// Whether a put of one overlaps a put or delete of the other. Only `other` is iterated.
    fn conflicts(&self, other: &Changes) -> bool {
        let is_changed = |key: &Bytes| {
            self.puts.contains(key) || self.delete_up_to(key).is_some_and(|it| it.contains(key))
        };
        let has_put = |interval: &Interval| {
            let mut later = self.puts.range::<Bytes, _>(interval.start()..);
            later.next().is_some_and(|key| interval.contains(key))
        };
        other.puts.iter().any(is_changed) || other.deletes.values().any(has_put)
    }

    fn absorb(&mut self, other: Changes) {
        self.puts.extend(other.puts);
        for interval in other.deletes.into_values() {
            self.delete(interval);
        }
    }

    fn delete(&mut self, interval: Interval) {
        let start = interval.start().clone();
        let before = self.delete_up_to(&start);
        if interval.is_empty() || before.is_some_and(|before| before.covers(&interval)) {
            return;
        }

        while let Some((next, covered)) = self.deletes.range::<Bytes, _>(&start..).next()
            && interval.covers(covered)
        {
            let next = next.clone();
            self.deletes.remove(&next);
        }
        self.deletes.insert(start, interval);
    }

    /// Of the deletes that start at `key` or before it, the one that reaches furthest.
    fn delete_up_to(&self, key: &[u8]) -> Option<&Interval> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, last) = self.deletes.range::<[u8], _>(up_to).next_back()?;
        Some(last)
    }
}

/// Collects the changes of a branch; fails with `DuplicateKey` if some path through it changes a
/// key twice, at least once by a put. The branches of a nested transaction are mutually exclusive,
/// so they are not compared with each other.
fn duplicates(ops: &[pb::RequestOp]) -> Result<Changes, StoreError> {
    let mut all = Changes::default();
    for op in ops {
        let mut own = Changes::default();
        match &op.request {
            Some(Request::RequestPut(body)) => {
                own.puts.insert(body.key.clone());
            }
            Some(Request::RequestDeleteRange(body)) => {
                own.delete(Interval::of(&body.key, &body.range_end));
            }
            Some(Request::RequestTxn(body)) => {
                own = duplicates(&body.success)?;
                own.absorb(duplicates(&body.failure)?);
            }
            Some(Request::RequestRange(_)) | None => {}
        }

        if all.conflicts(&own) {
            return Err(StoreError::DuplicateKey);
        }
        all.absorb(own);
    }
    Ok(all)
}
