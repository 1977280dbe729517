//! Whether a webhook or a policy applies to a write: rules, and selectors of namespaces and
//! objects.

use std::sync::Arc;

use kontiki_rules::keywords::Keyword;
use kontiki_schema::typed::{self, Items, admissionregistration_v1 as v1};
use serde_json::Value;

use crate::admission::{Attributes, Operation, View};
use crate::catalog::Kind;
use crate::catalog::admissionregistration::types::MatchPolicy;
use crate::catalog::selector::LabelSelector;

const GROUP: &str = "admissionregistration.k8s.io";

/// Objects that configure admission are exempt from webhooks. Otherwise, a broken one could not be
/// removed.
pub fn is_exempt(kind: &Kind) -> bool {
    kind.group == GROUP
}

/// Only policies and their bindings are exempt from policies, which can thus protect webhooks.
pub fn is_exempt_from_policies(kind: &Kind) -> bool {
    is_exempt(kind) && !kind.kind.ends_with("WebhookConfiguration")
}

/// The API version in which a webhook or a policy sees a write.
#[derive(Clone, Copy, Debug)]
pub enum SeenAs<'a> {
    Written,
    Equivalent(&'a Arc<Kind>),
}

/// The writes that a webhook, a policy or a binding is for.
#[derive(Debug)]
pub struct Constraints {
    /// `None` for all writes.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    is_exact: bool,
    namespaces: Option<LabelSelector>,
    objects: Option<LabelSelector>,
}

#[derive(Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<Resource>,
    names: Vec<String>,
    /// `None` for both scopes.
    is_namespaced: Option<bool>,
}

/// An entry such as `pods/status`. Either part may be `*`.
#[derive(Debug)]
struct Resource {
    name: String,
    subresource: String,
}

impl Constraints {
    pub fn of_webhook(webhook: &Value) -> Self {
        Self {
            rules: Some(rules(v1::ValidatingWebhook::of(webhook).rules().as_slice())),
            ..Self::of_policy(webhook)
        }
    }

    /// Takes the `matchConstraints` of a policy, or the `matchResources` of a binding, which may
    /// have no rules.
    pub fn of_policy(constraints: &Value) -> Self {
        let constraints = v1::MatchResources::of(constraints);
        let included = rules(constraints.resource_rules().as_slice());
        Self {
            rules: Some(included).filter(|rules| !rules.is_empty()),
            excluded: rules(constraints.exclude_resource_rules().as_slice()),
            is_exact: MatchPolicy::Exact.is(constraints.match_policy()),
            namespaces: selector(constraints.namespace_selector().json()),
            objects: selector(constraints.object_selector().json()),
        }
    }

    /// `None` unless the rules cover the write. `versions` are all served versions of the written
    /// kind.
    pub fn covers<'a>(
        &self,
        write: &Attributes<'_>,
        versions: &'a [Arc<Kind>],
    ) -> Option<SeenAs<'a>> {
        let seen = self.rules.as_ref().map_or(Some(SeenAs::Written), |rules| {
            self.covered(rules, write, versions)
        })?;
        self.covered(&self.excluded, write, versions)
            .is_none()
            .then_some(seen)
    }

    /// Whether the labels of the namespace and of the object match. Earlier hooks may have changed
    /// the latter.
    pub fn selects(&self, write: &Attributes<'_>, object: &Value, view: &dyn View) -> bool {
        self.namespaces
            .as_ref()
            .is_none_or(|selector| selects_namespace(selector, write, object, view))
            && self
                .objects
                .as_ref()
                .is_none_or(|selector| selects_object(selector, write, object))
    }

    /// The version that one of the rules covers. Other versions than the written one count unless
    /// the match is `Exact`.
    fn covered<'a>(
        &self,
        rules: &[Rule],
        write: &Attributes<'_>,
        versions: &'a [Arc<Kind>],
    ) -> Option<SeenAs<'a>> {
        if rules.iter().any(|rule| rule.covers(write, write.kind)) {
            return Some(SeenAs::Written);
        }
        if self.is_exact {
            return None;
        }
        rules
            .iter()
            .find_map(|rule| versions.iter().find(|kind| rule.covers(write, kind)))
            .map(SeenAs::Equivalent)
    }
}

