//! Executes API verbs on the store: reads the object, lets [`kontiki_kinds::verbs`] decide, and writes if the revision is
//! unchanged, otherwise retries. [`crate::apiserver::http`] handles paths, bodies and response formats.

mod admission;
mod commit;
mod definitions;
mod dynamic;
mod fence;
mod guess;
mod hooks;
mod lists;
mod next_record;
mod past;
mod recorder;
mod roles;
mod unreadable;
mod webhooks;
mod writes;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kontiki_auth::authorization::rbac::Roles;
use kontiki_kinds::admission::pod_security;
use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::{Catalog, Kind, Ranges, kind};
use kontiki_kinds::verbs::{NamespaceState, check_namespace};
use kontiki_schema::status::ApiError;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(crate) use self::definitions::definition_kind;
pub(crate) use self::lists::{List, Undecryptable};
pub(crate) use self::past::Listed;
pub(crate) use self::webhooks::Webhooks;
pub(crate) use self::writes::{Removed, WriteOptions};
use super::conversion::Converter;
use super::watch_cache::WatchCache;
use crate::storage::{Precondition, Storage, Stored};
use crate::tasks::Tasks;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    storage: Storage,
    catalog: RwLock<Arc<Catalog>>,
    /// The definitions behind the custom kinds of the catalog.
    known_definitions: Mutex<KnownDefinitions>,
    caches: RwLock<Caches>,
    /// Feed the watch caches.
    tasks: Tasks,
    ranges: Ranges,
    pod_security: pod_security::Settings,
    converter: Converter,
    roles: OnceLock<Arc<dyn Roles>>,
    default_roles: Arc<roles::Defaults>,
    /// Set once all caches that admission reads are filled.
    phases: OnceLock<admission::Phases>,
    fences: fence::Fences,
    recent_writes: guess::RecentWrites,
    recorder: recorder::Recorder,
    newest_record: next_record::NewestRecord,
}

/// By storage prefix, one for each API version: a resource is cached as it is served.
type Caches = HashMap<String, Vec<OpenCache>>;

#[derive(Debug)]
struct OpenCache {
    cache: Arc<WatchCache>,
    stop: CancellationToken,
}

impl OpenCache {
    fn is_of(&self, kind: &Kind) -> bool {
        let own = self.cache.kind();
        own.version == kind.version && own.group == kind.group
    }
}

/// An object's key in the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectKey<'a> {
    pub kind: &'a Arc<Kind>,
    /// `None` for cluster-scoped kinds.
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl ObjectKey<'_> {
    fn cache_key(&self) -> String {
        match self.namespace {
            Some(namespace) => format!("{namespace}/{}", self.name),
            None => self.name.to_owned(),
        }
    }

    fn storage_key(&self) -> String {
        format!("/registry/{}/{}", self.kind.storage_prefix, self.cache_key())
    }

    fn not_found(&self) -> ApiError {
        ApiError::not_found(&self.kind.group, &self.kind.resource, self.name)
    }
}

/// Whether objects of a kind look the same. Names and verbs may differ.
fn is_same(a: &Kind, b: &Kind) -> bool {
    Arc::ptr_eq(&a.strategy, &b.strategy)
}

/// A core kind that the API server itself depends on.
#[must_use]
pub(crate) fn core_kind(resource: &str) -> &'static Arc<Kind> {
    kind("", resource)
}

/// Resources that authentication, authorization and admission look up in nearly every request.
const NEEDED: [(&str, &str); 5] =
    [("", "namespaces"), ("", "nodes"), ("", "pods"), ("", "secrets"), ("", "serviceaccounts")];
const RBAC: [(&str, &str); 4] = [
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("rbac.authorization.k8s.io", "roles"),
];

