//! Lists from the store, for revisions that the watch cache cannot serve.
//!
//! The response starts with the continue token, and must not start at all if an object cannot be
//! decrypted. So a scan first reads all objects of the page, a few at a time. It shares those that
//! the cache still has, and keeps a few others. Of the rest it notes only the [`Span`]s of keys,
//! which are read again at the same revision while the response is sent.

use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_schema::status::ApiError;

use super::{Api, Items, List, Undecryptable};
use crate::apiserver::conversion::Converter;
use crate::apiserver::watch_cache::{Entry, Filter, WatchCache};
use crate::limits;
use crate::storage::{Page, Storage, StoreFailure, Stored};

/// Selects objects of a resource from the store.
#[derive(Debug)]
pub(super) struct Scan {
    storage: Storage,
    converter: Converter,
    kind: Arc<Kind>,
    cache: Arc<WatchCache>,
    prefix: String,
    namespace: Option<String>,
    labels: LabelSelector,
    fields: FieldSelector,
    undecryptable: Undecryptable,
}

/// Consecutive keys whose values fit into [`limits::SCAN_PAGE_SIZE`], or a single key.
#[derive(Debug)]
pub(super) struct Span {
    scan: Arc<Scan>,
    revision: i64,
    first: String,
    last: String,
    key_count: usize,
    match_count: usize,
}

/// A selected object.
struct Match {
    /// Its position among the keys that were read.
    at: usize,
    entry: Arc<Entry>,
    is_cached: bool,
}

impl Scan {
    pub(super) fn new(
        api: &Api,
        kind: &Arc<Kind>,
        filter: &Filter<'_>,
        undecryptable: Undecryptable,
    ) -> Arc<Self> {
        let cache = api.cache(kind);
        Arc::new(Self {
            storage: api.inner.storage.clone(),
            converter: api.inner.converter.clone(),
            kind: kind.clone(),
            prefix: cache.prefix(),
            cache,
            namespace: filter.namespace.map(str::to_owned),
            labels: filter.labels.clone(),
            fields: filter.fields.clone(),
            undecryptable,
        })
    }

    /// Lists at `revision` (0 for the latest), from `start` (relative to the prefix), up to `limit`
    /// objects (0 for all).
    pub(super) async fn list(
        self: Arc<Self>,
        revision: i64,
        start: &str,
        limit: usize,
    ) -> Result<List, StoreFailure> {
        let scope = match &self.namespace {
            Some(namespace) => format!("{}{namespace}/", self.prefix),
            None => self.prefix.clone(),
        };
        let mut from = format!("{}{start}", self.prefix).max(scope.clone());
        let mut list = List {
            revision,
            items: Items::default(),
            continue_token: None,
            remaining: None,
            // The objects that it shares are those of the present.
            hold: Some(self.cache.hold(self.cache.revision(), &[], 0)),
        };

        let mut wanted = if limit > 0 { limit } else { usize::MAX };
        let mut room = limits::SCAN_PAGE_SIZE;
        let mut keys_max = limits::SCAN_PAGE_KEYS_FIRST;
        loop {
            let _turn = self.cache.scans.acquire().await.expect("never closed");
            let key_count = self.page_length(&from, keys_max, wanted);
            let page = self.read(&scope, &from, key_count, list.revision).await?;
            // Later pages are read at the revision of the first.
            if list.revision == 0 {
                list.revision = page.revision;
            }

            let mut rest = page.items.len() + usize::try_from(page.remaining).unwrap_or(0);
            for run in runs(&page.items) {
                let matches = self.select(run, wanted).await?;
                wanted -= matches.len();
                let passed = match matches.last() {
                    Some(last) if wanted == 0 => &run[..=last.at],
                    _ => run,
                };
                self.add(&mut list, run, &matches, &mut room);

                rest -= passed.len();
                let last = key(passed.last().expect("a run has a key"));
                if wanted == 0 && rest > 0 {
                    list.continue_after(&last[self.prefix.len()..], rest, &self.filter());
                    return Ok(list);
                }
                from = format!("{last}\0");
            }

            if rest == 0 {
                return Ok(list);
            }
            keys_max = next_keys_max(&page.items, rest);
        }
    }

    /// How many keys to read from `from` on, when `wanted` more objects complete the list.
    fn page_length(&self, from: &str, keys_max: usize, wanted: usize) -> usize {
        let start = &from[self.prefix.len()..];
        let fitting = self
            .cache
            .count_within(start, limits::SCAN_PAGE_SIZE, keys_max)
            .max(1);

        // A selector may skip any number of objects.
        if self.filter().is_empty() {
            fitting.min(wanted)
        } else {
            fitting
        }
    }

    async fn read(
        &self,
        prefix: &str,
        from: &str,
        key_count: usize,
        revision: i64,
    ) -> Result<Page, StoreFailure> {
        let limit = i64::try_from(key_count).expect("a page's length fits");
        self.storage.range(prefix, from, limit, revision).await
    }

