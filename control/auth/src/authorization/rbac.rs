//! Role-based access control: matches requests against rules, and finds the rules of a user.
//!
//! Rules are the API's own `PolicyRule`. Decisions ask [`Roles`], which does not say where roles
//! and bindings come from: the built-in ones are a [`Policy`], and the API server keeps one for
//! each of its caches of stored ones.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{self as rbac, PolicyRule, RoleRef};
use kontiki_kinds::admission::View;
use kontiki_kinds::catalog::User;
use kontiki_schema::typed::{self, rbac_v1};
use serde::Deserialize as _;
use serde_json::Value;

use super::{Attributes, ResourceRequest, defaults};
use crate::authentication::user::{MASTERS, is_in};

pub type Rules = Arc<[PolicyRule]>;

/// The subject of a binding. A service account is the user
/// `system:serviceaccount:<namespace>:<name>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    User(String),
    Group(String),
}

/// What a binding refers to.
#[derive(Clone, Copy)]
pub(super) enum RoleKind {
    Role,
    ClusterRole,
}

impl RoleKind {
    /// Reads the `kind` of a `roleRef`.
    pub(super) fn parse(kind: &str) -> Self {
        match kind {
            "Role" => Self::Role,
            _ => Self::ClusterRole,
        }
    }

    pub(super) fn resource(self) -> &'static str {
        match self {
            Self::Role => "roles",
            Self::ClusterRole => "clusterroles",
        }
    }

    /// Where the role of a binding in `namespace` is.
    pub(super) fn namespace(self, namespace: Option<&str>) -> Option<&str> {
        match self {
            Self::Role => namespace,
            Self::ClusterRole => None,
        }
    }
}

/// Grants a role to a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The name of the stored binding. It is empty for a built-in binding.
    pub name: String,
    pub subject: Subject,
    pub role: String,
    /// Set for a RoleBinding, which applies to one namespace.
    pub namespace: Option<String>,
}

/// Roles and their bindings. No question takes longer because of those of other users or
/// namespaces.
pub trait Roles: std::fmt::Debug + Send + Sync {
    /// Looks up a role by [`role_key`].
    fn role(&self, key: &str) -> Option<Rules>;

    /// Returns the user's bindings in the cluster, and then those in the namespace. `namespace` is
    /// empty for cluster scope.
    fn bindings(&self, user: &User, namespace: &str) -> Vec<Arc<Binding>>;

    /// The rules of each of these bindings.
    fn rules(&self, user: &User, namespace: &str) -> Vec<Rules> {
        self.bindings(user, namespace)
            .iter()
            .filter_map(|binding| self.role(&binding.role))
            .collect()
    }

    /// The first binding that allows a request.
    fn granting(&self, user: &User, request: &Attributes<'_>) -> Option<Arc<Binding>> {
        let namespace = match request {
            Attributes::Resource(resource) => resource.namespace,
            Attributes::Path { .. } => "",
        };
        let grants = |rules: Rules| rules.iter().any(|rule| allows(rule, request));
        self.bindings(user, namespace)
            .into_iter()
            .find(|binding| self.role(&binding.role).is_some_and(grants))
    }

    fn allows(&self, user: &User, request: &Attributes<'_>) -> bool {
        self.granting(user, request).is_some()
    }

    /// Names the binding that allows a request, in upstream's words. Administrators need none.
    fn reason(&self, user: &User, request: &Attributes<'_>) -> Option<String> {
        if is_in(user, MASTERS) {
            return None;
        }

        let granting = self.granting(user, request)?;
        let Binding {
            name,
            subject,
            role,
            namespace,
        } = &*granting;

        // The name comes before the namespace, as in upstream's message.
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
            Subject::User(name) => match name
                .strip_prefix("system:serviceaccount:")
                .and_then(|a| a.split_once(':'))
            {
                Some((namespace, name)) => format!("ServiceAccount \"{name}/{namespace}\""),
                None => format!("User {name:?}"),
            },
        };

        Some(format!("RBAC: allowed by {binding} of {role} to {subject}"))
    }
}

/// The roles that admission plugins decide by: the server's, or else all that the view lists.
pub(crate) fn roles_in(view: &dyn View) -> Arc<dyn Roles> {
    if let Some(roles) = view
        .roles()
        .and_then(|roles| roles.downcast_ref::<Arc<dyn Roles>>())
    {
        return roles.clone();
    }

    let mut policy = Policy::default();
    for resource in [
        "clusterroles",
        "roles",
        "clusterrolebindings",
        "rolebindings",
    ] {
        view.list("rbac.authorization.k8s.io", resource, None)
            .iter()
            .for_each(|object| policy.insert(resource, object));
    }
    Arc::new(policy)
}

#[derive(Debug, Default)]
pub struct Policy {
    roles: HashMap<String, Rules>,
    /// The bindings, by namespace, which is empty for the cluster.
    bindings: HashMap<String, Subjects>,
}

