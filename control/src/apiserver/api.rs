//! Executes API verbs on the store: reads the object, lets [`kontiki_kinds::verbs`] decide, and
//! writes if the revision is unchanged, otherwise retries. [`crate::apiserver::http`] handles
//! paths, bodies and response formats.
//!
//! [`Api`] has the verbs. Below it, [`Admission`] judges a write, the [`Journal`] records it, and
//! [`Caches`] knows the kinds and their watch caches.

mod admission;
mod caches;
pub(super) mod cluster_ips;
mod commit;
mod contention;
mod definitions;
mod dynamic;
mod eraser;
mod fence;
mod gaps;
mod hooks;
mod journal;
mod lists;
mod next_record;
mod optimistic;
mod past;
mod preconditions;
mod recorder;
mod repair;
mod rewrite;
mod roles;
mod size;
mod unreadable;
mod versions;
mod webhooks;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_kinds::admission::pod_security;
use kontiki_kinds::catalog::{Catalog, Kind, Ranges, kind};
use kontiki_schema::status::ApiError;
use serde_json::Value;

use self::admission::Admission;
pub(crate) use self::admission::Plugins;
use self::caches::Caches;
pub(crate) use self::definitions::definition_kind;
use self::journal::Journal;
pub(crate) use self::lists::{Items, List, Undecryptable};
pub(crate) use self::past::Listed;
pub(crate) use self::webhooks::{CallError, Timeout, Webhooks};
pub(crate) use self::writes::{Removed, WriteOptions};
use super::conversion::Converter;
use super::watch_cache::WatchCache;
use crate::storage::{Storage, Stored};
use crate::tasks::Tasks;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    storage: Storage,
    converter: Converter,
    caches: Arc<Caches>,
    admission: Admission,
    journal: Arc<Journal>,
    ranges: Ranges,
    fences: fence::Fences,
    contention: contention::Contention,
    recent_writes: optimistic::RecentWrites,
}

/// An object's key in the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectKey<'a> {
    pub kind: &'a Arc<Kind>,
    /// `None` for cluster-scoped kinds.
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl<'a> ObjectKey<'a> {
    pub(crate) fn new(kind: &'a Arc<Kind>, namespace: Option<&'a str>, name: &'a str) -> Self {
        Self {
            kind,
            namespace,
            name,
        }
    }

    /// Makes the key for a resource of the core group.
    pub(crate) fn core(resource: &str, namespace: Option<&'a str>, name: &'a str) -> Self {
        Self::new(core_kind(resource), namespace, name)
    }

    fn cache_key(&self) -> String {
        match self.namespace {
            Some(namespace) => format!("{namespace}/{}", self.name),
            None => self.name.to_owned(),
        }
    }

    pub(super) fn storage_key(&self) -> String {
        format!(
            "/registry/{}/{}",
            self.kind.storage_prefix,
            self.cache_key()
        )
    }

    fn not_found(&self) -> ApiError {
        ApiError::not_found(&self.kind.group, &self.kind.resource, self.name)
    }
}

/// A core kind that the API server itself depends on.
pub(crate) fn core_kind(resource: &str) -> &'static Arc<Kind> {
    kind("", resource)
}

impl Api {
    pub(crate) fn new(
        storage: Storage,
        ranges: Ranges,
        pod_security: pod_security::Settings,
        plugins: Plugins,
        history_size_max: usize,
        history_retention: Duration,
        tasks: Tasks,
    ) -> Self {
        let converter = Converter::new(storage.encryption().clone());
        let caches = Arc::new(Caches::start(storage.clone(), converter.clone(), tasks));
        let admission = Admission::new(caches.clone(), converter.clone(), pod_security, plugins);
        let journal = Arc::new(Journal {
            storage: storage.clone(),
            caches: caches.clone(),
            recorder: recorder::Recorder::new(history_size_max, history_retention),
            newest_record: next_record::NewestRecord::default(),
        });

        let inner = Inner {
            storage,
            converter,
            caches,
            admission,
            journal,
            ranges,
            fences: fence::Fences::default(),
            contention: contention::Contention::default(),
            recent_writes: optimistic::RecentWrites::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(crate) fn caches(&self) -> &Caches {
        &self.inner.caches
    }

    pub(crate) fn admission(&self) -> &Admission {
        &self.inner.admission
    }

    pub(crate) fn journal(&self) -> &Arc<Journal> {
        &self.inner.journal
    }

    /// Short for [`Caches::cache`].
    pub(crate) fn cache(&self, kind: &Arc<Kind>) -> Arc<WatchCache> {
        self.inner.caches.cache(kind)
    }

    /// Short for [`Caches::catalog`].
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.inner.caches.catalog()
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    pub(crate) fn ranges(&self) -> &Ranges {
        &self.inner.ranges
    }

    /// Reads an object from the store.
    pub(crate) async fn get(&self, key: ObjectKey<'_>) -> Result<Value, ApiError> {
        Ok(self.read(key).await?.0)
    }

    /// Reads an object from the watch cache.
    pub(crate) async fn get_cached(&self, key: ObjectKey<'_>) -> Result<Value, ApiError> {
        let cache = self.inner.caches.cache(key.kind);
        cache.wait_ready().await?;

        match cache.get(&key.cache_key()) {
            Some(entry) => Ok(entry.object()),
            // It exists, and the store tells what is wrong with it.
            None if cache.unreadable(key.namespace).contains(&key.cache_key()) => {
                self.get(key).await
            }
            None => Err(key.not_found()),
        }
    }

    /// Reads an object from the store, encoded as it is served. A cache that has this very revision
    /// saves the encoding.
    pub(crate) async fn get_encoded(&self, key: ObjectKey<'_>) -> Result<Bytes, ApiError> {
        let stored = self.stored(key).await?;
        let entry = self
            .inner
            .caches
            .open_cache(key.kind)
            .and_then(|cache| cache.get(&key.cache_key()));

        match entry.filter(|entry| entry.revision == stored.mod_revision) {
            Some(entry) => Ok(entry.json.clone()),
            None => Ok(serde_json::to_vec(&self.decode(key, &stored).await?)
                .expect("JSON values serialize")
                .into()),
        }
    }

    /// Reads an object and its revision from the store.
    async fn read(&self, key: ObjectKey<'_>) -> Result<(Value, i64), ApiError> {
        let (object, stored) = self.read_stored(key).await?;
        Ok((object, stored.mod_revision))
    }

    /// Reads an object as it is served and as it is stored.
    async fn read_stored(&self, key: ObjectKey<'_>) -> Result<(Value, Stored), ApiError> {
        let stored = self.stored(key).await?;
        Ok((self.decode(key, &stored).await?, stored))
    }

    async fn stored(&self, key: ObjectKey<'_>) -> Result<Stored, ApiError> {
        self.inner
            .storage
            .get(key.storage_key())
            .await?
            .0
            .ok_or_else(|| key.not_found())
    }

    async fn decode(&self, key: ObjectKey<'_>, stored: &Stored) -> Result<Value, ApiError> {
        let object = self.inner.converter.decode(key.kind, stored).await?;
        object.ok_or_else(|| {
            ApiError::internal(format!(
                "{} is not a JSON object; it can only be deleted",
                key.storage_key()
            ))
        })
    }

    /// An object of a core kind, as the watch cache has it.
    pub(crate) fn cached(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.inner
            .caches
            .cache(core_kind(resource))
            .get(&cache_key(namespace, name))
            .map(|entry| entry.object())
    }
}

/// `namespace` is empty for cluster-scoped kinds.
pub(crate) fn cache_key(namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}/{name}")
    }
}