    /// The first `wanted` objects of `run` that the filter accepts.
    async fn select(&self, run: &[Stored], wanted: usize) -> Result<Vec<Match>, StoreFailure> {
        let cached: Vec<_> = run.iter().map(|stored| self.cached(stored)).collect();
        let others: Vec<Stored> = (run.iter().zip(&cached))
            .filter(|(_, cached)| cached.is_none())
            .map(|(stored, _)| stored.clone())
            .collect();
        let decoded = self.converter.entries(&self.kind, &others).await?;
        let mut decoded = decoded.into_iter();

        let filter = self.filter();
        let mut matches = Vec::new();
        for (at, (stored, cached)) in run.iter().zip(cached).enumerate() {
            if matches.len() == wanted {
                break;
            }

            let is_cached = cached.is_some();
            match cached.or_else(|| decoded.next().flatten().map(Arc::new)) {
                Some(entry) if filter.accepts(&entry) => matches.push(Match {
                    at,
                    entry,
                    is_cached,
                }),
                Some(_) => {}
                None => self.check_decryptable(stored)?,
            }
        }
        Ok(matches)
    }

    fn cached(&self, stored: &Stored) -> Option<Arc<Entry>> {
        let entry = self.cache.get(&key(stored)[self.prefix.len()..])?;
        (entry.revision == stored.mod_revision).then_some(entry)
    }

    /// A missing encryption key fails the list, and a malformed object does not.
    fn check_decryptable(&self, stored: &Stored) -> Result<(), StoreFailure> {
        if self.undecryptable == Undecryptable::Fail
            && self.filter().may_accept(&key(stored)[self.prefix.len()..])
        {
            self.converter.decrypt(&self.kind, stored)?;
        }
        Ok(())
    }

    /// Adds the matches of `run` to the list: as they are if its `room` for copies suffices, and
    /// otherwise as a span.
    fn add(self: &Arc<Self>, list: &mut List, run: &[Stored], found: &[Match], room: &mut usize) {
        let size = |found: &Match| found.entry.json.len();
        let copies = found.iter().filter(|found| !found.is_cached);
        if let Some(left) = room.checked_sub(copies.map(size).sum()) {
            *room = left;
            let entries = found.iter().map(|found| found.entry.clone());
            return list.items.push(entries.collect());
        }

        let first = found.first().expect("a copy has not fitted").at;
        let last = found.last().expect("a copy has not fitted").at;
        let span = Span {
            scan: self.clone(),
            revision: list.revision,
            first: key(&run[first]),
            last: key(&run[last]),
            key_count: last - first + 1,
            match_count: found.len(),
        };
        list.items.push_span(span, found.iter().map(size).sum());
    }

    fn filter(&self) -> Filter<'_> {
        Filter {
            namespace: self.namespace.as_deref(),
            labels: &self.labels,
            fields: &self.fields,
        }
    }
}

impl Span {
    /// Reads the selected objects again.
    pub(super) async fn read(&self) -> Result<Vec<Arc<Entry>>, ApiError> {
        // The store counts all keys up to the end of the prefix, so the last key serves as that.
        let page = self
            .scan
            .read(&self.last, &self.first, self.key_count, self.revision)
            .await?;
        let matches = self.scan.select(&page.items, usize::MAX).await?;

        // An encryption key may have come or gone, or a webhook may answer differently.
        if matches.len() != self.match_count {
            return Err(ApiError::internal("the list has changed while it was read"));
        }
        Ok(matches.into_iter().map(|found| found.entry).collect())
    }
}

/// Splits a page into the parts that may become a [`Span`].
fn runs(mut page: &[Stored]) -> impl Iterator<Item = &[Stored]> {
    std::iter::from_fn(move || {
        let mut size = 0;
        let exceeding = page.iter().position(|stored| {
            size += stored.value.len();
            size > limits::SCAN_PAGE_SIZE
        });
        page.split_off(..exceeding.unwrap_or(page.len()).max(1))
    })
}

/// The most keys for the page after this one, if `rest` keys are left.
///
/// Their values are probably as large, but may be far larger, so short pages are safer. But the
/// store counts the rest for each page, so a long rest needs long pages.
fn next_keys_max(page: &[Stored], rest: usize) -> usize {
    let size: usize = page.iter().map(|stored| stored.value.len()).sum();
    let fitting = limits::SCAN_PAGE_SIZE * page.len() / size.max(1);
    let part = rest / limits::SCAN_PAGE_PART;

    fitting.clamp(
        1,
        part.clamp(limits::SCAN_PAGE_KEYS_FIRST, limits::SCAN_PAGE_KEYS_MAX),
    )
}

fn key(stored: &Stored) -> String {
    String::from_utf8_lossy(&stored.key).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: usize = limits::SCAN_PAGE_SIZE / 2;

    fn page(sizes: &[usize]) -> Vec<Stored> {
        let stored = |size: &usize| Stored {
            key: "key".into(),
            value: vec![0; *size].into(),
            mod_revision: 1,
        };
        sizes.iter().map(stored).collect()
    }

    #[test]
    fn a_run_fits_into_a_page_or_has_one_key() {
        let page = page(&[HALF, HALF, 1, 3 * HALF, 1, 1]);
        let lengths: Vec<usize> = runs(&page).map(<[Stored]>::len).collect();
        assert_eq!(lengths, [2, 1, 1, 2]);
    }

    #[test]
    fn a_page_is_long_only_if_values_are_small_and_many_keys_are_left() {
        let many = 100_000;
        assert_eq!(next_keys_max(&page(&[1]), many), limits::SCAN_PAGE_KEYS_MAX);
        assert_eq!(
            next_keys_max(&page(&[1]), 100),
            limits::SCAN_PAGE_KEYS_FIRST
        );
        assert_eq!(next_keys_max(&page(&[HALF; 8]), many), 2);
        assert_eq!(next_keys_max(&page(&[3 * HALF]), many), 1);
    }
}
