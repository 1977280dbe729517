//! Reads the health of Nodes.

use k8s_openapi::api::core::v1::{Node, Taint};
use kontiki_informers::object::node_condition;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_rules::taints::{NOT_READY, UNREACHABLE};

/// The effects of taints that controllers set or act on.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Effect {
    NoSchedule,
    NoExecute,
}

impl Effect {
    pub(crate) fn of(taint: &Taint) -> Option<Self> {
        [Self::NoSchedule, Self::NoExecute]
            .into_iter()
            .find(|effect| effect.name() == taint.effect)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }
}

/// Whether the taint evicts the pods that do not tolerate it.
pub(crate) fn evicts(taint: &Taint) -> bool {
    Effect::of(taint) == Some(Effect::NoExecute)
}

pub(crate) fn has_failure_taint(node: &Node) -> bool {
    taints_of(node).iter().any(is_failure)
}

/// Whether the taint evicts pods because their node has failed, not because somebody wants them
/// gone.
pub(crate) fn is_failure(taint: &Taint) -> bool {
    evicts(taint) && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE)
}

/// Returns `None` if the node has no such condition.
pub(crate) fn condition_status(node: &Node, kind: &str) -> Option<ConditionStatus> {
    ConditionStatus::parse(&node_condition(node, kind)?.status)
}

pub(crate) fn ready_status(node: &Node) -> Option<ConditionStatus> {
    condition_status(node, "Ready")
}

pub(crate) fn is_ready(node: &Node) -> bool {
    ready_status(node) == Some(ConditionStatus::True)
}

/// Whether the node has been marked for its missing heartbeats.
pub(crate) fn is_unknown(node: &Node) -> bool {
    ready_status(node) == Some(ConditionStatus::Unknown)
}

pub(crate) fn taints_of(node: &Node) -> &[Taint] {
    node.spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default()
}
