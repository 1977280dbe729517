//! Finds the policies and webhooks whose rules cover a write. Each version of their objects is
//! prepared once, as an index of its watch cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_kinds::admission::Attributes;
use kontiki_kinds::admission::dynamic::constraints::SeenAs;
use kontiki_kinds::admission::dynamic::prepared::Prepared;
use kontiki_kinds::catalog::Kind;
use kontiki_schema::typed;
use kontiki_schema::typed::admissionregistration_v1::ValidatingAdmissionPolicyBinding as Binding;

use crate::apiserver::watch_cache::index::{Index, parse};
use crate::apiserver::watch_cache::{Entry, WatchCache};

/// The caches of one phase, mutating or validating.
#[derive(Debug)]
pub(super) struct Phase {
    policies: Arc<WatchCache>,
    bindings: Arc<WatchCache>,
    webhooks: Arc<WatchCache>,
}

pub(super) struct Hook {
    /// A webhook, or a policy.
    pub own: Arc<Prepared>,
    /// Of the policy.
    pub binding: Option<Arc<Prepared>>,
    /// The API version that it asks for; `None` for that of the write.
    pub kind: Option<Arc<Kind>>,
}

/// By the name of the policy, which only bindings have, and then by their own.
#[derive(Default)]
struct Configured(BTreeMap<String, BTreeMap<String, Vec<Arc<Prepared>>>>);

impl Phase {
    /// `prefix` is `mutating` or `validating`.
    pub(super) fn new(prefix: &str, cache: impl Fn(&str) -> Arc<WatchCache>) -> Self {
        let [policies, bindings, webhooks] = [
            "admissionpolicies",
            "admissionpolicybindings",
            "webhookconfigurations",
        ]
        .map(|rest| cache(&format!("{prefix}{rest}")));
        Self {
            policies,
            bindings,
            webhooks,
        }
    }

    pub(super) fn caches(&self) -> [&Arc<WatchCache>; 3] {
        [&self.policies, &self.bindings, &self.webhooks]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.webhooks.object_count() == 0 && self.bindings.object_count() == 0
    }

    /// Policies first, each in the order of their objects' names. `versions` are all served
    /// versions of the written kind.
    pub(super) fn covering(&self, write: &Attributes<'_>, versions: &[Arc<Kind>]) -> Vec<Hook> {
        let find = |cache: &WatchCache, policy: &str| {
            let covers = |own: &Arc<Prepared>| {
                let kind = match own.constraints.covers(write, versions)? {
                    SeenAs::Written => None,
                    SeenAs::Equivalent(kind) => Some(kind.clone()),
                };
                Some(Hook {
                    own: own.clone(),
                    binding: None,
                    kind,
                })
            };
            cache.indexed(|all: &Configured| {
                all.0
                    .get(policy)
                    .into_iter()
                    .flat_map(BTreeMap::values)
                    .flatten()
                    .filter_map(covers)
                    .collect::<Vec<_>>()
            })
        };

        let mut hooks = Vec::new();
        for Hook { own, kind, .. } in find(&self.policies, "") {
            let bindings = find(&self.bindings, typed::metadata(&own.object).name()).into_iter();
            hooks.extend(bindings.map(|binding| Hook {
                own: own.clone(),
                binding: Some(binding.own),
                kind: kind.clone(),
            }));
        }
        hooks.extend(find(&self.webhooks, ""));
        hooks
    }
}

impl Index for Configured {
    fn change(&mut self, _kind: &Kind, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        if let Some(old) = old {
            self.0.retain(|_, named| {
                named.remove(&*old.name);
                !named.is_empty()
            });
        }

        if let Some(new) = new {
            let object = parse(new);
            let named = self
                .0
                .entry(Binding::of(&object).spec().policy_name().to_owned())
                .or_default();
            named.insert(
                new.name.to_string(),
                Prepared::all_in(object).into_iter().map(Arc::new).collect(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::admission::Operation;
    use kontiki_kinds::catalog::kind;
    use serde_json::{Value, json};

    use super::super::{ObjectKey, WriteOptions};
    use super::*;
    use crate::apiserver::watch_cache::index::testing::counted;

    fn rules(resource: &str) -> Value {
        json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}])
    }

    #[tokio::test]
    async fn writes_parse_no_configuration_and_see_each_change() {
        let phase = Phase::new("validating", |resource| {
            WatchCache::detached("admissionregistration.k8s.io", resource)
        });
        let webhook = |name: &str, resource: &str| {
            let webhooks = json!([{"name": name, "rules": rules(resource)}]);
            let object = json!({"kind": "ValidatingWebhookConfiguration", "metadata": {"name": name}, "webhooks": webhooks});
            phase.webhooks.store(&object);
        };
        let bind = |name: &str, policy: &str| {
            let (metadata, spec) = (json!({"name": name}), json!({"policyName": policy}));
            phase
                .bindings
                .store(&json!({"kind": "ValidatingAdmissionPolicyBinding", "metadata": metadata, "spec": spec}));
        };
        let names = || {
            let (options, key) = (
                WriteOptions::default(),
                ObjectKey::new(kind("", "pods"), None, "a"),
            );
            let hooks = phase.covering(&options.attributes(Operation::Create, key, None), &[]);
            let name = |hook: &Hook| match &hook.binding {
                Some(binding) => typed::metadata(&binding.object).name().to_owned(),
                None => hook.own.object["name"].as_str().unwrap().to_owned(),
            };
            Vec::from_iter(hooks.iter().map(name)).join(" ")
        };
        let spec = json!({"matchConstraints": {"resourceRules": rules("pods")}});
        phase.policies.store(
            &json!({"kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p"}, "spec": spec}),
        );
        [("z", "p"), ("y", "p"), ("x", "missing")]
            .into_iter()
            .for_each(|(name, policy)| bind(name, policy));
        [("b", "pods"), ("a", "pods"), ("c", "secrets")]
            .into_iter()
            .for_each(|(name, resource)| webhook(name, resource));
        assert_eq!(names(), "y z a b");
        assert_eq!(counted(names).1, 0);

        let change = || {
            bind("z", "missing");
            webhook("c", "pods");
            phase.webhooks.erase("a");
            names()
        };
        assert_eq!(counted(change), ("y b c".to_owned(), 2));
    }
}
