//! What the API server's own control loops share: they wake at changes, and write on the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_auth::authentication::user::APISERVER;
use kontiki_informers::panics::contained_async;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_kinds::catalog::{Kind, User};
use kontiki_rules::backoff::Backoff;
use kontiki_schema::status::ApiError;
use tokio::sync::watch;

use super::api::{Api, WriteOptions};
use super::watch_cache::{WatchCache, Watcher};
use crate::limits;

/// Reports that objects of some kinds may have changed.
pub(super) struct Changes(Vec<(Arc<WatchCache>, Watcher)>);

impl Changes {
    /// Returns once their caches are filled.
    pub(super) async fn of(api: &Api, kinds: &[&Arc<Kind>]) -> Self {
        let mut watched = Vec::new();
        for kind in kinds {
            let cache = api.cache(kind);
            while cache.wait_ready().await.is_err() {
                tokio::time::sleep(limits::BACKGROUND_PAUSE).await;
            }
            watched.push((cache.clone(), watch_all(cache)));
        }
        Self(watched)
    }

    pub(super) async fn next(&mut self) {
        let waits = self
            .0
            .iter_mut()
            .map(|(_, watcher)| Box::pin(watcher.next()));
        let (events, at, _) = futures::future::select_all(waits).await;

        if events.is_err() {
            // Too slow, or the cache has stopped and so will this task.
            tokio::time::sleep(Duration::from_millis(10)).await;
            let (cache, watcher) = &mut self.0[at];
            *watcher = watch_all(cache.clone());
        }
    }
}

fn watch_all(cache: Arc<WatchCache>) -> Watcher {
    Watcher::from_now(
        cache,
        None,
        LabelSelector::default(),
        FieldSelector::default(),
    )
    .0
}

/// While this server leads, runs `pass` after each change of `kinds`, and again if it fails. A pass
/// is dropped when the leadership ends. Never returns.
pub(super) async fn reconcile_while_leading(
    api: &Api,
    kinds: &[&Arc<Kind>],
    mut leadership: watch::Receiver<bool>,
    pass: fn(&Api) -> BoxFuture<'_, Result<(), ApiError>>,
) {
    loop {
        let leads = *leadership.borrow_and_update();
        let work = async {
            if !leads {
                return std::future::pending().await;
            }

            let mut changes = Changes::of(api, kinds).await;
            loop {
                let mut backoff =
                    Backoff::new(limits::BACKGROUND_PAUSE, limits::BACKGROUND_RETRY_MAX);
                while let Err(error) = contained(pass(api)).await {
                    tracing::debug!(%error, kind = kinds[0].kind, "cannot reconcile, retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }

                tokio::time::sleep(limits::BACKGROUND_PAUSE).await;
                changes.next().await;
            }
        };

        tokio::select! {
            () = work => {}
            true = async { leadership.wait_for(|now| *now != leads).await.is_ok() } => {}
        }
    }
}

/// A panic fails only this work.
pub(super) async fn contained<T>(
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    contained_async(work)
        .await
        .unwrap_or_else(|| Err(ApiError::internal("the server panicked")))
}

/// A write of the API server itself, under this name in managedFields.
pub(super) fn written_by(manager: &str, subresource: &str) -> WriteOptions {
    WriteOptions {
        manager: manager.to_owned(),
        subresource: subresource.to_owned(),
        ..WriteOptions::of(User::new(APISERVER, Vec::new()))
    }
}
