//! Carries out StorageVersionMigrations on the leader, the oldest first.
//!
//! This is part of the API server and no controller, because only the stored bytes tell whether an
//! object is migrated. An attempt reads them all and writes the outdated ones, so it keeps no state:
//! after an error or a change of leader the next one starts again, and finds that much is done.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use kontiki_kinds::catalog::custom::conditions;
use kontiki_kinds::catalog::{self, Catalog, Context, Kind, Target};
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::status::{ApiError, qualified_resource};
use kontiki_schema::typed::{apiextensions_v1, metadata, storagemigration_v1};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::api::{Api, ObjectKey, definition_kind};
use super::background::{contained, reconcile_while_leading, written_by};
use crate::storage::Precondition;
use crate::{clock, limits};

const MANAGER: &str = "storage-version-migrator-controller";
/// The condition of a CustomResourceDefinition.
const MIGRATING: &str = "StorageMigrating";

/// How far a migration has come, as the condition [`MIGRATING`] shows it.
#[derive(Clone, Copy)]
enum Progress {
    Running,
    Succeeded,
    Failed,
}

impl Progress {
    fn status(self) -> ConditionStatus {
        match self {
            Self::Running => ConditionStatus::True,
            Self::Succeeded | Self::Failed => ConditionStatus::False,
        }
    }

    fn reason(self) -> &'static str {
        match self {
            Self::Running => "MigrationRunning",
            Self::Succeeded => "MigrationSucceeded",
            Self::Failed => "MigrationFailed",
        }
    }
}

/// Runs until `shutdown`.
pub(crate) async fn run(api: Api, leadership: watch::Receiver<bool>, shutdown: CancellationToken) {
    let kinds = [migration_kind()];
    let work = reconcile_while_leading(&api, &kinds, leadership, |api| migrate_all(api).boxed());
    shutdown.run_until_cancelled(work).await;
}

fn migration_kind() -> &'static Arc<Kind> {
    catalog::kind("storagemigration.k8s.io", "storageversionmigrations")
}

/// A migration that has to be repeated holds up only those of the same resource.
async fn migrate_all(api: &Api) -> Result<(), ApiError> {
    let entries = api.cache(migration_kind()).all();
    let mut pending: Vec<_> = entries.iter().map(|entry| entry.object()).collect();
    pending.retain(|object| !is_finished(object));
    pending.sort_by_key(|object| metadata(object).creation_timestamp().map(str::to_owned));

    let mut result = Ok(());
    let mut blocked = BTreeSet::new();
    for object in pending {
        let migration = Migration::new(api, object);
        if !blocked.contains(&migration.resource)
            && let Err(error) = contained(migration.advance()).await
        {
            blocked.insert(migration.resource);
            result = Err(error);
        }
    }
    result
}

fn is_finished(migration: &Value) -> bool {
    conditions::is_true(migration, "Succeeded") || conditions::is_true(migration, "Failed")
}

/// Whether a later attempt would fail too.
fn is_permanent(error: &ApiError) -> bool {
    matches!(error.code, 413 | 422)
}

struct Migration<'a> {
    api: &'a Api,
    object: Value,
    /// Such as `widgets.example.com`, which is also the name of its definition.
    resource: String,
}

impl<'a> Migration<'a> {
    fn new(api: &'a Api, object: Value) -> Self {
        let wanted = storagemigration_v1::StorageVersionMigration::of(&object)
            .spec()
            .resource();
        let resource = qualified_resource(wanted.group(), wanted.resource());
        Self {
            api,
            object,
            resource,
        }
    }

    /// Makes an attempt, and reports its outcome. An error asks for another.
    async fn advance(&self) -> Result<(), ApiError> {
        let set_running = |object: &mut Value, message: &str, now: &str| {
            conditions::set(object, "Running", "True", "MigrationRunning", message, now);
        };
        let revision = self.api.storage().revision().await?;
        self.edit_status(&|object, now| {
            if !conditions::is_true(object, "Running") {
                set_running(object, "The migration is running", now);
            }
            let status = storagemigration_v1::StorageVersionMigration::of(object).status();
            if status.resource_version().is_empty() {
                let mut migration = storagemigration_v1::StorageVersionMigration::edit(object);
                migration
                    .status()
                    .create()
                    .resource_version()
                    .set(revision.to_string());
            }
        })
        .await?;

        let (outcome, message) = match self.attempt().await {
            Ok(()) => ("Succeeded", "All objects are migrated".to_owned()),
            Err(error) if is_permanent(&error) => ("Failed", error.message.clone()),
            Err(error) => {
                let message = format!("Retrying: {}", error.message);
                self.edit_status(&|object, now| set_running(object, &message, now))
                    .await?;
                return Err(error);
            }
        };

        let reason = format!("StorageVersionMigration{outcome}");
        self.edit_status(&|object, now| {
            let ended = "The migration has ended";
            conditions::set(object, "Running", "False", "MigrationCompleted", ended, now);
            conditions::set(object, outcome, "True", &reason, &message, now);
        })
        .await
    }

    async fn attempt(&self) -> Result<(), ApiError> {
        let built_in = catalog::kinds().iter().find(|kind| {
            kind.is_stored() && qualified_resource(&kind.group, &kind.resource) == self.resource
        });
        match built_in {
            Some(kind) => self.rewrite_all(kind, None).await,
            None => self.migrate_custom().await,
        }
    }

