//! The kinds that are served, and a watch cache for each that is in use.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::metrics;
use kontiki_kinds::catalog::{Catalog, Kind, kind};
use kontiki_schema::status::ApiError;
use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;

use super::Webhooks;
use crate::apiserver::conversion::Converter;
use crate::apiserver::watch_cache::WatchCache;
use crate::storage::Storage;
use crate::tasks::Tasks;

#[derive(Debug)]
pub(crate) struct Caches {
    storage: Storage,
    converter: Converter,
    catalog: RwLock<Arc<Catalog>>,
    /// The definitions behind the custom kinds of the catalog.
    pub(super) known_definitions: Mutex<KnownDefinitions>,
    /// The caches, by storage prefix, one for each API version: a resource is cached as it is
    /// served.
    open: RwLock<HashMap<String, Vec<OpenCache>>>,
    hides_metrics: AtomicBool,
    /// Feed the watch caches.
    tasks: Tasks,
}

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

/// Whether objects of a kind look the same. Names and verbs may differ.
fn is_same(a: &Kind, b: &Kind) -> bool {
    Arc::ptr_eq(&a.strategy, &b.strategy)
}

/// Resources that authentication, authorization and admission look up in nearly every request.
const NEEDED: [(&str, &str); 5] = [
    ("", "namespaces"),
    ("", "nodes"),
    ("", "pods"),
    ("", "secrets"),
    ("", "serviceaccounts"),
];

pub(super) const RBAC: [(&str, &str); 4] = [
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("rbac.authorization.k8s.io", "roles"),
];

impl Caches {
    /// Starts the watch caches of the resources that the server itself needs. The others start when
    /// they are first used.
    pub(super) fn start(storage: Storage, converter: Converter, tasks: Tasks) -> Self {
        let catalog = RwLock::new(Arc::new(Catalog::new([])));
        let caches = Self {
            storage,
            converter,
            catalog,
            known_definitions: Mutex::default(),
            open: RwLock::default(),
            hides_metrics: AtomicBool::new(false),
            tasks,
        };

        for (group, resource) in NEEDED.into_iter().chain(RBAC) {
            caches.cache(kind(group, resource));
        }
        caches.definitions();
        caches
    }

    /// Stops serving `metrics.k8s.io`. Must be called before the server reads its definitions.
    pub(crate) fn hide_metrics(&self) {
        self.hides_metrics.store(true, Ordering::Relaxed);
        self.set_catalog(Catalog::new([]));
    }

    /// The kinds that are served now.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.catalog.read().clone()
    }

    /// Serves these kinds from now on. Watches of kinds that are gone or have changed end.
    pub(crate) fn set_catalog(&self, mut catalog: Catalog) {
        if self.hides_metrics.load(Ordering::Relaxed) {
            catalog = catalog.without(metrics::GROUP);
        }
        let catalog = Arc::new(catalog);
        *self.catalog.write() = catalog.clone();

        let is_served = |open: &OpenCache| {
            let kind = open.cache.kind();
            catalog
                .find(&kind.group, &kind.version, &kind.resource)
                .is_some_and(|now| is_same(now, kind))
        };
        self.open.write().retain(|_, versions| {
            versions
                .extract_if(.., |open| !is_served(open))
                .for_each(|open| open.stop.cancel());
            !versions.is_empty()
        });
    }

    /// Sets what calls webhooks.
    pub(crate) fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        self.converter.set_webhooks(webhooks);
    }

    /// The number of stored objects of each resource that has a watch cache.
    pub(crate) fn object_counts(&self) -> BTreeMap<String, usize> {
        let caches = self.open.read();
        let count = |open: &OpenCache| {
            let Kind {
                group, resource, ..
            } = &**open.cache.kind();
            let name = if group.is_empty() {
                resource.clone()
            } else {
                format!("{resource}.{group}")
            };
            (name, open.cache.object_count())
        };
        caches.values().flatten().map(count).collect()
    }

    /// Waits until the caches that authorization depends on have reached the store's current
    /// revision.
    pub(crate) async fn wait_for_policy(&self) -> Result<(), ApiError> {
        let revision = self.storage.revision().await?;
        for (group, resource) in RBAC.into_iter().chain([("", "pods")]) {
            self.cache(kind(group, resource)).wait_for(revision).await?;
        }
        Ok(())
    }

    /// Whether this server has served the kind, as it is now, since `revision`. A client from before
    /// that must list again: the store may have been restored, or the schema may have changed.
    pub(super) fn was_served_at(&self, served: &Kind, revision: i64) -> bool {
        let started = self.definitions().listed_revision();
        let name = format!("{}.{}", served.resource, served.group);
        let defined = self.with_definitions(|known| known.revision(&name));

        (1..=revision).contains(&started) && defined.is_none_or(|defined| defined <= revision)
    }

    /// Returns the caches that have been started.
    pub(super) fn all(&self) -> Vec<Arc<WatchCache>> {
        self.open
            .read()
            .values()
            .flatten()
            .map(|open| open.cache.clone())
            .collect()
    }

    /// The first watch cache that has not been filled yet, unless because of a failing webhook.
    pub(crate) fn not_ready(&self) -> Option<String> {
        let caches = self.open.read();
        caches
            .values()
            .flatten()
            .find(|open| open.cache.is_loading())
            .map(|open| open.cache.kind().resource.clone())
    }

    /// The watch cache of a kind. The first call starts it.
    pub(crate) fn cache(&self, kind: &Arc<Kind>) -> Arc<WatchCache> {
        if let Some(cache) = self.open_cache(kind) {
            return cache;
        }

        let mut caches = self.open.write();
        let versions = caches.entry(kind.storage_prefix.clone()).or_default();
        // Look again under the write lock: another request may have started it.
        if let Some(at) = versions.iter().position(|open| open.is_of(kind)) {
            let catalog = self.catalog();
            let now = catalog.find(&kind.group, &kind.version, &kind.resource);
            if is_same(versions[at].cache.kind(), kind) || now.is_none_or(|now| !is_same(now, kind))
            {
                return versions[at].cache.clone();
            }
            // A request that began before the kind changed has opened a cache of the old one.
            versions.remove(at).stop.cancel();
        }

        let cache = Arc::new(WatchCache::new(
            kind.clone(),
            self.storage.clone(),
            self.converter.clone(),
        ));
        let stop = CancellationToken::new();
        let feed = feed_until(cache.clone(), stop.clone(), self.tasks.shutdown.clone());
        self.tasks.spawn("watch cache", feed);
        versions.push(OpenCache {
            cache: cache.clone(),
            stop,
        });
        cache
    }

    /// The watch cache of this very kind, if it has been started.
    pub(super) fn open_cache(&self, kind: &Kind) -> Option<Arc<WatchCache>> {
        let caches = self.open.read();
        let open = caches
            .get(&kind.storage_prefix)?
            .iter()
            .find(|open| open.is_of(kind))?;
        is_same(open.cache.kind(), kind).then(|| open.cache.clone())
    }
}

/// After `stop`, the cache still catches up with the store. The removal of a definition can overtake
/// that of its last objects, and their watchers could never learn of it again.
async fn feed_until(cache: Arc<WatchCache>, stop: CancellationToken, shutdown: CancellationToken) {
    let drained = async {
        stop.cancelled().await;
        cache.wait_for_latest().await
    };

    tokio::select! {
        () = cache.clone().feed(shutdown) => {}
        _ = drained => {}
    }
}
