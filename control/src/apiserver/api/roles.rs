//! The stored roles and bindings, as authorization reads them.
//!
//! Each of the four watch caches keeps its own part as an index. A change of a role parses that
//! role, and requests see it as soon as the cache has it. Until the default roles are stored, the
//! missing ones apply as well.

use std::sync::Arc;

use kontiki_auth::authorization::rbac::{Binding, Policy, Roles, Rules};
use kontiki_kinds::catalog::{Kind, User, kind};
use parking_lot::RwLock;

use super::admission::Admission;
use super::caches::RBAC;
use crate::apiserver::watch_cache::index::{Index, parse};
use crate::apiserver::watch_cache::{Entry, WatchCache};

struct StoredRoles {
    cluster_bindings: Arc<WatchCache>,
    cluster_roles: Arc<WatchCache>,
    bindings: Arc<WatchCache>,
    roles: Arc<WatchCache>,
    defaults: Arc<Defaults>,
}

/// `None` once they are stored.
#[derive(Debug)]
pub(super) struct Defaults(RwLock<Option<Policy>>);

impl Default for Defaults {
    fn default() -> Self {
        Self(RwLock::new(Some(Policy::defaults())))
    }
}

impl Admission {
    /// Always as recent as the watch caches.
    pub(crate) fn policy(&self) -> &dyn Roles {
        &**self.stored_roles()
    }

    pub(super) fn stored_roles(&self) -> &Arc<dyn Roles> {
        self.roles.get_or_init(|| {
            let [cluster_bindings, cluster_roles, bindings, roles] =
                RBAC.map(|(group, resource)| self.caches.cache(kind(group, resource)));
            let defaults = self.default_roles.clone();
            Arc::new(StoredRoles {
                cluster_bindings,
                cluster_roles,
                bindings,
                roles,
                defaults,
            })
        })
    }

    /// Tells that the default roles have been stored.
    pub(crate) fn set_default_roles_stored(&self) {
        *self.default_roles.0.write() = None;
    }

    pub(crate) fn has_default_roles(&self) -> bool {
        self.default_roles.0.read().is_none()
    }
}

// The defaults are read first. They are dropped only once the caches have them, so no request finds
// neither.
impl Roles for StoredRoles {
    fn role(&self, key: &str) -> Option<Rules> {
        let default = self
            .defaults
            .0
            .read()
            .as_ref()
            .and_then(|defaults| defaults.role(key));
        let cache = if key.contains('/') {
            &self.roles
        } else {
            &self.cluster_roles
        };
        if default.is_some() && lacks(cache, key) {
            return default;
        }
        cache.indexed(|policy: &Policy| policy.role(key))
    }

    fn bindings(&self, user: &User, namespace: &str) -> Vec<Arc<Binding>> {
        let default = self
            .defaults
            .0
            .read()
            .as_ref()
            .map(|defaults| defaults.bindings(user, namespace));
        let mut found = default.unwrap_or_default();
        found.retain(|binding| match &binding.namespace {
            Some(namespace) => lacks(&self.bindings, &format!("{namespace}/{}", binding.name)),
            None => lacks(&self.cluster_bindings, &binding.name),
        });

        for cache in [&self.cluster_bindings, &self.bindings] {
            found.extend(cache.indexed(|policy: &Policy| policy.bindings(user, namespace)));
        }
        found
    }
}

/// A cache that is still loading may get an object that an administrator has restricted. A request
/// that is denied meanwhile waits for the caches, and is decided again.
fn lacks(cache: &WatchCache, key: &str) -> bool {
    cache.revision() > 0 && cache.get(key).is_none()
}

impl std::fmt::Debug for StoredRoles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StoredRoles")
    }
}

impl Index for Policy {
    fn change(&mut self, kind: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        if let Some(old) = old {
            self.remove(&kind.resource, &parse(old));
        }
        if let Some(new) = new {
            self.insert(&kind.resource, &parse(new));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_auth::authorization::testing::on;
    use serde_json::{Value, json};

    use super::*;
    use crate::apiserver::watch_cache::index::testing::counted;

    fn binding(namespace: &str, user: &str) -> Value {
        let role = json!({"apiGroup": RBAC[0].0, "kind": "Role", "name": "reader"});
        let subjects = json!([{"kind": "User", "name": user}]);
        json!({"metadata": {"namespace": namespace, "name": "readers"}, "roleRef": role, "subjects": subjects})
    }

    fn role(namespace: &str, resource: &str) -> Value {
        let rules = json!([{"verbs": ["get"], "apiGroups": [""], "resources": [resource]}]);
        json!({"metadata": {"namespace": namespace, "name": "reader"}, "rules": rules})
    }

    fn empty(defaults: Option<Policy>) -> StoredRoles {
        let [cluster_bindings, cluster_roles, bindings, roles] =
            RBAC.map(|(group, resource)| WatchCache::detached(group, resource));
        StoredRoles {
            cluster_bindings,
            cluster_roles,
            bindings,
            roles,
            defaults: Arc::new(Defaults(RwLock::new(defaults))),
        }
    }

    #[tokio::test]
    async fn a_default_applies_only_while_it_is_known_to_be_missing() {
        let stored = empty(Some(Policy::defaults()));
        let name = "system:public-info-viewer";
        let stranger = User::new("", vec!["system:unauthenticated".to_owned()]);
        assert_eq!(stored.bindings(&stranger, ""), [], "nothing is listed yet");

        for (added, applies) in [("other", true), (name, false)] {
            let object = json!({"metadata": {"name": added}});
            stored.cluster_bindings.store(&object);
            stored.cluster_roles.store(&object);
            assert_eq!(stored.bindings(&stranger, "").len() == 1, applies);
            assert_eq!(stored.role(name).is_some(), applies);
        }
    }

    #[tokio::test]
    async fn a_change_applies_at_once_and_touches_no_other_roles_or_bindings() {
        let stored = empty(None);
        for namespace in (0..50).map(|number| format!("n{number}")) {
            stored.roles.store(&role(&namespace, "pods"));
            stored.bindings.store(&binding(&namespace, "ann"));
        }
        let user = |name: &str| User::new(name, Vec::new());
        let may = |name: &str, place| stored.allows(&user(name), &on("get", place));
        assert!(may("ann", ":n1:pods:a"));
        assert_eq!(
            stored.bindings(&user("ann"), "n1").len(),
            1,
            "those of other namespaces are not looked at"
        );

        let change = || {
            stored.bindings.store(&binding("n1", "bob"));
            stored.roles.store(&role("n1", "secrets"));
            [
                ("ann", ":n1:secrets:a"),
                ("bob", ":n1:pods:a"),
                ("bob", ":n1:secrets:a"),
                ("ann", ":n2:pods:a"),
            ]
            .map(|(name, place)| may(name, place))
        };
        assert_eq!(
            counted(change),
            ([false, false, true, true], 4),
            "the old and the new version of each"
        );
        stored.roles.erase("n1/reader");
        stored.bindings.erase("n2/readers");
        assert!(!may("bob", ":n1:secrets:a") && !may("ann", ":n2:pods:a"));
    }
}
