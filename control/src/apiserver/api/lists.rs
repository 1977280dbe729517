//! Lists and watches, served from the watch cache. A list that the cache cannot serve [`scan`]s the
//! store.

mod items;
mod scan;

use std::sync::Arc;

use futures::TryFutureExt as _;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::list::{At, Continue, ListOptions, WatchOptions};
use kontiki_schema::status::ApiError;

pub(crate) use self::items::Items;
use self::scan::Scan;
use super::Api;
use crate::apiserver::watch_cache::{Entry, Filter, Hold, Snapshot, WatchCache, Watcher};
use crate::storage::StoreFailure;

/// A page of a list.
#[derive(Debug)]
pub(crate) struct List {
    pub revision: i64,
    pub items: Items,
    /// Continue token of the next page.
    pub continue_token: Option<String>,
    /// Number of objects after this page; unknown with selectors.
    pub remaining: Option<usize>,
    /// `None` if the objects are not stored.
    pub hold: Option<Hold>,
}

impl List {
    /// A list of objects that are computed for the request.
    pub(crate) fn computed(items: Vec<Arc<Entry>>) -> Self {
        Self {
            revision: 0,
            items: items.into(),
            continue_token: None,
            remaining: None,
            hold: None,
        }
    }

    fn cached(cache: &Arc<WatchCache>, snapshot: Snapshot, filter: &Filter<'_>) -> Self {
        let rest = snapshot.truncated.as_ref().map_or(0, |(_, rest)| *rest);
        let mut list = Self {
            revision: snapshot.revision,
            hold: Some(cache.hold(snapshot.revision, &snapshot.items, rest)),
            items: snapshot.items.into(),
            continue_token: None,
            remaining: None,
        };

        if let Some((last, rest)) = snapshot.truncated {
            list.continue_after(&last, rest, filter);
        }
        list
    }

    /// Makes it a page that ends with the key `last`, and has `rest` objects after it.
    fn continue_after(&mut self, last: &str, rest: usize, filter: &Filter<'_>) {
        let token = Continue {
            revision: self.revision,
            // The smallest key after the last one.
            start: format!("{last}\0"),
        };
        self.continue_token = Some(token.encode());
        self.remaining = filter.is_empty().then_some(rest);
    }
}

/// A new watch and its initial objects.
pub(crate) struct WatchStart {
    pub watcher: Watcher,
    pub initial: Vec<Arc<Entry>>,
    /// For those objects.
    pub hold: Hold,
}

/// What a list does about objects that cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Undecryptable {
    /// Clients take what a list lacks for deleted.
    Fail,
    Omit,
}

impl Api {
    /// Lists objects.
    pub(crate) async fn list(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        options: &ListOptions,
        undecryptable: Undecryptable,
    ) -> Result<List, ApiError> {
        let cache = self.cache(kind);
        let token = options.continue_token.as_ref();
        let start = token.map_or("", |token| token.start.as_str());
        let limit = usize::try_from(options.limit).unwrap_or(0);
        let filter = Filter {
            namespace,
            labels: &options.labels,
            fields: &options.fields,
        };

        let explain = |failure, revision| match failure {
            StoreFailure::Compacted if !start.is_empty() => inconsistent_continue(start),
            StoreFailure::Future => {
                ApiError::too_large_resource_version(revision, cache.revision())
            }
            other => other.into(),
        };
        let from_store = |revision| {
            let scan = Scan::new(self, kind, &filter, undecryptable);
            Box::pin(scan.list(revision, start, limit))
                .map_err(move |failure| explain(failure, revision))
        };

        let past = match (token, options.at) {
            (Some(token), _) if token.revision > 0 => {
                cache.renew_hold(token.revision);
                Some(token.revision)
            }
            (None, At::Exact(revision)) => Some(revision),
            (Some(_), _) | (None, At::Latest) => {
                match cache.wait_ready().await {
                    // A webhook fails to convert some object, perhaps in another namespace.
                    Err(error) if error.code == 500 => return from_store(0).await,
                    ready => ready?,
                }
                match cache.wait_for_latest().await {
                    // The cache lags and does not catch up, so fall back to the store.
                    Err(error) if error.code == 504 => return from_store(0).await,
                    waited => waited?,
                }
                None
            }
            (None, At::NotOlderThan(revision)) => cache.wait_for(revision).await.map(|()| None)?,
            (None, At::Any) => cache.wait_ready().await.map(|()| None)?,
        };

        let Some(revision) = past else {
            cache.check_decryptable(|key| {
                undecryptable == Undecryptable::Fail && filter.may_accept(key)
            })?;
            let snapshot = cache.snapshot(&filter, start, limit);
            return Ok(List::cached(&cache, snapshot, &filter));
        };

        // The store decides which revisions can be listed, so that all servers agree.
        let no_key = format!("{}\0", cache.prefix());
        let probe = self.inner.storage.range(&no_key, &no_key, 1, revision);
        probe.await.map_err(|failure| explain(failure, revision))?;

        // The revision may come from a server whose cache is ahead.
        if cache.revision() > 0
            && cache.wait_for(revision).await.is_ok()
            && let Some(snapshot) = cache.snapshot_at(revision, &filter, start, limit)
        {
            return Ok(List::cached(&cache, snapshot, &filter));
        }
        from_store(revision).await
    }

    /// Starts a watch.
    pub(crate) async fn watch(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        options: &WatchOptions,
        undecryptable: Undecryptable,
    ) -> Result<WatchStart, ApiError> {
        let cache = self.cache(kind);
        cache.wait_ready().await?;
        match options.at {
            At::Latest => cache.wait_for_latest().await?,
            At::NotOlderThan(revision) | At::Exact(revision) => cache.wait_for(revision).await?,
            At::Any => {}
        }

        // Its initial events are a list.
        if options.after.is_none() && undecryptable == Undecryptable::Fail {
            let filter = Filter {
                namespace,
                labels: &options.labels,
                fields: &options.fields,
            };
            cache.check_decryptable(|key| filter.may_accept(key))?;
        }

        let labels = options.labels.clone();
        let fields = options.fields.clone();
        let namespace = namespace.map(str::to_owned);
        match options.after {
            None => {
                let (watcher, initial) =
                    Watcher::from_now(cache.clone(), namespace, labels, fields);
                let hold = cache.hold(watcher.start(), &initial, 0);
                Ok(WatchStart {
                    watcher,
                    initial,
                    hold,
                })
            }
            Some(revision) => {
                // Upstream waits here without an error, so after a restore its clients miss events.
                cache.check_reached(revision).await?;
                if revision < cache.listed_revision() && self.caches().was_served_at(kind, revision)
                {
                    Box::pin(cache.backfill(revision)).await;
                }

                let watcher = Watcher::after(cache.clone(), namespace, labels, fields, revision)?;
                Ok(WatchStart {
                    watcher,
                    initial: Vec::new(),
                    hold: cache.hold(revision, &[], 0),
                })
            }
        }
    }
}

/// The error for a page whose revision has been compacted. Its token continues the list at the
/// latest revision.
fn inconsistent_continue(start: &str) -> ApiError {
    let mut error = ApiError::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list without \
         the continue parameter, or use the continue token in this response to retrieve the remainder of the results. \
         Continuing with the provided token results in an inconsistent list - objects that were created, modified, or \
         deleted between the time the first chunk was returned and now may show up in the list.",
    );
    error.continue_token = Some(
        Continue {
            revision: -1,
            start: start.to_owned(),
        }
        .encode(),
    );
    error
}
