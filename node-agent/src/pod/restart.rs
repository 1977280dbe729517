//! Decides whether a terminated container is restarted.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use kontiki_rules::keywords::{ExitCodesOperator, Keyword};

use crate::spec::ContainerKind;

/// `spec.restartPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

impl RestartPolicy {
    pub(crate) fn of(spec: &PodSpec) -> Self {
        Self::named(spec.restart_policy.as_deref().unwrap_or_default())
    }

    /// Returns the policy of a container, if it differs from the pod's.
    pub(crate) fn of_container(container: &Container) -> Option<Self> {
        container
            .restart_policy
            .as_deref()
            .filter(|name| !name.is_empty())
            .map(Self::named)
    }

    fn named(name: &str) -> Self {
        match name {
            "Never" => Self::Never,
            "OnFailure" => Self::OnFailure,
            _ => Self::Always,
        }
    }

    pub(crate) fn restarts(self, kind: ContainerKind, exit_code: i32) -> bool {
        match (kind, self) {
            (ContainerKind::Sidecar, _) => true,
            (ContainerKind::Init, Self::Never) => false,
            (ContainerKind::Init, Self::Always | Self::OnFailure) => exit_code != 0,
            (ContainerKind::Main, Self::Always) => true,
            (ContainerKind::Main, Self::OnFailure) => exit_code != 0,
            (ContainerKind::Main, Self::Never) | (ContainerKind::Ephemeral, _) => false,
        }
    }
}

/// What one of `restartPolicyRules` asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RuleAction {
    Restart,
    RestartAllContainers,
}

impl RuleAction {
    fn named(name: &str) -> Self {
        match name {
            "RestartAllContainers" => Self::RestartAllContainers,
            _ => Self::Restart,
        }
    }
}

/// The action of the container's first rule that matches this exit code. It overrides all policies.
pub(crate) fn rule_action(container: &Container, exit_code: i32) -> Option<RuleAction> {
    container
        .restart_policy_rules
        .iter()
        .flatten()
        .find_map(|rule| {
            let codes = rule.exit_codes.as_ref()?;
            let is_listed = codes
                .values
                .iter()
                .flatten()
                .any(|value| *value == exit_code);
            (is_listed == ExitCodesOperator::In.is(&codes.operator))
                .then(|| RuleAction::named(&rule.action))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_restart_a_container_by_its_exit_code() {
        let cases = [
            ("In", 42, true),
            ("In", 1, false),
            ("NotIn", 42, false),
            ("NotIn", 1, true),
        ];
        for (operator, exit_code, expected) in cases {
            let exit_codes = serde_json::json!({"operator": operator, "values": [42, 43]});
            let rules = serde_json::json!([{"action": "Restart", "exitCodes": exit_codes}]);
            let container = serde_json::json!({"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules});
            let container: Container = serde_json::from_value(container).unwrap();
            assert_eq!(
                rule_action(&container, exit_code).is_some(),
                expected,
                "{operator} {exit_code}"
            );
            assert_eq!(
                RestartPolicy::of_container(&container),
                Some(RestartPolicy::Never)
            );
        }
        assert!(rule_action(&Container::default(), 1).is_none());
    }

    #[test]
    fn restart_policies() {
        use ContainerKind::{Ephemeral, Init, Main, Sidecar};
        use RestartPolicy::{Always, Never, OnFailure};
        let cases = [
            (Always, Main, true, true),
            (OnFailure, Main, false, true),
            (Never, Main, false, false),
            (Always, Init, false, true),
            (OnFailure, Init, false, true),
            (Never, Init, false, false),
            (Never, Sidecar, true, true),
            (Always, Ephemeral, false, false),
        ];
        for (policy, kind, after_success, after_failure) in cases {
            assert_eq!(
                policy.restarts(kind, 0),
                after_success,
                "{policy:?} {kind:?} 0"
            );
            assert_eq!(
                policy.restarts(kind, 1),
                after_failure,
                "{policy:?} {kind:?} 1"
            );
        }
    }
}
