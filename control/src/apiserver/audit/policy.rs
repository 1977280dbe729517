//! Audit policies: the first rule that matches a request decides how much of it is recorded.

use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use kontiki_kinds::catalog::User;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The file that kube-apiserver reads.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: IgnoredAny,
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Stage {
    RequestReceived,
    /// Only long-running requests, such as watches, have this stage.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// How one request is recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recording {
    pub level: Level,
    pub omit_stages: Vec<Stage>,
    pub omit_managed_fields: bool,
}

/// An empty list matches everything.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct GroupResources {
    group: NamePattern,
    resources: Vec<ResourcePattern>,
    resource_names: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "String")]
enum NamePattern {
    /// `*`
    Any,
    Exactly(String),
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "String")]
enum ResourcePattern {
    /// `*`
    Any,
    /// `pods`, which does not cover `pods/log`.
    Resource(String),
    /// `pods/*`, which also covers `pods`.
    WithSubresources(String),
    /// `pods/log` or `*/scale`.
    Subresource {
        resource: NamePattern,
        subresource: String,
    },
}

impl Policy {
    /// # Errors
    /// What is wrong with the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let policy: Self = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
        let Self {
            api_version,
            kind,
            rules,
            ..
        } = &policy;

        if api_version != "audit.k8s.io/v1" || kind != "Policy" {
            return Err(format!(
                "{api_version} {kind} is not a Policy of audit.k8s.io/v1"
            ));
        }
        if rules.is_empty() {
            return Err("rules: must not be empty".to_owned());
        }

