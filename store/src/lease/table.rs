//! The replicated lease table: granted leases and their attached keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use crate::ids::LeaseId;
use crate::limits;

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    keys: BTreeSet<Bytes>,
}

/// Attachments are not stored on disk. They are rebuilt with the index, from the lease id in each
/// `KeyValue`.
#[derive(Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, Lease>,
    /// The seconds that a new leader gives these leases, instead of their TTL.
    checkpoints: BTreeMap<LeaseId, i64>,
}

impl LeaseTable {
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    pub fn grant(&mut self, id: LeaseId, ttl_s: i64) {
        let before = self.leases.insert(
            id,
            Lease {
                ttl_s,
                keys: BTreeSet::new(),
            },
        );
        assert!(before.is_none(), "a lease is granted once");
    }

    /// Removes a lease after its keys have been deleted.
    pub fn remove(&mut self, id: LeaseId) {
        let lease = self
            .leases
            .remove(&id)
            .expect("only granted leases are removed");
        assert!(lease.keys.is_empty(), "deleted keys are detached");
        self.checkpoints.remove(&id);
    }

    pub fn attach(&mut self, id: LeaseId, key: &[u8]) {
        let lease = self
            .leases
            .get_mut(&id)
            .expect("a put with an unknown lease fails earlier");
        lease.keys.insert(Bytes::copy_from_slice(key));
    }

    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        // During a load, an old version may name a lease that no longer exists.
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.remove(key);
        }
    }

    /// Every lease with its TTL in seconds, ordered by id.
    pub fn list(&self) -> Vec<(LeaseId, i64)> {
        self.list_after(None).collect()
    }

    /// TTL in seconds, and the attached keys in order.
    pub fn keys(&self, id: LeaseId) -> Option<(i64, Vec<Bytes>)> {
        let lease = self.leases.get(&id)?;
        Some((lease.ttl_s, lease.keys.iter().cloned().collect()))
    }

    pub(crate) fn count(&self) -> usize {
        self.leases.len()
    }

    pub(crate) fn ttl_s(&self, id: LeaseId) -> Option<i64> {
        self.leases.get(&id).map(|lease| lease.ttl_s)
    }

    pub(crate) fn checkpoint_s(&self, id: LeaseId) -> Option<i64> {
        self.checkpoints.get(&id).copied()
    }

    pub(crate) fn set_checkpoint(&mut self, id: LeaseId, remaining_s: Option<i64>) {
        match remaining_s {
            Some(remaining_s) => self.checkpoints.insert(id, remaining_s),
            None => self.checkpoints.remove(&id),
        };
    }

    pub(crate) fn has_checkpoints(&self) -> bool {
        !self.checkpoints.is_empty()
    }

    pub(crate) fn key_count(&self, id: LeaseId) -> usize {
        self.leases.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// The first key of a lease that is not less than `from`.
    pub(crate) fn first_key(&self, id: LeaseId, from: &[u8]) -> Option<Bytes> {
        let keys = &self.leases.get(&id)?.keys;
        let mut rest = keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        rest.next().cloned()
    }

    /// The rest of [`LeaseTable::list`] after the lease `last`.
    pub(crate) fn list_after(&self, last: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, i64)> {
        let rest = self.leases.range((
            last.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));
        rest.map(|(id, lease)| (*id, lease.ttl_s))
    }

    /// The keys of a lease after the key `last`, in order.
    pub(crate) fn keys_after(
        &self,
        id: LeaseId,
        last: Option<Bytes>,
    ) -> impl Iterator<Item = &Bytes> {
        let rest = (
            last.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        self.leases
            .get(&id)
            .map(|lease| lease.keys.range(rest))
            .into_iter()
            .flatten()
    }
}

/// A grant or revoke, in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Granted { id: LeaseId, ttl_s: i64 },
    Revoked { id: LeaseId },
}

/// A bounded log of the newest changes, from which the lessor keeps its copy of the table up to
/// date.
#[derive(Debug)]
pub struct ChangeLog {
    /// Number of the newest change. Loading the table counts as change 1.
    version: u64,
    changes: VecDeque<LeaseChange>,
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self {
            version: 1,
            changes: VecDeque::new(),
        }
    }
}

impl ChangeLog {
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn push(&mut self, change: LeaseChange) {
        self.version += 1;
        if self.changes.len() == limits::LEASE_CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back(change);
    }

    /// Drops all changes, so that readers reload the whole table.
    pub fn reset(&mut self) {
        self.version += 1;
        self.changes.clear();
    }

    /// The changes after `version`; `None` if some have been dropped.
    pub fn since(&self, version: u64) -> Option<Vec<LeaseChange>> {
        let missed = usize::try_from(self.version.checked_sub(version)?).ok()?;
        let known = self.changes.len();
        (missed <= known).then(|| self.changes.range(known - missed..).copied().collect())
    }
}
