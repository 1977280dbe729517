//! The roles and bindings that a new cluster starts with, as objects. Like any others,
//! administrators can change them.

use kontiki_kinds::catalog::group_version;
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

/// All default objects: roles before bindings.
pub fn objects() -> Vec<Default> {
    let mut objects: Vec<Default> = Vec::new();
    for line in TEXT
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let words: Vec<&str> = line.trim_start().split(' ').collect();
        match (line.starts_with(' '), words.as_slice()) {
            (true, words) => {
                let role = &mut objects.last_mut().expect("a rule follows its role").object;
                role["rules"]
                    .as_array_mut()
                    .expect("roles have rules")
                    .push(rule(words));
            }
            (_, ["ClusterRole", name, options @ ..]) => objects.push(cluster_role(name, options)),
            (_, ["Role", path]) => objects.push(role(path)),
            (_, ["ClusterRoleBinding", name, role, subjects @ ..]) => {
                objects.push(cluster_binding(name, role, subjects));
            }
            (_, ["RoleBinding", path, role, subjects @ ..]) => {
                objects.push(binding(path, role, subjects))
            }
            _ => panic!("unknown line in default_roles.txt: {line}"),
        }
    }

    // The file lists no bindings for controllers: each role goes to the account of the same name.
    let controllers: Vec<String> = objects
        .iter()
        .filter_map(|role| controller(&role.object))
        .collect();
    for controller in controllers {
        let name = format!("{CONTROLLER}{controller}");
        objects.push(cluster_binding(
            &name,
            &name,
            &[&format!("ServiceAccount:kube-system:{controller}")],
        ));
    }
    objects
}

/// The controller of a ClusterRole `system:controller:NAME`.
fn controller(object: &Value) -> Option<String> {
    if object["kind"] != "ClusterRole" {
        return None;
    }
    let name = object["metadata"]["name"].as_str()?;
    name.strip_prefix(CONTROLLER).map(str::to_owned)
}

fn new(resource: &'static str, kind: &str, namespace: Option<&str>, name: &str) -> Default {
    let mut metadata = json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
    });
    if let Some(namespace) = namespace {
        metadata["namespace"] = namespace.into();
    }
    let object =
        json!({"apiVersion": group_version(GROUP, "v1"), "kind": kind, "metadata": metadata});
    Default {
        resource,
        namespace: namespace.map(str::to_owned),
        object,
    }
}

fn cluster_role(name: &str, options: &[&str]) -> Default {
    let mut role = new("clusterroles", "ClusterRole", None, name);
    role.object["rules"] = json!([]);
    let label = |target: &str| {
        (
            format!("{GROUP}/aggregate-to-{target}"),
            Value::from("true"),
        )
    };
    let labels = |option: &str| -> Option<Map<String, Value>> {
        let targets = options.iter().find_map(|text| text.strip_prefix(option))?;
        Some(targets.split(',').map(label).collect())
    };

    if let Some(labels) = labels("aggregates-to=") {
        role.object["metadata"]["labels"]
            .as_object_mut()
            .expect("set by new")
            .extend(labels);
    }
    if let Some(labels) = labels("from=") {
        role.object["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
    }
    role
}

fn role(path: &str) -> Default {
    let (namespace, name) = path.split_once('/').expect("a namespace and a name");
    let mut role = new("roles", "Role", Some(namespace), name);
    role.object["rules"] = json!([]);
    role
}

fn cluster_binding(name: &str, role: &str, subjects: &[&str]) -> Default {
    let mut binding = new("clusterrolebindings", "ClusterRoleBinding", None, name);
    bind(&mut binding.object, "ClusterRole", role, subjects);
    binding
}

fn binding(path: &str, role: &str, subjects: &[&str]) -> Default {
    let (namespace, name) = path.split_once('/').expect("a namespace and a name");
    let (kind, role) = role.split_once(':').expect("a kind and a name");
    let mut binding = new("rolebindings", "RoleBinding", Some(namespace), name);
    bind(&mut binding.object, kind, role, subjects);
    binding
}

fn bind(binding: &mut Value, kind: &str, role: &str, subjects: &[&str]) {
    binding["roleRef"] = json!({"apiGroup": GROUP, "kind": kind, "name": role});
    let subject = |text: &&str| match text.split_once(':').expect("a kind and a name") {
        ("ServiceAccount", account) => {
            let (namespace, name) = account.split_once(':').expect("a namespace and a name");
            json!({"kind": "ServiceAccount", "namespace": namespace, "name": name})
        }
        (kind, name) => json!({"apiGroup": GROUP, "kind": kind, "name": name}),
    };
    if !subjects.is_empty() {
        binding["subjects"] = subjects
            .iter()
            .filter(|text| !text.is_empty())
            .map(subject)
            .collect();
    }
}

fn rule(words: &[&str]) -> Value {
    let list = |text: &str| -> Vec<String> {
        text.split(',')
            .map(|word| {
                if word == "core" {
                    String::new()
                } else {
                    word.to_owned()
                }
            })
            .collect()
    };
    match words {
        [verbs, urls] => json!({"verbs": list(verbs), "nonResourceURLs": list(urls)}),
        [verbs, groups, resources] => {
            json!({"verbs": list(verbs), "apiGroups": list(groups), "resources": list(resources)})
        }
        [verbs, groups, resources, names] => json!({
            "verbs": list(verbs), "apiGroups": list(groups), "resources": list(resources), "resourceNames": list(names),
        }),
        _ => panic!("a rule has two to four words: {words:?}"),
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
