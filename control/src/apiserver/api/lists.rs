//! Lists and watches, served from the watch cache. Lists at past revisions read the store.

use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::list::{At, Continue, ListOptions, WatchOptions};
use kontiki_schema::status::ApiError;

use super::Api;
use crate::apiserver::watch_cache::{Entry, Filter, Hold, Watcher};
use crate::limits;
use crate::storage::StoreFailure;

/// A page of a list.
#[derive(Debug)]
pub(crate) struct List {
    pub revision: i64,
    pub items: Vec<Arc<Entry>>,
    /// Continue token of the next page.
    pub continue_token: Option<String>,
    /// Number of objects after this page; unknown with selectors.
    pub remaining: Option<usize>,
    /// Only a large list from the cache has a hold.
    pub hold: Option<Hold>,
}

/// A new watch and its initial objects.
pub(crate) struct WatchStart {
    pub watcher: Watcher,
    pub initial: Vec<Arc<Entry>>,
    /// Only if those are a large list.
    pub hold: Option<Hold>,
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
        let from_store =
            |revision| self.list_at(kind, namespace, options, start, revision, undecryptable);

        match (token, options.at) {
            (Some(token), _) if token.revision > 0 => {
                cache.renew_hold(token.revision);
                return from_store(token.revision).await;
            }
            (None, At::Exact(revision)) => return from_store(revision).await,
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
            }
            (None, At::NotOlderThan(revision)) => cache.wait_for(revision).await?,
            (None, At::Any) => cache.wait_ready().await?,
        }

        let filter = Filter {
            namespace,
            labels: &options.labels,
            fields: &options.fields,
        };
        cache.check_decryptable(|key| {
            undecryptable == Undecryptable::Fail && filter.may_accept(key)
        })?;

        let limit = usize::try_from(options.limit).unwrap_or(0);
        let snapshot = cache.snapshot(&filter, start, limit);
        let rest = snapshot.truncated.as_ref().map_or(0, |(_, rest)| *rest);
        let hold = cache.hold(snapshot.revision, &snapshot.items, rest);

        let (continue_token, remaining) = match snapshot.truncated {
            Some((last, rest)) => {
                let token = Continue {
                    revision: snapshot.revision,
                    // The smallest key after the last one.
                    start: format!("{last}\0"),
                };
                (Some(token.encode()), filter.is_empty().then_some(rest))
            }
            None => (None, None),
        };
        Ok(List {
            revision: snapshot.revision,
            items: snapshot.items,
            continue_token,
            remaining,
            hold,
        })
    }

    /// Lists from the store at a revision; 0 for the latest.
    async fn list_at(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        options: &ListOptions,
        start: &str,
        revision: i64,
        undecryptable: Undecryptable,
    ) -> Result<List, ApiError> {
        let prefix = self.cache(kind).prefix();
        let scope = namespace
            .map(|n| format!("{prefix}{n}/"))
            .unwrap_or_else(|| prefix.clone());
        let mut from = format!("{prefix}{start}");
        if from < scope {
            from.clone_from(&scope);
        }

        let filter = Filter {
            namespace,
            labels: &options.labels,
            fields: &options.fields,
        };
        let limit = usize::try_from(options.limit).unwrap_or(0);
        let mut list = List {
            revision,
            items: Vec::new(),
            continue_token: None,
            remaining: None,
            hold: None,
        };

        let mut page_size = if limit > 0 {
            options.limit
        } else {
            limits::STORE_PAGE
        };
        loop {
            let page = match self
                .inner
                .storage
                .range(&scope, &from, page_size, list.revision)
                .await
            {
                Err(StoreFailure::Compacted) if !start.is_empty() => {
                    return Err(inconsistent_continue(start));
                }
                Err(StoreFailure::Future) => {
                    return Err(ApiError::too_large_resource_version(
                        revision,
                        self.cache(kind).revision(),
                    ));
                }
                other => other?,
            };
            // Later pages are read at the revision of the first.
            if list.revision == 0 {
                list.revision = page.revision;
            }

            let mut rest = page.remaining;
            let entries = self.inner.converter.entries(kind, &page.items).await?;
            let mut stored = page.items.into_iter().zip(entries);
            for (stored, entry) in stored.by_ref() {
                let key = String::from_utf8_lossy(&stored.key);
                if entry.is_none()
                    && undecryptable == Undecryptable::Fail
                    && filter.may_accept(&key[prefix.len()..])
                {
                    // Only for its error: a missing key fails the list, a malformed object does
                    // not.
                    self.inner.converter.decrypt(kind, &stored)?;
                }
                from = format!("{key}\0");
                list.items
                    .extend(entry.filter(|e| filter.accepts(e)).map(Arc::new));
                if limit > 0 && list.items.len() == limit {
                    break;
                }
            }

            rest += i64::try_from(stored.len()).expect("a page fits");
            if rest == 0 {
                return Ok(list);
            }
            if limit > 0 && list.items.len() == limit {
                let token = Continue {
                    revision: list.revision,
                    start: from[prefix.len()..].to_owned(),
                };
                list.continue_token = Some(token.encode());
                list.remaining = filter
                    .is_empty()
                    .then(|| usize::try_from(rest).unwrap_or(0));
                return Ok(list);
            }

            // The selector has skipped objects, and may skip many more.
            page_size = page_size.saturating_mul(2).min(limits::STORE_PAGE);
        }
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
                    hold: None,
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
