//! Keeps the catalog up to date with the CustomResourceDefinitions in the watch cache.
//!
//! Each server derives the same kinds from the same definitions. One that has not seen a definition
//! yet looks again before it answers that a resource does not exist, so a client may use a kind on
//! any server once it is established.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_informers::panics::contained;
use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::{Catalog, Kind, kind};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::Value;

use super::caches::Caches;
use crate::apiserver::watch_cache::WatchCache;

/// The kind CustomResourceDefinition.
pub(crate) fn definition_kind() -> &'static Arc<Kind> {
    kind("apiextensions.k8s.io", "customresourcedefinitions")
}

impl Caches {
    /// The watch cache of definitions.
    pub(crate) fn definitions(&self) -> Arc<WatchCache> {
        self.cache(definition_kind())
    }

    /// The kind of a resource, even if this server has not heard of its definition yet.
    ///
    /// # Errors
    /// 404 for an unknown resource.
    pub(crate) async fn kind(
        &self,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Result<Arc<Kind>, ApiError> {
        let catalog = self.catalog();
        if let Some(kind) = catalog.find(group, version, resource) {
            return Ok(kind.clone());
        }

        // Groups of custom resources have a domain.
        if group.contains('.') {
            self.catch_up().await?;
        }
        self.catalog()
            .find(group, version, resource)
            .cloned()
            .ok_or_else(ApiError::unknown_resource)
    }

    /// Registers all definitions that have been stored so far.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        self.definitions().wait_for_latest().await?;
        self.register();
        Ok(())
    }

    /// Registers the definitions in the watch cache.
    pub(crate) fn register(&self) {
        // Lock before reading the cache, so that an older view cannot overwrite a newer one.
        let mut known = self.known_definitions.lock();
        let definitions = self.definitions().all();

        let mut has_changed = false;
        for entry in &definitions {
            if known
                .revision(&entry.name)
                .is_none_or(|seen| seen < entry.revision)
            {
                match contained(|| known.insert(&entry.name, entry.revision, &entry.json)) {
                    Some(is_new) => has_changed |= is_new,
                    None => tracing::error!(
                        name = &*entry.name,
                        "reading a definition panicked, skipping it"
                    ),
                }
            }
        }

        let names: BTreeSet<&str> = definitions.iter().map(|entry| &*entry.name).collect();
        has_changed |= known.retain(|name| names.contains(name));
        self.serve(&known, has_changed);
    }

    /// Registers a definition that has just been written, before the watch cache has it.
    pub(crate) fn register_written(&self, definition: &Value) {
        let Ok(revision) = typed::metadata(definition).resource_version().parse() else {
            return;
        };

        let mut known = self.known_definitions.lock();
        let name = typed::metadata(definition).name();
        if known.revision(name).is_some_and(|seen| seen < revision) {
            let has_changed =
                contained(|| known.insert(name, revision, &definition.to_string().into()));
            self.serve(&known, has_changed == Some(true));
        }
    }

    /// Reads the known definitions.
    pub(crate) fn with_definitions<T>(&self, read: impl FnOnce(&KnownDefinitions) -> T) -> T {
        read(&self.known_definitions.lock())
    }

    /// This is called under the lock of the known definitions, so that no older catalog replaces a
    /// newer one.
    fn serve(&self, known: &KnownDefinitions, has_changed: bool) {
        if has_changed {
            self.set_catalog(Catalog::new(known.kinds()));
        }
    }
}
