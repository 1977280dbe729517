//! Whether a webhook or a policy applies to a write: rules, and selectors of namespaces and objects.

use std::sync::Arc;

use serde_json::Value;

use crate::admission::{Attributes, Operation, View};
use crate::catalog::Kind;
use crate::catalog::json_fields::{items, text};
use crate::verbs::selector::LabelSelector;

const GROUP: &str = "admissionregistration.k8s.io";

/// Objects that configure admission are exempt from it. Otherwise, a broken webhook could not be removed.
#[must_use]
pub fn is_exempt(kind: &Kind) -> bool {
    kind.group == GROUP
}

/// The API version in which a webhook or a policy sees a write.
#[derive(Clone, Copy, Debug)]
pub enum SeenAs<'a> {
    Written,
    Equivalent(&'a Arc<Kind>),
}

/// Matches a write against webhooks, policies and bindings.
#[derive(Clone, Copy)]
pub struct Matcher<'a> {
    pub write: &'a Attributes<'a>,
    pub object: &'a Value,
    /// All served versions of the written kind.
    pub versions: &'a [Arc<Kind>],
    pub view: &'a dyn View,
}

impl<'a> Matcher<'a> {
    /// `None` if the webhook does not apply.
    #[must_use]
    pub fn webhook(&self, webhook: &Value) -> Option<SeenAs<'a>> {
        self.covered(webhook, "/rules").filter(|_| self.is_selected(webhook))
    }

    /// Takes the `matchConstraints` of a policy, or the `matchResources` of a binding, which may have no rules.
    #[must_use]
    pub fn policy(&self, constraints: &Value) -> Option<SeenAs<'a>> {
        let seen = match items(constraints, "/resourceRules") {
            [] => SeenAs::Written,
            _ => self.covered(constraints, "/resourceRules")?,
        };
        let is_excluded = self.covered(constraints, "/excludeResourceRules").is_some();
        (!is_excluded && self.is_selected(constraints)).then_some(seen)
    }

    /// The version that one of the rules covers. Other versions than the written one count unless the match is `Exact`.
    fn covered(&self, constraints: &Value, rules: &str) -> Option<SeenAs<'a>> {
        let rules = items(constraints, rules);
        if rules.iter().any(|rule| covers(rule, self.write)) {
            return Some(SeenAs::Written);
        }
        if constraints["matchPolicy"] == "Exact" {
            return None;
        }
        let equivalent = |rule| self.versions.iter().find(|kind| covers(rule, &Attributes { kind, ..*self.write }));
        rules.iter().find_map(equivalent).map(SeenAs::Equivalent)
    }

    fn is_selected(&self, constraints: &Value) -> bool {
        selects_namespace(&constraints["namespaceSelector"], self.write, self.object, self.view)
            && selects_object(&constraints["objectSelector"], self.write, self.object)
    }
}

/// The operation as rules and reviews name it.
#[must_use]
pub fn operation(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => "CREATE",
        Operation::Update => "UPDATE",
        Operation::Delete => "DELETE",
        Operation::Connect => "CONNECT",
    }
}

fn covers(rule: &Value, write: &Attributes<'_>) -> bool {
    let has = |field: &str, wanted: &str| items(rule, field).iter().any(|entry| entry == "*" || entry == wanted);
    let Attributes { kind, subresource, .. } = write;
    let is_in_scope = match text(rule, "/scope") {
        "Cluster" => write.namespace.is_none(),
        "Namespaced" => write.namespace.is_some(),
        _ => true,
    };
    let names = items(rule, "/resourceNames");
    let is_resource = |entry: &Value| {
        let (resource, part) = entry.as_str().unwrap_or_default().split_once('/').unwrap_or((text(entry, ""), ""));
        (resource == "*" || resource == kind.resource) && (part == "*" || part == *subresource)
    };
    is_in_scope
        && has("/operations", operation(write.operation))
        && has("/apiGroups", &kind.group)
        && has("/apiVersions", &kind.version)
        && items(rule, "/resources").iter().any(is_resource)
        && (names.is_empty() || names.iter().any(|name| name == write.name))
}

fn selector(value: &Value) -> Option<LabelSelector> {
    LabelSelector::of_object(value).filter(|selector| !selector.is_empty())
}

fn has_labels(selector: &LabelSelector, object: &Value) -> bool {
    selector.matches(|key| object["metadata"]["labels"].get(key).and_then(Value::as_str))
}

/// Matches the labels of the object's namespace. A Namespace matches by its own labels, other cluster-scoped objects always.
fn selects_namespace(wanted: &Value, write: &Attributes<'_>, object: &Value, view: &dyn View) -> bool {
    let Some(selector) = selector(wanted) else { return true };
    let is_namespace = write.kind.group.is_empty() && write.kind.resource == "namespaces";
    match write.namespace {
        _ if is_namespace => has_labels(&selector, object),
        None => true,
        Some(name) => view.get("", "namespaces", None, name).is_some_and(|found| has_labels(&selector, &found)),
    }
}

/// Matches the new object or the old one, so that removing a label does not evade admission.
fn selects_object(wanted: &Value, write: &Attributes<'_>, object: &Value) -> bool {
    let Some(selector) = selector(wanted) else { return true };
    has_labels(&selector, object) || write.old.is_some_and(|old| has_labels(&selector, old))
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
            let is_covered =
                write("", "pods", |write| covers(&rule(resources.clone()), &Attributes { subresource, ..*write }));
            assert_eq!(is_covered, expected, "{resources} {subresource}");
        }
        let scope = json!({"scope": "Cluster", "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
        assert!(!write("", "pods", |write| covers(&scope, write)));
    }

    #[test]
    fn webhooks_see_the_version_that_they_ask_for() {
        let seen = |versions: &[&str], policy: &str| {
            let rule = json!({
                "operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": versions,
                "resources": ["horizontalpodautoscalers"],
            });
            let webhook = json!({"rules": [rule], "matchPolicy": policy});
            let (view, object) = (Cluster::with([]), json!({}));
            write("autoscaling", "horizontalpodautoscalers", |write| {
                let is_same = |kind: &&Arc<Kind>| kind.storage_prefix == write.kind.storage_prefix;
                let versions: Vec<Arc<Kind>> = crate::catalog::kinds().iter().filter(is_same).cloned().collect();
                Matcher { write, object: &object, versions: &versions, view: &view }.webhook(&webhook).map(|seen| {
                    match seen {
                        SeenAs::Written => "as written".to_owned(),
                        SeenAs::Equivalent(kind) => kind.version.clone(),
                    }
                })
            })
        };
        assert_eq!(seen(&["v2"], "Exact").as_deref(), Some("as written"));
        assert_eq!(seen(&["v1", "v2"], "Equivalent").as_deref(), Some("as written"));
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
                Matcher { write, object: &pod, versions: &[], view: &cluster }.policy(&constraints).is_some()
            })
        };
        assert!(selects(json!({"namespaceSelector": {"matchLabels": {"env": "prod"}}})));
        assert!(!selects(
            json!({"namespaceSelector": {"matchExpressions": [{"key": "env", "operator": "DoesNotExist"}]}})
        ));
        assert!(selects(json!({"objectSelector": {"matchLabels": {"app": "web"}}})));
        assert!(!selects(json!({"objectSelector": {"matchLabels": {"app": "db"}}})));
    }
}
