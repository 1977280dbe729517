//! Stored objects that clients could not decode, because something other than this API server wrote
//! them, or because their encryption key is missing.
//!
//! A malformed one would fail every list of its kind for good, so lists and watches leave it out. A
//! missing key fails them, because the object is intact and its pod or its dependents must stay.
//! Such objects can be read by name if they are JSON, repaired by a write, and deleted. A deletion
//! removes them at once: no controller or agent sees them, so nobody would end their grace period
//! or remove their finalizers.

use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::{Value, json};

use super::optimistic::Base;
use super::{Api, ObjectKey};
use crate::apiserver::watch_cache::check_served;
use crate::limits;
use crate::object::edit_metadata;
use crate::storage::{StoreFailure, Stored};

/// An object that is to be deleted.
pub(super) struct Deletable {
    pub base: Base,
    pub is_readable: bool,
}

impl Api {
    /// Reads an object that is to be deleted. If not even its metadata are readable, the object has
    /// only its name.
    pub(super) async fn read_any(&self, key: ObjectKey<'_>) -> Result<Deletable, ApiError> {
        let stored = self.stored(key).await?;
        let object = match self.inner.converter.decode(key.kind, &stored).await {
            Err(StoreFailure::Undecryptable(_)) => None,
            decoded => decoded?,
        };
        let is_readable = object
            .as_ref()
            .is_some_and(|object| check_served(key.kind, &stored, object).is_ok());

        let object = object
            .filter(|object| typed::metadata(object).name() == key.name)
            .unwrap_or_else(|| placeholder(key, &stored));
        Ok(Deletable {
            base: Base::read(object, stored),
            is_readable,
        })
    }

    /// What a list has to say about the objects that it leaves out.
    pub(crate) fn unreadable_warning(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
    ) -> Option<String> {
        omissions(kind, self.cache(kind).unreadable(namespace))
    }

    /// One reason for each watch cache that has objects without a key.
    pub(crate) fn undecryptable(&self) -> Vec<String> {
        let caches = self.inner.caches.all();
        let failures = caches
            .iter()
            .filter_map(|cache| cache.check_decryptable(|_| true).err());
        failures.map(|failure| failure.to_string()).collect()
    }

    /// One line for each watch cache that leaves out objects for another reason.
    pub(crate) fn malformed(&self) -> Vec<String> {
        let caches = self.inner.caches.all();
        let decryptable = caches
            .iter()
            .filter(|cache| cache.check_decryptable(|_| true).is_ok());
        decryptable
            .filter_map(|cache| omissions(cache.kind(), cache.unreadable(None)))
            .collect()
    }

    /// Removes the unreadable objects of a namespace that is about to vanish. Its controller could
    /// not list them.
    pub(super) async fn remove_unreadable(&self, namespace: &str) -> Result<(), ApiError> {
        let caches = self.inner.caches.all();
        for cache in caches {
            for key in cache.unreadable(Some(namespace)) {
                let key = format!("{}{key}", cache.prefix());
                if let (Some(stored), _) = self.inner.storage.get(key.clone()).await? {
                    self.inner.storage.delete(key, stored.mod_revision).await?;
                }
            }
        }
        Ok(())
    }
}

fn placeholder(key: ObjectKey<'_>, stored: &Stored) -> Value {
    let mut object = json!({"kind": key.kind.kind, "apiVersion": key.kind.api_version()});

    let mut metadata = edit_metadata(&mut object);
    metadata.name().set(key.name);
    metadata
        .resource_version()
        .set(stored.mod_revision.to_string());
    if let Some(namespace) = key.namespace {
        metadata.namespace().set(namespace);
    }
    object
}

fn omissions(kind: &Kind, mut keys: Vec<String>) -> Option<String> {
    let count = keys.len();
    keys.truncate(limits::UNREADABLE_NAMED_MAX);

    let resource = &kind.resource;
    let keys = keys.join(", ");
    (count > 0).then(|| {
        format!("{count} of the stored {resource} cannot be read; repair or delete by name: {keys}")
    })
}
