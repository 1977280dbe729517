//! The roles and bindings that a new cluster starts with, as objects. Like any others,
//! administrators can change them.

use kontiki_kinds::catalog::group_version;
use serde::Serialize;
use serde_json::{Map, Value, json};

const TEXT: &str = include_str!("default_roles.txt");
const GROUP: &str = "rbac.authorization.k8s.io";
const CONTROLLER: &str = "system:controller:";

/// An object to create.
#[derive(Debug)]
pub struct Default {
    /// `clusterroles`, `rolebindings`, …
    pub resource: &'static str,
    pub namespace: Option<String>,
    pub object: Value,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
enum Kind {
    ClusterRole,
    Role,
    ClusterRoleBinding,
    RoleBinding,
}

/// A role or a binding. The fields are in the order in which they are stored.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Object<'a> {
    api_version: String,
    kind: Kind,
    metadata: Metadata<'a>,
    #[serde(flatten)]
    grant: Grant<'a>,
}

#[derive(Serialize)]
struct Metadata<'a> {
    name: &'a str,
    labels: Map<String, Value>,
    annotations: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Grant<'a> {
    Role {
        rules: Vec<Rule<'a>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        aggregation_rule: Option<Value>,
    },
    Binding {
        role_ref: Reference<'a>,
        subjects: Vec<Reference<'a>>,
    },
}

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Rule<'a> {
    Resources {
        verbs: Vec<&'a str>,
        api_groups: Vec<&'a str>,
        resources: Vec<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        resource_names: Option<Vec<&'a str>>,
    },
    Paths {
        verbs: Vec<&'a str>,
        #[serde(rename = "nonResourceURLs")]
        urls: Vec<&'a str>,
    },
}

/// The role of a binding, or one of its subjects.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Reference<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    api_group: Option<&'a str>,
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
    name: &'a str,
}

/// All default objects: roles before bindings.
pub fn objects() -> Vec<Default> {
    let mut objects: Vec<Object<'_>> = Vec::new();
    for line in TEXT
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let words: Vec<&str> = line.trim_start().split(' ').collect();
        if line.starts_with(' ') {
            let role = objects.last_mut().expect("a rule follows its role");
            role.add(Rule::parse(&words));
        } else {
            objects.push(Object::parse(&words));
        }
    }

    // The file lists no bindings for controllers: each role goes to the account of the same name.
    let bindings: Vec<_> = objects.iter().filter_map(controller_binding).collect();
    objects
        .iter()
        .chain(&bindings)
        .map(Object::to_default)
        .collect()
}

/// The binding for a ClusterRole `system:controller:NAME`.
fn controller_binding<'a>(role: &Object<'a>) -> Option<Object<'a>> {
    if role.kind != Kind::ClusterRole {
        return None;
    }
    let name = role.metadata.name;
    let controller = name.strip_prefix(CONTROLLER)?;

    let grant = Grant::Binding {
        role_ref: Reference::new("ClusterRole", name),
        subjects: vec![Reference::account("kube-system", controller)],
    };
    Some(Object::new(Kind::ClusterRoleBinding, name, grant))
}

