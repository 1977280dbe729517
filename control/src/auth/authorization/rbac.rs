//! Role-based access control: matches requests against rules, and finds the rules of a user.
//!
//! Rules are the API's own `PolicyRule`. A [`Policy`] does not depend on where its roles and bindings come from, so
//! stored ones can join the built-in ones.

use std::collections::HashMap;

use k8s_openapi::api::rbac::v1::{
    self as rbac, ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_kinds::admission::View;
use kontiki_kinds::catalog::User;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Attributes, ResourceRequest};
use crate::auth::authentication::user::{MASTERS, is_in};

/// The subject of a binding. A service account is the user `system:serviceaccount:<namespace>:<name>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    User(String),
    Group(String),
}

/// Grants a role to a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Of the stored binding; empty for a built-in one.
    pub name: String,
    pub subject: Subject,
    pub role: String,
    /// Set for a RoleBinding, which applies to one namespace.
    pub namespace: Option<String>,
}

/// Roles and their bindings.
#[derive(Debug, Default)]
pub struct Policy {
    roles: HashMap<String, Vec<PolicyRule>>,
    bindings: HashMap<Subject, Vec<Binding>>,
}

impl Policy {
    #[must_use]
    pub fn new(
        roles: impl IntoIterator<Item = (String, Vec<PolicyRule>)>,
        bindings: impl IntoIterator<Item = Binding>,
    ) -> Self {
        let mut policy = Self { roles: roles.into_iter().collect(), bindings: HashMap::new() };
        for binding in bindings {
            policy.bindings.entry(binding.subject.clone()).or_default().push(binding);
        }
        policy
    }

    /// The policy of stored roles and bindings.
    #[must_use]
    pub fn of(view: &dyn View) -> Self {
        let list = |resource: &str| view.list("rbac.authorization.k8s.io", resource, None);
        let cluster_roles = list("clusterroles").into_iter().filter_map(parsed::<ClusterRole>);
        let roles = list("roles").into_iter().filter_map(parsed::<Role>);
        let roles =
            roles.map(|role| (role_key(role.metadata.namespace.as_deref(), &name_of(&role.metadata)), role.rules));
        let cluster = cluster_roles.map(|role| (name_of(&role.metadata), role.rules));
        let roles = roles.chain(cluster).map(|(key, rules)| (key, rules.unwrap_or_default()));
        let mut policy = Self::new(roles.collect::<Vec<_>>(), []);
        for binding in list("clusterrolebindings").into_iter().filter_map(parsed::<ClusterRoleBinding>) {
            policy.bind(&binding.metadata, &binding.role_ref, binding.subjects);
        }
        for binding in list("rolebindings").into_iter().filter_map(parsed::<RoleBinding>) {
            policy.bind(&binding.metadata, &binding.role_ref, binding.subjects);
        }
        policy
    }

    fn bind(&mut self, metadata: &ObjectMeta, role: &RoleRef, subjects: Option<Vec<rbac::Subject>>) {
        let namespace = metadata.namespace.as_deref();
        let role = role_key(namespace.filter(|_| role.kind == "Role"), &role.name);
        for subject in subjects.unwrap_or_default() {
            let subject = match subject.kind.as_str() {
                "User" => Subject::User(subject.name),
                "Group" => Subject::Group(subject.name),
                "ServiceAccount" => {
                    let own = subject.namespace.as_deref().or(namespace).unwrap_or_default();
                    Subject::User(format!("system:serviceaccount:{own}:{}", subject.name))
                }
                _ => continue,
            };
            let namespace = namespace.map(str::to_owned);
            let binding = Binding { name: name_of(metadata), subject, role: role.clone(), namespace };
            self.bindings.entry(binding.subject.clone()).or_default().push(binding);
        }
    }

    /// The policy of a new cluster.
    #[cfg(test)]
    pub(crate) fn defaults() -> Self {
        Self::of(&super::escalation::testing::Defaults)
    }

    /// The rules of a role; empty if it does not exist.
    #[must_use]
    pub fn role(&self, name: &str) -> &[PolicyRule] {
        self.roles.get(name).map_or(&[], Vec::as_slice)
    }

    /// The user's rules in a namespace; empty for cluster scope.
    pub fn rules<'a>(&'a self, user: &'a User, namespace: &'a str) -> impl Iterator<Item = &'a PolicyRule> {
        self.bindings_of(user, namespace).flat_map(|binding| self.role(&binding.role))
    }

    /// Names the binding that allows a request, in upstream's words. Administrators need none.
    #[must_use]
    pub(crate) fn reason(&self, user: &User, request: &Attributes<'_>) -> Option<String> {
        if is_in(user, MASTERS) {
            return None;
        }
        let namespace = if let Attributes::Resource(resource) = request { resource.namespace } else { "" };
        let grants = |binding: &&Binding| self.role(&binding.role).iter().any(|rule| allows(rule, request));
        let granting = self.bindings_of(user, namespace).filter(grants);
        let Binding { name, subject, role, namespace } = granting.min_by_key(|binding| binding.namespace.is_some())?;
        let binding = match namespace {
            Some(namespace) => format!("RoleBinding \"{name}/{namespace}\""),
            None => format!("ClusterRoleBinding {name:?}"),
        };
        let role = match role.split_once('/') {
            Some((_, name)) => format!("Role {name:?}"),
            None => format!("ClusterRole {role:?}"),
        };
        let subject = match subject {
            Subject::Group(name) => format!("Group {name:?}"),
            Subject::User(name) => match name.strip_prefix("system:serviceaccount:").and_then(|a| a.split_once(':')) {
                Some((namespace, name)) => format!("ServiceAccount \"{name}/{namespace}\""),
                None => format!("User {name:?}"),
            },
        };
        Some(format!("RBAC: allowed by {binding} of {role} to {subject}"))
    }

    fn bindings_of<'a>(&'a self, user: &'a User, namespace: &'a str) -> impl Iterator<Item = &'a Binding> {
        let subjects = std::iter::once(Subject::User(user.name.clone()))
            .chain(user.groups.iter().map(|group| Subject::Group(group.clone())));
        subjects
            .filter_map(|subject| self.bindings.get(&subject))
            .flatten()
            .filter(move |binding| binding.namespace.as_deref().is_none_or(|n| n == namespace))
    }
}