/// The operation as rules and reviews name it.
pub fn operation(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => "CREATE",
        Operation::Update => "UPDATE",
        Operation::Delete => "DELETE",
        Operation::Connect => "CONNECT",
    }
}

fn rules(rules: &[Value]) -> Vec<Rule> {
    rules.iter().map(Rule::of).collect()
}

impl Rule {
    fn of(rule: &Value) -> Self {
        let rule = v1::NamedRuleWithOperations::of(rule);
        let list = |items| Items::<&str>::iter(items).map(str::to_owned).collect();
        let resource = |entry: &str| {
            let (name, subresource) = entry.split_once('/').unwrap_or((entry, ""));
            Resource {
                name: name.to_owned(),
                subresource: subresource.to_owned(),
            }
        };
        Self {
            operations: list(rule.operations()),
            groups: list(rule.api_groups()),
            versions: list(rule.api_versions()),
            resources: rule.resources().iter().map(resource).collect(),
            names: list(rule.resource_names()),
            is_namespaced: match rule.scope().unwrap_or_default() {
                "Cluster" => Some(false),
                "Namespaced" => Some(true),
                _ => None,
            },
        }
    }

    /// Whether it covers the write, if that were to this version of its kind.
    fn covers(&self, write: &Attributes<'_>, kind: &Kind) -> bool {
        let is = |entry: &str, wanted: &str| entry == "*" || entry == wanted;
        let has = |list: &[String], wanted: &str| list.iter().any(|entry| is(entry, wanted));
        self.resources
            .iter()
            .any(|it| is(&it.name, &kind.resource) && is(&it.subresource, write.subresource))
            && self
                .is_namespaced
                .is_none_or(|is_namespaced| is_namespaced == write.namespace.is_some())
            && has(&self.operations, operation(write.operation))
            && has(&self.groups, &kind.group)
            && has(&self.versions, &kind.version)
            && (self.names.is_empty() || self.names.iter().any(|name| name == write.name))
    }
}

fn selector(value: &Value) -> Option<LabelSelector> {
    LabelSelector::of_object(value).filter(|selector| !selector.is_empty())
}

pub(super) fn has_labels(selector: &LabelSelector, object: &Value) -> bool {
    selector.matches(|key| typed::metadata(object).labels().get(key))
}

/// Matches the labels of the object's namespace. A Namespace matches by its own labels, other
/// cluster-scoped objects always.
fn selects_namespace(
    selector: &LabelSelector,
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
) -> bool {
    match write.namespace {
        _ if write.is("", "namespaces") => has_labels(selector, object),
        _ if write.is_of_namespace() => has_labels(selector, write.old.unwrap_or(object)),
        None => true,
        // Objects can outlive their namespace. Nothing shows then that they are exempt.
        Some(name) => view
            .get_shared("", "namespaces", None, name)
            .is_none_or(|found| has_labels(selector, &found)),
    }
}

