//! Lets an update or a deletion start from the watch cache instead of a linearizable read, as
//! upstream does.
//!
//! This is optimistic concurrency: the cached object may be stale, but the write is conditional on
//! its revision, so a write that succeeds has confirmed it. An outcome without a write (an error,
//! no change, a dry run) is confirmed by a read afterwards.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicI64, Ordering};

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Api, ObjectKey};
use crate::limits;
use crate::storage::Stored;

/// The state of an object on which a write builds.
pub(super) struct Base {
    pub object: Value,
    pub revision: i64,
    /// `None` if it comes from the cache.
    pub stored: Option<Stored>,
}

impl Base {
    pub(super) fn read(object: Value, stored: Stored) -> Self {
        Self {
            object,
            revision: stored.mod_revision,
            stored: Some(stored),
        }
    }
}

/// The revisions of this server's last writes, by a hash of their keys. They spare a client that
/// writes an object twice an attempt that is bound to fail, and its webhooks a second call. A
/// collision only costs a read.
#[derive(Debug)]
pub(super) struct RecentWrites {
    revisions: Box<[AtomicI64]>,
    hasher: RandomState,
}

impl Default for RecentWrites {
    fn default() -> Self {
        let revisions = (0..limits::RECENT_WRITES)
            .map(|_| AtomicI64::new(0))
            .collect();
        Self {
            revisions,
            hasher: RandomState::new(),
        }
    }
}

impl RecentWrites {
    pub(super) fn record(&self, key: ObjectKey<'_>, revision: i64) {
        self.slot(key).fetch_max(revision, Ordering::Relaxed);
    }

    fn slot(&self, key: ObjectKey<'_>) -> &AtomicI64 {
        let hash = self
            .hasher
            .hash_one((&key.kind.storage_prefix, key.namespace, key.name));
        &self.revisions[hash as usize % self.revisions.len()]
    }
}

impl Api {
    /// The cached object, unless it is known to be stale.
    pub(super) fn cached_base(&self, key: ObjectKey<'_>) -> Option<Base> {
        let written = self.inner.recent_writes.slot(key).load(Ordering::Relaxed);
        let entry = self
            .inner
            .caches
            .open_cache(key.kind)
            .filter(|cache| cache.revision() >= written)?
            .get(&key.cache_key())?;
        Some(Base {
            object: entry.object(),
            revision: entry.revision,
            stored: None,
        })
    }

    /// The stored form of `base`; `None` if it was stale.
    pub(super) async fn confirm(
        &self,
        key: ObjectKey<'_>,
        base: &Base,
    ) -> Result<Option<Stored>, ApiError> {
        match &base.stored {
            Some(stored) => Ok(Some(stored.clone())),
            None => {
                Ok(Some(self.stored(key).await?)
                    .filter(|stored| stored.mod_revision == base.revision))
            }
        }
    }

    /// Passes on an outcome without a write; `None` if it rests on a stale object.
    pub(super) async fn unwritten<T>(
        &self,
        key: ObjectKey<'_>,
        base: &Base,
        outcome: Result<T, ApiError>,
    ) -> Result<Option<T>, ApiError> {
        self.confirm(key, base).await?.map(|_| outcome).transpose()
    }
}