    async fn migrate_custom(&self) -> Result<(), ApiError> {
        self.custom_kind().await?;
        let name = metadata(&self.object).name();
        let begun = self
            .edit_definition(&|old, ctx| Ok(with_migrating(old, Progress::Running, name, ctx)))
            .await?;
        let begun = metadata(&begun);

        tokio::time::sleep(limits::MIGRATION_SETTLE_TIME).await;
        // The kind is at least as new as `begun`. If it is newer, or this server no longer leads
        // and the storage version moves on, the precondition stops every write.
        let kind = self.custom_kind().await?;
        let unchanged = Precondition::At {
            key: (self.api.caches().definitions().prefix() + &self.resource).into(),
            mod_revision: begun
                .resource_version()
                .parse()
                .map_err(ApiError::internal)?,
        };
        if let Err(error) = self.rewrite_all(&kind, Some(&unchanged)).await {
            if is_permanent(&error) {
                self.edit_definition(&|old, ctx| {
                    Ok(with_migrating(old, Progress::Failed, name, ctx))
                })
                .await?;
            }
            return Err(error);
        }

        self.edit_definition(&|old, ctx| {
            // Another version may have been the stored one in between.
            if metadata(old).uid() != begun.uid()
                || metadata(old).generation() != begun.generation()
            {
                return Err(ApiError::unavailable("the definition has changed", 1));
            }

            let versions = apiextensions_v1::CustomResourceDefinition::of(old)
                .spec()
                .versions();
            let stored = versions.iter().filter(|version| version.storage());
            let mut new = with_migrating(old, Progress::Succeeded, name, ctx);
            apiextensions_v1::CustomResourceDefinition::edit(&mut new)
                .status()
                .stored_versions()
                .set_items(stored.map(|version| version.name()));
            Ok(new)
        })
        .await
        .map(drop)
    }

    /// The custom resource, in its storage version.
    async fn custom_kind(&self) -> Result<Arc<Kind>, ApiError> {
        let caches = self.api.caches();
        caches.catch_up().await?;
        let kind = caches.with_definitions(|known| known.stored_kind(&self.resource));
        // The objects of an overlapping one are those of a built-in kind.
        if let Some(kind) = kind.filter(|kind| !Catalog::overlaps(kind)) {
            return Ok(kind);
        }

        let message = format!("this cluster stores no resource {:?}", self.resource);
        let created = metadata(&self.object)
            .creation_timestamp()
            .and_then(|time| time.parse().ok());
        let is_new = created.is_some_and(|created| {
            clock::timestamp().duration_since(created).unsigned_abs()
                < limits::MIGRATION_RESOURCE_WAIT
        });
        Err(if is_new {
            ApiError::unavailable(message, 1)
        } else {
            ApiError::new(422, "Invalid", message)
        })
    }

    async fn rewrite_all(
        &self,
        kind: &Arc<Kind>,
        unchanged: Option<&Precondition>,
    ) -> Result<(), ApiError> {
        let prefix = format!("/registry/{}/", kind.storage_prefix);
        let mut start = prefix.clone();
        loop {
            self.check_pending(&self.api.get_cached(self.key()).await?)?;
            let page = self
                .api
                .storage()
                .range(&prefix, &start, limits::REWRITE_PAGE, 0)
                .await?;
            if let Some(last) = page.items.last() {
                start = format!("{}\0", String::from_utf8_lossy(&last.key));
            }

            let rewrites: Vec<_> = page
                .items
                .into_iter()
                .map(|stored| self.api.rewrite(kind, stored, unchanged))
                .collect();
            futures::stream::iter(rewrites)
                .buffer_unordered(limits::REWRITES_AT_ONCE)
                .try_collect::<()>()
                .await?;
            if page.remaining == 0 {
                return Ok(());
            }
        }
    }

    fn key(&self) -> ObjectKey<'_> {
        ObjectKey::new(migration_kind(), None, metadata(&self.object).name())
    }

    fn check_pending(&self, current: &Value) -> Result<(), ApiError> {
        if is_finished(current) || metadata(current).uid() != metadata(&self.object).uid() {
            return Err(ApiError::unavailable("the migration has ended", 1));
        }
        Ok(())
    }

    async fn edit_status(
        &self,
        change: &(dyn Fn(&mut Value, &str) + Sync),
    ) -> Result<(), ApiError> {
        let edit = |old: &Value, ctx: &Context| {
            self.check_pending(old)?;
            let mut new = old.clone();
            change(&mut new, &ctx.now);
            Ok(new)
        };
        let options = written_by(MANAGER, "status");
        self.api
            .modify(self.key(), Target::Status, &options, edit)
            .await
            .map(drop)
    }

    async fn edit_definition(
        &self,
        edit: &(dyn Fn(&Value, &Context) -> Result<Value, ApiError> + Sync),
    ) -> Result<Value, ApiError> {
        let key = ObjectKey::new(definition_kind(), None, &self.resource);
        let options = written_by(MANAGER, "status");
        self.api.modify(key, Target::Status, &options, edit).await
    }
}

fn with_migrating(definition: &Value, progress: Progress, migration: &str, ctx: &Context) -> Value {
    let mut new = definition.clone();
    let message = format!("See the StorageVersionMigration {migration}");
    let status = progress.status().name();
    conditions::set(
        &mut new,
        MIGRATING,
        status,
        progress.reason(),
        &message,
        &ctx.now,
    );

    let mut edited = apiextensions_v1::CustomResourceDefinition::edit(&mut new);
    if let Some(mut condition) = edited
        .status()
        .conditions()
        .iter_mut()
        .find(|condition| condition.view().type_() == MIGRATING)
    {
        condition
            .observed_generation()
            .set(metadata(definition).generation());
    }
    new
}
