//! Reads the health of Nodes.

use k8s_openapi::api::core::v1::{Node, Taint};
use kontiki_informers::object::node_condition;
use kontiki_rules::taints::{NOT_READY, UNREACHABLE};

pub(crate) fn has_failure_taint(node: &Node) -> bool {
    taints_of(node).iter().any(is_failure)
}

/// Whether the taint evicts pods because their node has failed, not because somebody wants them
/// gone.
pub(crate) fn is_failure(taint: &Taint) -> bool {
    taint.effect == "NoExecute" && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE)
}

/// Status of the condition Ready, or empty if there is none.
pub(crate) fn ready_status(node: &Node) -> &str {
    node_condition(node, "Ready").map_or("", |condition| condition.status.as_str())
}

pub(crate) fn taints_of(node: &Node) -> &[Taint] {
    node.spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default()
}
