//! Finds the policies and webhooks whose rules cover a write. Each version of their objects is
//! prepared once, as an index of its watch cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_kinds::admission::Attributes;
use kontiki_kinds::admission::dynamic::constraints::{SeenAs, is_exempt, is_exempt_from_policies};
use kontiki_kinds::admission::dynamic::prepared::Prepared;
use kontiki_kinds::catalog::Kind;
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

#[derive(Clone)]
pub(super) struct Hook {
    /// A webhook, or a policy.
    pub own: Arc<Prepared>,
    /// The binding of the policy.
    pub binding: Option<Arc<Prepared>>,
    /// The API version that it asks for; `None` for that of the write.
    pub kind: Option<Arc<Kind>>,
    /// The name of the policy, or of the webhook's configuration.
    pub configuration: Arc<str>,
    /// A webhook's position among all of its phase, for the audit log.
    pub index: usize,
}

/// The hooks, by the name of the policy, which only bindings have, and then by their own.
#[derive(Default)]
struct Configured(BTreeMap<String, BTreeMap<Arc<str>, Vec<Arc<Prepared>>>>);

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
            cache.indexed(|all: &Configured| all.covering(policy, write, versions))
        };

        let mut hooks = Vec::new();
        if !is_exempt_from_policies(write.kind) {
            for policy in find(&self.policies, "") {
                let bindings = find(&self.bindings, &policy.configuration).into_iter();
                hooks.extend(bindings.map(|binding| Hook {
                    binding: Some(binding.own),
                    ..policy.clone()
                }));
            }
        }
        if !is_exempt(write.kind) {
            hooks.extend(find(&self.webhooks, ""));
        }
        hooks
    }
}

impl Configured {
    fn covering(&self, policy: &str, write: &Attributes<'_>, versions: &[Arc<Kind>]) -> Vec<Hook> {
        let objects = self.0.get(policy).into_iter().flatten();
        let all = objects.flat_map(|(name, hooks)| hooks.iter().map(move |hook| (name, hook)));

        let covering = all.enumerate().filter_map(|(index, (name, own))| {
            let kind = match own.constraints.covers(write, versions)? {
                SeenAs::Written => None,
                SeenAs::Equivalent(kind) => Some(kind.clone()),
            };
            Some(Hook {
                own: own.clone(),
                binding: None,
                kind,
                configuration: name.clone(),
                index,
            })
        });
        covering.collect()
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
                Arc::from(&*new.name),
                Prepared::all_in(object).into_iter().map(Arc::new).collect(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::admission::Operation;
    use kontiki_kinds::catalog::kind;
    use kontiki_schema::typed;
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
