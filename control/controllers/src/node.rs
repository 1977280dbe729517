//! The node lifecycle controllers: detect failed nodes and evict their pods.
//!
//! Agents send heartbeats by renewing a lease and updating the node's status.
//! [`crate::cluster::heartbeats`] decides when silence means that a node has failed. The node is
//! then marked as Unknown and tainted ([`health`]). Its pods are marked as not ready, which is
//! reversible. What is not reversible waits: pods are deleted when their toleration expires
//! ([`eviction`]), and sooner only if they may run twice ([`single_writer`]) and have a place to go
//! ([`replicas`]). At last they are removed without confirmation by the agent ([`removal`]).

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::Object;
use kontiki_rules::keywords::ConditionStatus;
pub(super) use kontiki_rules::taints::{NOT_READY, OUT_OF_SERVICE, UNREACHABLE};

pub(crate) use self::eviction::Evictions;
pub(crate) use self::health::NodeHealth;
pub(super) use self::removal::ask_for_fencing;
pub(crate) use self::replicas::StrandedReplicas;
use super::cluster::Cluster;
use crate::cluster::nodes::ready_status;

mod eviction;
mod health;
mod removal;
mod replicas;
mod single_writer;

const COMPONENT: &str = "node-controller";

/// From when the node's failure may evict pods; `None` if it is ready. A time after `now` means:
/// ask again then.
///
/// A taint alone does not say so. It outlasts an outage of the control plane, during which the node
/// may have recovered.
fn failed_at(cluster: &Cluster, node: &Node, now: Timestamp) -> Option<Timestamp> {
    match ready_status(node) {
        Some(ConditionStatus::True) => None,
        Some(ConditionStatus::False) if cluster.heartbeats.is_steady(node.name()) => Some(now),
        _ => cluster.heartbeats.lost_at(node.name(), now),
    }
}

#[cfg(test)]
mod tests;
