//! The last stage of a write: quotas, allocation and ownership of addresses, ports and hosts, and
//! the transaction.
//!
//! Quotas and allocations depend on all other objects of the kind, which other requests and other
//! servers create at the same time. Such writes pass a [fence](super::fence). Each decides on the
//! indexes of an up-to-date watch cache, and commits only if no competitor has written since. The
//! loser decides again. There is no separate counter that could drift from the objects, and status
//! updates of pods do not get in the way.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;

use bytes::Bytes;
use kontiki_kinds::admission::resource_quota::{self, Usage, devices};
use kontiki_kinds::admission::{Attributes, ownership};
use kontiki_kinds::catalog::service_ranges::ClusterIps;
use kontiki_kinds::catalog::{self, Claims, Context, Taken};
use kontiki_kinds::verbs;
use kontiki_schema::status::ApiError;
use serde_json::Value;
use tokio::time::Instant;

use super::cluster_ips::{self, follows_cidrs};
use super::fence::{Fence, Reserved};
use super::preconditions::Attempt;
use super::recorder::Transaction;
use super::{Api, ObjectKey, WriteOptions, core_kind};
use crate::apiserver::watch_cache::WatchCache;
use crate::limits;
use crate::storage::{Precondition, Written};

/// An admitted write.
pub(super) struct Commit<'a> {
    pub key: ObjectKey<'a>,
    pub options: &'a WriteOptions,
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

/// How an attempt has ended, unless it has to be repeated.
enum Outcome {
    /// The new revision, and the encoded object before encryption.
    Stored(i64, Bytes),
    DryRun,
    Conflict,
}

impl Api {
    /// Stores an object, and retries while its namespace or its fence changes.
    pub(super) async fn commit(
        &self,
        commit: Commit<'_>,
        mut object: Value,
    ) -> Result<Committed, ApiError> {
        let Commit { key, write, .. } = commit;
        verbs::check_storable(key.kind, &object, write.old)?;

        if follows_cidrs(write) {
            self.wait_for_ranges().await?;
        } else if write.is(cluster_ips::GROUP, "servicecidrs") {
            self.wait_for_ranges().await?;
            write.warnings.extend(self.range_conflict(&object));
        }

        // Whether a quota applies decides about the fence.
        self.cache(core_kind("resourcequotas")).wait_ready().await?;
        let outcome = match self.allocate_and_store(&commit, &mut object).await {
            // Managers can be half of an object, and only an apply depends on them.
            Err(error) if error.code == 413 && !commit.options.is_apply => {
                verbs::set_meta(&mut object, "managedFields", None);
                self.allocate_and_store(&commit, &mut object).await?
            }
            outcome => outcome?,
        };

        let converter = &self.inner.converter;
        Ok(match outcome {
            Outcome::Stored(revision, encoded) => {
                // The write has taken effect, so a webhook that fails now must not fail it.
                let _ = converter
                    .read_back(key.kind, &mut object, Some(encoded))
                    .await;
                Committed::Stored(object, revision)
            }
            Outcome::DryRun => {
                converter.read_back(key.kind, &mut object, None).await?;
                Committed::DryRun(object)
            }
            Outcome::Conflict => Committed::Conflict,
        })
    }

    async fn allocate_and_store(
        &self,
        commit: &Commit<'_>,
        object: &mut Value,
    ) -> Result<Outcome, ApiError> {
        let Some(fence) = self.fence(commit, object) else {
            return self.store(commit, object).await;
        };
        let (mut allocated, outcome) = self.store_behind(fence, commit, object).await?;

        let write = commit.write;
        let strategy = &commit.key.kind.strategy;
        if write.dry_run {
            strategy.hide_allocated(&mut allocated, object, self.ranges());
        }
        if write.old.is_none() {
            write
                .warnings
                .extend(strategy.allocation_warning(&allocated, self.ranges()));
        }

        *object = allocated;
        Ok(outcome)
    }

