//! A rule of a FlowSchema, compiled so that matching a request allocates nothing.
//!
//! The semantics are those of `pkg/util/flowcontrol/rule.go` in `k8s.io/apiserver`. They are not
//! RBAC's: a path covers all below it, and `*` among namespaces excludes the cluster scope.

use kontiki_auth::authentication::user::is_in;
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::User;
use kontiki_schema::typed::{Items, flowcontrol_v1};

pub(super) struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<ResourceRule>,
    paths: Vec<PathRule>,
}

impl Rule {
    pub(super) fn new(rule: flowcontrol_v1::PolicyRulesWithSubjects<'_>) -> Self {
        let resources = rule.resource_rules().iter().map(|rule| ResourceRule {
            verbs: Names::new(rule.verbs()),
            groups: Names::new(rule.api_groups()),
            resources: Names::new(rule.resources()),
            namespaces: Names::new(rule.namespaces()),
            cluster_scope: rule.cluster_scope(),
        });
        let paths = rule.non_resource_rules().iter().map(|rule| PathRule {
            verbs: Names::new(rule.verbs()),
            paths: Names::new(rule.non_resource_urls()),
        });

        Self {
            subjects: rule.subjects().iter().filter_map(Subject::new).collect(),
            resources: resources.collect(),
            paths: paths.collect(),
        }
    }

    pub(super) fn matches(&self, user: &User, request: &Attributes<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.matches(user))
            && match request {
                Attributes::Resource(request) => {
                    self.resources.iter().any(|rule| rule.matches(request))
                }
                Attributes::Path { verb, path } => {
                    self.paths.iter().any(|rule| rule.matches(verb, path))
                }
            }
    }
}

enum Subject {
    Anybody,
    User(String),
    UserPrefix(String),
    Group(String),
}

impl Subject {
    fn new(subject: flowcontrol_v1::Subject<'_>) -> Option<Self> {
        Some(match subject.kind() {
            "User" if subject.user().name() == "*" => Self::Anybody,
            "User" => Self::User(subject.user().name().to_owned()),
            "Group" if subject.group().name() == "*" => Self::Anybody,
            "Group" => Self::Group(subject.group().name().to_owned()),
            "ServiceAccount" => {
                let account = subject.service_account();
                let prefix = format!("system:serviceaccount:{}:", account.namespace());
                match account.name() {
                    "*" => Self::UserPrefix(prefix),
                    name => Self::User(prefix + name),
                }
            }
            _ => return None,
        })
    }

    fn matches(&self, user: &User) -> bool {
        match self {
            Self::Anybody => true,
            Self::User(name) => user.name == *name,
            Self::UserPrefix(prefix) => user.name.starts_with(prefix),
            Self::Group(group) => is_in(user, group),
        }
    }
}

struct ResourceRule {
    verbs: Names,
    groups: Names,
    resources: Names,
    namespaces: Names,
    cluster_scope: bool,
}

impl ResourceRule {
    fn matches(&self, request: &ResourceRequest<'_>) -> bool {
        let is_resource = |name: &str| match request.subresource {
            "" => name == request.resource,
            subresource => name.split_once('/') == Some((request.resource, subresource)),
        };

        self.verbs.contains(request.verb)
            && self.groups.contains(request.group)
            && self.resources.any(is_resource)
            && match request.namespace {
                "" => self.cluster_scope,
                namespace => self.namespaces.contains(namespace),
            }
    }
}

struct PathRule {
    verbs: Names,
    paths: Names,
}

impl PathRule {
    fn matches(&self, verb: &str, path: &str) -> bool {
        let covers = |pattern: &str| {
            let parent = pattern.strip_suffix('*').unwrap_or(pattern);
            let parent = parent.strip_suffix('/').unwrap_or(parent);
            pattern == path
                || path
                    .strip_prefix(parent)
                    .is_some_and(|rest| rest.starts_with('/'))
        };
        self.verbs.contains(verb) && self.paths.any(covers)
    }
}

enum Names {
    All,
    Listed(Vec<String>),
}

