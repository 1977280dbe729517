//! Follows the CustomResourceDefinitions: registers their kinds on every server, and on the leader
//! accepts their names and removes the objects of deleted ones.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kontiki_auth::authentication::user::APISERVER;
use kontiki_kinds::catalog::custom::{CLEANUP, KnownDefinitions, conditions, names};
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_kinds::catalog::{Catalog, Context, Target, User};
use kontiki_kinds::verbs::DeleteOptions;
use kontiki_kinds::verbs::list::{At, ListOptions};
use kontiki_rules::backoff::Backoff;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, apiextensions_v1};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::api::{Api, ObjectKey, Undecryptable, WriteOptions, definition_kind};
use super::background::contained;
use super::watch_cache::Watcher;

/// The longest wait before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs until `shutdown`.
pub(crate) async fn follow(
    api: Api,
    leadership: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = run(api, leadership) => {}
    }
}

async fn run(api: Api, mut leadership: watch::Receiver<bool>) {
    while api.caches().definitions().wait_ready().await.is_err() {}

    let mut cleanups = FuturesUnordered::new();
    let mut cleaned = BTreeSet::new();
    let new_watcher = || {
        Watcher::from_now(
            api.caches().definitions(),
            None,
            LabelSelector::default(),
            FieldSelector::default(),
        )
        .0
    };
    let mut watcher = new_watcher();

    loop {
        api.caches().register();
        let mut is_settled = true;
        if *leadership.borrow_and_update() {
            is_settled = settle_names(&api).await;
            for (name, uid) in api.caches().with_definitions(deleted) {
                if cleaned.insert(name.clone()) {
                    cleanups.push(clean_up(&api, name, uid));
                }
            }
        } else {
            // Dropping the futures stops them. The next leader starts over.
            cleanups.clear();
            cleaned.clear();
        }

        tokio::select! {
            events = watcher.next() => if events.is_err() {
                // Too slow, or the cache has stopped and so will this task.
                tokio::time::sleep(Duration::from_millis(10)).await;
                watcher = new_watcher();
            },
            Some(name) = cleanups.next() => {
                cleaned.remove(&name);
            }
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(RETRY_DELAY), if !is_settled => {}
        }
    }
}

/// Name and UID of each definition that has to be cleaned up.
fn deleted(known: &KnownDefinitions) -> Vec<(String, String)> {
    let with_uid = |name: String| {
        let uid = typed::metadata(known.head(&name)?).uid().to_owned();
        Some((name, uid))
    };
    known.deleted().into_iter().filter_map(with_uid).collect()
}

fn system() -> WriteOptions {
    let user = User::new(APISERVER, Vec::new());
    WriteOptions::of(user)
}

/// Accepts the names of new definitions, one after the other, so that each sees the names that
/// others have got. Returns whether all writes have succeeded.
async fn settle_names(api: &Api) -> bool {
    let mut is_settled = true;
    for name in api.caches().with_definitions(|known| known.unsettled()) {
        let accept = |definition: &mut Value, now: &str| {
            let spec = apiextensions_v1::CustomResourceDefinition::of(definition).spec();
            let used = api
                .caches()
                .with_definitions(|known| known.used_names(spec.group()));
            names::accept(definition, &used, now);
        };
        match edit(api, &name, None, accept).await {
            Ok(definition) => api.caches().register_written(&definition),
            Err(error) if error.code == 404 => {}
            Err(error) => {
                tracing::warn!(name, %error, "cannot accept the names of a definition");
                is_settled = false;
            }
        }
    }
    is_settled
}