    /// Returns the fence of a write that competes with others. Without a fence, the object is ready
    /// to be stored.
    fn fence(&self, commit: &Commit<'_>, object: &mut Value) -> Option<&Fence> {
        let write = commit.write;
        let strategy = &write.kind.strategy;
        let of = |namespace| self.inner.fences.of(&write.kind.storage_prefix, namespace);

        if !ownership::reads(write, object).is_empty() {
            return Some(of(""));
        }

        // Claims compete with pods for extended resources, so both pass the fence of the pods.
        if devices::applies(write, object, self.admission()) {
            let pods = &catalog::kind("", "pods").storage_prefix;
            return Some(self.inner.fences.of(pods, write.namespace?));
        }

        let is_limited = resource_quota::applies(write, self.admission())
            && !resource_quota::keeps_scopes(write, object);
        if !strategy.allocates(object) {
            return if is_limited {
                write.namespace.map(of)
            } else {
                None
            };
        }

        if !is_limited && let Some(allocated) = self.allocate_within_old(commit, object) {
            *object = allocated;
            return None;
        }

        Some(of(""))
    }

    /// Returns an updated object with its allocations, if the old object holds all of them.
    ///
    /// Such an update takes nothing from anybody, since it commits only while the old object is
    /// current.
    fn allocate_within_old(&self, commit: &Commit<'_>, object: &Value) -> Option<Value> {
        let write = commit.write;
        let strategy = &write.kind.strategy;
        let mut held = strategy.claims(write.old?);
        held.sort_unstable();

        let no_claims = &Claims::default();
        let nothing_taken = Taken {
            stored: no_claims,
            pending: no_claims,
            own: None,
        };
        let mut allocated = object.clone();
        self.allocate(
            commit,
            &mut allocated,
            nothing_taken,
            self.cluster_ips(write),
        )
        .ok()?;

        let wanted = strategy.claims(&allocated);
        let is_held = wanted.iter().all(|claim| held.binary_search(claim).is_ok());
        is_held.then_some(allocated)
    }

    async fn store(&self, commit: &Commit<'_>, object: &Value) -> Result<Outcome, ApiError> {
        let deadline = Instant::now() + limits::STORE_DEADLINE;
        let mut attempt = Attempt::First;
        while Instant::now() < deadline {
            if let Some(outcome) = self.attempt(commit, object, None, attempt).await? {
                return Ok(outcome);
            }
            attempt = Attempt::Retry;
        }
        Err(ApiError::too_many_requests(1))
    }

    /// Follows the current round if it can, and otherwise leads the next. Returns the object with
    /// its allocations.
    async fn store_behind(
        &self,
        fence: &Fence,
        commit: &Commit<'_>,
        requested: &Value,
    ) -> Result<(Value, Outcome), ApiError> {
        let kind = commit.key.kind;
        let cache = self
            .inner
            .admission
            .viewed(&kind.group, &kind.resource)
            .ok_or_else(ApiError::unknown_resource)?;
        let others = if devices::applies(commit.write, requested, self.admission()) {
            devices::READS
        } else {
            ownership::reads(commit.write, requested)
        };
        let mut turn = fence.enter().await;
        let mut attempt = Attempt::First;

        // Only a leader refuses: what a round has reserved may be counted twice, or never be
        // stored.
        if others.is_empty()
            && let Some(round) = turn.round(&cache)
            && let Ok(object) = self.decide(commit, requested, &cache, &mut round.reserved)
        {
            let held = Precondition::HoldFence {
                key: fence.key.clone(),
                token: round.token.clone(),
            };
            let in_flight = turn.follow().await;
            if let Some(outcome) = self
                .attempt(commit, &object, Some(held), Attempt::First)
                .await?
            {
                return Ok((object, outcome));
            }
            // This must end before leading: a leader waits for all followers of the last round.
            drop(in_flight);
            turn = fence.enter().await;
            attempt = Attempt::Retry;
        }

        let deadline = Instant::now() + limits::STORE_DEADLINE;
        while Instant::now() < deadline {
            let mut round = turn.lead(&cache).await;

            let latest = self.inner.storage.revision().await?;
            for (group, resource) in others {
                self.cache(catalog::kind(group, resource))
                    .wait_for(latest)
                    .await?;
            }
            cache.wait_for(latest).await?;
            let revision = cache.revision();

            let object = match self.decide(commit, requested, &cache, &mut round.reserved) {
                // The object's ServiceCIDR may have just been created.
                Err(_) if follows_cidrs(commit.write) => {
                    self.refresh_ranges(latest).await?;
                    self.decide(commit, requested, &cache, &mut round.reserved)?
                }
                decided => decided?,
            };
            let taken = Precondition::TakeFence {
                key: fence.key.clone(),
                revision,
                token: round.token.clone(),
            };
            if let Some(outcome) = self.attempt(commit, &object, Some(taken), attempt).await? {
                if matches!(outcome, Outcome::Stored(..)) {
                    turn.open(round);
                }
                return Ok((object, outcome));
            }
            attempt = Attempt::Retry;
        }
        Err(ApiError::too_many_requests(1))
    }