/// The bindings of each subject, sorted by name.
#[derive(Debug, Default)]
struct Subjects {
    users: HashMap<String, Vec<Arc<Binding>>>,
    groups: HashMap<String, Vec<Arc<Binding>>>,
}

impl Policy {
    pub fn new(
        roles: impl IntoIterator<Item = (String, Vec<PolicyRule>)>,
        bindings: impl IntoIterator<Item = Binding>,
    ) -> Self {
        let roles = roles
            .into_iter()
            .map(|(key, rules)| (key, rules.into()))
            .collect();
        let mut policy = Self {
            roles,
            bindings: HashMap::new(),
        };
        for binding in bindings {
            policy.bind(binding);
        }
        policy
    }

    /// The policy of a new cluster.
    pub fn defaults() -> Self {
        let mut policy = Self::default();
        defaults::objects()
            .iter()
            .for_each(|each| policy.insert(each.resource, &each.object));
        policy
    }

    /// Adds an object of one of RBAC's resources. One written by a later version may not be valid,
    /// and then grants nothing.
    pub fn insert(&mut self, resource: &str, object: &Value) {
        if resource.ends_with("bindings") {
            bindings_in(resource, object)
                .into_iter()
                .for_each(|binding| self.bind(binding));
        } else if let Ok(rules) =
            Vec::<PolicyRule>::deserialize(rbac_v1::Role::of(object).rules().json())
        {
            let name = typed::metadata(object).name();
            let key = role_key(namespace_of(resource, object), name);
            self.roles.insert(key, rules.into());
        }
    }

    /// Undoes [`Self::insert`].
    pub fn remove(&mut self, resource: &str, object: &Value) {
        if resource.ends_with("bindings") {
            bindings_in(resource, object)
                .iter()
                .for_each(|binding| self.unbind(binding));
        } else {
            self.roles.remove(&role_key(
                namespace_of(resource, object),
                typed::metadata(object).name(),
            ));
        }
    }

    fn bind(&mut self, binding: Binding) {
        let subjects = self
            .bindings
            .entry(binding.namespace.clone().unwrap_or_default())
            .or_default();
        let (by_name, name) = subjects.of(&binding.subject);
        let bound = by_name.entry(name.to_owned()).or_default();
        bound.insert(
            bound.partition_point(|other| other.name <= binding.name),
            Arc::new(binding),
        );
    }

    fn unbind(&mut self, binding: &Binding) {
        let namespace = binding.namespace.as_deref().unwrap_or_default();
        let Some(subjects) = self.bindings.get_mut(namespace) else {
            return;
        };
        let (by_name, name) = subjects.of(&binding.subject);
        let Some(bound) = by_name.get_mut(name) else {
            return;
        };

        bound.retain(|other| other.name != binding.name);
        if bound.is_empty() {
            by_name.remove(name);
        }
        if subjects.users.is_empty() && subjects.groups.is_empty() {
            self.bindings.remove(namespace);
        }
    }
}

impl Roles for Policy {
    fn role(&self, key: &str) -> Option<Rules> {
        self.roles.get(key).cloned()
    }

    fn bindings(&self, user: &User, namespace: &str) -> Vec<Arc<Binding>> {
        let scopes =
            std::iter::once("").chain(Some(namespace).filter(|namespace| !namespace.is_empty()));
        let mut found = Vec::new();
        for Subjects { users, groups } in scopes.filter_map(|scope| self.bindings.get(scope)) {
            let of_groups = user.groups.iter().filter_map(|group| groups.get(group));
            let of_user = users.get(&user.name).into_iter();
            found.extend(of_user.chain(of_groups).flatten().cloned());
        }
        found
    }
}

impl Subjects {
    fn of<'a>(
        &mut self,
        subject: &'a Subject,
    ) -> (&mut HashMap<String, Vec<Arc<Binding>>>, &'a str) {
        match subject {
            Subject::User(name) => (&mut self.users, name),
            Subject::Group(name) => (&mut self.groups, name),
        }
    }
}

/// One for each subject of a stored binding.
fn bindings_in(resource: &str, object: &Value) -> Vec<Binding> {
    let binding = rbac_v1::RoleBinding::of(object);
    let role = RoleRef::deserialize(binding.role_ref().json());
    let subjects = Vec::<rbac::Subject>::deserialize(binding.subjects().json());
    let (Ok(role), Ok(subjects)) = (role, subjects) else {
        return Vec::new();
    };

    let namespace = namespace_of(resource, object);
    let role = role_key(RoleKind::parse(&role.kind).namespace(namespace), &role.name);

    subjects
        .into_iter()
        .filter_map(|subject| subject_in(namespace, subject))
        .map(|subject| Binding {
            name: binding.metadata().name().to_owned(),
            subject,
            role: role.clone(),
            namespace: namespace.map(str::to_owned),
        })
        .collect()
}