        for (index, rule) in rules.iter().enumerate() {
            rule.check()
                .map_err(|invalid| invalid.within_item("rules", index))?;
        }
        Ok(policy)
    }

    /// `None` if the request is not recorded.
    pub fn recording(&self, user: &User, request: &Attributes<'_>) -> Option<Recording> {
        let rule = self.rules.iter().find(|rule| rule.matches(user, request))?;
        Some(Recording {
            level: rule.level.filter(|level| *level != Level::None)?,
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

impl Rule {
    fn check(&self) -> Result<(), Invalid> {
        let is_path = |url: &str| url.starts_with('/') && !url.trim_end_matches('*').contains('*');
        if self.level.is_none() {
            return Err(Invalid::at("level", "is required"));
        }
        if !self
            .non_resource_urls
            .iter()
            .all(|url| url == "*" || is_path(url))
        {
            return Err(Invalid::at(
                "nonResourceURLs",
                "must start with '/', and may have '*' only at the end",
            ));
        }
        if !self.non_resource_urls.is_empty() && self.is_for_resources() {
            return Err(Invalid::at(
                "nonResourceURLs",
                "cannot be combined with resources or namespaces",
            ));
        }
        if self
            .resources
            .iter()
            .any(|group| group.resources.is_empty() && !group.resource_names.is_empty())
        {
            return Err(Invalid::at(
                "resources",
                "resourceNames requires at least one resource",
            ));
        }
        Ok(())
    }

    fn is_for_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn matches(&self, user: &User, request: &Attributes<'_>) -> bool {
        let is_target = match request {
            Attributes::Resource(request) => {
                self.non_resource_urls.is_empty()
                    && any(&self.namespaces, |namespace| namespace == request.namespace)
                    && any(&self.resources, |group| group.matches(request))
            }
            Attributes::Path { path, .. } => {
                let covers = |url: &String| {
                    url.strip_suffix('*')
                        .map_or(url == path, |start| path.starts_with(start))
                };
                !self.is_for_resources() && any(&self.non_resource_urls, covers)
            }
        };

        is_target
            && any(&self.verbs, |verb| verb == request.verb())
            && any(&self.users, |name| *name == user.name)
            && any(&self.user_groups, |group| user.groups.contains(group))
    }
}

impl GroupResources {
    fn matches(&self, request: &ResourceRequest<'_>) -> bool {
        self.group.matches(request.group)
            && any(&self.resources, |pattern| pattern.matches(request))
            && any(&self.resource_names, |name| name == request.name)
    }
}

impl NamePattern {
    fn matches(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exactly(own) => own == name,
        }
    }
}

/// A rule without a group is for the core group.
impl Default for NamePattern {
    fn default() -> Self {
        Self::Exactly(String::new())
    }
}

impl From<String> for NamePattern {
    fn from(text: String) -> Self {
        match text.as_str() {
            "*" => Self::Any,
            _ => Self::Exactly(text),
        }
    }
}

impl ResourcePattern {
    fn matches(&self, request: &ResourceRequest<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Resource(resource) => {
                resource == request.resource && request.subresource.is_empty()
            }
            Self::WithSubresources(resource) => resource == request.resource,
            Self::Subresource {
                resource,
                subresource,
            } => resource.matches(request.resource) && subresource == request.subresource,
        }
    }
}

impl From<String> for ResourcePattern {
    fn from(text: String) -> Self {
        match (text.as_str(), text.split_once('/')) {
            ("*", _) => Self::Any,
            (_, None) => Self::Resource(text),
            (_, Some((resource, "*"))) => Self::WithSubresources(resource.to_owned()),
            (_, Some((resource, subresource))) => Self::Subresource {
                resource: resource.to_owned().into(),
                subresource: subresource.to_owned(),
            },
        }
    }
}

/// Whether the list is empty or has a match.
fn any<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use kontiki_auth::authorization::testing::{on, path, user};

    use super::*;

    fn parse(rules: &str) -> Result<Policy, String> {
        Policy::parse(&format!(
            "{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rules}]}}"
        ))
    }

    #[test]
    fn rules_select_requests() {
        for (rule, request, is_recorded) in [
            ("users: [ann]", path("get", "/api"), true),
            ("users: [bob]", path("get", "/api"), false),
            (
                "userGroups: [dev], verbs: [get]",
                on("get", ":a:pods:p"),
                true,
            ),
            ("verbs: [list]", on("get", ":a:pods:p"), false),
            (
                "nonResourceURLs: ['/api*']",
                path("get", "/apis/apps"),
                true,
            ),
            ("nonResourceURLs: [/api]", path("get", "/apis"), false),
            ("nonResourceURLs: ['*']", on("get", ":a:pods:p"), false),
            ("namespaces: ['']", on("get", "::nodes:n"), true),
            ("namespaces: ['']", path("get", "/api"), false),
            (
                "resources: [{group: apps}]",
                on("get", "apps:a:deployments/scale:d"),
                true,
            ),
            (
                "resources: [{resources: [pods]}]",
                on("get", ":a:pods/log:p"),
                false,
            ),
            (
                "resources: [{resources: ['pods/*']}]",
                on("get", ":a:pods/log:p"),
                true,
            ),
            (
                "resources: [{resources: ['*/log']}]",
                on("get", ":a:pods/log:p"),
                true,
            ),
            (
                "resources: [{resources: [pods], resourceNames: [q]}]",
                on("get", ":a:pods:p"),
                false,
            ),
        ] {
            let policy = parse(&format!("{{level: Metadata, {rule}}}")).unwrap();
            assert_eq!(
                policy.recording(&user("ann", &["dev"]), &request).is_some(),
                is_recorded,
                "{rule} {request:?}"
            );
        }
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = parse("{level: None, verbs: [get]}, {level: Request}").unwrap();
        let level = |verb| {
            policy
                .recording(&user("ann", &[]), &on(verb, ":a:pods:p"))
                .map(|found| found.level)
        };
        assert_eq!(
            [level("get"), level("delete")],
            [None, Some(Level::Request)]
        );
    }

    #[test]
    fn mistakes_name_the_field() {
        for (rules, field) in [
            ("", "rules"),
            ("{verbs: [get]}", "rules[0].level"),
            ("{level: None, verb: [get]}", "verb"),
            (
                "{level: None}, {level: None, nonResourceURLs: [api]}",
                "rules[1].nonResourceURLs",
            ),
        ] {
            assert!(parse(rules).unwrap_err().contains(field), "{rules}");
        }
    }
}
