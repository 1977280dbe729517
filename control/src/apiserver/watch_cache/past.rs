//! What a cache knows about past revisions, for later pages and for lists at an exact version.
//!
//! The window has the previous state of each change. So while it covers a revision, a list at that
//! revision shares its objects with the cache, like a list of the present.

use std::ops::Bound;
use std::sync::Arc;

use super::{Entry, Filter, Snapshot, State, WatchCache};

impl WatchCache {
    /// Like [`Self::snapshot`], at `revision`. `None` if only the store can tell.
    pub(crate) fn snapshot_at(
        &self,
        revision: i64,
        filter: &Filter<'_>,
        start: &str,
        limit: usize,
    ) -> Option<Snapshot> {
        let state = self.state.read();
        if revision > self.revision() || !state.covers(revision, filter) {
            return None;
        }

        let scope = filter.namespace.map(|namespace| format!("{namespace}/"));
        let scope = scope.unwrap_or_default();
        let from = start.max(scope.as_str());

        let unchanged = state
            .items
            .range::<str, _>((Bound::Included(from), Bound::Unbounded))
            .map(|(key, entry)| (&**key, entry))
            .take_while(|(key, _)| key.starts_with(&scope))
            .filter(|(_, entry)| entry.revision <= revision);

        let mut replaced: Vec<_> = state
            .replaced_since(revision)
            .map(|entry| (self.key_of(entry), entry))
            .filter(|(key, _)| key.as_str() >= from && key.starts_with(&scope))
            .collect();
        replaced.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let replaced = replaced.iter().map(|(key, entry)| (key.as_str(), *entry));

        let objects = merged(unchanged, replaced);
        Some(page(revision, objects, filter, limit))
    }

    /// How many objects from `start` on fit into `size`, up to `count_max`. Most objects had about
    /// their present size in the past.
    pub(crate) fn count_within(&self, start: &str, size: usize, count_max: usize) -> usize {
        let state = self.state.read();
        let objects = state
            .items
            .range::<str, _>((Bound::Included(start), Bound::Unbounded));

        let mut total = 0;
        let exceeding = objects.take(count_max).position(|(_, entry)| {
            total += entry.json.len();
            total > size
        });
        exceeding.unwrap_or(count_max)
    }

    fn key_of(&self, entry: &Entry) -> String {
        if self.kind.namespaced {
            format!("{}/{}", entry.namespace, entry.name)
        } else {
            entry.name.to_string()
        }
    }
}

impl State {
    /// Whether the window has every change after `revision`. It has none of an unreadable object,
    /// and a backfill does not tell whether there were any before the first list.
    fn covers(&self, revision: i64, filter: &Filter<'_>) -> bool {
        revision >= self.complete_after
            && revision >= self.listed_revision
            && revision >= self.repaired_revision
            && !self.unreadable.keys().any(|key| filter.may_accept(key))
    }

    /// The objects of `revision` that have been replaced or deleted since.
    fn replaced_since(&self, revision: i64) -> impl Iterator<Item = &Arc<Entry>> {
        let changes = self.window.iter().rev().map(|(_, change)| change);
        changes
            .take_while(move |change| change.revision > revision)
            .filter_map(|change| change.previous.as_ref())
            .filter(move |previous| previous.revision <= revision)
    }
}

/// The first `limit` matches (0 for all) among `objects`. As from the store and as upstream, a full
/// page is continued if any objects follow, even if none of them matches.
fn page<'a>(
    revision: i64,
    mut objects: impl Iterator<Item = (&'a str, &'a Arc<Entry>)>,
    filter: &Filter<'_>,
    limit: usize,
) -> Snapshot {
    let mut items = Vec::new();
    let mut truncated = None;

    while let Some((key, entry)) = objects.find(|(_, entry)| filter.accepts(entry)) {
        items.push(entry.clone());
        if items.len() == limit {
            let rest = objects.count();
            truncated = (rest > 0).then(|| (key.to_owned(), rest));
            break;
        }
    }

    Snapshot {
        revision,
        items,
        truncated,
    }
}

/// Merges two sequences that are in key order.
fn merged<'a, T>(
    a: impl Iterator<Item = (&'a str, T)>,
    b: impl Iterator<Item = (&'a str, T)>,
) -> impl Iterator<Item = (&'a str, T)> {
    let mut a = a.peekable();
    let mut b = b.peekable();

    std::iter::from_fn(move || match (a.peek(), b.peek()) {
        (Some((first, _)), Some((second, _))) if second < first => b.next(),
        (Some(_), _) => a.next(),
        (None, _) => b.next(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "a change records its time")]

    use std::time::Instant;

    use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
    use serde_json::json;

    use super::super::{Unreadable, Update};
    use super::*;
    use crate::limits;

    fn write(cache: &WatchCache, key: &str, color: &str) {
        let (namespace, name) = key.split_once('/').unwrap();
        let metadata = json!({"namespace": namespace, "name": name, "labels": {"color": color}});
        cache.store(&json!({"metadata": metadata}));
    }

    fn is_covered(cache: &WatchCache, revision: i64, namespace: &str) -> bool {
        let filter = Filter {
            namespace: Some(namespace),
            labels: &LabelSelector::default(),
            fields: &FieldSelector::default(),
        };
        cache.snapshot_at(revision, &filter, "", 0).is_some()
    }

    #[tokio::test]
    async fn a_past_page_is_what_the_cache_showed_at_that_revision() {
        let selectors = ["", "color=red"].map(|text| LabelSelector::parse(text).unwrap());
        let pages = [(None, "", 0), (Some("a"), "", 2), (None, "a/x\0", 1)];
        let keys = ["a/x", "a-b/x", "a/y", "b/x", "a/w"];

        for labels in &selectors {
            for (namespace, start, limit) in pages {
                let cache = WatchCache::detached("", "configmaps");
                let filter = Filter {
                    namespace,
                    labels,
                    fields: &FieldSelector::default(),
                };

                let mut seen = Vec::new();
                for (step, key) in keys.iter().cycle().take(40).enumerate() {
                    match step % 4 {
                        0 => cache.erase(key),
                        1 => write(&cache, key, "blue"),
                        _ => write(&cache, key, "red"),
                    }
                    seen.push(cache.snapshot(&filter, start, limit));
                }

                for then in seen {
                    let past = cache.snapshot_at(then.revision, &filter, start, limit);
                    let past = past.unwrap();
                    assert_eq!(past.items, then.items);
                    if filter.is_empty() {
                        assert_eq!(past.truncated, then.truncated);
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn a_revision_outside_the_window_is_left_to_the_store() {
        let cache = WatchCache::detached("", "configmaps");
        (0..limits::WATCH_WINDOW_CHANGES_MAX + 2).for_each(|_| write(&cache, "a/x", "red"));

        let newest = cache.revision();
        let covered = [1, 2, newest, newest + 1].map(|revision| is_covered(&cache, revision, "a"));
        assert_eq!(covered, [false, true, true, false]);
    }

    #[tokio::test]
    async fn a_revision_with_an_unreadable_object_is_left_to_the_store() {
        let cache = WatchCache::detached("", "configmaps");
        let update = Update {
            key: "a/x".to_owned(),
            revision: 1,
            current: Err(Unreadable::Malformed),
        };
        cache.apply(vec![update], 1, Instant::now());
        assert!(!is_covered(&cache, 1, "a"));
        assert!(is_covered(&cache, 1, "b"));

        cache.erase("a/x");
        assert!(!is_covered(&cache, 1, "a"));
        assert!(is_covered(&cache, 2, "a"));
    }
}
