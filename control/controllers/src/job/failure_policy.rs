//! `spec.podFailurePolicy`: what a failed pod means for its Job.

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kontiki_informers::object::Object;
use kontiki_rules::keywords::{ExitCodesOperator, Keyword};

use crate::pods;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Consequence {
    /// The failure counts towards the backoff limits.
    Count,
    Ignore,
    FailIndex,
    FailJob {
        message: String,
    },
}

/// Applies the first rule that matches a failed pod.
pub(super) fn consequence(spec: &JobSpec, pod: &Pod) -> Consequence {
    let rules = spec
        .pod_failure_policy
        .iter()
        .flat_map(|policy| &policy.rules);
    for (index, rule) in rules.enumerate() {
        let Some(cause) = exit_code(rule, pod).or_else(|| condition(rule, pod)) else {
            continue;
        };
        return match rule.action.as_str() {
            "Ignore" => Consequence::Ignore,
            "FailIndex" => Consequence::FailIndex,
            "FailJob" => Consequence::FailJob {
                message: format!("{cause} matching FailJob rule at index {index}"),
            },
            _ => Consequence::Count,
        };
    }
    Consequence::Count
}

/// Describes the container whose exit code matches. Containers that have succeeded never do.
fn exit_code(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let wanted = rule.on_exit_codes.as_ref()?;
    let status = pod.status.as_ref()?;
    let mut containers = status
        .container_statuses
        .iter()
        .chain(&status.init_container_statuses)
        .flatten();

    containers.find_map(|ContainerStatus { name, state, .. }| {
        let code = state.as_ref()?.terminated.as_ref()?.exit_code;
        let matches = code != 0
            && wanted
                .container_name
                .as_ref()
                .is_none_or(|only| only == name)
            && wanted.values.contains(&code) == ExitCodesOperator::In.is(&wanted.operator);
        matches.then(|| {
            format!(
                "Container {name} for pod {} failed with exit code {code}",
                pod.key()
            )
        })
    })
}

/// Describes the condition that matches.
fn condition(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    rule.on_pod_conditions.iter().flatten().find_map(|wanted| {
        let matches = pods::condition(pod, &wanted.type_)?.status
            == wanted.status.as_deref().unwrap_or("True");
        matches.then(|| format!("Pod {} has condition {}", pod.key(), wanted.type_))
    })
}
