//! Objects that many requests read and few change, such as Namespaces and ServiceAccounts, parsed
//! once per version.
//!
//! A parsed object takes about ten times the memory of its JSON. So only those that were asked for
//! are kept, and only up to a limit.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use parking_lot::Mutex;
use serde_json::Value;

use super::index::{Index, parse};
use super::{Entry, WatchCache};
use crate::limits;

#[derive(Default)]
struct Parsed(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    /// By the address of the entry, which no other can get while it is held here.
    objects: HashMap<usize, (Arc<Entry>, Arc<Value>)>,
    json_size: usize,
}

impl WatchCache {
    /// The object of one of this cache's entries.
    pub(crate) fn parsed(&self, entry: &Arc<Entry>) -> Arc<Value> {
        let find = |parsed: &Parsed| {
            parsed
                .0
                .lock()
                .objects
                .get(&address(entry))
                .map(|(_, object)| object.clone())
        };
        self.indexed(find).unwrap_or_else(|| {
            let object = Arc::new(parse(entry));
            self.indexed(|parsed: &Parsed| parsed.0.lock().insert(entry, &object));
            object
        })
    }
}

impl Kept {
    fn insert(&mut self, entry: &Arc<Entry>, object: &Arc<Value>) {
        let size = entry.json.len();
        if size > limits::PARSED_JSON_SIZE_MAX {
            return;
        }

        if self.json_size + size > limits::PARSED_JSON_SIZE_MAX {
            *self = Self::default();
        }
        if self
            .objects
            .insert(address(entry), (entry.clone(), object.clone()))
            .is_none()
        {
            self.json_size += size;
        }
    }
}

impl Index for Parsed {
    fn change(&mut self, _kind: &Kind, old: Option<&Arc<Entry>>, _new: Option<&Arc<Entry>>) {
        let kept = self.0.get_mut();
        if let Some((entry, _)) = old.and_then(|old| kept.objects.remove(&address(old))) {
            kept.json_size -= entry.json.len();
        }
    }
}

fn address(entry: &Arc<Entry>) -> usize {
    Arc::as_ptr(entry).addr()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::index::testing::counted;
    use super::*;

    #[tokio::test]
    async fn each_version_is_parsed_once_and_memory_is_bounded() {
        let cache = WatchCache::detached("", "namespaces");
        let store = |name: &str, note: &str| {
            cache.store(&json!({"metadata": {"name": name}, "note": note}))
        };
        let note = |name: &str| cache.parsed(&cache.get(name).unwrap())["note"].clone();
        for version in ["first", "second"] {
            store("a", version);
            assert_eq!(
                counted(|| [note("a"), note("a")]),
                ([json!(version), json!(version)], 1)
            );
        }
        let kept = || cache.indexed(|parsed: &Parsed| parsed.0.lock().objects.len());
        assert_eq!(kept(), 1);
        for name in ["b", "c", "d"] {
            store(name, &"x".repeat(limits::PARSED_JSON_SIZE_MAX / 2));
            note(name);
        }
        assert_eq!(kept(), 1);
    }
}