/// Matches the new object or the old one, so that removing a label does not evade admission.
fn selects_object(selector: &LabelSelector, write: &Attributes<'_>, object: &Value) -> bool {
    // Options cannot have labels, so not even `DoesNotExist` selects them.
    if write.operation == Operation::Connect {
        return false;
    }
    has_labels(selector, object) || write.old.is_some_and(|old| has_labels(selector, old))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admission::dynamic::testing::{Cluster, write};

    #[test]
    fn rules_cover_resources_and_subresources() {
        let rule = |resources: Value| json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": resources});
        for (resources, subresource, expected) in [
            (json!(["pods"]), "", true),
            (json!(["pods"]), "status", false),
            (json!(["pods/*"]), "status", true),
            (json!(["*"]), "", true),
            (json!(["*/*"]), "status", true),
            (json!(["*/scale"]), "status", false),
            (json!(["services"]), "", false),
        ] {
            let rule = Rule::of(&rule(resources.clone()));
            let is_covered = write("", "pods", |write| {
                rule.covers(
                    &Attributes {
                        subresource,
                        ..*write
                    },
                    write.kind,
                )
            });
            assert_eq!(is_covered, expected, "{resources} {subresource}");
        }
        let scope = json!({"scope": "Cluster", "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});

        assert!(!write("", "pods", |write| Rule::of(&scope)
            .covers(write, write.kind)));
    }

    #[test]
    fn webhooks_see_the_version_that_they_ask_for() {
        let seen = |versions: &[&str], policy: &str| {
            let rule = json!({
                "operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": versions,
                "resources": ["horizontalpodautoscalers"],
            });
            let webhook = json!({"rules": [rule], "matchPolicy": policy});
            write("autoscaling", "horizontalpodautoscalers", |write| {
                let is_same = |kind: &&Arc<Kind>| kind.storage_prefix == write.kind.storage_prefix;
                let versions: Vec<Arc<Kind>> = crate::catalog::kinds()
                    .iter()
                    .filter(is_same)
                    .cloned()
                    .collect();
                Constraints::of_webhook(&webhook)
                    .covers(write, &versions)
                    .map(|seen| match seen {
                        SeenAs::Written => "as written".to_owned(),
                        SeenAs::Equivalent(kind) => kind.version.clone(),
                    })
            })
        };

        assert_eq!(seen(&["v2"], "Exact").as_deref(), Some("as written"));
        assert_eq!(
            seen(&["v1", "v2"], "Equivalent").as_deref(),
            Some("as written")
        );
        assert_eq!(seen(&["v1"], "Equivalent").as_deref(), Some("v1"));
        assert_eq!(seen(&["v1"], "Exact"), None);
        assert_eq!(seen(&["v3"], "Equivalent"), None);
    }

    #[test]
    fn selectors_read_the_labels_of_namespace_and_object() {
        let namespace = json!({"kind": "Namespace", "metadata": {"name": "default", "labels": {"env": "prod"}}});
        let cluster = Cluster::with([namespace]);
        let selects = |constraints: Value| {
            let pod = json!({"metadata": {"labels": {"app": "web"}}});
            write("", "pods", |write| {
                Constraints::of_policy(&constraints).selects(write, &pod, &cluster)
            })
        };

        assert!(selects(
            json!({"namespaceSelector": {"matchLabels": {"env": "prod"}}})
        ));
        assert!(!selects(
            json!({"namespaceSelector": {"matchExpressions": [{"key": "env", "operator": "DoesNotExist"}]}})
        ));
        assert!(selects(
            json!({"objectSelector": {"matchLabels": {"app": "web"}}})
        ));
        assert!(!selects(
            json!({"objectSelector": {"matchLabels": {"app": "db"}}})
        ));
    }

    #[test]
    fn a_missing_namespace_evades_no_hook() {
        let hook = json!({"namespaceSelector": {"matchLabels": {"env": "prod"}}});
        let hook = Constraints::of_policy(&hook);
        let cluster = Cluster::with([]);
        write("", "pods", |write| {
            assert!(hook.selects(write, &Value::Null, &cluster));
        });
    }

    #[test]
    fn no_object_selector_matches_a_connection() {
        let absent = json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]});
        let hook = Constraints::of_policy(&json!({"objectSelector": absent}));

        write("", "pods", |write| {
            let connection = Attributes {
                operation: Operation::Connect,
                ..*write
            };
            assert!(hook.selects(write, &json!({}), &Cluster::default()));
            assert!(!hook.selects(&connection, &json!({}), &Cluster::default()));
        });
    }
}
