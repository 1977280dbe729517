//! Reads of committed state. They never block the writer for longer than a short slice of index
//! access.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use pb::request_op::Request;
use pb::response_op::Response;
use prost::Message;

use super::agreed::{self, Agreed};
use super::compactor::Compactor;
use super::core::Core;
use super::{check, hash};
use crate::auth::permit::Use;
use crate::auth::{AuthError, AuthState, Caller};
use crate::error::StoreError;
use crate::ids::{LeaseId, LogIndex, MemberId, Revision};
use crate::lease::table::LeaseChange;
use crate::limits;
use crate::maintenance::usage::{Prefix, PrefixSums};
use crate::metrics::Counts;
use crate::mvcc::index::At;
use crate::mvcc::interval::Interval;
use crate::mvcc::range::{self, Gone};
use crate::mvcc::{compare, count};
use crate::watch::WatchHub;
use crate::watch::hub::Hub;

/// The logical size of the stored records. There is never free space inside the database, so both
/// values are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub total: u64,
    pub in_use: u64,
}

/// Lease changes since a version, or the whole table if some of them are no longer known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChanges {
    Changes(Vec<LeaseChange>),
    Table(Vec<(LeaseId, i64)>),
}

pub struct Reader {
    pub(super) core: Arc<Core>,
    hub: Arc<Hub>,
    compactor: Arc<Compactor>,
}

/// The published revision and floor at the start of a read.
#[derive(Clone, Copy)]
struct ReadPoint {
    revision: i64,
    floor: i64,
}

impl Reader {
    pub(crate) fn new(core: Arc<Core>, hub: Arc<Hub>, compactor: Arc<Compactor>) -> Self {
        Self {
            core,
            hub,
            compactor,
        }
    }

    pub fn revision(&self) -> Revision {
        Revision(self.core.index.read().revision())
    }

