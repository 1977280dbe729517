//! Tells the nodes of a stock kubelet from those of our agents, which also route, balance and
//! provision.

use k8s_openapi::api::core::v1::Node;

/// Starts an agent's `status.nodeInfo.containerRuntimeVersion`. Its release follows.
pub const AGENT_RUNTIME: &str = "kontiki://";

/// Whether a Node with this `containerRuntimeVersion` is a kubelet's. One that has not reported yet
/// is not.
pub fn is_kubelet_runtime(version: &str) -> bool {
    !version.is_empty() && !version.starts_with(AGENT_RUNTIME)
}

pub fn is_kubelet(node: &Node) -> bool {
    is_kubelet_runtime(runtime(node))
}

/// The `containerRuntimeVersion`, which is empty until the node has reported.
pub fn runtime(node: &Node) -> &str {
    let info = node
        .status
        .as_ref()
        .and_then(|status| status.node_info.as_ref());
    info.map_or("", |info| &info.container_runtime_version)
}