/// Key of a role: `namespace/name`, or `name` of a ClusterRole.
pub(super) fn role_key(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"))
}

fn name_of(metadata: &ObjectMeta) -> String {
    metadata.name.clone().unwrap_or_default()
}

/// Stored objects are valid. One written by a later version may not be, and then grants nothing.
fn parsed<T: DeserializeOwned>(object: Value) -> Option<T> {
    serde_json::from_value(object).ok()
}

/// Whether a rule allows the request.
#[must_use]
pub(crate) fn allows(rule: &PolicyRule, request: &Attributes<'_>) -> bool {
    let has = |list: &[String], wanted: &str| list.iter().any(|entry| entry == "*" || entry == wanted);
    match request {
        Attributes::Resource(resource) => {
            has(&rule.verbs, resource.verb)
                && has(rule.api_groups.as_deref().unwrap_or_default(), resource.group)
                && matches_resource(rule.resources.as_deref().unwrap_or_default(), resource)
                && matches_object(rule.resource_names.as_deref().unwrap_or_default(), resource.name)
        }
        Attributes::Path { verb, path } => {
            has(&rule.verbs, verb)
                && rule.non_resource_urls.iter().flatten().any(|url| match url.strip_suffix('*') {
                    Some(prefix) => path.starts_with(prefix),
                    None => url == path,
                })
        }
    }
}

/// Entries are `pods`, `pods/log`, `*/scale` or `*`. `pods` does not include `pods/log`.
fn matches_resource(list: &[String], request: &ResourceRequest<'_>) -> bool {
    list.iter().any(|entry| match entry.split_once('/') {
        None if entry == "*" => true,
        None => request.subresource.is_empty() && entry == request.resource,
        Some((resource, subresource)) => {
            subresource == request.subresource && (resource == "*" || resource == request.resource)
        }
    })
}

/// An empty list matches all objects. A request without a name (create, list) only matches an empty list.
fn matches_object(list: &[String], name: &str) -> bool {
    list.is_empty() || (!name.is_empty() && list.iter().any(|entry| entry == name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::authorization::testing::{on, path};

    fn rule(yaml: &str) -> PolicyRule {
        serde_json::from_value(kontiki_schema::strict::plain_yaml(yaml.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn rules_match_verb_group_resource_and_name() {
        let pods = "{verbs: [get, list], apiGroups: [''], resources: [pods]}";
        let named = "{verbs: [get, create], apiGroups: [''], resources: [configmaps], resourceNames: [a]}";
        let scale = "{verbs: [update], apiGroups: ['*'], resources: ['*/scale']}";
        let all = "{verbs: ['*'], apiGroups: ['*'], resources: ['*']}";
        for (text, verb, place, expected) in [
            (pods, "get", ":default:pods:a", true),
            (pods, "delete", ":default:pods:a", false),
            (pods, "get", ":default:pods/log:a", false),
            (pods, "get", "apps:default:pods:a", false),
            (pods, "get", ":default:podtemplates:a", false),
            (named, "get", ":default:configmaps:a", true),
            (named, "get", ":default:configmaps:b", false),
            (named, "create", ":default:configmaps:", false),
            (scale, "update", "apps:default:deployments/scale:a", true),
            (scale, "update", "apps:default:deployments/status:a", false),
            (scale, "update", "apps:default:deployments:a", false),
            (all, "escalate", "x.io:default:anything/at-all:a", true),
        ] {
            assert_eq!(allows(&rule(text), &on(verb, place)), expected, "{text} {verb} {place}");
        }
        assert!(!allows(&rule(all), &path("get", "/metrics")), "`*` does not match paths");
    }

    #[test]
    fn paths_match_exactly_or_by_prefix() {
        let rule = rule("{verbs: [get], nonResourceURLs: [/healthz, /api/*]}");
        for (verb, url, expected) in [
            ("get", "/healthz", true),
            ("get", "/healthz/log", false),
            ("get", "/api/v1", true),
            ("get", "/api", false),
            ("get", "/apis", false),
            ("post", "/healthz", false),
        ] {
            assert_eq!(allows(&rule, &path(verb, url)), expected, "{verb} {url}");
        }
    }

    #[test]
    fn role_bindings_apply_to_their_namespace_only() {
        let read = rule("{verbs: [get], apiGroups: [''], resources: [pods]}");
        let binding = |subject, namespace: Option<&str>| Binding {
            name: "readers".to_owned(),
            subject,
            role: "reader".to_owned(),
            namespace: namespace.map(str::to_owned),
        };
        let policy = Policy::new(
            [("reader".to_owned(), vec![read])],
            [
                binding(Subject::User("ann".to_owned()), Some("team")),
                binding(Subject::Group("ops".to_owned()), None),
                binding(Subject::User("ann".to_owned()), Some("other")),
            ],
        );
        let count = |name: &str, group: &str, namespace| {
            let user = User::new(name, vec![group.to_owned()]);
            policy.rules(&user, namespace).count()
        };
        assert_eq!([count("ann", "", "team"), count("ann", "", "third"), count("ann", "", "")], [1, 0, 0]);
        assert_eq!([count("bob", "ops", "team"), count("bob", "ops", ""), count("ops", "", "team")], [1, 1, 0]);
    }
}
