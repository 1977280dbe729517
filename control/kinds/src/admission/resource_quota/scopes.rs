//! Scopes: quotas for some of the pods and claims only.

use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_rules::resources::QosClass;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::core::pod::qos;
use crate::catalog::core::resource_quota::QuotaScope;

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
        let spec = core_v1::Pod::of(object).spec();
        match resource {
            "pods" => Self::Pod {
                // For quotas, "terminating" means that the pod has a deadline, not that it is being
                // deleted.
                is_terminating: spec
                    .active_deadline_seconds()
                    .is_some_and(|deadline| deadline >= 0),
                is_best_effort: qos::class(spec) == QosClass::BestEffort,
                priority_class: spec.priority_class_name().to_owned(),
                reaches_other_namespaces: reaches_other_namespaces(spec),
            },
            "persistentvolumeclaims" => {
                let claim = core_v1::PersistentVolumeClaim::of(object);
                // A claim that is changing its class counts for each class involved.
                let classes = [
                    claim
                        .spec()
                        .volume_attributes_class_name()
                        .unwrap_or_default(),
                    claim
                        .status()
                        .current_volume_attributes_class_name()
                        .unwrap_or_default(),
                    claim
                        .status()
                        .modify_volume_status()
                        .target_volume_attributes_class_name(),
                ];
                Self::Claim {
                    attributes_classes: classes.map(str::to_owned),
                }
            }
            _ => Self::Other,
        }
    }

    /// Whether the object is in all scopes of the quota.
    pub(super) fn match_all(&self, quota: &Value) -> bool {
        let quota = core_v1::ResourceQuota::of(quota);
        let is_selected = |selector: core_v1::ScopedResourceSelectorRequirement<'_>| {
            self.matches(
                selector.scope_name(),
                SelectorOperator::parse(selector.operator()),
                &selector.values().to_vec(),
            )
        };

        quota
            .spec()
            .scopes()
            .iter()
            .all(|scope| self.matches(scope, Some(SelectorOperator::Exists), &[]))
            && quota
                .spec()
                .scope_selector()
                .match_expressions()
                .iter()
                .all(is_selected)
    }

    fn matches(&self, scope: &str, operator: Option<SelectorOperator>, wanted: &[&str]) -> bool {
        let Some(scope) = QuotaScope::parse(scope) else {
            return false;
        };
        match self {
            Self::Pod {
                is_terminating,
                is_best_effort,
                priority_class,
                reaches_other_namespaces,
            } => match scope {
                QuotaScope::Terminating => *is_terminating,
                QuotaScope::NotTerminating => !is_terminating,
                QuotaScope::BestEffort => *is_best_effort,
                QuotaScope::NotBestEffort => !is_best_effort,
                QuotaScope::PriorityClass => {
                    has_value(operator, wanted, std::slice::from_ref(priority_class))
                }
                QuotaScope::CrossNamespacePodAffinity => *reaches_other_namespaces,
                QuotaScope::VolumeAttributesClass => false,
            },
            Self::Claim { attributes_classes } => {
                scope == QuotaScope::VolumeAttributesClass
                    && has_value(operator, wanted, attributes_classes)
            }
            Self::Other => false,
        }
    }
}

fn has_value(operator: Option<SelectorOperator>, wanted: &[&str], values: &[String]) -> bool {
    let values: Vec<_> = values
        .iter()
        .map(String::as_str)
        .filter(|value| !value.is_empty())
        .collect();
    match operator {
        Some(SelectorOperator::Exists) => !values.is_empty(),
        Some(SelectorOperator::DoesNotExist) => values.is_empty(),
        Some(SelectorOperator::In) => values.iter().any(|value| wanted.contains(value)),
        Some(SelectorOperator::NotIn) => {
            values.is_empty() || values.iter().any(|value| !wanted.contains(value))
        }
        None => false,
    }
}

fn reaches_other_namespaces(spec: core_v1::PodSpec<'_>) -> bool {
    spec.affinity().to_pods().into_iter().any(|(_, affinity)| {
        let required = affinity
            .required_during_scheduling_ignored_during_execution()
            .iter();
        let preferred = affinity
            .preferred_during_scheduling_ignored_during_execution()
            .iter();
        let mut terms = required.chain(preferred.map(|weighted| weighted.pod_affinity_term()));
        terms.any(|term| !term.namespaces().is_empty() || term.namespace_selector().is_present())
    })
}
