//! What the objects of a cache use, for the namespaces in which a quota has asked.
//!
//! The feed only notes which objects have changed. The next write under the quota parses those,
//! outside of the cache's lock. A namespace whose objects all change between two such writes is
//! forgotten, and measured again when needed: that costs no more than the changes would, and frees
//! the memory of namespaces that are deleted or have lost their quota.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_kinds::admission::resource_quota::{Ledger, Totals, Usage};
use kontiki_kinds::catalog::Kind;
use parking_lot::Mutex;
use serde_json::Value;

use super::index::{Index, parse};
use super::{Entry, WatchCache};

/// By namespace.
#[derive(Default)]
struct Accounts(Mutex<HashMap<Box<str>, Arc<Account>>>);

#[derive(Default)]
struct Account {
    /// `None` until all objects have been measured.
    ledger: Mutex<Option<Ledger>>,
    /// What the ledger lacks, by name. `None` is a deletion.
    changed: Mutex<HashMap<Box<str>, Option<Arc<Entry>>>>,
    /// Of the ledger.
    object_count: AtomicUsize,
}

impl WatchCache {
    /// Counts at least all changes up to the [revision](Self::revision) before the call.
    pub(crate) fn usage(&self, namespace: &str) -> Totals {
        let account = self
            .indexed(|all: &Accounts| all.0.lock().entry(namespace.into()).or_default().clone());
        let mut locked = account.ledger.lock();

        // If this panics, the next caller starts over, instead of missing changes.
        let mut ledger = locked.take();
        let mut changed = HashMap::new();
        if ledger.is_none() {
            let all = self.within(Some(namespace), None).into_iter();
            changed.extend(all.map(|entry| (entry.name.clone(), Some(entry))));
        }
        changed.extend(std::mem::take(&mut *account.changed.lock()));

        let current = ledger.get_or_insert_default();
        for (name, entry) in changed {
            let object = |entry: &Entry| {
                if Usage::is_constant(&self.kind) {
                    Value::Null
                } else {
                    parse(entry)
                }
            };
            current.set(
                name,
                entry.map(|entry| Usage::of(&self.kind, &object(&entry))),
            );
        }

        let totals = current.totals().clone();
        let object_count = current.object_count();
        account.object_count.store(object_count, Ordering::Relaxed);
        *locked = ledger;
        if object_count == 0 {
            self.indexed(|all: &Accounts| all.0.lock().remove(namespace));
        }
        totals
    }
}

impl Index for Accounts {
    fn change(&mut self, _kind: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        let accounts = self.0.get_mut();
        let Some(entry) = new.or(old) else {
            return;
        };
        let Some(account) = accounts.get(&entry.namespace) else {
            return;
        };

        let mut changed = account.changed.lock();
        changed.insert(entry.name.clone(), new.cloned());
        let is_outdated =
            (1..=changed.len()).contains(&account.object_count.load(Ordering::Relaxed));
        drop(changed);
        if is_outdated {
            accounts.remove(&entry.namespace);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::index::testing::counted;
    use super::*;

    fn pod(namespace: &str, number: usize, cpu: &str) -> Value {
        let containers = json!([{"name": "a", "resources": {"requests": {"cpu": cpu}}}]);
        json!({"metadata": {"namespace": namespace, "name": format!("p{number}")}, "spec": {"containers": containers}})
    }

    #[tokio::test]
    async fn only_changed_pods_of_the_namespace_are_parsed() {
        let cache = WatchCache::detached("", "pods");
        let measured = || {
            let mut totals = Totals::default();
            cache
                .within(Some("team"), None)
                .iter()
                .for_each(|pod| totals.add(&Usage::of(cache.kind(), &pod.object())));
            totals
        };
        for number in 0..50 {
            cache.store(&pod("team", number, "1"));
            cache.store(&pod("team-b", number, "1"));
        }
        assert_eq!(counted(|| cache.usage("team")), (measured(), 50));
        let change = || {
            [
                pod("team", 50, "2"),
                pod("team", 1, "3"),
                pod("team", 1, "4"),
                pod("team-b", 1, "5"),
            ]
            .iter()
            .for_each(|pod| cache.store(pod));
            cache.erase("team/p2");
            cache.usage("team")
        };
        assert_eq!(counted(change), (measured(), 2));

        (0..=50).for_each(|number| cache.erase(&format!("team/p{number}")));
        assert!(
            cache.indexed(|all: &Accounts| all.0.lock().is_empty()),
            "an emptied namespace is forgotten"
        );
        assert_eq!(cache.usage("team"), Totals::default());
    }
}
