//! Scopes: quotas for some of the pods and claims only.

use serde_json::Value;

use crate::catalog::checks::strings;
use crate::catalog::core::pod::qos;
use crate::catalog::json_fields::{integer, is_set, items, text};

/// All that scopes can ask about an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Scopes {
    Pod {
        is_terminating: bool,
        is_best_effort: bool,
        priority_class: String,
        reaches_other_namespaces: bool,
    },
    Claim {
        attributes_classes: [String; 3],
    },
    /// Only quotas without scopes apply to other kinds.
    Other,
}

impl Scopes {
    pub(super) fn of(resource: &str, object: &Value) -> Self {
        let spec = &object["spec"];
        match resource {
            "pods" => Self::Pod {
                is_terminating: integer(spec, "/activeDeadlineSeconds")
                    .is_some_and(|deadline| deadline >= 0),
                is_best_effort: qos::class(spec) == "BestEffort",
                priority_class: text(spec, "/priorityClassName").to_owned(),
                reaches_other_namespaces: reaches_other_namespaces(spec),
            },
            "persistentvolumeclaims" => {
                let classes = [
                    "/spec/volumeAttributesClassName",
                    "/status/currentVolumeAttributesClassName",
                    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
                ];
                Self::Claim {
                    attributes_classes: classes.map(|pointer| text(object, pointer).to_owned()),
                }
            }
            _ => Self::Other,
        }
    }

    /// Whether the object is in all scopes of the quota.
    pub(super) fn match_all(&self, quota: &Value) -> bool {
        let is_selected = |selector: &Value| {
            self.matches(
                text(selector, "/scopeName"),
                text(selector, "/operator"),
                &strings(selector, "/values"),
            )
        };
        strings(quota, "/spec/scopes")
            .into_iter()
            .all(|scope| self.matches(scope, "Exists", &[]))
            && items(quota, "/spec/scopeSelector/matchExpressions")
                .iter()
                .all(is_selected)
    }

    fn matches(&self, scope: &str, operator: &str, wanted: &[&str]) -> bool {
        match self {
            Self::Pod {
                is_terminating,
                is_best_effort,
                priority_class,
                reaches_other_namespaces,
            } => match scope {
                "Terminating" => *is_terminating,
                "NotTerminating" => !is_terminating,
                "BestEffort" => *is_best_effort,
                "NotBestEffort" => !is_best_effort,
                "PriorityClass" => {
                    has_value(operator, wanted, std::slice::from_ref(priority_class))
                }
                "CrossNamespacePodAffinity" => *reaches_other_namespaces,
                _ => false,
            },
            Self::Claim { attributes_classes } => {
                scope == "VolumeAttributesClass" && has_value(operator, wanted, attributes_classes)
            }
            Self::Other => false,
        }
    }
}

fn has_value(operator: &str, wanted: &[&str], values: &[String]) -> bool {
    let values = Vec::from_iter(
        values
            .iter()
            .map(String::as_str)
            .filter(|value| !value.is_empty()),
    );
    match operator {
        "Exists" => !values.is_empty(),
        "DoesNotExist" => values.is_empty(),
        "In" => values.iter().any(|value| wanted.contains(value)),
        "NotIn" => values.is_empty() || values.iter().any(|value| !wanted.contains(value)),
        _ => false,
    }
}

fn reaches_other_namespaces(spec: &Value) -> bool {
    let reaches =
        |term: &Value| is_set(term, "/namespaces") || term.get("namespaceSelector").is_some();
    ["podAffinity", "podAntiAffinity"].into_iter().any(|kind| {
        let list = |list: &str| items(spec, &format!("/affinity/{kind}/{list}"));
        list("requiredDuringSchedulingIgnoredDuringExecution")
            .iter()
            .any(reaches)
            || list("preferredDuringSchedulingIgnoredDuringExecution")
                .iter()
                .any(|term| reaches(&term["podAffinityTerm"]))
    })
}