impl Api {
    /// Starts the watch caches of the resources that the server itself needs. The others start when they are first used.
    #[must_use]
    pub(crate) fn new(
        storage: Storage,
        ranges: Ranges,
        pod_security: pod_security::Settings,
        history_size_max: usize,
        history_retention: Duration,
        tasks: Tasks,
    ) -> Self {
        let converter = Converter::new(storage.encryption().clone());
        let api = Self {
            inner: Arc::new(Inner {
                storage,
                catalog: RwLock::new(Arc::new(Catalog::new([]))),
                known_definitions: Mutex::default(),
                caches: RwLock::default(),
                tasks,
                ranges,
                pod_security,
                converter,
                roles: OnceLock::new(),
                default_roles: Arc::default(),
                phases: OnceLock::new(),
                fences: fence::Fences::default(),
                recent_writes: guess::RecentWrites::default(),
                recorder: recorder::Recorder::new(history_size_max, history_retention),
                newest_record: next_record::NewestRecord::default(),
            }),
        };
        for (group, resource) in NEEDED.into_iter().chain(RBAC) {
            api.cache(kind(group, resource));
        }
        api.definitions();
        api
    }

    #[must_use]
    pub(crate) fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    #[must_use]
    pub(crate) fn ranges(&self) -> &Ranges {
        &self.inner.ranges
    }

