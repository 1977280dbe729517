//! The node lifecycle controllers: detect failed nodes and evict their pods.
//!
//! Agents send heartbeats by renewing a lease and updating the node's status. [`heartbeats`] decides when silence means
//! that a node has failed. The node is then marked as Unknown and tainted ([`health`]). Its pods are marked as not
//! ready, which is reversible. What is not reversible waits: pods are deleted when their toleration expires
//! ([`eviction`]), and sooner only if they are interchangeable and have a place to go ([`replicas`]). At last they are
//! removed without confirmation by the agent ([`removal`]).

use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::jiff::Timestamp;
pub(crate) use kontiki_rules::taints::tolerates;
pub(super) use kontiki_rules::taints::{NOT_READY, OUT_OF_SERVICE, UNREACHABLE};

pub(crate) use self::eviction::Evictions;
pub(crate) use self::health::NodeHealth;
pub(crate) use self::heartbeats::Heartbeats;
pub(super) use self::removal::ask_for_fencing;
pub(crate) use self::replicas::StrandedReplicas;
use super::cluster::Cluster;
use crate::informers::object::{Object, node_condition};

mod eviction;
mod health;
mod heartbeats;
mod lag;
mod removal;
mod replicas;

const COMPONENT: &str = "node-controller";

/// Status of the condition Ready, or empty if there is none.
fn ready_status(node: &Node) -> &str {
    node_condition(node, "Ready").map_or("", |condition| condition.status.as_str())
}

fn taints_of(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

pub(super) fn has_failure_taint(node: &Node) -> bool {
    taints_of(node).iter().any(is_failure)
}

/// Whether the taint evicts pods because their node has failed, not because somebody wants them gone.
fn is_failure(taint: &Taint) -> bool {
    taint.effect == "NoExecute" && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE)
}

/// From when the node's failure may cost pods; `None` if it is ready. A time after `now` means: ask again then.
///
/// A taint alone does not say so. It outlasts an outage of the control plane, during which the node may have recovered.
fn failed_at(cluster: &Cluster, node: &Node, now: Timestamp) -> Option<Timestamp> {
    match ready_status(node) {
        "True" => None,
        "False" if cluster.heartbeats.is_steady(node.name()) => Some(now),
        _ => cluster.heartbeats.lost_at(node.name(), now),
    }
}

#[cfg(test)]
mod tests;