impl<'a> Object<'a> {
    fn parse(words: &[&'a str]) -> Self {
        match *words {
            ["ClusterRole", name, ref options @ ..] => {
                let grant = Grant::role(aggregation_labels(options, "from="));
                let mut role = Self::new(Kind::ClusterRole, name, grant);
                let labels = aggregation_labels(options, "aggregates-to=");
                role.metadata.labels.extend(labels.into_iter().flatten());
                role
            }
            ["Role", path] => Self::new(Kind::Role, path, Grant::role(None)),
            ["ClusterRoleBinding", name, role, ref subjects @ ..] => {
                let grant = Grant::binding(Reference::new("ClusterRole", role), subjects);
                Self::new(Kind::ClusterRoleBinding, name, grant)
            }
            ["RoleBinding", path, role, ref subjects @ ..] => {
                let grant = Grant::binding(Reference::parse(role), subjects);
                Self::new(Kind::RoleBinding, path, grant)
            }
            _ => panic!("unknown line in default_roles.txt: {}", words.join(" ")),
        }
    }

    /// `path` is the name, or `namespace/name` for a namespaced kind.
    fn new(kind: Kind, path: &'a str, grant: Grant<'a>) -> Self {
        let (namespace, name) = match kind {
            Kind::ClusterRole | Kind::ClusterRoleBinding => (None, path),
            Kind::Role | Kind::RoleBinding => {
                let (namespace, name) = path.split_once('/').expect("a namespace and a name");
                (Some(namespace), name)
            }
        };
        let label = ("kubernetes.io/bootstrapping".into(), "rbac-defaults".into());

        Self {
            api_version: group_version(GROUP, "v1"),
            kind,
            metadata: Metadata {
                name,
                labels: Map::from_iter([label]),
                annotations: json!({"rbac.authorization.kubernetes.io/autoupdate": "true"}),
                namespace,
            },
            grant,
        }
    }

    fn add(&mut self, rule: Rule<'a>) {
        match &mut self.grant {
            Grant::Role { rules, .. } => rules.push(rule),
            Grant::Binding { .. } => panic!("only roles have rules"),
        }
    }

    fn to_default(&self) -> Default {
        let resource = match self.kind {
            Kind::ClusterRole => "clusterroles",
            Kind::Role => "roles",
            Kind::ClusterRoleBinding => "clusterrolebindings",
            Kind::RoleBinding => "rolebindings",
        };

        Default {
            resource,
            namespace: self.metadata.namespace.map(str::to_owned),
            object: json!(self),
        }
    }
}

/// The labels for the roles that an option lists, as in `from=view,edit`.
fn aggregation_labels(options: &[&str], option: &str) -> Option<Map<String, Value>> {
    let targets = options.iter().find_map(|text| text.strip_prefix(option))?;
    let label = |target| (format!("{GROUP}/aggregate-to-{target}"), "true".into());
    Some(targets.split(',').map(label).collect())
}

impl<'a> Grant<'a> {
    /// A role without rules, which aggregates the roles with the `selected` labels.
    fn role(selected: Option<Map<String, Value>>) -> Self {
        Self::Role {
            rules: Vec::new(),
            aggregation_rule: selected
                .map(|labels| json!({"clusterRoleSelectors": [{"matchLabels": labels}]})),
        }
    }

    fn binding(role_ref: Reference<'a>, subjects: &[&'a str]) -> Self {
        let subjects = subjects.iter().copied().filter(|text| !text.is_empty());
        Self::Binding {
            role_ref,
            subjects: subjects.map(Reference::parse).collect(),
        }
    }
}

impl<'a> Rule<'a> {
    fn parse(words: &[&'a str]) -> Self {
        match *words {
            [verbs, urls] => Self::Paths {
                verbs: list(verbs),
                urls: list(urls),
            },
            [verbs, groups, resources] | [verbs, groups, resources, _] => Self::Resources {
                verbs: list(verbs),
                api_groups: list(groups),
                resources: list(resources),
                resource_names: words.get(3).copied().map(list),
            },
            _ => panic!("a rule has two to four words: {words:?}"),
        }
    }
}

/// The file writes the empty name of the core group as `core`.
fn list(text: &str) -> Vec<&str> {
    let words = text.split(',');
    words
        .map(|word| if word == "core" { "" } else { word })
        .collect()
}

impl<'a> Reference<'a> {
    /// Reads `KIND:NAME`, or `ServiceAccount:NAMESPACE:NAME`.
    fn parse(text: &'a str) -> Self {
        match text.split_once(':').expect("a kind and a name") {
            ("ServiceAccount", account) => {
                let (namespace, name) = account.split_once(':').expect("a namespace and a name");
                Self::account(namespace, name)
            }
            (kind, name) => Self::new(kind, name),
        }
    }

    fn new(kind: &'a str, name: &'a str) -> Self {
        Self {
            api_group: Some(GROUP),
            kind,
            namespace: None,
            name,
        }
    }

    fn account(namespace: &'a str, name: &'a str) -> Self {
        Self {
            api_group: None,
            kind: "ServiceAccount",
            namespace: Some(namespace),
            name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_objects() {
        for Default {
            resource,
            namespace,
            object,
        } in objects()
        {
            let kind = kontiki_kinds::catalog::kind(GROUP, resource);
            let context = kontiki_kinds::catalog::Context {
                now: "2026-01-01T00:00:00Z".parse().unwrap(),
                uid: "uid".to_owned(),
                name_suffix: "abcde".to_owned(),
                user: kontiki_kinds::catalog::User::default(),
            };
            kontiki_kinds::verbs::create(kind, namespace.as_deref(), object, &context).unwrap();
        }
    }

    #[test]
    fn every_controller_is_bound_to_its_role() {
        let objects = objects();
        let binding = objects
            .iter()
            .find(|each| each.object["metadata"]["name"] == "system:controller:job-controller");
        assert!(binding.is_some_and(|role| role.resource == "clusterroles"));
        let bound = objects.iter().filter(|each| each.resource == "clusterrolebindings").any(|each| {
            each.object["subjects"][0] == json!({"kind": "ServiceAccount", "namespace": "kube-system", "name": "job-controller"})
        });
        assert!(bound);
    }
}