    /// The kinds that are served now.
    #[must_use]
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.inner.catalog.read().clone()
    }

    /// Serves these kinds from now on. Watches of kinds that are gone or have changed end.
    pub(crate) fn set_catalog(&self, catalog: Catalog) {
        let catalog = Arc::new(catalog);
        *self.inner.catalog.write() = catalog.clone();
        let is_served = |open: &OpenCache| {
            let kind = open.cache.kind();
            catalog.find(&kind.group, &kind.version, &kind.resource).is_some_and(|now| is_same(now, kind))
        };
        self.inner.caches.write().retain(|_, versions| {
            versions.extract_if(.., |open| !is_served(open)).for_each(|open| open.stop.cancel());
            !versions.is_empty()
        });
    }

    /// Sets what calls webhooks.
    pub(crate) fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        self.inner.converter.set_webhooks(webhooks);
    }

    /// The number of stored objects of each resource that has a watch cache.
    #[must_use]
    pub(crate) fn object_counts(&self) -> BTreeMap<String, usize> {
        let caches = self.inner.caches.read();
        let count = |open: &OpenCache| {
            let Kind { group, resource, .. } = &**open.cache.kind();
            let name = if group.is_empty() { resource.clone() } else { format!("{resource}.{group}") };
            (name, open.cache.object_count())
        };
        caches.values().flatten().map(count).collect()
    }

    /// Waits until the caches that authorization depends on have reached the store's current revision.
    pub(crate) async fn wait_for_policy(&self) -> Result<(), ApiError> {
        let revision = self.inner.storage.revision().await?;
        for (group, resource) in RBAC.into_iter().chain([("", "pods")]) {
            self.cache(kind(group, resource)).wait_for(revision).await?;
        }
        Ok(())
    }

    /// The first watch cache that has not been filled yet, unless because of a failing webhook.
    #[must_use]
    pub(crate) fn not_ready(&self) -> Option<String> {
        let caches = self.inner.caches.read();
        caches.values().flatten().find(|open| open.cache.is_loading()).map(|open| open.cache.kind().resource.clone())
    }

    /// The watch cache of a kind. The first call starts it.
    pub(crate) fn cache(&self, kind: &Arc<Kind>) -> Arc<WatchCache> {
        if let Some(cache) = self.open_cache(kind) {
            return cache;
        }
        let mut caches = self.inner.caches.write();
        let versions = caches.entry(kind.storage_prefix.clone()).or_default();
        if let Some(at) = versions.iter().position(|open| open.is_of(kind)) {
            let catalog = self.catalog();
            let now = catalog.find(&kind.group, &kind.version, &kind.resource);
            if is_same(versions[at].cache.kind(), kind) || now.is_none_or(|now| !is_same(now, kind)) {
                return versions[at].cache.clone();
            }
            // A request that began before the kind changed has opened a cache of the old one.
            versions.remove(at).stop.cancel();
        }
        let cache = Arc::new(WatchCache::new(kind.clone(), self.inner.storage.clone(), self.inner.converter.clone()));
        let stop = self.inner.tasks.shutdown.child_token();
        self.inner.tasks.spawn("watch cache", cache.clone().feed(stop.clone()));
        versions.push(OpenCache { cache: cache.clone(), stop });
        cache
    }

    /// The watch cache of this very kind, if it has been started.
    fn open_cache(&self, kind: &Kind) -> Option<Arc<WatchCache>> {
        let caches = self.inner.caches.read();
        let open = caches.get(&kind.storage_prefix)?.iter().find(|open| open.is_of(kind))?;
        is_same(open.cache.kind(), kind).then(|| open.cache.clone())
    }

    /// Reads an object from the store, or if `cached` from the watch cache.
    pub(crate) async fn get(&self, key: ObjectKey<'_>, cached: bool) -> Result<Value, ApiError> {
        if cached {
            let cache = self.cache(key.kind);
            cache.wait_ready().await?;
            match cache.get(&key.cache_key()) {
                Some(entry) => return Ok(entry.object()),
                // It exists, and the store tells what is wrong with it.
                None if cache.unreadable(key.namespace).contains(&key.cache_key()) => {}
                None => return Err(key.not_found()),
            }
        }
        Ok(self.read(key).await?.0)
    }

    /// Reads an object from the store, encoded as it is served. A cache that has this very revision saves the encoding.
    pub(crate) async fn get_encoded(&self, key: ObjectKey<'_>) -> Result<Bytes, ApiError> {
        let stored = self.stored(key).await?;
        let entry = self.open_cache(key.kind).and_then(|cache| cache.get(&key.cache_key()));
        match entry.filter(|entry| entry.revision == stored.mod_revision) {
            Some(entry) => Ok(entry.json.clone()),
            None => Ok(serde_json::to_vec(&self.decode(key, &stored).await?).expect("JSON values serialize").into()),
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
        self.inner.storage.get(key.storage_key()).await?.0.ok_or_else(|| key.not_found())
    }

    async fn decode(&self, key: ObjectKey<'_>, stored: &Stored) -> Result<Value, ApiError> {
        let object = self.inner.converter.decode(key.kind, stored).await?;
        object.ok_or_else(|| {
            ApiError::internal(format!("{} is not a JSON object; it can only be deleted", key.storage_key()))
        })
    }

    /// Checks that a new object's namespace is active, and returns the precondition that it stays so.
    async fn require_namespace(&self, key: ObjectKey<'_>, fresh: bool) -> Result<Option<Precondition>, ApiError> {
        let Some(namespace) = key.namespace else { return Ok(None) };
        let (mut state, mut precondition) = self.namespace_state(namespace, fresh).await?;
        // The cache may be stale, so only the store can refuse.
        if state != NamespaceState::Active && !fresh {
            (state, precondition) = self.namespace_state(namespace, true).await?;
        }
        check_namespace(key.kind, namespace, key.name, state).map(|()| precondition)
    }

    /// State of a namespace, and the precondition that it is unchanged at the write. Reads the watch cache first,
    /// unless `fresh`.
    async fn namespace_state(
        &self,
        namespace: &str,
        fresh: bool,
    ) -> Result<(NamespaceState, Option<Precondition>), ApiError> {
        let kind = core_kind("namespaces");
        let key = ObjectKey { kind, namespace: None, name: namespace };
        let cache = self.cache(kind);
        let cached = if fresh { None } else { cache.get(namespace) };
        let (object, revision) = match cached {
            Some(entry) => (cache.parsed(&entry), entry.revision),
            None => match self.read(key).await {
                Ok((object, revision)) => (Arc::new(object), revision),
                Err(error) if error.code == 404 => return Ok((NamespaceState::Missing, None)),
                Err(error) => return Err(error),
            },
        };
        let state = NamespaceState::of(&object);
        Ok((state, Some(Precondition::At { key: key.storage_key().into(), mod_revision: revision })))
    }
}
