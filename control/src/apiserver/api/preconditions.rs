//! What a write assumes of other objects, as compares of its transaction.
//!
//! The first attempt takes their revisions from the watch caches or from the request. The store
//! does not say which compare has failed, so a retry reads each object, and refuses by that.

use kontiki_kinds::catalog;
use kontiki_kinds::catalog::core::pod::binding;
use kontiki_kinds::verbs::{NamespaceState, check_namespace};
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_scheduler::epoch;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::metadata;
use serde_json::Value;

use super::commit::Commit;
use super::{Api, ObjectKey};
use crate::limits;
use crate::storage::Precondition;

/// Whether a write has been tried before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    Retry,
}

impl Api {
    /// # Errors
    /// If one of the assumptions does not hold.
    pub(super) async fn preconditions(
        &self,
        commit: &Commit<'_>,
        object: &Value,
        attempt: Attempt,
    ) -> Result<Vec<Precondition>, ApiError> {
        let Commit { key, options, .. } = *commit;
        let mut preconditions = Vec::new();

        // Only a create needs an active namespace.
        if commit.expected == 0 {
            preconditions.extend(self.require_namespace(key, attempt).await?);
            preconditions.extend(self.require_job(commit, object, attempt).await?);
        }
        if options.requires_claims {
            preconditions.extend(self.require_claims(key, object, attempt).await?);
        }
        if let Some(version) = options.allocator_epoch {
            let leases = catalog::kind("coordination.k8s.io", "leases");
            let lease = ObjectKey::new(leases, Some(epoch::LEASE_NAMESPACE), epoch::LEASE);
            preconditions.push(self.require_version(lease, version, attempt).await?);
        }
        Ok(preconditions)
    }

    async fn require_namespace(
        &self,
        key: ObjectKey<'_>,
        attempt: Attempt,
    ) -> Result<Option<Precondition>, ApiError> {
        let Some(namespace) = key.namespace else {
            return Ok(None);
        };

        let is_active = |found: Option<&Value>| {
            let state = found.map_or(NamespaceState::Missing, NamespaceState::of);
            check_namespace(key.kind, namespace, key.name, state)
        };
        let namespace = ObjectKey::core("namespaces", None, namespace);
        self.require(namespace, attempt, is_active).await
    }

    /// See [`kontiki_scheduler::REQUIRE_CLAIMS`].
    async fn require_claims(
        &self,
        key: ObjectKey<'_>,
        pod: &Value,
        attempt: Attempt,
    ) -> Result<Vec<Precondition>, ApiError> {
        let mut preconditions = Vec::new();
        for name in binding::claims(pod) {
            let claim = ObjectKey::core("persistentvolumeclaims", key.namespace, &name);
            let is_live = |found: Option<&Value>| binding::check_claim(key.name, &name, found);
            preconditions.extend(self.require(claim, attempt, is_live).await?);
        }

        preconditions.truncate(limits::BINDING_CLAIMS_MAX);
        Ok(preconditions)
    }

    /// Checks an object, and returns the precondition that it stays as it is, if it exists.
    async fn require(
        &self,
        key: ObjectKey<'_>,
        attempt: Attempt,
        check: impl Fn(Option<&Value>) -> Result<(), ApiError>,
    ) -> Result<Option<Precondition>, ApiError> {
        let cache = self.inner.caches.cache(key.kind);
        let cached = cache
            .get(&key.cache_key())
            .filter(|_| attempt == Attempt::First);

        // The cache may be stale, so only the store can refuse.
        if let Some(entry) = cached {
            let object = cache.parsed(&entry);
            if check(Some(&object)).is_ok() {
                return Ok(Some(unchanged(key, entry.revision)));
            }
        }

        match self.read(key).await {
            Ok((object, revision)) => check(Some(&object)).map(|()| Some(unchanged(key, revision))),
            Err(error) if error.code == 404 => check(None).map(|()| None),
            Err(error) => Err(error),
        }
    }

    /// The precondition that the object's Job has the version that the request names, if any.
    async fn require_job(
        &self,
        commit: &Commit<'_>,
        object: &Value,
        attempt: Attempt,
    ) -> Result<Option<Precondition>, ApiError> {
        let Some(version) = commit.options.job_version else {
            return Ok(None);
        };
        let mut owners = metadata(object).owner_references().iter();
        let owner =
            owners.find(|owner| owner.controller() == Some(true) && KindName::Job.is(owner.kind()));
        let Some(owner) = owner else {
            return Ok(None);
        };

        let job = ObjectKey::new(
            catalog::kind("batch", "jobs"),
            commit.key.namespace,
            owner.name(),
        );
        self.require_version(job, version, attempt).await.map(Some)
    }

    async fn require_version(
        &self,
        key: ObjectKey<'_>,
        version: i64,
        attempt: Attempt,
    ) -> Result<Precondition, ApiError> {
        if attempt == Attempt::Retry && self.read(key).await?.1 != version {
            let why = "the object has been modified";
            return Err(ApiError::conflict(
                &key.kind.group,
                &key.kind.resource,
                key.name,
                why,
            ));
        }

        Ok(unchanged(key, version))
    }
}

fn unchanged(key: ObjectKey<'_>, revision: i64) -> Precondition {
    Precondition::At {
        key: key.storage_key().into(),
        mod_revision: revision,
    }
}
