//! The last stage of a write: quotas, allocation and ownership of addresses, ports and hosts, and the transaction.
//!
//! Quotas and allocations depend on all other objects of the kind, which other requests and other servers create at the
//! same time. Such writes share a fence key in the store. Each decides on an up-to-date watch cache, and commits only if
//! nobody has touched the fence since. The loser decides again. There is no separate counter that could drift from the
//! objects, and status updates of pods do not get in the way.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use kontiki_kinds::admission::resource_quota::{self, ResourceQuota};
use kontiki_kinds::admission::{Attributes, Plugin as _, ownership};
use kontiki_kinds::catalog::{self, Context};
use kontiki_kinds::verbs;
use kontiki_schema::status::ApiError;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Api, ObjectKey, core_kind};
use crate::apiserver::etcd::{Precondition, Written};
use crate::limits;

/// One lock per fence key, so that writes through the same server queue up instead of retrying.
#[derive(Debug)]
pub(super) struct Fences([Mutex<()>; 256]);

impl Default for Fences {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

/// An admitted write.
pub(super) struct Commit<'a> {
    pub key: ObjectKey<'a>,
    pub write: &'a Attributes<'a>,
    pub ctx: &'a Context,
    /// The revision of the old object; 0 for a create.
    pub expected: i64,
}

pub(super) enum Committed {
    /// The object and its new revision.
    Stored(Value, i64),
    DryRun(Value),
    /// The object is not at the expected revision.
    Conflict,
}

impl Api {
    /// Stores an object, and retries while its namespace or its fence changes.
    pub(super) async fn commit(&self, commit: Commit<'_>, object: Value) -> Result<Committed, ApiError> {
        let Commit { key, write, expected, .. } = commit;
        verbs::check_storable(key.kind, &object, write.old)?;
        self.cache(core_kind("resourcequotas")).wait_ready().await?;
        let fence = self.fence(write, &object);
        let _turn = match fence {
            Some(fence) => Some(self.inner.fences.0[usize::from(fence)].lock().await),
            None => None,
        };
        let deadline = Instant::now() + limits::STORE_DEADLINE;
        let mut is_retry = false;
        while Instant::now() < deadline {
            let mut preconditions = Vec::new();
            if expected == 0 {
                preconditions.extend(self.require_namespace(key, is_retry).await?);
            }
            let mut allocated = None;
            if let Some(fence) = fence {
                let revision = self.charge_and_allocate(&commit, allocated.insert(object.clone())).await?;
                preconditions.push(Precondition::Fence { key: format!("/kontiki/fences/{fence}").into(), revision });
            }
            if write.dry_run {
                if let Some(allocated) = &mut allocated {
                    key.kind.strategy.hide_allocated(allocated, &object, &self.inner.ranges);
                }
                return Ok(Committed::DryRun(allocated.unwrap_or(object)));
            }
            let bytes = self.encode(key.kind, allocated.as_ref().unwrap_or(&object)).await?;
            let (bytes, with_these_keys) = self.seal(key, bytes).await?;
            preconditions.extend(with_these_keys);
            let ttl_s = key.kind.strategy.storage_ttl_s().unwrap_or(0);
            match self.inner.storage.update(key.storage_key(), bytes, expected, &preconditions, ttl_s).await? {
                Written::Done(revision) => return Ok(Committed::Stored(allocated.unwrap_or(object), revision)),
                Written::Conflict(_) => return Ok(Committed::Conflict),
                Written::PreconditionFailed => is_retry = true,
            }
        }
        Err(ApiError::too_many_requests(1))
    }

    /// The fence of a write that competes with others. Scopes are hashed, so deleted namespaces leave no keys behind.
    fn fence(&self, write: &Attributes<'_>, object: &Value) -> Option<u8> {
        let namespace = if write.kind.strategy.allocates(object) || !ownership::reads(write, object).is_empty() {
            ""
        } else {
            write.namespace.filter(|_| resource_quota::applies(write, self))?
        };
        Some(Sha256::digest(format!("{}/{namespace}", write.kind.storage_prefix))[0])
    }

    /// Returns a revision up to which the decision has seen all objects.
    async fn charge_and_allocate(&self, commit: &Commit<'_>, object: &mut Value) -> Result<i64, ApiError> {
        let kind = commit.key.kind;
        let cache = self.viewed(&kind.group, &kind.resource).ok_or_else(ApiError::unknown_resource)?;
        cache.wait_for_latest().await?;
        let revision = cache.revision();
        ResourceQuota.validate(commit.write, object, self)?;
        for (group, resource) in ownership::reads(commit.write, object) {
            self.cache(catalog::kind(group, resource)).wait_for_latest().await?;
        }
        ownership::check(commit.write, object, self, &self.inner.ranges)?;
        if kind.strategy.allocates(object) {
            let existing: Vec<Value> = cache.all().iter().map(|entry| entry.object()).collect();
            kind.strategy.allocate(object, &Vec::from_iter(&existing), &self.inner.ranges, commit.ctx)?;
        }
        Ok(revision)
    }
}