    /// Charges the quotas, checks ownership and allocates. Reserves what the returned object holds.
    fn decide(
        &self,
        commit: &Commit<'_>,
        requested: &Value,
        cache: &Arc<WatchCache>,
        reserved: &mut Reserved,
    ) -> Result<Value, ApiError> {
        let Commit { key, write, .. } = *commit;
        let strategy = &key.kind.strategy;
        let namespace = key.namespace.unwrap_or_default();

        // Such a write leads its round, so nothing is reserved yet.
        if devices::applies(write, requested, self.admission()) {
            devices::check(write, requested, self.admission(), |kind| {
                self.cache(kind).usage(namespace)
            })?;
        }

        let quotas = resource_quota::quotas(write, self.admission());
        let usage = if quotas.is_empty() {
            Usage::of(key.kind, requested)
        } else {
            // Writes that are decided but not yet in the cache count too.
            let mut present = cache.usage(namespace);
            reserved
                .usage(namespace)
                .for_each(|usage| present.add(usage));
            resource_quota::check(write, requested, &quotas, &present)?
        };
        ownership::check(write, requested, self.admission(), &self.inner.ranges)?;

        let mut object = requested.clone();
        if strategy.allocates(&object) {
            // An update may keep what the object already holds.
            let own = write.old.map(|_| key.cache_key());
            let cluster_ips = self.cluster_ips(write);
            if write.is("", "services") {
                // A `hostPort` may lie in the range of node ports.
                let nodes = self.cache(core_kind("nodes"));
                let held =
                    nodes.indexed(|it: &Claims| it.external_ports(&self.ranges().node_ports));
                reserved.claims.set("#nodes", held);
            }
            cache.indexed(|stored: &Claims| {
                let taken = Taken {
                    stored,
                    pending: &reserved.claims,
                    own: own.as_deref(),
                };
                self.allocate(commit, &mut object, taken, cluster_ips)
            })?;
        }

        if !write.dry_run {
            reserved.add(namespace, strategy.claims(&object), usage);
        }
        Ok(object)
    }

    /// Allocates addresses and ports. It reads no cache, because the caller may hold a cache's lock.
    fn allocate(
        &self,
        commit: &Commit<'_>,
        object: &mut Value,
        taken: Taken<'_>,
        cluster_ips: Option<ClusterIps>,
    ) -> Result<(), ApiError> {
        let strategy = &commit.key.kind.strategy;
        match cluster_ips {
            Some(available) => available.allocate(object, taken, self.ranges(), commit.ctx),
            None => strategy.allocate_around(object, taken, self.ranges(), commit.ctx),
        }
    }

    /// Tries one transaction. Returns `None` if the fence, the encryption keys or one of the
    /// [preconditions](super::preconditions) have changed.
    async fn attempt(
        &self,
        commit: &Commit<'_>,
        object: &Value,
        fence: Option<Precondition>,
        attempt: Attempt,
    ) -> Result<Option<Outcome>, ApiError> {
        let Commit {
            key,
            options,
            write,
            expected,
            ..
        } = *commit;
        let mut preconditions: Vec<_> = fence.into_iter().collect();
        preconditions.extend(self.preconditions(commit, object, attempt).await?);

        if write.dry_run {
            return Ok(Some(Outcome::DryRun));
        }

        let encoded = self.encode(key.kind, object).await?;
        let (bytes, with_these_keys) = self.seal(key, encoded.clone()).await?;
        preconditions.extend(with_these_keys);
        let transaction = Transaction {
            key,
            options,
            old: write.old,
            new: Some((object, bytes)),
            expected,
            preconditions,
        };

        Ok(match self.inner.journal.transact(transaction).await? {
            Written::Done(revision) => Some(Outcome::Stored(revision, encoded)),
            Written::Conflict(_) => Some(Outcome::Conflict),
            Written::PreconditionFailed => None,
        })
    }
}
