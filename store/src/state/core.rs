//! The in-memory state that the writer and the readers share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{io, mem};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::Applied;
use super::agreed::Agreed;
use crate::auth::AuthState;
use crate::auth::state::TokenChange;
use crate::auth::tokens::TokenTable;
use crate::cluster::MemberTable;
use crate::engine::Engine;
use crate::ids::LogIndex;
use crate::io::clock::{Clock, SystemClock};
use crate::lease::table::{ChangeLog, LeaseTable};
use crate::maintenance::alarms::AlarmFlags;
use crate::metrics::StateMetrics;
use crate::mvcc::index::Index;
use crate::mvcc::range::{Records, View};
use crate::mvcc::record::Stamp;
use crate::watch::source::Source;

/// Locks are taken in field order and held briefly.
///
/// Readers see changes of keys only after [`Index::publish`]; leases, members and `agreed` change
/// as entries are applied.
pub(crate) struct Core {
    pub(crate) index: RwLock<Index>,
    /// Replaced under the index's lock when a checkpoint is installed.
    engine: RwLock<Arc<Engine>>,
    pub(crate) leases: RwLock<LeaseTable>,
    pub(crate) lease_changes: Mutex<ChangeLog>,
    pub(crate) lease_version: tokio::sync::watch::Sender<u64>,
    pub(crate) members: RwLock<MemberTable>,
    pub(crate) members_version: tokio::sync::watch::Sender<u64>,
    pub(crate) agreed: RwLock<Agreed>,
    /// The alarms of `agreed`, in a form that apply can check cheaply.
    pub(crate) alarm_flags: AlarmFlags,
    /// Bumped when `agreed` changes.
    pub(crate) agreed_version: tokio::sync::watch::Sender<u64>,
    /// Updated after the write that it covers.
    applied: Mutex<Applied>,
    applied_index: AtomicU64,
    pub(crate) metrics: StateMetrics,
    auth: RwLock<Arc<AuthState>>,
    /// A copy of `auth.is_enabled()`, which every request checks first.
    auth_enabled: AtomicBool,
    /// Local to this member, not replicated.
    tokens: Mutex<TokenTable>,
    clock: SystemClock,
}

/// Everything that is rebuilt when a database is opened.
pub(crate) struct Contents {
    pub(crate) index: Index,
    pub(crate) leases: LeaseTable,
    pub(crate) members: MemberTable,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) agreed: Agreed,
    pub(crate) applied: Applied,
    /// The floor up to which physical compaction has finished.
    pub(crate) pruned: i64,
}

impl Core {
    pub(crate) fn new(engine: Arc<Engine>, contents: Contents, metrics: StateMetrics) -> Self {
        let alarm_flags = AlarmFlags::default();
        alarm_flags.follow(&contents.agreed.alarms);
        Self {
            index: RwLock::new(contents.index),
            engine: RwLock::new(engine),
            leases: RwLock::new(contents.leases),
            lease_changes: Mutex::default(),
            lease_version: tokio::sync::watch::Sender::new(ChangeLog::default().version()),
            members: RwLock::new(contents.members),
            members_version: tokio::sync::watch::Sender::new(0),
            agreed: RwLock::new(contents.agreed),
            alarm_flags,
            agreed_version: tokio::sync::watch::Sender::new(0),
            applied_index: AtomicU64::new(contents.applied.index.0),
            applied: Mutex::new(contents.applied),
            metrics,
            auth_enabled: AtomicBool::new(contents.auth.is_enabled()),
            auth: RwLock::new(contents.auth),
            tokens: Mutex::default(),
            clock: SystemClock::default(),
        }
    }

    pub(crate) fn engine(&self) -> Arc<Engine> {
        self.engine.read().clone()
    }

    /// The revision to read must be chosen before `records` is obtained: an older engine may lack
    /// it.
    pub(crate) fn view<'a>(&'a self, records: &'a dyn Records) -> View<'a> {
        View {
            index: &self.index,
            records,
        }
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::Acquire))
    }

    pub(crate) fn set_applied(&self, applied: Applied) {
        let index = applied.index.0;
        *self.applied.lock() = applied;
        self.applied_index.store(index, Ordering::Release);
    }

    pub(crate) fn auth(&self) -> Arc<AuthState> {
        self.auth.read().clone()
    }

    pub(crate) fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Acquire)
    }

    /// Must run before the data applied under `auth` becomes visible.
    pub(crate) fn publish_auth(&self, auth: Arc<AuthState>, changes: &[TokenChange]) {
        if !Arc::ptr_eq(&*self.auth.read(), &auth) {
            let enabled = auth.is_enabled();
            // Freed outside the lock: the deletion of a role may have replaced many users.
            let _previous = mem::replace(&mut *self.auth.write(), auth);
            self.auth_enabled.store(enabled, Ordering::Release);
        }

        if !changes.is_empty() {
            let mut tokens = self.tokens.lock();
            changes
                .iter()
                .for_each(|change| tokens.change(change, self.clock.now()));
        }
    }

    /// Runs `f` with the token table and the current time.
    pub(crate) fn with_tokens<T>(
        &self,
        f: impl FnOnce(&mut TokenTable, std::time::Duration) -> T,
    ) -> T {
        f(&mut self.tokens.lock(), self.clock.now())
    }

    /// Replaces the contents atomically for all readers. Returns those parts of the old ones that
    /// take long to free.
    pub(crate) fn replace(
        &self,
        engine: Arc<Engine>,
        contents: Contents,
    ) -> (Arc<Engine>, LeaseTable, Index) {
        let mut index = self.index.write();
        let old_engine = mem::replace(&mut *self.engine.write(), engine);
        let old_leases = mem::replace(&mut *self.leases.write(), contents.leases);
        *self.members.write() = contents.members;
        // Entries that this member skips may have assigned or revoked tokens.
        self.publish_auth(contents.auth, &[TokenChange::ForgetAll]);
        self.alarm_flags.follow(&contents.agreed.alarms);
        *self.agreed.write() = contents.agreed;
        let old_index = mem::replace(&mut *index, contents.index);
        drop(index);

        self.set_applied(contents.applied);
        let version = {
            let mut changes = self.lease_changes.lock();
            changes.reset();
            changes.version()
        };
        self.lease_version.send_replace(version);
        self.notify_members();
        self.agreed_version.send_modify(|version| *version += 1);
        (old_engine, old_leases, old_index)
    }

    /// Notifies subscribers that the member table has changed.
    pub(crate) fn notify_members(&self) {
        self.members_version.send_modify(|version| *version += 1);
    }

    /// Makes everything committed durable and returns the position that is now durable.
    pub(crate) fn flush(&self) -> io::Result<Applied> {
        // Updated only after the write that it covers, so a flush that starts now includes that
        // write.
        let applied = self.applied.lock().clone();
        let engine = self.engine();
        engine.flush().map_err(|error| engine.exit_if_full(error))?;
        Ok(applied)
    }
}

impl Records for Core {
    fn load(&self, stamps: &[Stamp]) -> Option<Vec<Bytes>> {
        self.engine().load(stamps)
    }
}

impl Source for Core {
    fn index(&self) -> &RwLock<Index> {
        &self.index
    }

    fn engine(&self) -> Arc<Engine> {
        Self::engine(self)
    }

    fn metrics(&self) -> &StateMetrics {
        &self.metrics
    }
}
