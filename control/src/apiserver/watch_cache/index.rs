//! What the server derives from the objects of a cache, and keeps up to date change by change.
//!
//! An index is built when it is first read, so an unused one costs nothing. From then on it changes
//! under the same lock as the objects: a reader sees at least what [`WatchCache::revision`] said
//! before. A new list drops all indexes.

use std::any::Any;
use std::ops::Bound;
use std::sync::Arc;

use kontiki_kinds::catalog::{Claim, Claims, Kind};
use serde_json::Value;

use super::{Entry, WatchCache};

pub(crate) trait Index: Any + Send + Sync {
    /// An object is created, replaced or deleted. The cache's readers wait meanwhile.
    fn change(&mut self, kind: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>);
}

/// At most one of each type.
#[derive(Default)]
pub(super) struct Indexes(Vec<Box<dyn Index>>);

impl Indexes {
    pub(super) fn change(
        &mut self,
        kind: &Kind,
        old: Option<&Arc<Entry>>,
        new: Option<&Arc<Entry>>,
    ) {
        self.0
            .iter_mut()
            .for_each(|index| index.change(kind, old, new));
    }

    fn get<I: Index>(&self) -> Option<&I> {
        self.0
            .iter()
            .find_map(|index| (&**index as &dyn Any).downcast_ref())
    }
}

impl WatchCache {
    /// `read` runs under the cache's lock, so it must be short and must not use a cache.
    pub(crate) fn indexed<I: Index + Default, T>(&self, read: impl FnOnce(&I) -> T) -> T {
        if let Some(index) = self.state.read().indexes.get() {
            return read(index);
        }

        let mut state = self.state.write();
        // Another reader may have built it between the two locks.
        if state.indexes.get::<I>().is_none() {
            let mut index = I::default();
            for entry in state.items.values() {
                index.change(&self.kind, None, Some(entry));
            }
            state.indexes.0.push(Box::new(index));
        }
        read(state.indexes.get().expect("just built"))
    }

    /// The objects that hold any of the claims, in key order.
    pub(crate) fn holders(&self, claims: &[Claim]) -> Vec<Value> {
        let mut keys: Vec<Arc<str>> = self.indexed(|index: &Claims| {
            claims
                .iter()
                .flat_map(|claim| index.holders(claim))
                .cloned()
                .collect()
        });
        keys.sort_unstable();
        keys.dedup();
        keys.iter()
            .filter_map(|key| self.get(key))
            .map(|entry| parse(&entry))
            .collect()
    }

    /// The objects of a namespace or of the cluster, in key order. With a `node`, only those that
    /// are bound to it.
    pub(crate) fn within(&self, namespace: Option<&str>, node: Option<&str>) -> Vec<Arc<Entry>> {
        let state = self.state.read();
        let Some(items) = node.map_or(Some(&state.items), |node| state.by_node.get(node)) else {
            return Vec::new();
        };
        if items.is_empty() {
            return Vec::new();
        }

        let scope = namespace
            .map(|namespace| format!("{namespace}/"))
            .unwrap_or_default();
        let from = items.range::<str, _>((Bound::Included(scope.as_str()), Bound::Unbounded));
        from.take_while(|(key, _)| key.starts_with(&scope))
            .map(|(_, entry)| entry.clone())
            .collect()
    }
}

impl Index for Claims {
    fn change(&mut self, kind: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        let Some(Entry {
            namespace, name, ..
        }) = new.or(old).map(Arc::as_ref)
        else {
            return;
        };
        let key = if kind.namespaced {
            format!("{namespace}/{name}")
        } else {
            name.to_string()
        };
        let claims = new.map(|entry| kind.strategy.claims(&parse(entry)));
        self.set(&key, claims.unwrap_or_default());
    }
}

/// Indexes parse through this, so that tests can count it.
pub(crate) fn parse(entry: &Entry) -> Value {
    #[cfg(test)]
    testing::PARSES.set(testing::PARSES.get() + 1);
    entry.object()
}

#[cfg(test)]
pub(crate) mod testing {
    //! A cache without a store, which the test fills.

    use std::cell::Cell;

    use kontiki_kinds::catalog::kind;
    use kontiki_schema::typed;

    use super::super::Update;
    use super::*;
    use crate::apiserver::conversion::Converter;
    use crate::storage::Storage;

    thread_local!(pub(super) static PARSES: Cell<usize> = const { Cell::new(0) });

    /// The result, and the number of objects that were parsed for it.
    pub(crate) fn counted<T>(run: impl FnOnce() -> T) -> (T, usize) {
        let before = PARSES.get();
        (run(), PARSES.get() - before)
    }

    impl WatchCache {
        /// Needs a runtime, but never connects.
        pub(crate) fn detached(group: &str, resource: &str) -> Arc<Self> {
            let storage = Storage::connect(&["http://127.0.0.1:1".to_owned()]).unwrap();
            let converter = Converter::new(storage.encryption().clone());
            Arc::new(Self::new(kind(group, resource).clone(), storage, converter))
        }

        pub(crate) fn store(&self, object: &Value) {
            let key = format!(
                "{}/{}",
                typed::metadata(object).namespace(),
                typed::metadata(object).name()
            );
            self.write(key.trim_start_matches('/'), Some(object));
        }

        pub(crate) fn erase(&self, key: &str) {
            self.write(key, None);
        }

        fn write(&self, key: &str, object: Option<&Value>) {
            let revision = self.revision() + 1;
            let current = object.map(|object| Arc::new(Entry::new(&self.kind, object, revision)));
            let update = Update {
                key: key.to_owned(),
                revision,
                current: Ok(current),
            };
            self.apply(vec![update], revision, std::time::Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::testing::counted;
    use super::*;

    fn service(name: &str, port: i64) -> Value {
        json!({"metadata": {"namespace": "team", "name": name}, "spec": {"ports": [{"nodePort": port}]}})
    }

    #[tokio::test]
    async fn a_change_and_a_lookup_parse_no_other_objects() {
        let cache = WatchCache::detached("", "services");
        (1..=100).for_each(|port| cache.store(&service(&format!("s{port}"), port)));
        let holders = |port| cache.holders(&[Claim::NodePort(port)]);
        assert_eq!(
            counted(|| holders(7)),
            (vec![service("s7", 7)], 101),
            "builds the index"
        );
        assert_eq!(counted(|| cache.store(&service("s7", 700))).1, 1);
        assert_eq!(counted(|| cache.erase("team/s8")).1, 0);
        assert_eq!(
            counted(|| [holders(7), holders(8), holders(700)].concat()),
            (vec![service("s7", 700)], 1)
        );
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "a list records its time")]
    async fn a_new_list_replaces_the_indexes() {
        let cache = WatchCache::detached("", "services");
        let is_held = |port| {
            cache.indexed(|index: &Claims| index.holders(&Claim::NodePort(port)).next().is_some())
        };
        cache.store(&service("a", 1));
        assert!(is_held(1));
        let listed = [(
            "team/b".into(),
            Arc::new(Entry::new(cache.kind(), &service("b", 2), 9)),
        )];
        cache.replace(
            listed.into(),
            Default::default(),
            9,
            (std::time::Instant::now(), 0),
        );
        assert_eq!([is_held(1), is_held(2)], [false, true]);
    }
}