/// Reads a subject of a binding in `namespace`. Returns `None` for an unknown kind.
fn subject_in(namespace: Option<&str>, subject: rbac::Subject) -> Option<Subject> {
    Some(match subject.kind.as_str() {
        "User" => Subject::User(subject.name),
        "Group" => Subject::Group(subject.name),
        "ServiceAccount" => {
            // An account without a namespace is in that of the binding.
            let own = subject.namespace.as_deref().filter(|own| !own.is_empty());
            let own = own.or(namespace).unwrap_or_default();
            Subject::User(format!("system:serviceaccount:{own}:{}", subject.name))
        }
        _ => return None,
    })
}

fn namespace_of<'a>(resource: &str, object: &'a Value) -> Option<&'a str> {
    (!resource.starts_with("cluster")).then(|| typed::metadata(object).namespace())
}

/// Key of a role: `namespace/name`, or `name` of a ClusterRole.
fn role_key(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(
        || name.to_owned(),
        |namespace| format!("{namespace}/{name}"),
    )
}

/// Whether a rule allows the request.
#[must_use]
pub fn allows(rule: &PolicyRule, request: &Attributes<'_>) -> bool {
    match request {
        Attributes::Resource(resource) => {
            includes(&rule.verbs, resource.verb)
                && includes(
                    rule.api_groups.as_deref().unwrap_or_default(),
                    resource.group,
                )
                && matches_resource(rule.resources.as_deref().unwrap_or_default(), resource)
                && matches_object(
                    rule.resource_names.as_deref().unwrap_or_default(),
                    resource.name,
                )
        }
        Attributes::Path { verb, path } => {
            includes(&rule.verbs, verb)
                && rule
                    .non_resource_urls
                    .iter()
                    .flatten()
                    .any(|url| match url.strip_suffix('*') {
                        Some(prefix) => path.starts_with(prefix),
                        None => url == path,
                    })
        }
    }
}

/// Whether a list of a rule has this entry, or the wildcard.
pub(super) fn includes(list: &[String], wanted: &str) -> bool {
    list.iter().any(|entry| entry == "*" || entry == wanted)
}

/// Entries are `pods`, `pods/log`, `*/scale` or `*`. `pods` does not include `pods/log`.
fn matches_resource(list: &[String], request: &ResourceRequest<'_>) -> bool {
    list.iter().any(|entry| match entry.split_once('/') {
        None if entry == "*" => true,
        None => request.subresource.is_empty() && entry == request.resource,
        // Some clients ask in a review for the resource `pods/status`.
        Some(_) if request.subresource.is_empty() => entry == request.resource,
        Some((resource, subresource)) => {
            subresource == request.subresource && (resource == "*" || resource == request.resource)
        }
    })
}

/// An empty list matches all objects. A request without a name (create, list) only matches an empty
/// list.
fn matches_object(list: &[String], name: &str) -> bool {
    list.is_empty() || (!name.is_empty() && list.iter().any(|entry| entry == name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authorization::testing::{on, path};

    fn rule(yaml: &str) -> PolicyRule {
        serde_json::from_value(kontiki_schema::strict::plain_yaml(yaml.as_bytes()).unwrap())
            .unwrap()
    }

    #[test]
    fn rules_match_verb_group_resource_and_name() {
        let pods = "{verbs: [get, list], apiGroups: [''], resources: [pods]}";
        let named =
            "{verbs: [get, create], apiGroups: [''], resources: [configmaps], resourceNames: [a]}";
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
            assert_eq!(
                allows(&rule(text), &on(verb, place)),
                expected,
                "{text} {verb} {place}"
            );
        }

        assert!(
            !allows(&rule(all), &path("get", "/metrics")),
            "`*` does not match paths"
        );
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
            policy.rules(&user, namespace).len()
        };

        assert_eq!(
            [
                count("ann", "", "team"),
                count("ann", "", "third"),
                count("ann", "", "")
            ],
            [1, 0, 0]
        );
        assert_eq!(
            [
                count("bob", "ops", "team"),
                count("bob", "ops", ""),
                count("ops", "", "team")
            ],
            [1, 1, 0]
        );
    }

    #[test]
    fn a_review_may_name_the_subresource_in_the_resource() {
        let Attributes::Resource(mut request) = on("update", "::pods:") else {
            unreachable!("it names a resource")
        };
        request.resource = "pods/status";

        let matches = |entry: &str| matches_resource(&[entry.to_owned()], &request);
        assert_eq!(
            ["pods/status", "pods", "pods/log", "*/status"].map(matches),
            [true, false, false, false]
        );
    }

    #[test]
    fn an_account_with_an_empty_namespace_is_in_that_of_its_binding() {
        let binding = serde_json::json!({
            "metadata": {"name": "b", "namespace": "team"},
            "roleRef": {"kind": "Role", "name": "r"},
            "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": ""}],
        });
        let robot = Subject::User("system:serviceaccount:team:robot".to_owned());
        assert_eq!(bindings_in("rolebindings", &binding)[0].subject, robot);
    }
}
