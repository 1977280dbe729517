//! Decides whether a request is light enough for the store's thread, before it runs.
//!
//! The size of a request says little about its work: one range can cover every key. So the estimate
//! walks the index as the request would, but stops as soon as its [`Budget`] is spent.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use pb::compare::CompareTarget;
use pb::request_op::Request;

use super::index::{At, Index};
use super::interval::Interval;
use super::range;
use super::selection::Selection;
use crate::limits;

/// Steps of a search that cost as much as one key that is read or written. A step only looks at an
/// entry in memory.
const STEPS_PER_KEY: usize = 4;

/// The keys that may still be visited, and the bytes that may still be copied.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    keys: usize,
    bytes: usize,
}

/// The work exceeds its budget, and must run on another thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heavy;

impl Budget {
    /// The budget for one read. Many of them can queue ahead of a heartbeat.
    pub const READ: Self = Self {
        keys: limits::INLINE_READ_KEYS,
        bytes: limits::INLINE_READ_BYTES,
    };
    /// The budget for one batch of log entries, or one watch response.
    pub const BATCH: Self = Self {
        keys: limits::INLINE_BATCH_KEYS,
        bytes: limits::INLINE_BATCH_BYTES,
    };

    /// # Errors
    /// When less is left.
    pub fn spend(&mut self, keys: usize, bytes: usize) -> Result<(), Heavy> {
        self.keys = self.keys.checked_sub(keys).ok_or(Heavy)?;
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Heavy)?;
        Ok(())
    }

    pub(crate) fn spend_steps(&mut self, steps: usize) -> Result<(), Heavy> {
        self.spend(steps / STEPS_PER_KEY, 0)
    }

    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    pub(super) fn steps(&self) -> usize {
        self.keys * STEPS_PER_KEY
    }
}

/// Charges operations to a budget.
pub(crate) struct Estimate<'a> {
    pub(crate) index: &'a Index,
    /// What an operation without a revision sees.
    pub(crate) current: At,
    /// Whether a watcher makes every write read the value that it replaces.
    pub(crate) previous_wanted: bool,
    /// The roles that one permission check searches.
    pub(crate) roles: usize,
    /// The permission checks for the keys of a lease.
    pub(crate) lease_checks: &'a dyn Fn(i64) -> usize,
    pub(crate) budget: &'a mut Budget,
}

impl Estimate<'_> {
    pub(crate) fn range(&mut self, request: &pb::RangeRequest) -> Result<(), Heavy> {
        let at = if request.revision > 0 {
            At::Revision(request.revision)
        } else {
            self.current
        };

        self.operations(1)?;
        range::charge(self.index, at, request, self.budget)
    }

    pub(crate) fn put(&mut self, request: &pb::PutRequest) -> Result<(), Heavy> {
        self.operations((self.lease_checks)(request.lease))?;
        let reads_previous = request.prev_kv || request.ignore_value || self.previous_wanted;
        self.visit(&request.key, &Bytes::new(), reads_previous)
    }

    pub(crate) fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<(), Heavy> {
        self.visit(
            &request.key,
            &request.range_end,
            request.prev_kv || self.previous_wanted,
        )
    }

    /// Charges both branches, because choosing one is part of the work.
    pub(crate) fn txn(&mut self, request: &pb::TxnRequest) -> Result<(), Heavy> {
        for compare in &request.compare {
            self.visit(
                &compare.key,
                &compare.range_end,
                compare.target() == CompareTarget::Value,
            )?;
        }

        let mut operations = request
            .success
            .iter()
            .chain(&request.failure)
            .filter_map(|op| op.request.as_ref());
        operations.try_for_each(|operation| match operation {
            Request::RequestRange(body) => self.range(body),
            Request::RequestPut(body) => self.put(body),
            Request::RequestDeleteRange(body) => self.delete_range(body),
            // Also an empty transaction has a price, or nesting would be free.
            Request::RequestTxn(body) => self.budget.spend(1, 0).and_then(|()| self.txn(body)),
        })
    }

    /// Charges what every operation costs, with its permission check.
    fn operations(&mut self, count: usize) -> Result<(), Heavy> {
        self.budget.spend(count, 0)?;
        self.budget.spend_steps(count * self.roles)
    }

    pub(crate) fn visit(
        &mut self,
        key: &Bytes,
        range_end: &Bytes,
        with_values: bool,
    ) -> Result<(), Heavy> {
        self.operations(1)?;
        if range_end.is_empty() && !with_values {
            // Most writes, which need no lookup.
            return Ok(());
        }

        let interval = Interval::of(key, range_end);
        if let Some(bounds) = interval.bounds() {
            Selection::all(self.current, !with_values).charge(self.index, bounds, self.budget)?;
        }
        Ok(())
    }
}
