//! Creates, updates and deletes objects. Every write takes the same stages: decode, set defaults,
//! let admission complete the object, set defaults again, validate, let admission check the result,
//! and store it. After a conflict, all of them run again. The first attempt may start from the
//! watch cache: see [`super::optimistic`].

use std::sync::Arc;

use kontiki_auth::join_token;
use kontiki_kinds::admission::{Attributes, AuditAnnotations, Operation, Warnings};
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::{Context, Kind, Target, User};
use kontiki_kinds::verbs;
use kontiki_kinds::verbs::{DeleteOptions, Deletion, Update};
use kontiki_schema::apply::{self, Versions};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::Value;

use super::commit::{Commit, Committed};
use super::optimistic::Base;
use super::recorder::Transaction;
use super::repair::{Stage, merge_owners};
use super::unreadable::Deletable;
use super::{Api, ObjectKey};
use crate::apiserver::revocation::{joins, records};
use crate::history::Restoration;
use crate::known::CoreResource;
use crate::object::at_revision;
use crate::storage::encryption::Sealed;
use crate::storage::{Precondition, Written};
use crate::{clock, limits};

/// Who writes, and how.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteOptions {
    pub user: User,
    /// The name under which managedFields records the write.
    pub manager: String,
    /// Whether the object comes from [`apply::apply`], which has recorded its manager.
    pub is_apply: bool,
    /// Whether the request's verb is `patch`, which includes an apply.
    pub is_patch: bool,
    pub restoration: Option<Restoration>,
    /// The subresource is empty for a write of the object itself.
    pub subresource: String,
    /// Whether the write is only decided, and not stored.
    pub dry_run: bool,
    /// See [`kontiki_controllers::io::JOB_VERSION`].
    pub job_version: Option<i64>,
    /// See [`kontiki_scheduler::epoch`].
    pub allocator_epoch: Option<i64>,
    /// See [`kontiki_scheduler::REQUIRE_CLAIMS`].
    pub requires_claims: bool,
    /// The query's `fieldManager` and `fieldValidation`, which policies and webhooks see.
    pub given: Value,
    /// Whether policies and webhooks have already seen the request. See `Admission::admit`.
    pub is_admitted: bool,
    /// Whether the request names no object: it has only a `generateName`, or deletes a collection.
    pub is_unnamed: bool,
    /// When the request arrived, as Unix time.
    pub received_us: Option<u64>,
    /// When the request times out, as Unix time.
    pub deadline_us: Option<u64>,
    pub warnings: Warnings,
    pub audit: AuditAnnotations,
}

impl WriteOptions {
    /// A write of the API server itself, unless another manager is set.
    pub(crate) fn of(user: User) -> Self {
        Self {
            user,
            manager: "kube-apiserver".to_owned(),
            ..Self::default()
        }
    }

    /// The writer as managedFields names it.
    pub(crate) fn writer<'a>(
        &'a self,
        kind: &Kind,
        api_version: &'a str,
        now: &'a str,
    ) -> apply::Writer<'a> {
        let resets: &[&[&str]] = match self.subresource.as_str() {
            "" if kind.subresource("status").is_some() => apply::Writer::MAIN_RESETS,
            "status" if kind.strategy.status_writes_metadata() => &[&["spec"]],
            "status" => apply::Writer::STATUS_RESETS,
            _ => &[],
        };
        let Self {
            manager,
            subresource,
            ..
        } = self;
        let resets = kind
            .strategy
            .unmanaged_fields(subresource)
            .unwrap_or(resets);
        apply::Writer {
            manager,
            api_version,
            subresource,
            now,
            resets,
        }
    }

    pub(super) fn attributes<'a>(
        &'a self,
        operation: Operation,
        key: ObjectKey<'a>,
        old: Option<&'a Value>,
    ) -> Attributes<'a> {
        Attributes {
            operation,
            kind: key.kind,
            subresource: &self.subresource,
            namespace: key.namespace,
            name: key.name,
            user: &self.user,
            old,
            dry_run: self.dry_run,
            options: &self.given,
            warnings: &self.warnings,
            audit: &self.audit,
        }
    }
}

type Edit<'a> = &'a (dyn Fn(&Value, &Context, &dyn Versions) -> Result<Value, ApiError> + Sync);

/// The result of a deletion.
#[derive(Debug)]
pub(crate) enum Removed {
    /// The object is gone, and this was its last state.
    Deleted(Value),
    /// Finalizers or a grace period keep the object for now.
    Marked(Value),
}