/// Changes a definition's status or finalizers. With a `uid`, a successor of the same name counts as
/// not found.
async fn edit(
    api: &Api,
    name: &str,
    uid: Option<&str>,
    change: impl Fn(&mut Value, &str) + Sync,
) -> Result<Value, ApiError> {
    let key = ObjectKey::new(definition_kind(), None, name);
    let edit = |old: &Value, ctx: &Context| {
        if uid.is_some_and(|uid| uid != typed::metadata(old).uid()) {
            return Err(ApiError::not_found(
                &key.kind.group,
                &key.kind.resource,
                name,
            ));
        }

        let mut new = old.clone();
        change(&mut new, &ctx.now);
        Ok(new)
    };

    let options = WriteOptions {
        subresource: "status".to_owned(),
        ..system()
    };
    contained(api.modify(key, Target::Exact, &options, edit)).await
}

/// Removes the objects of a deleted definition, then the definition. Retries until both are gone.
///
/// Somebody else may remove the finalizer first, and create the definition again. The `uid` keeps
/// this from touching the new one and its objects.
async fn clean_up(api: &Api, name: String, uid: String) -> String {
    let mut backoff = Backoff::new(Duration::from_millis(10), RETRY_DELAY);
    loop {
        match contained(remove_objects(api, &name, &uid)).await {
            Ok(true) => match edit(api, &name, Some(&uid), finish).await {
                Ok(_) => return name,
                Err(error) if error.code == 404 => return name,
                Err(error) => tracing::warn!(name, %error, "cannot remove a definition"),
            },
            Ok(false) => {}
            Err(error) if error.code == 404 => return name,
            Err(error) => {
                tracing::warn!(name, %error, "cannot remove the objects of a definition");
                let message = format!("could not issue all deletes: {error}");
                let fail = |definition: &mut Value, now: &str| {
                    conditions::set(
                        definition,
                        "Terminating",
                        "True",
                        "InstanceDeletionFailed",
                        &message,
                        now,
                    );
                };
                // The condition only informs, and the next attempt sets it again.
                let _ = edit(api, &name, Some(&uid), fail).await;
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn finish(definition: &mut Value, now: &str) {
    let mut others = typed::metadata(definition).finalizers().to_vec();
    others.retain(|finalizer| *finalizer != CLEANUP);
    let others = (!others.is_empty()).then(|| others.into());
    set_meta(definition, "finalizers", others);

    let (reason, message) = if conditions::is_true(definition, "Established") {
        ("InstanceDeletionCompleted", "removed all instances")
    } else {
        ("NeverEstablished", "resource was never established")
    };
    conditions::set(definition, "Terminating", "False", reason, message, now);
}

/// Deletes all objects. Returns whether there are none left.
async fn remove_objects(api: &Api, name: &str, uid: &str) -> Result<bool, ApiError> {
    let Some(kind) = api
        .caches()
        .with_definitions(|known| known.stored_kind(name))
    else {
        return Ok(true);
    };
    // Its objects may be those of a built-in kind, which must stay.
    if Catalog::overlaps(&kind) {
        return Ok(true);
    }

    let everything = ListOptions {
        labels: LabelSelector::default(),
        fields: FieldSelector::default(),
        limit: 0,
        at: At::Latest,
        continue_token: None,
    };
    let mut objects = api
        .list(&kind, None, &everything, Undecryptable::Fail)
        .await?
        .items;
    if objects.is_empty() {
        return Ok(true);
    }

    let begin = |definition: &mut Value, now: &str| {
        let message = "CustomResource deletion is in progress";
        conditions::set(
            definition,
            "Terminating",
            "True",
            "InstanceDeletionInProgress",
            message,
            now,
        );
    };
    // After the list, so that it also proves whose objects those are.
    edit(api, name, Some(uid), begin).await?;

    while let Some(object) = objects.next().await? {
        let namespace = kind.namespaced.then_some(&*object.namespace);
        let key = ObjectKey::new(&kind, namespace, &object.name);
        let options = DeleteOptions {
            uid: Some(typed::metadata(&object.object()).uid().to_owned()),
            ..DeleteOptions::default()
        };
        match api.delete(key, &options, &system()).await {
            Err(error) if !matches!(error.code, 404 | 409) => return Err(error),
            _ => {}
        }
    }
    // Finalizers may keep some, so the caller lists again.
    Ok(false)
}