    /// The compaction floor; -1 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.core.index.read().floor())
    }

    pub fn applied_index(&self) -> LogIndex {
        self.core.applied_index()
    }

    /// # Errors
    /// `EmptyKey`, `InvalidSortOption`, `Compacted`, `FutureRevision`.
    pub fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        check::range(request)?;
        self.read(|point| {
            let at = match request.revision {
                ..=0 => point.revision,
                _ if planted!(PastReadIsCurrent) => point.revision,
                revision => checked(revision, point)?,
            };
            self.range_at(request, at, point)
        })
        .inspect(|_| self.count_ranges(1))
    }

    /// Runs a transaction of ranges only (see [`check::is_read_only`]), all at the same revision.
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        assert!(
            check::is_read_only(request),
            "transactions with writes must go through the log"
        );

        self.read(|point| {
            let view = self.core.view(&*self.core);
            let path = compare::path(view, At::Revision(point.revision), request)?;

            let mut responses = Vec::new();
            for op in compare::branch(request, path.succeeded) {
                let Some(Request::RequestRange(body)) = &op.request else {
                    unreachable!("asserted above");
                };
                // Unlike in a plain range, a negative revision counts as compacted here.
                let at = match body.revision {
                    0 => point.revision,
                    revision => checked(revision, point)?,
                };
                // Before the first compaction the floor is -1, which passes the check.
                let at = if at <= 0 { point.revision } else { at };
                let response = Some(Response::ResponseRange(self.range_at(body, at, point)?));
                responses.push(pb::ResponseOp { response });
            }

            Ok(pb::TxnResponse {
                header: header(point.revision),
                succeeded: path.succeeded,
                responses,
            })
        })
        .inspect(|answer| self.count_ranges(answer.responses.len() as u64))
    }

    /// A hash of the logical contents up to a revision (0: the current one), equal on all members.
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`.
    pub fn hash_kv(&self, revision: Revision) -> Result<pb::HashKvResponse, StoreError> {
        self.hash_kv_resting(revision, &mut || {})
    }

    /// [`Reader::hash_kv`] that calls `rest` regularly, because it reads the whole database.
    ///
    /// # Errors
    /// As [`Reader::hash_kv`].
    pub fn hash_kv_resting(
        &self,
        revision: Revision,
        rest: &mut dyn FnMut(),
    ) -> Result<pb::HashKvResponse, StoreError> {
        let rest = std::cell::RefCell::new(rest);
        self.read(|point| {
            let at = if revision.0 == 0 {
                point.revision
            } else {
                checked(revision.0, point)?
            };

            let engine = self.core.engine();
            let hash = hash::digest(
                &self.core.index,
                &engine,
                at,
                point.floor,
                &mut **rest.borrow_mut(),
            );
            let hash = hash.unwrap_or_else(|error| engine.abort_unreadable(&error));

            // If the floor has moved, the hash covers other records.
            if self.core.index.read().floor() != point.floor {
                return Err(Failure::Overtaken);
            }
            Ok(pb::HashKvResponse {
                header: header(point.revision),
                hash,
                compact_revision: point.floor,
                hash_revision: at,
            })
        })
    }

    /// The number of keys.
    pub fn keys(&self) -> usize {
        let everything = Interval::of(&Bytes::from_static(&[0]), &Bytes::from_static(&[0]));
        // Unpublished changes count too: leaving out a large one would take a walk.
        count::count(&self.core.index, &everything, At::Newest)
    }

    fn count_ranges(&self, ranges: u64) {
        self.core.metrics.add(&Counts {
            ranges,
            txns: u64::from(ranges > 1),
            ..Counts::default()
        });
    }

    /// A hash of all replicated state: keys, leases, members and cluster-wide settings.
    ///
    /// # Errors
    /// `Compacted` when compaction keeps overtaking it.
    pub fn hash(&self) -> Result<u32, StoreError> {
        let mut crc = self.hash_kv(Revision(0))?.hash;
        let mut add = |bytes: &[u8]| crc = crc32c::crc32c_append(crc, bytes);
        for (lease, ttl_s) in self.leases() {
            add(&lease.0.to_be_bytes());
            add(&ttl_s.to_be_bytes());
        }
        for (_, member) in self.core.members.read().iter() {
            add(&member.encode_to_vec());
        }
        add(&agreed::canonical(&self.core.agreed.read()));
        Ok(crc)
    }

    /// Alarms, the cluster version and a downgrade in progress.
    pub fn agreed(&self) -> Agreed {
        self.core.agreed.read().clone()
    }

    /// Bumped when [`Reader::agreed`] changes.
    pub fn agreed_version(&self) -> tokio::sync::watch::Receiver<u64> {
        self.core.agreed_version.subscribe()
    }

    pub fn size(&self) -> Size {
        let total = limits::EMPTY_STORE_BYTES + self.core.index.read().record_bytes();
        Size {
            total,
            in_use: total,
        }
    }

    /// Walks the whole index.
    pub(crate) fn largest_prefixes(&self) -> Vec<Prefix> {
        let mut sums = PrefixSums::default();
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            next = self
                .core
                .index
                .read()
                .visit_sizes(&from, |key, bytes| sums.add(key, bytes));
        }
        sums.largest()
    }

    /// All leases with their granted TTL in seconds, by id.
    pub fn leases(&self) -> Vec<(LeaseId, i64)> {
        in_slices(|found: &mut Vec<(LeaseId, i64)>| {
            let last = found.last().map(|(id, _)| *id);
            found.extend(
                self.core
                    .leases
                    .read()
                    .list_after(last)
                    .take(limits::INDEX_SLICE_KEYS),
            );
        })
    }

    /// The granted TTL in seconds and the attached keys in key order.
    pub fn lease_keys(&self, lease: LeaseId) -> Option<(i64, Vec<Bytes>)> {
        let ttl_s = self.core.leases.read().ttl_s(lease)?;
        let keys = in_slices(|found: &mut Vec<Bytes>| {
            let last = found.last().cloned();
            found.extend(
                self.core
                    .leases
                    .read()
                    .keys_after(lease, last)
                    .take(limits::INDEX_SLICE_KEYS)
                    .cloned(),
            );
        });
        Some((ttl_s, keys))
    }

    /// The seconds that a lease had left at its last checkpoint.
    pub(crate) fn lease_checkpoint(&self, lease: LeaseId) -> Option<i64> {
        self.core.leases.read().checkpoint_s(lease)
    }

    pub(crate) fn has_lease_checkpoints(&self) -> bool {
        self.core.leases.read().has_checkpoints()
    }

    /// The changes of the lease table after `version`, and the version to pass next time. 0
    /// requests the whole table.
    pub fn lease_changes(&self, version: u64) -> (LeaseChanges, u64) {
        // The version is read first, so a concurrent change is reported twice rather than lost.
        let log = self.core.lease_changes.lock();
        let next = log.version();
        match log.since(version) {
            Some(changes) => (LeaseChanges::Changes(changes), next),
            None => {
                drop(log);
                (LeaseChanges::Table(self.leases()), next)
            }
        }
    }

    /// The version of the lease table.
    pub fn lease_version(&self) -> tokio::sync::watch::Receiver<u64> {
        self.core.lease_version.subscribe()
    }

    /// The name and client URLs that a member has published; `None` before that.
    pub fn member_attributes(&self, member: MemberId) -> Option<(String, Vec<String>)> {
        let members = self.core.members.read();
        let joined = members.get(member).filter(|member| !member.name.is_empty());
        joined.map(|member| (member.name.clone(), member.client_ur_ls.clone()))
    }

    pub fn auth_enabled(&self) -> bool {
        self.core.auth_enabled()
    }

    pub fn auth(&self) -> Arc<AuthState> {
        self.core.auth()
    }

    /// The user of a simple token that is known to this member and was used within `ttl`. Extends
    /// the token's life.
    pub fn token_user(&self, token: &str, ttl: Duration) -> Option<Arc<str>> {
        self.core
            .with_tokens(|tokens, now| tokens.user_of(token, now, ttl))
    }

    /// Expires tokens as if `later` had passed.
    #[cfg(test)]
    pub(crate) fn expire_tokens_in(&self, later: Duration, ttl: Duration) {
        self.core
            .with_tokens(|tokens, now| tokens.expire(now + later, ttl));
    }

    /// Checks that `caller` may renew or revoke a lease, or attach keys to it.
    ///
    /// # Errors
    /// As [`AuthState::may_use_lease`].
    pub fn may_use_lease(&self, caller: &Caller, lease: LeaseId) -> Result<(), AuthError> {
        self.may_use_keys(caller, Use::Write, lease)
    }

    /// Checks the permission of `caller` for every key of a lease.
    pub(crate) fn may_use_keys(
        &self,
        caller: &Caller,
        usage: Use,
        lease: LeaseId,
    ) -> Result<(), AuthError> {
        // The lock is taken for each key, so that the writer does not wait for the whole check.
        let first_from = |from: &[u8]| self.core.leases.read().first_key(lease, from);
        self.auth().may_use_keys(caller, usage, first_from)
    }

    /// Checks that `caller` may run a read-only transaction.
    ///
    /// # Errors
    /// As [`AuthState::may_txn`].
    pub fn may_txn(
        &self,
        auth: &AuthState,
        caller: &Caller,
        request: &pb::TxnRequest,
    ) -> Result<(), AuthError> {
        auth.may_txn(caller, request, &self.core.leases.read())
    }

    pub fn watch(&self) -> WatchHub {
        WatchHub::new(self.hub.clone())
    }

    #[cfg(test)]
    pub(crate) fn nobody_watches(&self) -> bool {
        self.hub.is_idle()
    }

    /// Waits until physical compaction has reached `revision` (for requests with
    /// `physical = true`).
    pub async fn compacted_physically(&self, revision: Revision) {
        // Fails only when the state is dropped, and the request with it.
        let _ = self
            .compactor
            .pruned()
            .wait_for(|pruned| *pruned >= revision.0)
            .await;
    }

    /// The size of the records that finished compactions have removed since the start.
    pub(crate) fn removed_bytes(&self) -> u64 {
        self.compactor.removed_bytes()
    }

    pub(crate) async fn await_removed(&self, bytes: u64) {
        let mut pruned = self.compactor.pruned();
        // The compactor, which has the sender, outlives this call.
        let _ = pruned.wait_for(|_| self.removed_bytes() >= bytes).await;
    }

    fn range_at(
        &self,
        request: &pb::RangeRequest,
        at: i64,
        point: ReadPoint,
    ) -> Result<pb::RangeResponse, Failure> {
        let ranged = range::range(self.core.view(&*self.core), At::Revision(at), request)?;
        // Compaction may have pruned the index between two slices of the read.
        if self.core.index.read().floor() > at {
            return Err(Failure::Overtaken);
        }

        let header = header(point.revision);
        Ok(pb::RangeResponse {
            header,
            kvs: ranged.kvs,
            more: ranged.more,
            count: ranged.count,
        })
    }

    /// Runs a read at the current revision, and retries it at a newer one if compaction overtakes
    /// it. If the request names a compacted revision, the retry fails with `Compacted`.
    fn read<T>(&self, read: impl Fn(ReadPoint) -> Result<T, Failure>) -> Result<T, StoreError> {
        let _reading = self.core.metrics.reading();
        for _ in 0..limits::READ_RETRIES {
            let point = {
                let index = self.core.index.read();
                ReadPoint {
                    revision: index.revision(),
                    floor: index.floor(),
                }
            };
            match read(point) {
                Ok(answer) => return Ok(answer),
                Err(Failure::Store(error)) => return Err(error),
                Err(Failure::Overtaken) => {}
            }
        }
        Err(StoreError::Compacted)
    }
}

enum Failure {
    Store(StoreError),
    /// Compaction has overtaken the revision during the read.
    Overtaken,
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Gone> for Failure {
    fn from(_: Gone) -> Self {
        Self::Overtaken
    }
}

/// Collects from the lease table, whose lock is released between two calls of `extend`. The result
/// has everything that was there throughout.
fn in_slices<T>(mut extend: impl FnMut(&mut Vec<T>)) -> Vec<T> {
    let mut found = Vec::new();
    loop {
        // Grown here, so that the copy happens outside the lock.
        found.reserve(found.len().min(limits::INDEX_SLICE_KEYS));
        let before = found.len();
        extend(&mut found);
        if found.len() - before < limits::INDEX_SLICE_KEYS {
            return found;
        }
    }
}

fn checked(revision: i64, point: ReadPoint) -> Result<i64, StoreError> {
    if revision > point.revision {
        Err(StoreError::FutureRevision)
    } else if revision < point.floor {
        Err(StoreError::Compacted)
    } else {
        Ok(revision)
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    })
}