impl Api {
    /// Creates an object. For `generateName`, retries with new suffixes while the name is taken.
    pub(crate) async fn create(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Value, ApiError> {
        let is_generated = typed::metadata(&body).name().is_empty()
            && !typed::metadata(&body).generate_name().is_empty();
        if !is_generated {
            return self.create_once(kind, namespace, body, options).await;
        }

        let options = &WriteOptions {
            is_unnamed: true,
            ..options.clone()
        };
        let mut refused = None;
        for _ in 0..limits::GENERATED_NAME_TRIES_MAX {
            match self
                .create_once(kind, namespace, body.clone(), options)
                .await
            {
                Err(error) if error.reason == "AlreadyExists" => refused = Some(error),
                other => return other,
            }
        }

        let mut refused = refused.expect("at least one attempt failed");
        refused
            .message
            .push_str(", the server was not able to generate a unique name for the object");
        Err(refused)
    }

    async fn create_once(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Value, ApiError> {
        let mut ctx = clock::context(&options.user);
        if let Some(uid) = options
            .restoration
            .as_ref()
            .and_then(|undo| undo.uid.as_ref())
        {
            ctx.uid.clone_from(uid);
        }
        // This is checked while the body is at hand, but reported after the errors of admission.
        let unversioned = verbs::check_unversioned(&body);
        let mut object = verbs::prepare_create(kind, namespace, body, &ctx)?;
        merge_owners(&mut object, None, Stage::Requested, &options.warnings);
        self.track(kind, options, None, &mut object, &ctx.now).await;

        let name = typed::metadata(&object).name().to_owned();
        let key = ObjectKey::new(kind, if kind.namespaced { namespace } else { None }, &name);
        let admission = self.admission();
        let write = options.attributes(Operation::Create, key, None);
        if admission.mutate(options, &write, &mut object).await? {
            object = verbs::prepare_create(kind, namespace, object, &ctx)?;
        }
        merge_owners(&mut object, None, Stage::Mutated, &options.warnings);

        // Admission may have chosen another name.
        let name = typed::metadata(&object).name().to_owned();
        let key = ObjectKey { name: &name, ..key };
        let write = options.attributes(Operation::Create, key, None);
        let object = verbs::finish_create(kind, object, &ctx)?;
        admission.validate(options, &write, &object).await?;
        unversioned?;

        let commit = Commit {
            key,
            options,
            write: &write,
            ctx: &ctx,
            expected: 0,
        };
        match self.commit(commit, object).await? {
            Committed::Stored(object, revision) => Ok(self.written(key, object, revision)),
            Committed::DryRun(object) => self.create_dry(key, object).await,
            Committed::Conflict => {
                Err(ApiError::already_exists(&kind.group, &kind.resource, &name))
            }
        }
    }

    /// Records the writer in `managedFields`. Runs before admission: what the server fills in
    /// belongs to no manager, so any apply may set it later.
    async fn track(
        &self,
        kind: &Kind,
        options: &WriteOptions,
        old: Option<&Value>,
        new: &mut Value,
        now: &str,
    ) {
        let restoration = options.restoration.as_ref();
        if options.is_apply || restoration.is_some_and(|undo| undo.has_managers) {
            return;
        }

        let api_version = kind.api_version();
        let writer = options.writer(kind, &api_version, now);
        let managers = self
            .with_versions(kind, |versions| {
                apply::managers_after(versions, kind.type_ref(), old, new, &writer)
            })
            .await;
        set_meta(new, "managedFields", managers);
    }

    async fn create_dry(&self, key: ObjectKey<'_>, object: Value) -> Result<Value, ApiError> {
        match self.read(key).await {
            Ok(_) => Err(ApiError::already_exists(
                &key.kind.group,
                &key.kind.resource,
                key.name,
            )),
            Err(error) if error.code == 404 => Ok(object),
            Err(error) => Err(error),
        }
    }

    /// Updates an object. `edit` derives the new object from the current one, and runs again after
    /// a conflict. A `resourceVersion` in the new object is a precondition.
    pub(crate) async fn modify(
        &self,
        key: ObjectKey<'_>,
        target: Target,
        options: &WriteOptions,
        edit: impl Fn(&Value, &Context) -> Result<Value, ApiError> + Sync,
    ) -> Result<Value, ApiError> {
        self.modify_by(key, target, options, &|old, ctx, _| edit(old, ctx))
            .await
    }

    /// Works like [`Self::modify`], for an edit that converts objects. It is not generic, so that
    /// it is compiled once instead of once per caller.
    pub(crate) async fn modify_by(
        &self,
        key: ObjectKey<'_>,
        target: Target,
        options: &WriteOptions,
        edit: Edit<'_>,
    ) -> Result<Value, ApiError> {
        let mut cached = self.cached_base(key);
        let mut turn = None;
        loop {
            let mut base = match cached.take() {
                Some(base) => base,
                None => {
                    let (object, stored) = self.read_stored(key).await?;
                    Base::read(object, stored)
                }
            };

            let ctx = clock::context(&options.user);
            let done = match self
                .plan_update(key, target, options, &mut base, edit, &ctx)
                .await
            {
                Ok(None) => None,
                Ok(Some(Update::Unchanged)) => Some(base.object),
                Ok(Some(Update::Remove(last))) => {
                    self.finish_deletion(key, &base, last, options).await?
                }
                Ok(Some(Update::Write(new))) => {
                    self.write_update(key, options, &base, new, &ctx).await?
                }
                Err(error) => self.unwritten(key, &base, Err(error)).await?,
            };
            if let Some(object) = done {
                return Ok(object);
            }
            turn = Some(self.inner.contention.retry(key, turn).await?);
        }
    }

    /// Takes an update through admission and validation. `None` if `base` has turned out to be
    /// stale.
    async fn plan_update(
        &self,
        key: ObjectKey<'_>,
        target: Target,
        options: &WriteOptions,
        base: &mut Base,
        edit: Edit<'_>,
        ctx: &Context,
    ) -> Result<Option<Update>, ApiError> {
        let kind = key.kind;
        let old = &base.object;
        let edited = self
            .with_versions(kind, |versions| edit(old, ctx, versions))
            .await?;
        let mut new = verbs::prepare_update(kind, key.namespace, old, edited, target, ctx)?;

        let write = options.attributes(Operation::Update, key, Some(old));
        if !options.is_patch {
            merge_owners(&mut new, Some(old), Stage::Requested, &options.warnings);
        }
        self.track(kind, options, Some(old), &mut new, &ctx.now)
            .await;
        if self.admission().mutate(options, &write, &mut new).await? {
            verbs::check_patched_uid(kind, &new, old)?;
            new = verbs::prepare_update(kind, key.namespace, old, new, target, ctx)?;
        }
        merge_owners(&mut new, Some(old), Stage::Mutated, &options.warnings);

        let mut update = verbs::finish_update(kind, old, new, target)?;
        if let Update::Unchanged = update {
            let Some(stored) = self.confirm(key, base).await? else {
                return Ok(None);
            };
            // Storage migrations write objects as they are.
            if self
                .inner
                .converter
                .is_outdated(kind, base.stored.insert(stored))
            {
                update = Update::Write(old.clone());
            }
        }

        // Admission also validates an unchanged object, because the response shows it.
        let checked = match &update {
            Update::Write(new) | Update::Remove(new) => new,
            Update::Unchanged => old,
        };
        self.admission().validate(options, &write, checked).await?;
        Ok(Some(update))
    }

    /// Stores the new state of an object. Returns `None` after a conflict.
    async fn write_update(
        &self,
        key: ObjectKey<'_>,
        options: &WriteOptions,
        base: &Base,
        new: Value,
        ctx: &Context,
    ) -> Result<Option<Value>, ApiError> {
        let write = options.attributes(Operation::Update, key, Some(&base.object));
        let commit = Commit {
            key,
            options,
            write: &write,
            ctx,
            expected: base.revision,
        };

        match self.commit(commit, new).await {
            Ok(Committed::Stored(new, revision)) => Ok(Some(self.written(key, new, revision))),
            Ok(Committed::DryRun(new)) => self.unwritten(key, base, Ok(new)).await,
            Ok(Committed::Conflict) => Ok(None),
            // The write may have taken effect, and must not be repeated.
            Err(error) if error.code >= 500 || error.code == 429 => Err(error),
            Err(refusal) => self.unwritten(key, base, Err(refusal)).await,
        }
    }

    /// Removes an object whose last finalizer is gone. Returns `None` after a conflict.
    async fn finish_deletion(
        &self,
        key: ObjectKey<'_>,
        base: &Base,
        last: Value,
        options: &WriteOptions,
    ) -> Result<Option<Value>, ApiError> {
        if options.dry_run {
            return self.unwritten(key, base, Ok(last)).await;
        }

        if CoreResource::of(key.kind) == Some(CoreResource::Namespaces) {
            // This is not conditional on the namespace's revision.
            if self.confirm(key, base).await?.is_none() {
                return Ok(None);
            }
            self.remove_unreadable(key.name).await?;
        }

        let written = self.remove(key, base, options).await?;
        Ok(self.if_written(key, last, &written))
    }

    /// Removes an object from the store. A node is locked out in the same transaction.
    async fn remove(
        &self,
        key: ObjectKey<'_>,
        base: &Base,
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        let preconditions = match CoreResource::of(key.kind) {
            Some(CoreResource::Nodes) => self.lock_out(key.name).await?,
            _ => Vec::new(),
        };

        let transaction = Transaction {
            key,
            options,
            old: Some(&base.object),
            new: None,
            expected: base.revision,
            preconditions,
        };
        self.inner.journal.transact(transaction).await
    }

    /// The writes that revoke a node's certificates, and delete its [join tokens](joins). They
    /// bypass finalizers and the history, so that neither keeps a token.
    async fn lock_out(&self, node_name: &str) -> Result<Vec<Precondition>, ApiError> {
        let storage = &self.inner.storage;
        let mut writes = vec![records::end_epoch(storage, node_name).await?];

        for join in joins::of_node(storage, node_name).await? {
            let name = join_token::object_name(&join.token_id);
            let secret = ObjectKey::core("secrets", Some(join_token::NAMESPACE), &name);
            let keys = [secret.storage_key().into(), join.key];
            writes.extend(keys.map(|key| Precondition::Delete { key }));
        }
        Ok(writes)
    }

    /// Stores an object that is marked for deletion. It needs no quota, and takes no addresses.
    async fn mark(
        &self,
        key: ObjectKey<'_>,
        base: &Base,
        new: &Value,
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        let encoded = self.inner.converter.encode(key.kind, new).await?;
        let (bytes, fence) = self.seal(key, encoded).await?;

        let transaction = Transaction {
            key,
            options,
            old: Some(&base.object),
            new: Some((new, bytes)),
            expected: base.revision,
            preconditions: fence.into_iter().collect(),
        };
        self.inner.journal.transact(transaction).await
    }

    /// Encodes an object for the store, and checks its size.
    pub(super) async fn encode(
        &self,
        kind: &Kind,
        object: &Value,
    ) -> Result<bytes::Bytes, ApiError> {
        let bytes = self.inner.converter.encode(kind, object).await?;
        super::size::check(kind, object, bytes.len())?;
        Ok(bytes)
    }

    /// Encrypts an encoded object, if its kind is to be encrypted.
    pub(super) async fn seal(
        &self,
        key: ObjectKey<'_>,
        plain: bytes::Bytes,
    ) -> Result<Sealed, ApiError> {
        self.inner
            .storage
            .encryption()
            .seal(key.kind, key.storage_key().as_bytes(), plain)
            .await
    }

    /// Deletes an object, or marks it for deletion.
    pub(crate) async fn delete(
        &self,
        key: ObjectKey<'_>,
        deletion: &DeleteOptions,
        options: &WriteOptions,
    ) -> Result<Removed, ApiError> {
        let mut cached = self.cached_base(key);
        let mut turn = None;
        loop {
            let Deletable { base, is_readable } = match cached.take() {
                Some(base) => Deletable {
                    base,
                    is_readable: true,
                },
                None => self.read_any(key).await?,
            };

            let planned = self
                .plan_deletion(key, deletion, options, &base.object)
                .await;
            // No controller sees an unreadable object, so nobody would finish a graceful deletion.
            let planned = planned.map(|plan| {
                if is_readable {
                    plan
                } else {
                    Deletion::Remove(base.object.clone())
                }
            });
            let done = match planned {
                Ok(Deletion::Remove(last)) if !deletion.dry_run => {
                    let written = self.remove(key, &base, options).await?;
                    self.if_written(key, last, &written).map(Removed::Deleted)
                }
                Ok(Deletion::Mark(new)) if !deletion.dry_run => {
                    let written = self.mark(key, &base, &new, options).await?;
                    self.if_written(key, new, &written).map(Removed::Marked)
                }
                unwritten => self
                    .unwritten(key, &base, unwritten)
                    .await?
                    .map(|plan| match plan {
                        Deletion::Remove(last) => Removed::Deleted(last),
                        Deletion::Mark(new) => Removed::Marked(new),
                        Deletion::Unchanged => Removed::Marked(base.object),
                    }),
            };

            if let Some(removed) = done {
                return Ok(removed);
            }
            turn = Some(self.inner.contention.retry(key, turn).await?);
        }
    }

    async fn plan_deletion(
        &self,
        key: ObjectKey<'_>,
        deletion: &DeleteOptions,
        options: &WriteOptions,
        old: &Value,
    ) -> Result<Deletion, ApiError> {
        let given = deletion.given_for(key.kind, old);
        let write = Attributes {
            dry_run: deletion.dry_run,
            options: &given,
            ..options.attributes(Operation::Delete, key, Some(old))
        };

        // Mutating webhooks may refuse a deletion. They cannot change the object.
        self.inner
            .admission
            .mutate(options, &write, &mut old.clone())
            .await?;
        self.inner.admission.validate(options, &write, old).await?;
        verbs::delete(key.kind, old, deletion, &clock::context(&options.user))
    }

    fn if_written(&self, key: ObjectKey<'_>, object: Value, written: &Written) -> Option<Value> {
        if let Written::Done(revision) = written {
            Some(self.written(key, object, *revision))
        } else {
            None
        }
    }

    /// Notes a write at this revision, and returns the object for the response.
    fn written(&self, key: ObjectKey<'_>, object: Value, revision: i64) -> Value {
        self.inner.recent_writes.record(key, revision);
        at_revision(object, revision)
    }
}