impl Names {
    fn new(names: Items<'_, &str>) -> Self {
        if names.contains("*") {
            Self::All
        } else {
            Self::Listed(names.iter().map(str::to_owned).collect())
        }
    }

    fn contains(&self, wanted: &str) -> bool {
        self.any(|name| name == wanted)
    }

    fn any(&self, matches: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::Listed(names) => names.iter().any(|name| matches(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn matches(rule: &Value, request: &Attributes<'_>) -> bool {
        let user = User::new("system:serviceaccount:shop:web", vec!["team".to_owned()]);
        Rule::new(flowcontrol_v1::PolicyRulesWithSubjects::of(rule)).matches(&user, request)
    }

    fn group(name: &str) -> Value {
        json!({"kind": "Group", "group": {"name": name}})
    }

    #[test]
    fn subjects_match_by_whole_names_or_a_wildcard() {
        let user = |name| json!({"kind": "User", "user": {"name": name}});
        let account = |namespace, name| json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": name}});
        let paths = json!([{"verbs": ["*"], "nonResourceURLs": ["*"]}]);
        let request = Attributes::Path {
            verb: "get",
            path: "/",
        };

        for (subject, expected) in [
            (user("*"), true),
            (user("system:serviceaccount:shop:web"), true),
            (user("system:*"), false),
            (user("team"), false),
            (group("*"), true),
            (group("team"), true),
            (group("tea"), false),
            (account("shop", "web"), true),
            (account("shop", "we"), false),
            (account("shop", "*"), true),
            (account("sho", "*"), false),
        ] {
            let rule = json!({"subjects": [subject], "nonResourceRules": paths});
            assert_eq!(matches(&rule, &request), expected, "{subject}");
            assert!(!matches(
                &rule,
                &Attributes::Resource(ResourceRequest::default())
            ));
        }
    }

    #[test]
    fn a_path_covers_whole_segments_below_it() {
        for (pattern, verb, path, expected) in [
            ("/a", "get", "/a", true),
            ("/a", "post", "/a", false),
            ("/a", "get", "/a/b", true),
            ("/a", "get", "/ab", false),
            ("/a/*", "get", "/a/b/c", true),
            ("/a/*", "get", "/a", false),
            ("/a*", "get", "/ab", false),
            ("/", "get", "/a", true),
        ] {
            let paths = json!([{"verbs": ["get"], "nonResourceURLs": [pattern]}]);
            let rule = json!({"subjects": [group("*")], "nonResourceRules": paths});
            let request = Attributes::Path { verb, path };
            assert_eq!(matches(&rule, &request), expected, "{pattern} {request:?}");
        }
    }

    #[test]
    fn every_field_of_a_resource_rule_has_to_match() {
        for (field, value, subresource, namespace, expected) in [
            ("verbs", json!(["list", "get"]), "", "a", true),
            ("verbs", json!(["list"]), "", "a", false),
            ("apiGroups", json!([""]), "log", "a", true),
            ("apiGroups", json!(["apps"]), "", "a", false),
            ("resources", json!(["pods"]), "", "a", true),
            ("resources", json!(["pods"]), "log", "a", false),
            ("resources", json!(["pods/log"]), "log", "a", true),
            ("resources", json!(["pods/log"]), "", "a", false),
            ("resources", json!(["pods/*", "*/log"]), "log", "a", false),
            ("namespaces", json!(["a"]), "", "a", true),
            ("namespaces", json!(["b"]), "", "a", false),
            ("clusterScope", json!(true), "", "", true),
            ("clusterScope", json!(false), "", "", false),
        ] {
            let mut rule = json!({
                "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"],
            });
            rule[field] = value;
            let rule = json!({"subjects": [group("*")], "resourceRules": [rule]});
            let request = Attributes::Resource(ResourceRequest {
                verb: "get",
                resource: "pods",
                subresource,
                namespace,
                ..ResourceRequest::default()
            });
            assert_eq!(matches(&rule, &request), expected, "{rule} {request:?}");
        }
    }
}
